/** Replaces the file that `raftkv render` writes: it checks the new one, renames it, and reloads the program that reads it. */
import { randomUUID } from "node:crypto";
import { existsSync } from "node:fs";
import { chmod, chown, readdir, readFile, readlink, realpath, rm, stat } from "node:fs/promises";
import { basename, dirname, join, resolve } from "node:path";
import { writeOutputFile } from "../../../../backup/output-file.ts";
import { errnoOf, RaftKvError } from "../../../../base/errors.ts";
import { raceAgainstDeadline } from "../../../../client/core/budget.ts";
import { OsFileSystem } from "../../../../engine/storage/fs/os-file-system.ts";
import { startShellCommand, startUserProgram } from "../../../shared/process/user-program.ts";
import { CommandProcesses } from "../lock/command-processes.ts";
import { usesPath } from "./shell-line.ts";

/** A command that hangs would stop all later changes in silence. */
const COMMAND_TIMEOUT_MINUTES = 5;
/** A younger draft may belong to another render of the same file, whose check still runs. */
const MAX_DRAFT_AGE_MS = 2 * COMMAND_TIMEOUT_MINUTES * 60_000;
const DRAFT_NAME_PATTERN = /^\.raftkv-[\da-f]{8}\.(.*)/s;

export interface RenderedFile {
  readonly file: string;
  /** Shell commands. */
  readonly check: string | null;
  readonly reload: string | null;
}

/** Resolves to whether the file has changed. If it rejects, the file is the old one. */
export async function replaceIfDifferent(
  { file, check, reload }: RenderedFile,
  content: Buffer,
  signal: AbortSignal,
): Promise<boolean> {
  const path = await targetOf(file);
  await removeAbandonedDrafts(path).catch(() => {});
  const old = await stat(path).catch(nullIfMissing);
  if (old?.isFile() === true && content.equals(await readFile(path))) return false;
  // A pattern such as conf.d/* skips a hidden file, and some checkers go by the extension.
  const draft = join(dirname(path), `.raftkv-${randomUUID().slice(0, 8)}.${basename(path)}`);
  const beforeReplacing = async (): Promise<void> => {
    if (old !== null) {
      await chown(draft, old.uid, old.gid).catch((cause: unknown) => {
        throw new RaftKvError("io", "the new file cannot get the owner and group of the old one", { cause });
      });
      await chmod(draft, old.mode & 0o7777);
    }
    if (check !== null) await runCommand("--check", check, draft, signal);
    if (reload !== null) await Bun.write(reloadMarkerOf(path), "");
  };
  await writeOutputFile(new OsFileSystem(), path, [content], beforeReplacing, draft);
  return true;
}

/** Removes the drafts that killed commands have left beside the file. */
async function removeAbandonedDrafts(path: string): Promise<void> {
  for (const name of await readdir(dirname(path))) {
    if (DRAFT_NAME_PATTERN.exec(name)?.[1] !== basename(path)) continue;
    const draft = join(dirname(path), name);
    if (Date.now() - (await stat(draft)).mtimeMs > MAX_DRAFT_AGE_MS) await rm(draft);
  }
}

/** Runs the reload if the file has changed since the last one that succeeded, also in an earlier process. */
export async function reloadIfDue({ file, reload }: RenderedFile): Promise<boolean> {
  const path = await targetOf(file);
  if (reload === null || !existsSync(reloadMarkerOf(path))) return false;
  // It is not interrupted, because half of a reload may leave the service stopped.
  await runCommand("--reload", reload, path);
  await rm(reloadMarkerOf(path), { force: true });
  return true;
}

function reloadMarkerOf(path: string): string {
  return join(dirname(path), `.${basename(path)}.reload-due`);
}

/** Follows symbolic links, also to a file that does not exist yet, because a rename would replace the link. */
async function targetOf(file: string): Promise<string> {
  const existing = await realpath(file).catch(nullIfMissing);
  if (existing !== null) return existing;
  const directory = await realpath(dirname(file));
  const link = await readlink(file).catch(nullIfMissing);
  return link === null ? join(directory, basename(file)) : targetOf(resolve(directory, link));
}

function nullIfMissing(error: unknown): null {
  if (errnoOf(error) === "ENOENT") return null;
  throw error;
}

/** The path is an argument, and so never a part of the command's text. The command's output goes to stderr. */
async function runCommand(
  flag: "--check" | "--reload",
  command: string,
  path: string,
  signal?: AbortSignal,
): Promise<void> {
  const markerVariable = `RAFTKV_RENDER_${randomUUID().slice(0, 8)}`;
  const options = {
    stdio: ["ignore", 2, 2],
    variables: flag === "--check" ? { [markerVariable]: "1" } : {},
  } as const;
  // Without the path, a check would test the old file.
  const child = usesPath(command)
    ? startUserProgram(["/bin/sh", "-c", command, "sh", path], options)
    : startShellCommand(command.trimEnd(), { ...options, args: flag === "--check" ? [path] : [] });
  const deadline = performance.now() + COMMAND_TIMEOUT_MINUTES * 60_000;
  const exitCode = await raceAgainstDeadline(child.exited, { deadline, signal });
  if (exitCode === 0) return;
  // A reload may have started the service, so its descendants stay.
  if (flag === "--check" && exitCode === undefined)
    new CommandProcesses(markerVariable, () => [child.pid]).kill();
  child.kill("SIGKILL");
  const unfinished = signal?.aborted
    ? "was interrupted"
    : `did not end within ${COMMAND_TIMEOUT_MINUTES} minutes`;
  const how = exitCode === undefined ? unfinished : `exited with ${exitCode}`;
  throw new RaftKvError("failedPrecondition", `the command of ${flag} ${how}`);
}

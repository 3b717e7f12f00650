/** Writes the keys under a prefix as the directory that `raftkv apply` reads. */
import { randomUUID } from "node:crypto";
import { existsSync, mkdirSync, readdirSync, renameSync, rmSync, writeFileSync } from "node:fs";
import { dirname } from "node:path";
import type { ByteString } from "../../base/byte-string.ts";
import { errnoOf, RaftKvError } from "../../base/errors.ts";
import { hasLease } from "../plan/planned-write.ts";
import type { StoredKeyValue } from "../undo/history-source.ts";
import { isHiddenPath, pathToBuffer, pathToText } from "./key-paths.ts";

export interface DirectoryExport {
  readonly fileCount: number;
  /** Left out, because an apply of the directory would make them permanent. */
  readonly leasedKeys: ReadonlySet<ByteString>;
  /** Left out, because an apply ignores their files, and .git/config must not come from a key. */
  readonly hiddenKeys: ReadonlySet<ByteString>;
}

const PROBLEM_BY_ERRNO: Readonly<Record<string, string>> = {
  EEXIST: "this file system takes it for the name of another key",
  ENAMETOOLONG: "its name is too long",
  EILSEQ: "this file system refuses its name",
};

/**
 * Writes one file for each key. `directory` must be missing, or have only hidden files. The files appear when all are
 * complete. Rejects with RaftKvError, or with the error of a system call.
 */
export async function exportAsDirectory(
  pages: AsyncIterable<readonly StoredKeyValue[]>,
  prefix: ByteString,
  directory: string,
  signal: AbortSignal,
): Promise<DirectoryExport> {
  const exists = existsSync(directory);
  if (exists) requireNoVisibleFiles(directory);
  const draft = `${exists ? directory : dirname(directory)}/.raftkv-export-${randomUUID().slice(0, 8)}.tmp`;
  if (!exists) mkdirSync(dirname(directory), { recursive: true });
  mkdirSync(draft, 0o700);
  try {
    const draftPath = Buffer.from(draft).toString("latin1");
    const exported = await writeFiles(pages, prefix, draftPath, signal);
    if (!exists) renameSync(draft, directory);
    else {
      // The directory itself stays, because it may be a mount point, or a shell's working directory.
      requireNoVisibleFiles(directory);
      for (const name of readdirSync(draft, "latin1"))
        renameSync(pathToBuffer(`${draftPath}/${name}`), pathToBuffer(`${dirname(draftPath)}/${name}`));
    }
    return exported;
  } finally {
    rmSync(draft, { recursive: true, force: true });
  }
}

function requireNoVisibleFiles(directory: string): void {
  const visible = readdirSync(directory, "latin1").find((name) => !isHiddenPath(name));
  if (visible === undefined) return;
  throw new RaftKvError(
    "failedPrecondition",
    `${directory} already has ${pathToText(visible)}: choose a new or empty directory`,
  );
}

async function writeFiles(
  pages: AsyncIterable<readonly StoredKeyValue[]>,
  prefix: ByteString,
  root: ByteString,
  signal: AbortSignal,
): Promise<DirectoryExport> {
  const files = new Set<ByteString>();
  const directories = new Set<ByteString>();
  const leasedKeys = new Set<ByteString>();
  const hiddenKeys = new Set<ByteString>();
  const writeFile = (path: ByteString, value: ByteString): void => {
    for (const { index } of path.matchAll(/\//g)) {
      const parent = path.slice(0, index);
      // The keys are sorted, so "a" has come before "a/b".
      if (files.has(parent)) throw keyError(prefix + path, `${pathToText(prefix + parent)} is a key, too`);
      if (!directories.has(parent)) mkdirSync(pathToBuffer(`${root}/${parent}`), 0o700);
      directories.add(parent);
    }
    writeFileSync(pathToBuffer(`${root}/${path}`), Buffer.from(value, "latin1"), { flag: "wx", mode: 0o600 });
    files.add(path);
  };
  for await (const page of pages) {
    if (signal.aborted) throw new RaftKvError("unavailable", "interrupted");
    for (const stored of page) {
      const { key, value } = stored;
      const path = key.slice(prefix.length);
      if (hasLease(stored)) leasedKeys.add(key);
      else if (/(?:^|\/)\.{0,2}(?:\/|$)/.test(path))
        throw keyError(key, 'a part of its path is empty, "." or ".."');
      else if (isHiddenPath(path)) hiddenKeys.add(key);
      else if (path.includes("\0")) throw keyError(key, "it has a null byte");
      else {
        try {
          writeFile(path, value);
        } catch (error) {
          const problem = PROBLEM_BY_ERRNO[errnoOf(error)];
          throw problem === undefined ? error : keyError(key, problem);
        }
      }
    }
  }
  return { fileCount: files.size, leasedKeys, hiddenKeys };
}

function keyError(key: ByteString, problem: string): RaftKvError {
  return new RaftKvError(
    "failedPrecondition",
    `nothing was exported: the key ${pathToText(key)} cannot be a file, because ${problem}. An export to one file takes any key`,
  );
}

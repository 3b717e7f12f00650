/** Runs the backup agent's test restore in a child process, so that the restored store does not use the agent's memory. */
import { setPriority } from "node:os";
import { findDamageByTestRestore } from "../../../backup/archive/test-restore.ts";
import { spoolDirectory } from "../../../backup/backup-input.ts";
import { memberBunTuning } from "../../../base/config/runtime-settings.ts";
import { describeError, RaftKvError } from "../../../base/errors.ts";
import { MemoryGuard } from "./memory-guard.ts";
import { selfCommand } from "../../../base/process/self-command.ts";
import {
  ARCHIVE_ARGUMENT,
  ARCHIVE_OPTIONS,
  openArchiveObjectStore,
  type ArchiveFlagValues,
} from "../../shared/archive/archive-options.ts";
import { argument, defineCommand } from "../../shared/command.ts";
import { successResult } from "../../shared/result.ts";
import { verbatimTextReader } from "../../shared/values.ts";
import { ArchiveKeyring } from "../../../backup/objects/encryption.ts";

const COMMAND_NAME = "backup-prove";
const TEST_RESTORE_PASSED_TEXT = "proven";
const ENCRYPTION_KEY_MISMATCH_TEXT = "its newest base is for other keys than the key file has";
const LOWEST_CPU_PRIORITY = 19;

/** The backup agent runs this command in a child process for a test restore. It is hidden from `raftkv --help`. */
export const backupTestRestoreCommand = defineCommand({
  name: COMMAND_NAME,
  summary: 'Make a proof for "raftkv backup run"',
  arguments: { archive: ARCHIVE_ARGUMENT, base: argument(verbatimTextReader, "The name of a base") },
  options: ARCHIVE_OPTIONS,
  async run({ archive, base, ...values }) {
    const agentPid = process.ppid;
    const onProgress = (): void => {
      if (process.ppid !== agentPid) throw new RaftKvError("unavailable", "the agent has ended");
    };
    setPriority(LOWEST_CPU_PRIORITY);
    const keyFile = values["archive-key"];
    const key = keyFile === null ? null : await ArchiveKeyring.parse(keyFile, await Bun.stdin.text());
    const store = await openArchiveObjectStore(archive, values, "read", key);
    if (await store.isObjectEncryptedDifferently(base))
      return successResult(ENCRYPTION_KEY_MISMATCH_TEXT, { damage: ENCRYPTION_KEY_MISMATCH_TEXT });
    const damage = await findDamageByTestRestore(
      { store, scratchDirectory: spoolDirectory(), onProgress },
      base,
    );
    return successResult(damage ?? TEST_RESTORE_PASSED_TEXT, { damage });
  },
});

/**
 * Runs `findDamageByTestRestore` in a child process, which is killed if `signal` aborts or memory runs out. The child receives the encryption
 * keys on stdin, because the key file may be a pipe, which cannot be read twice.
 */
export async function testRestoreInChild(
  archive: string,
  values: ArchiveFlagValues,
  key: ArchiveKeyring | null,
  base: string,
  signal: AbortSignal,
): Promise<string | null> {
  const names = Object.keys(ARCHIVE_OPTIONS) as readonly (keyof ArchiveFlagValues)[];
  const flags = names.filter((name) => values[name]).map((name) => `--${name}=${values[name]}`);
  try {
    const args = [...selfCommand(), COMMAND_NAME, ...flags, "--", archive, base];
    const child = Bun.spawn(args, {
      stdio: [key === null ? "ignore" : Buffer.from(await key.reloadAndSerialize()), "pipe", "pipe"],
      env: { ...memberBunTuning(), ...process.env },
      signal,
      killSignal: "SIGKILL",
    });
    using guard = new MemoryGuard(() => child.kill("SIGKILL"));
    const [verdict, complaint, code] = await Promise.all([
      child.stdout.text(),
      child.stderr.text(),
      child.exited,
    ]);
    if (code === 0) return verdict.trim() === TEST_RESTORE_PASSED_TEXT ? null : verdict.trim();
    if (guard.reachedLimitBytes !== null)
      throw new Error(
        `the test restore was stopped, because the agent's container or cgroup had nearly used up its ${Math.round(guard.reachedLimitBytes / 2 ** 20)} MiB of memory. If this lasts, raise that limit`,
      );
    throw new Error(
      complaint.trim() ||
        `its process has ended with ${child.signalCode ?? code}. It needs the memory of "raftkv backup verify"`,
    );
  } catch (cause) {
    throw new RaftKvError("unavailable", describeError(cause), { cause });
  }
}

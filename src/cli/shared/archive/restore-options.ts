/** The options that select which cluster, and which revision or time, is restored from an archive. */
import { statSync } from "node:fs";
import { setTimeout } from "node:timers/promises";
import type { RestoreTargetPoint } from "../../../backup/archive/choice.ts";
import { waitUntilArchiveCoversTime } from "../../../backup/archive/quiet-time.ts";
import type { ObjectStore } from "../../../backup/objects/object-store.ts";
import type { ArchiveReadContext } from "../../../backup/archive/replay.ts";
import { spoolDirectory } from "../../../backup/backup-input.ts";
import type { ArchiveSource } from "../../../backup/restore-source.ts";
import { RaftKvError } from "../../../base/errors.ts";
import { option, type ValuesOf } from "../command.ts";
import type { ProgressLine } from "../progress-line.ts";
import { UsageError } from "../result.ts";
import { printNotice } from "../terminal.ts";
import { revisionOrTimeReader } from "../values.ts";
import {
  ARCHIVE_OPTIONS,
  archiveLocationReader,
  FROM_CLUSTER_OPTION,
  givenS3Flag,
  openArchiveObjectStore,
} from "./archive-options.ts";

export const RESTORE_OPTIONS = {
  at: option(
    "REVISION|TIME",
    revisionOrTimeReader,
    "Take the state that an archive has for this revision or time, instead of the latest one",
  ),
  "from-cluster": FROM_CLUSTER_OPTION,
  ...ARCHIVE_OPTIONS,
};

export type RestoreFlagValues = ValuesOf<typeof RESTORE_OPTIONS>;

/** Opens an archive for reading. If `point` is a time too recent to be archived, waits for the backup agent's next upload. */
export async function openArchiveAt(
  location: string,
  values: ValuesOf<typeof ARCHIVE_OPTIONS>,
  point: RestoreTargetPoint | null,
  signal?: AbortSignal,
): Promise<ObjectStore> {
  const store = await openArchiveObjectStore(location, values, "read");
  const pause = async (ms: number): Promise<void> => {
    await setTimeout(ms);
    if (signal?.aborted === true) throw new RaftKvError("unavailable", "interrupted");
  };
  if (point?.kind === "time")
    await waitUntilArchiveCoversTime(store, point.timeMs, {
      wallMs: Date.now,
      pause,
      onWaitStarted: printUploadWaitNotice,
    });
  return store;
}

function printUploadWaitNotice(maxMs: number): Promise<void> {
  return printNotice(
    `the archive does not cover that time yet: waiting up to ${Math.ceil(maxMs / 1000)} s for the backup agent's next upload`,
  );
}

/** Returns a lazily opened archive source. Opening rejects with UsageError if --at is in the future. */
export function lazyArchiveSource(location: string, values: RestoreFlagValues): ArchiveSource {
  const { at: point, "from-cluster": clusterId } = values;
  const open = async (signal?: AbortSignal): ReturnType<ArchiveSource["open"]> => {
    if (point?.kind === "time" && point.timeMs > Date.now())
      throw new UsageError(
        '--at is in the future. A time without a day is of today; write "yesterday 14:05" for the day before',
      );
    return openArchiveAt(location, values, point, signal);
  };
  return { open, clusterId, restorePoint: point };
}

/**
 * Returns the archive at `path`; null if `path` is null or names a snapshot file. If --at or --from-cluster is given
 * without an archive, throws a UsageError such as "--at needs --restore ARCHIVE". `needed` is the text after "needs".
 */
export function detectArchiveToRestore(
  path: string | null,
  values: RestoreFlagValues,
  needed: string,
): ArchiveSource | null {
  // With an --s3-* flag, treat any path as an archive. A local path is an error, but it is reported only when the
  // archive is opened. A member that already has data never opens the archive, and so still starts.
  if (path !== null && givenS3Flag(values) !== null)
    return lazyArchiveSource(archiveLocationReader.read(path) ?? path, values);
  const given = (["at", "from-cluster"] as const).find((name) => values[name] !== null);
  const found = path === null ? undefined : statPathKind(path);
  if (path === null || path === "-" || found === "file") {
    if (given === undefined) return null;
    throw new UsageError(
      `--${given} needs ${needed}${path === null ? "" : `, but ${path} is a snapshot file`}`,
    );
  }
  if (found === "missing" && given === undefined && !/^[a-z][a-z\d+.-]+:\//i.test(path)) return null;
  const location = archiveLocationReader.read(path);
  if (location === null)
    throw new UsageError(`${path} is not a snapshot file, and not ${archiveLocationReader.expected}`);
  return lazyArchiveSource(location, values);
}

function statPathKind(path: string): "file" | "directory" | "missing" {
  try {
    return statSync(path).isDirectory() ? "directory" : "file";
  } catch {
    // Treat any error as a missing path. The real error is reported later, when the path is read.
    return "missing";
  }
}

/** Returns the context for reading an archive from the CLI. Progress is shown on `line`, and `signal` cancels the read. */
export function archiveReadContextForCli(
  line: ProgressLine,
  signal?: AbortSignal,
): Omit<ArchiveReadContext, "store"> {
  return {
    scratchDirectory: spoolDirectory(),
    onProgress(text) {
      if (signal?.aborted === true) throw new RaftKvError("unavailable", "interrupted");
      line.show(text);
    },
  };
}

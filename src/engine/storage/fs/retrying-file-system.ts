import { isDiskFull, type RaftKvError } from "../../../base/errors.ts";
import type { AppendableFile, FileSystem } from "./file-system.ts";
import { wrapFileSystem } from "./wrapped-file-system.ts";

/** Handles a file operation's "diskFull" error. Resolves when the operation should be retried, or rejects to give up. */
export type DiskFullHandler = (error: RaftKvError) => Promise<void>;

/** The reserve file (reserve.ts), which frees disk space for calls that have failed on a full disk. */
interface SpaceReserve {
  /** How many times the reserve has freed space. A failed call is retried at once if this count has grown while it ran. */
  readonly timesSpaceFreed: number;
  /** The calls that have failed with "diskFull" and are still being retried. */
  readonly operationsAwaitingSpace: Set<object>;
}

export type RunWithRetries = <T>(call: () => Promise<T>, undo?: () => Promise<void>) => Promise<T>;

/**
 * Wraps `fs` so that a call that fails with "diskFull" is undone and retried, until it succeeds or `whenFull` rejects.
 * "diskFull" also covers a lack of file descriptors. The rest of storage therefore need not handle a full disk: its
 * writes just take longer.
 */
export function retryingFileSystem(
  fs: FileSystem,
  whenFull: DiskFullHandler,
  source?: SpaceReserve,
): FileSystem {
  const repeat: RunWithRetries = (call, undo) => retryWhileDiskFull(whenFull, source, call, undo);
  return {
    ...wrapFileSystem(fs, repeat),
    openAppend: async (path, paddingBytes) =>
      retryingFile(await repeat(() => fs.openAppend(path, paddingBytes)), repeat),
  };
}

function retryingFile(file: AppendableFile, repeat: RunWithRetries): AppendableFile {
  // Truncation is retried too, because it needs free space on a copy-on-write file system.
  const truncate = (size: number): Promise<void> => repeat(() => file.truncate(size));
  return {
    get size() {
      return file.size;
    },
    get directBytes() {
      return file.directBytes ?? 0;
    },
    // Before a retry, truncate whatever the failed append has written.
    append(data, hint) {
      const { size } = file;
      return repeat(
        () => file.append(data, hint),
        () => truncate(size),
      );
    },
    pad: (byteLength) => file.pad(byteLength),
    overwrite: (data) => file.overwrite(data),
    recoverContentIfUnlinked: async () => (await file.recoverContentIfUnlinked?.()) ?? null,
    sync: () => file.sync(),
    truncate,
    close: () => file.close(),
  };
}

export async function retryWhileDiskFull<T>(
  whenFull: DiskFullHandler,
  source: SpaceReserve | undefined,
  call: () => Promise<T>,
  undo?: () => Promise<void>,
): Promise<T> {
  try {
    for (;;) {
      const before = source?.timesSpaceFreed;
      try {
        return await call();
      } catch (error) {
        if (!isDiskFull(error)) throw error;
        source?.operationsAwaitingSpace.add(call);
        if (undo !== undefined) await undo();
        if (source?.timesSpaceFreed === before) await whenFull(error);
      }
    }
  } finally {
    source?.operationsAwaitingSpace.delete(call);
  }
}

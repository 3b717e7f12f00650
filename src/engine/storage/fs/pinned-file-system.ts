import { RaftKvError } from "../../../base/errors.ts";
import type { FileSystem } from "./file-system.ts";
import { wrapFileSystem } from "./wrapped-file-system.ts";

/** A member's directory was deleted, moved or replaced while the member ran. Any files now at that path must not be used. */
export class ReplacedDirectoryError extends RaftKvError {
  constructor(path: string) {
    super(
      "io",
      `${path} was deleted, moved or replaced while the server was running, for example by a mount. ` +
        "The server leaves the files that are there now alone: check that they are the right ones, and start it again",
    );
  }
}

export interface DirectoryBoundFileSystem extends FileSystem {
  /** Throws ReplacedDirectoryError if a directory that this file system is bound to was deleted, moved or replaced. */
  throwIfDirectoryReplaced(): void;
}

/**
 * Returns a view of `fs` that is bound to `directories`. Once one of them is replaced, for example by a mount, all
 * asynchronous operations that take a path reject. Open handles stay usable, because they still refer to the files in
 * the original directory.
 */
export function guardAgainstReplacedDirectories(
  fs: FileSystem,
  directories: readonly string[],
): DirectoryBoundFileSystem {
  const pinned = new Map<string, string>();
  let replaced: string | null = null;
  const requireInPlace = (): void => {
    for (const path of directories) {
      const identity = fs.uniqueFileIdOf(path);
      if ((pinned.get(path) ?? identity) !== identity) replaced ??= path;
      else if (identity !== null) pinned.set(path, identity);
    }
    if (replaced !== null) throw new ReplacedDirectoryError(replaced);
  };
  const checked = async <T>(call: () => Promise<T>): Promise<T> => {
    requireInPlace();
    const result = await call();
    // Check again, because a volume may have been mounted over the directory during the call. The result could then
    // come from a file on that volume.
    requireInPlace();
    return result;
  };
  return {
    ...wrapFileSystem(fs, checked),
    throwIfDirectoryReplaced: requireInPlace,
    removeDirectory: (path) => checked(() => fs.removeDirectory(path).then(() => void pinned.delete(path))),
  };
}

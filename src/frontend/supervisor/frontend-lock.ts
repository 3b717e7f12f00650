import { RaftKvError } from "../../base/errors.ts";
import { makeDirectoryDurably } from "../../engine/storage/fs/durable-files.ts";
import type { FileSystem, FileLock } from "../../engine/storage/fs/file-system.ts";

export function frontendLockPath(stateDirectory: string): string {
  return `${stateDirectory}/frontend.lock`;
}

/**
 * `<state directory>/frontend.lock`, locked while a frontend supervises the servers of that directory. It keeps two
 * frontends from undoing each other's work. The file is empty.
 *
 * An operator may delete the directory under a running frontend. The lock is then held on a deleted file, and another
 * frontend can create and lock a new file. So the lock is taken again before each operation.
 */
export class FrontendLock {
  readonly #fs: FileSystem;
  readonly #stateDirectory: string;
  #lock: FileLock | null = null;

  constructor(fs: FileSystem, stateDirectory: string) {
    this.#fs = fs;
    this.#stateDirectory = stateDirectory;
  }

  /** Whether the last `take` succeeded. */
  get isHeld(): boolean {
    return this.#lock !== null;
  }

  /**
   * Creates the state directory if it is missing, and takes the lock. Calls must not overlap. Rejects with RaftKvError
   * "failedPrecondition" if another frontend holds the lock, or with "io".
   */
  async take(): Promise<void> {
    await makeDirectoryDurably(this.#fs, this.#stateDirectory);
    await this.release();
    this.#lock = await this.#fs.lock(frontendLockPath(this.#stateDirectory));
    if (this.#lock !== null) return;
    const what = `${this.#stateDirectory}: another frontend supervises the servers there`;
    throw new RaftKvError("failedPrecondition", `${what}; stop it, or change persistent_state_path`);
  }

  async release(): Promise<void> {
    const lock = this.#lock;
    this.#lock = null;
    await lock?.release();
  }
}

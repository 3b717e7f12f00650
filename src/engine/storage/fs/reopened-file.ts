/** A cache of file descriptors for long-lived files, so that the descriptor limit does not limit the amount of data. */
import { assert } from "../../../base/assert.ts";

const OUT_OF_DESCRIPTORS_ERRORS: ReadonlySet<string | undefined> = new Set(["EMFILE", "ENFILE"]);

export interface DescriptorSyscalls {
  open(path: string): number;
  close(descriptor: number): void;
}

/** Limits the number of open descriptors by closing the files that were opened first. */
export class DescriptorPool {
  readonly #maxOpenFiles: number;
  readonly #syscalls: DescriptorSyscalls;
  readonly #openFiles = new Set<ReopenableFile>();

  constructor(maxOpen: number, system: DescriptorSyscalls) {
    this.#syscalls = system;
    this.#maxOpenFiles = maxOpen;
  }

  /**
   * Opens the file and returns its descriptor. Closes the oldest files if descriptors run out. Throws the system call's
   * error.
   */
  open(file: ReopenableFile): number {
    if (this.#openFiles.size >= this.#maxOpenFiles) this.#closeOldest();
    for (;;) {
      try {
        const descriptor = this.#syscalls.open(file.path);
        this.#openFiles.add(file);
        return descriptor;
      } catch (error) {
        if (
          !OUT_OF_DESCRIPTORS_ERRORS.has((error as NodeJS.ErrnoException).code) ||
          this.#openFiles.size === 0
        )
          throw error;
        this.#closeOldest();
      }
    }
  }

  close(file: ReopenableFile, descriptor: number): void {
    this.#openFiles.delete(file);
    this.#syscalls.close(descriptor);
  }

  /** Evicts in FIFO order. LRU would add work to every read, and reopening a file is cheap. */
  #closeOldest(): void {
    this.#openFiles.values().next().value?.releaseDescriptor();
  }
}

/**
 * A file whose descriptor the `DescriptorPool` may close. It is reopened on demand, so it must stay at its path until
 * `close`.
 */
export class ReopenableFile {
  readonly path: string;
  readonly #descriptorPool: DescriptorPool;
  #descriptor = -1;
  #isClosed = false;

  /** Opens the file, and throws the system call's error if that fails. */
  constructor(path: string, openFiles: DescriptorPool) {
    this.path = path;
    this.#descriptorPool = openFiles;
    this.#descriptor = openFiles.open(this);
  }

  /**
   * Returns the descriptor, and reopens the file if necessary, which may throw. Use the descriptor only for synchronous
   * reads, because opening another file may close it.
   */
  get fd(): number {
    if (this.#descriptor >= 0) return this.#descriptor;
    assert(!this.#isClosed, `${this.path} is read after it was closed`);
    this.#descriptor = this.#descriptorPool.open(this);
    return this.#descriptor;
  }

  /** The descriptor, or null if getting it would mean to open the file. */
  get fdIfOpen(): number | null {
    return this.#descriptor >= 0 ? this.#descriptor : null;
  }

  /** Gives up the descriptor until the next read. */
  releaseDescriptor(): void {
    const descriptor = this.#descriptor;
    this.#descriptor = -1;
    if (descriptor >= 0) this.#descriptorPool.close(this, descriptor);
  }

  close(): void {
    this.#isClosed = true;
    this.releaseDescriptor();
  }
}

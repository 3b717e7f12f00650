/**
 * Delays the deletion of files that a checkpoint has replaced (P20). A tool that copies the directory of a running member lists it first. If a
 * listed checkpoint, log file or segment were gone when its turn comes, the copy would have neither that file nor its replacement.
 *
 * Log files stay longer while a segment is damaged, because they may have the last copies of its values (P15).
 */
import { basename } from "node:path";
import { nullIfExpected } from "../../../base/errors.ts";
import type { Logger } from "../../../base/observability/logger.ts";
import type { FileSystem } from "../fs/file-system.ts";
import { removeFile } from "../fs/removal.ts";
import { isLogFile, snapshotIndexOf } from "../server-files.ts";

const MIB = 1024 * 1024;
/** A file stays for MIN_MS, and for the time that copying the data takes at 20 MB/s. */
const MIN_MS = 10_000;
const COPIED_BYTES_PER_MS = 20_000;
/** The files take at most BASE_BYTES more than the data, and only disk space that nothing else is about to need. */
const BASE_BYTES = 256 * MIB;
const FREE_SHARE = 1 / 16;
const MIN_FREE_BYTES = 1024 * MIB;
const SWEEP_MS = 1000;

interface LingeringParts {
  readonly fs: FileSystem;
  readonly clock: {
    nowMs(): number;
    setTimer(delayMs: number, action: () => void): { cancel(): void };
  };
  readonly log: Pick<Logger, "warn">;
  /** Resolves to null if the file system reports no size. */
  readonly freeBytes: () => Promise<number | null>;
}

interface Lingering {
  readonly path: string;
  readonly bytes: number;
  readonly sinceMs: number;
}

export class LingeringFiles {
  /** The size of the checkpoint with its segments. */
  dataBytes = 0;
  hasDamagedValues: () => boolean = () => false;
  readonly #parts: LingeringParts;
  /** The oldest first. */
  readonly #files = new Set<Lingering>();
  /** The log files that stay only for a repair, the oldest first. They have a space limit of their own. */
  readonly #spareFiles = new Set<Lingering>();
  #timer: { cancel(): void } | null = null;
  #sweeping: Promise<unknown> = Promise.resolve();

  constructor(parts: LingeringParts) {
    this.#parts = parts;
  }

  /** Deletes a file that the checkpoint in use covers, now or later. Its name must not be used again. */
  async remove(path: string): Promise<void> {
    const { fs, clock } = this.#parts;
    const hasRoom = (await this.#maxBytes()) > 0;
    if (!hasRoom) this.#warnIfSpare(path);
    const file = hasRoom ? await fs.openRead(path).catch(nullIfExpected) : null;
    if (file === null) return removeFile(fs, path, "covered");
    await file.close();
    this.#files.add({ path, bytes: file.size, sinceMs: clock.nowMs() });
    this.#planSweep();
  }

  /** Deletes all files, except for spare ones. The next start decides about those. */
  async close(): Promise<void> {
    await this.#sweeping;
    this.#timer?.cancel();
    for (const file of [...this.#spareFiles, ...this.#files])
      if (!this.#isSpare(file.path)) await this.#delete(file);
  }

  #isSpare(path: string): boolean {
    return isLogFile(basename(path)) && this.hasDamagedValues();
  }

  #warnIfSpare(file: string): void {
    if (this.#isSpare(file))
      this.#parts.log.warn("no room to keep an old log file, which may have copies of damaged values", {
        file,
        keptFiles: this.#spareFiles.size,
      });
  }

  #planSweep(): void {
    this.#timer ??= this.#parts.clock.setTimer(SWEEP_MS, () => {
      this.#sweeping = this.#sweep().finally(() => {
        this.#timer = null;
        if (this.#files.size + this.#spareFiles.size > 0) this.#planSweep();
      });
    });
  }

  async #sweep(): Promise<void> {
    const maxBytes = await this.#maxBytes();
    const dueMs = this.#parts.clock.nowMs() - MIN_MS - this.dataBytes / COPIED_BYTES_PER_MS;
    const due = [...this.#files].filter(({ sinceMs }) => sinceMs <= dueMs);
    const recent = [...this.#files].filter(({ sinceMs }) => sinceMs > dueMs);
    const byRank = recent.toSorted((a, b) => rankOf(a) - rankOf(b));
    for (const file of [...due, ...excessOf(byRank, maxBytes)]) {
      if (this.#isSpare(file.path)) {
        this.#files.delete(file);
        this.#spareFiles.add(file);
      } else await this.#delete(file);
    }
    // The newest go first: they are the least likely to be from before the damage.
    const spare = [...this.#spareFiles].toReversed();
    for (const file of this.hasDamagedValues() ? excessOf(spare, maxBytes) : spare) {
      await this.#delete(file);
      if (!this.#spareFiles.has(file)) this.#warnIfSpare(file.path);
    }
  }

  async #maxBytes(): Promise<number> {
    const freeBytes = (await this.#parts.freeBytes()) ?? Infinity;
    return freeBytes < MIN_FREE_BYTES ? 0 : Math.min(FREE_SHARE * freeBytes, BASE_BYTES + this.dataBytes);
  }

  /** After a failure, the next sweep or the next start deletes the file. */
  async #delete(file: Lingering): Promise<void> {
    await removeFile(this.#parts.fs, file.path, "covered").then(
      () => this.#files.delete(file) || this.#spareFiles.delete(file),
      nullIfExpected,
    );
  }
}

/** Returns as many of the first files as must go for the others to fit. */
function excessOf(files: readonly Lingering[], maxBytes: number): readonly Lingering[] {
  const excess: Lingering[] = [];
  let bytes = files.reduce((sum, file) => sum + file.bytes, 0);
  for (const file of files) {
    if (bytes <= maxBytes) break;
    bytes -= file.bytes;
    excess.push(file);
  }
  return excess;
}

/** Checkpoints go last: they are small, and tools that sort by name read them after all segments. */
function rankOf({ path }: Lingering): number {
  return Number(snapshotIndexOf(basename(path)) !== null);
}

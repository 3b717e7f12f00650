/**
 * A log file of limited size. Full files get the names that etcd gives them, such as etcd-2025-01-31T23-59-59.123.log, with ".gz" if
 * they are compressed. Lines are written before `write` returns, so that the last ones before an exit are not lost.
 */
import {
  closeSync,
  createReadStream,
  createWriteStream,
  fstatSync,
  mkdirSync,
  openSync,
  renameSync,
  writeSync,
} from "node:fs";
import { readdir, rm } from "node:fs/promises";
import { dirname, join, parse } from "node:path";
import { pipeline } from "node:stream/promises";
import { createGzip } from "node:zlib";
import { errnoOf } from "../errors.ts";

export interface RotationPolicy {
  readonly maxBytesPerFile: number;
  /** The age at which rotated files are deleted, or Infinity to keep them. */
  readonly maxAgeMs: number;
  /** The number of rotated files to keep, or Infinity for all. */
  readonly maxRotatedFiles: number;
  /** Whether the names of rotated files use local time instead of UTC. */
  readonly usesLocalTimeInNames: boolean;
  readonly compresses: boolean;
}

const TIMESTAMP_PATTERN = /^(\d{4}-\d\d-\d\dT\d\d)-(\d\d)-(\d\d\.\d{3})$/;

export class RotatingLogWriter {
  /** Resolves when the rotated log files have been compressed, and those beyond the age or count limit deleted. */
  pendingCleanup: Promise<void> = Promise.resolve();
  readonly #path: string;
  readonly #rotation: RotationPolicy;
  #descriptor: number;
  #fileBytes: number;
  #rotatedAtMs = 0;

  /** Throws if the file cannot be opened. */
  constructor(path: string, rotation: RotationPolicy) {
    this.#path = path;
    this.#rotation = rotation;
    this.#descriptor = this.#open(0o600);
    this.#fileBytes = fstatSync(this.#descriptor).size;
    this.#scheduleCleanup();
  }

  /** Appends a line. Never throws, because there is nowhere to log a logging failure. */
  write(line: string): void {
    try {
      if (this.#fileBytes > 0 && this.#fileBytes + Buffer.byteLength(line) > this.#rotation.maxBytesPerFile)
        this.#rotate();
    } catch {
      // Rotation failed. Keep writing to the current file, and retry with the next line.
    }
    try {
      this.#fileBytes += writeSync(this.#descriptor, line);
    } catch {
      // The line is lost.
    }
  }

  #open(mode: number): number {
    mkdirSync(dirname(this.#path), { recursive: true, mode: 0o755 });
    return openSync(this.#path, "a", mode);
  }

  #rotate(): void {
    // A rotated file is named after this timestamp, so keep it unique even for two rotations in one millisecond.
    this.#rotatedAtMs = Math.max(Date.now(), this.#rotatedAtMs + 1);
    const offsetMs = this.#rotation.usesLocalTimeInNames ? new Date().getTimezoneOffset() * 60_000 : 0;
    const stamp = new Date(this.#rotatedAtMs - offsetMs).toISOString().slice(0, -1).replaceAll(":", "-");
    const { dir, name, ext } = parse(this.#path);
    try {
      renameSync(this.#path, join(dir, `${name}-${stamp}${ext}`));
    } catch (error) {
      // Ignore ENOENT, which means that another program has already moved or deleted the file.
      if (errnoOf(error) !== "ENOENT") throw error;
    }
    const full = this.#descriptor;
    this.#descriptor = this.#open(fstatSync(full).mode & 0o777);
    this.#fileBytes = 0;
    closeSync(full);
    this.#scheduleCleanup();
  }

  /** Schedules the compression and pruning of rotated files. After a failure, the next rotation retries. */
  #scheduleCleanup(): void {
    this.pendingCleanup = this.pendingCleanup.then(() => this.#pruneAndCompress()).catch(() => {});
  }

  async #pruneAndCompress(): Promise<void> {
    const { maxAgeMs, maxRotatedFiles, compresses } = this.#rotation;
    const directory = dirname(this.#path);
    const files = new Set(await readdir(directory));
    const backups = [...new Set(Array.from(files, (file) => file.replace(/\.gz$/, "")))]
      .map((file) => ({ file, timeMs: this.#rotationTimeOf(file) }))
      .filter(({ timeMs }) => !Number.isNaN(timeMs))
      .toSorted((a, b) => b.timeMs - a.timeMs);
    const kept = backups.slice(0, maxRotatedFiles).filter(({ timeMs }) => Date.now() - timeMs <= maxAgeMs);
    // Deleting comes first: compressing needs free space.
    for (const { file } of backups.slice(kept.length)) {
      for (const each of [file, `${file}.gz`]) await rm(join(directory, each), { force: true });
    }
    for (const { file } of kept) {
      if (!compresses || !files.has(file)) continue;
      const [path, mode] = [join(directory, file), fstatSync(this.#descriptor).mode & 0o777];
      await pipeline(createReadStream(path), createGzip(), createWriteStream(`${path}.gz`, { mode }));
      await rm(path);
    }
  }

  /** Parses the rotation time from a file name. Returns NaN if the file is not one of this log's rotated files. */
  #rotationTimeOf(file: string): number {
    const { name, ext } = parse(this.#path);
    const stamp = file.slice(name.length + 1, file.length - ext.length);
    if (file !== `${name}-${stamp}${ext}` || !TIMESTAMP_PATTERN.test(stamp)) return NaN;
    return Date.parse(
      stamp.replace(TIMESTAMP_PATTERN, this.#rotation.usesLocalTimeInNames ? "$1:$2:$3" : "$1:$2:$3Z"),
    );
  }
}

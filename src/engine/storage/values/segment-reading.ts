/** Reads the files of value segments (kv/store/value-segment.ts), or the parts of a backup that have the same bytes. */
import { crc32 } from "node:zlib";
import { RaftKvError } from "../../../base/errors.ts";
import type { RevisionStore } from "../../kv/store/revision-store.ts";
import { SegmentLoader } from "../../kv/store/segment-loader.ts";
import type { SpoolFile } from "../../kv/store/spool.ts";
import type { FileSum, SegmentInfo, ValueSegment } from "../../kv/store/value-segment.ts";
import type { Revision } from "../../kv/key-version.ts";
import type { FileSystem, ReadFile } from "../fs/file-system.ts";
import { corrupted, missing } from "../refusal.ts";
import { UnreadableError } from "../../kv/damaged-values.ts";

/** Keys files are loaded in chunks of this size, which take a few milliseconds each. */
const KEYS_BYTES = 128 * 1024;
export const PIECE_BYTES = 1024 * 1024;

/** The bytes of a file from `start` on. */
export interface FilePart {
  readonly path: string;
  readonly file: ReadFile;
  readonly start: number;
}

/** Rejects with RaftKvError "corruption" if the file is missing, or has fewer than `size` bytes. `staysOnDisk`: see `openRead`. */
export async function openPart(
  fs: FileSystem,
  path: string,
  size: number,
  staysOnDisk = false,
): Promise<FilePart> {
  const file = await fs.openRead(path, staysOnDisk);
  if (file === null) throw missing(path);
  if (file.size >= size) return { path, file, start: 0 };
  await file.close();
  throw corrupted(path, file.size, `the file is cut short: the checkpoint names ${size} bytes`);
}

/** Verifies a file's size and checksum incrementally. */
export class SumCheck {
  readonly #path: string;
  readonly #sum: FileSum;
  #size = 0;
  #checksum = 0;

  constructor(path: string, sum: FileSum) {
    this.#path = path;
    this.#sum = sum;
  }

  get size(): number {
    return this.#size;
  }

  get missingBytes(): number {
    return this.#sum.size - this.#size;
  }

  /** Adds the next chunk. Throws RaftKvError "corruption" if the file ends early, or if the final checksum is wrong. */
  add(bytes: Uint8Array): void {
    if (bytes.length === 0 && this.missingBytes > 0)
      throw corrupted(this.#path, null, "the file is cut short");
    this.#size += bytes.length;
    this.#checksum = crc32(bytes, this.#checksum);
    if (this.missingBytes === 0 && this.#checksum !== this.#sum.checksum) {
      throw corrupted(this.#path, null, "the checksum does not match");
    }
  }
}

/** Yields a file part in chunks. Throws RaftKvError "corruption" if it does not match `sum`. */
export async function* checkedPieces(
  { path, file, start }: FilePart,
  sum: FileSum,
  maxBytes: number,
): AsyncGenerator<Buffer> {
  for (const check = new SumCheck(path, sum); check.missingBytes > 0;) {
    const piece = await file.read(start + check.size, Math.min(maxBytes, check.missingBytes));
    check.add(piece);
    yield Buffer.from(piece.buffer, piece.byteOffset, piece.length);
  }
}

/** Reads a file part, and rejects with RaftKvError "corruption" if it does not match `sum`. */
export async function verifyPart(part: FilePart, sum: FileSum): Promise<void> {
  for await (const _ of checkedPieces(part, sum, PIECE_BYTES));
}

/** Adds the next segment of a checkpoint to its store. The caller sets the files of its spools. Rejects with RaftKvError. */
export async function loadSegment(
  store: RevisionStore,
  info: SegmentInfo,
  historyStart: Revision,
  keys: FilePart,
): Promise<ValueSegment> {
  const loader = new SegmentLoader(store, info, historyStart);
  let rest: Buffer = Buffer.alloc(0);
  for await (const piece of checkedPieces(keys, info.keys, KEYS_BYTES)) {
    const bytes = rest.length === 0 ? piece : Buffer.concat([rest, piece]);
    rest = bytes.subarray(addRecords(loader, bytes, keys));
  }
  return loadedSegment(loader, rest.length, keys);
}

/**
 * Reads segments synchronously, for a process that is not serving yet. Reuses one buffer, to avoid page faults and
 * garbage collection.
 */
export class BlockingReader {
  #buffer = Buffer.allocUnsafe(KEYS_BYTES);

  /** Loads a segment's keys: the synchronous form of `loadSegment`. */
  load(loader: SegmentLoader, keys: FilePart, sum: FileSum): ValueSegment {
    let restBytes = 0;
    for (const check = new SumCheck(keys.path, sum); check.missingBytes > 0;) {
      if (restBytes === this.#buffer.length) this.#buffer = Buffer.concat([this.#buffer], 2 * restBytes);
      const end = this.#read(keys, check, restBytes);
      restBytes = this.#buffer.copy(
        this.#buffer,
        0,
        addRecords(loader, this.#buffer.subarray(0, end), keys),
        end,
      );
    }
    return loadedSegment(loader, restBytes, keys);
  }

  /** Verifies a checksum: the synchronous form of `verifyPart`. */
  verify(part: FilePart, sum: FileSum): void {
    for (const check = new SumCheck(part.path, sum); check.missingBytes > 0;) this.#read(part, check, 0);
  }

  /** Reads the next bytes into the buffer from `at` on. Returns where they end. */
  #read({ file, start }: FilePart, check: SumCheck, at: number): number {
    const buffer = this.#buffer;
    const end =
      at + file.readInto(buffer, at, Math.min(buffer.length - at, check.missingBytes), start + check.size);
    check.add(buffer.subarray(at, end));
    return end;
  }
}

/** Loads the complete records in `bytes`. Returns how many bytes they take. */
function addRecords(loader: SegmentLoader, bytes: Buffer, keys: FilePart): number {
  const used = loader.add(bytes);
  if (used === null) throw misfit(keys);
  return used;
}

function loadedSegment(loader: SegmentLoader, restBytes: number, keys: FilePart): ValueSegment {
  if (restBytes > 0 || !loader.isComplete) throw misfit(keys);
  return loader.segment;
}

function misfit({ path }: FilePart): RaftKvError {
  return corrupted(path, null, "the records of a segment do not fit its checkpoint");
}

export function spoolFileOf({ path, file, start }: FilePart): SpoolFile {
  return {
    readInto(target, at, length, offset) {
      let count: number;
      try {
        count = file.readInto(target, at, length, start + offset);
      } catch (error) {
        if (!(error instanceof RaftKvError)) throw error;
        throw new UnreadableError(`${path}: byte ${start + offset}: ${error.message}`);
      }
      if (count < length) throw corrupted(path, start + offset + count, "the file is cut short");
    },
    damaged(offset) {
      throw corrupted(path, start + offset, "a value is damaged");
    },
  };
}

/**
 * Reads a bbolt file (page.ts), one page at a time. Pages have no checksums, so the reader detects corruption by
 * checking the structure: no page may be referenced twice, and keys must ascend.
 */
import { RaftKvError } from "../../base/errors.ts";
import type { ReadableFile } from "../../engine/storage/fs/file-system.ts";
import {
  BRANCH_ELEMENT_OFFSETS,
  BRANCH_PAGE_FLAG,
  BUCKET_LEAF_FLAG,
  BUCKET_HEADER_BYTES,
  PAGE_ELEMENT_HEADER_BYTES,
  FILE_VERSION,
  LEAF_ELEMENT_OFFSETS,
  LEAF_PAGE_FLAG,
  MAGIC,
  META_OFFSETS,
  META_BYTES,
  metaChecksum,
  PAGE_HEADER_OFFSETS,
  PAGE_HEADER_BYTES,
} from "./page.ts";

const MIN_PAGE_BYTES = 512;
/**
 * The size limit of a tree node. bbolt never splits a leaf with up to four values, however large they are. This limit
 * allows for four values of 128 MiB.
 */
const MAX_BTREE_NODE_BYTES = 512 * 1024 * 1024;
const MAX_DEPTH = 64;
const READ_AHEAD_BYTES = 128 * 1024;

/** A key and its value. Their buffers are views of a page. */
export interface BoltItem {
  readonly key: Buffer;
  readonly value: Buffer;
  /** Where the value begins in the file. */
  readonly valueFileOffset: number;
  readonly isBucket: boolean;
}

/** A B+ tree node: a page with its overflow pages, or the leaf of an inline bucket. */
interface BTreeNode {
  readonly bytes: Buffer;
  readonly fileOffset: number;
}

interface Meta {
  readonly pageBytes: number;
  readonly pageCount: number;
  readonly rootPageId: number;
  readonly txid: bigint;
}

/** Returns whether a file has bbolt's magic number, in either byte order. */
export function isBoltFile(file: ReadableFile): boolean {
  const magic = Buffer.alloc(4);
  file.readInto(magic, 0, 4, PAGE_HEADER_BYTES + META_OFFSETS.magic);
  return magic.readUInt32LE() === MAGIC || magic.readUInt32BE() === MAGIC;
}

/**
 * Reads the buckets of a bbolt file. Methods throw RaftKvError: "corruption" with the offset, "failedPrecondition" for
 * an unsupported format, and "io".
 */
export class BoltReader {
  readonly path: string;
  readonly file: ReadableFile;
  readonly #meta: Meta;
  readonly #buckets = new Map<string, BoltItem>();
  /** The pages that were read last. */
  #cachedPages: BTreeNode = { bytes: Buffer.alloc(0), fileOffset: 0 };

  constructor(path: string, file: ReadableFile) {
    this.path = path;
    this.file = file;
    this.#meta = this.#latestMeta();
    const size = this.#meta.pageCount * this.#meta.pageBytes;
    if (file.size < size)
      throw this.corruptionError(file.size, `the file is cut short: it should have ${size} bytes`);
    const visited = this.#createVisitedPagesBitmap();
    for (const item of this.#walk(this.#readNode(this.#meta.rootPageId, 0, visited), visited)) {
      if (!item.isBucket || item.value.length < BUCKET_HEADER_BYTES)
        throw this.corruptionError(item.valueFileOffset, "this is not a bucket");
      this.#buckets.set(item.key.toString("latin1"), item);
    }
  }

  /** Returns whether a transaction was committed since the file was opened. */
  hasChangedSinceOpen(): boolean {
    return this.#latestMeta().txid !== this.#meta.txid;
  }

  has(bucket: string): boolean {
    return this.#buckets.has(bucket);
  }

  /** Returns the items of a bucket in the order of their keys; none if it does not exist. */
  items(bucket: string): Iterable<BoltItem> {
    const item = this.#buckets.get(bucket);
    if (item === undefined) return [];
    const { value, valueFileOffset } = item;
    const [root, visited] = [Number(value.readBigUInt64LE()), this.#createVisitedPagesBitmap()];
    if (root !== 0) return this.#walk(this.#readNode(root, valueFileOffset, visited), visited);
    const inline = {
      bytes: value.subarray(BUCKET_HEADER_BYTES),
      fileOffset: valueFileOffset + BUCKET_HEADER_BYTES,
    };
    return this.#walk(inline, visited);
  }

  /** Finds a key by a linear scan, so use it only for small buckets. */
  get(bucket: string, key: string): BoltItem | null {
    for (const item of this.items(bucket)) if (item.key.toString("latin1") === key) return item;
    return null;
  }

  /** Reads `length` bytes from the file position `offset` into `target`, starting at index `at`. */
  readInto(target: Buffer, at: number, length: number, offset: number): void {
    const count = this.file.readInto(target, at, length, offset);
    if (count < length) throw this.corruptionError(offset + count, "the file is cut short");
  }

  /** Returns a "corruption" error. `offset` is null if the corruption has no single location. */
  corruptionError(offset: number | null, what: string): RaftKvError {
    const place = offset === null ? this.path : `${this.path}: byte ${offset}`;
    return new RaftKvError("corruption", `${place}: ${what}. Use another copy, or save a new snapshot`);
  }

  #read(offset: number, length: number): Buffer {
    const bytes = Buffer.allocUnsafe(length);
    this.readInto(bytes, 0, length, offset);
    return bytes;
  }

  /** Reads pages through the cache. Reads ahead as long as access is sequential, which it usually is. */
  #readPages(offset: number, length: number): Buffer {
    const end = this.#cachedPages.fileOffset + this.#cachedPages.bytes.length;
    if (offset < this.#cachedPages.fileOffset || offset + length > end) {
      const ahead =
        offset >= end && offset - end < READ_AHEAD_BYTES
          ? Math.min(2 * this.#cachedPages.bytes.length, READ_AHEAD_BYTES)
          : 0;
      const size = Math.max(length, Math.min(ahead, this.#meta.pageCount * this.#meta.pageBytes - offset));
      this.#cachedPages = { bytes: this.#read(offset, size), fileOffset: offset };
    }
    return this.#cachedPages.bytes.subarray(
      offset - this.#cachedPages.fileOffset,
      offset - this.#cachedPages.fileOffset + length,
    );
  }

  #latestMeta(): Meta {
    const first = this.#readMeta(0);
    // Both meta pages must be valid. If one is damaged, bbolt uses the other, which can silently lose a transaction.
    const second = this.#readMeta(first.pageBytes);
    return second.txid > first.txid ? second : first;
  }

  #readMeta(offset: number): Meta {
    const meta = this.#read(offset + PAGE_HEADER_BYTES, META_BYTES);
    const unsupported = (why: string): RaftKvError =>
      new RaftKvError("failedPrecondition", `${this.path}: ${why}`);
    if (meta.readUInt32BE(META_OFFSETS.magic) === MAGIC)
      throw unsupported('a big-endian machine wrote it: copy the keys with "etcdctl make-mirror"');
    if (
      meta.readUInt32LE(META_OFFSETS.magic) !== MAGIC ||
      meta.readBigUInt64LE(META_OFFSETS.checksum) !== metaChecksum(meta)
    )
      throw this.corruptionError(offset, "this meta page is damaged");
    const version = meta.readUInt32LE(META_OFFSETS.version);
    if (version !== FILE_VERSION)
      throw unsupported(`it has version ${version} of bbolt, not ${FILE_VERSION}`);
    const pageBytes = meta.readUInt32LE(META_OFFSETS.pageSize);
    if (pageBytes < MIN_PAGE_BYTES || (offset > 0 && pageBytes !== offset))
      throw this.corruptionError(offset, `a page cannot have ${pageBytes} bytes`);
    return {
      pageBytes,
      pageCount: Number(meta.readBigUInt64LE(META_OFFSETS.pages)),
      rootPageId: Number(meta.readBigUInt64LE(META_OFFSETS.root)),
      txid: meta.readBigUInt64LE(META_OFFSETS.transaction),
    };
  }

  /** Returns an empty bitmap with one bit per page. */
  #createVisitedPagesBitmap(): Uint8Array {
    return new Uint8Array(Math.ceil(this.#meta.pageCount / 8));
  }

  /** Reads page `id` with its overflow pages. `from` is the file offset of the reference to it, for error messages. */
  #readNode(id: number, from: number, visited: Uint8Array): BTreeNode {
    const { pageBytes, pageCount } = this.#meta;
    if (id < 2 || id >= pageCount) throw this.corruptionError(from, `there is no page ${id}`);
    const offset = id * pageBytes;
    const first = this.#readPages(offset, pageBytes);
    if (Number(first.readBigUInt64LE(PAGE_HEADER_OFFSETS.id)) !== id)
      throw this.corruptionError(offset, `this is not page ${id}`);
    const count = 1 + first.readUInt32LE(PAGE_HEADER_OFFSETS.overflow);
    if (id + count > pageCount || count * pageBytes > MAX_BTREE_NODE_BYTES)
      throw this.corruptionError(offset, `page ${id} is too long`);
    for (let page = id; page < id + count; page++) {
      const [at, bit] = [Math.floor(page / 8), 1 << (page % 8)];
      const bits = visited[at] ?? 0;
      if ((bits & bit) !== 0) throw this.corruptionError(from, `page ${page} is used twice`);
      visited[at] = bits | bit;
    }
    return { bytes: count === 1 ? first : this.#readPages(offset, count * pageBytes), fileOffset: offset };
  }

  *#walk(root: BTreeNode, visited: Uint8Array): Generator<BoltItem, void, undefined> {
    let last: Buffer | null = null;
    for (const leaf of this.#leaves(root, visited, 0)) {
      const { bytes, fileOffset } = leaf;
      const elementsEnd =
        PAGE_HEADER_BYTES + bytes.readUInt16LE(PAGE_HEADER_OFFSETS.count) * PAGE_ELEMENT_HEADER_BYTES;
      // bbolt packs keys and values without gaps. Requiring each key to start where the previous value ended therefore
      // detects a corrupt count, position or length.
      let start = elementsEnd;
      for (let at = PAGE_HEADER_BYTES; at < elementsEnd; at += PAGE_ELEMENT_HEADER_BYTES) {
        const middle = start + bytes.readUInt32LE(at + LEAF_ELEMENT_OFFSETS.keyLength);
        const end = middle + bytes.readUInt32LE(at + LEAF_ELEMENT_OFFSETS.valueLength);
        if (at + bytes.readUInt32LE(at + LEAF_ELEMENT_OFFSETS.position) !== start || end > bytes.length)
          throw this.corruptionError(fileOffset + at, "this element does not fit its page");
        const key = bytes.subarray(start, middle);
        if (last !== null && last.compare(key) >= 0)
          throw this.corruptionError(fileOffset + start, "this key is out of order");
        const isBucket = (bytes.readUInt32LE(at + LEAF_ELEMENT_OFFSETS.flags) & BUCKET_LEAF_FLAG) !== 0;
        yield { key, value: bytes.subarray(middle, end), valueFileOffset: fileOffset + middle, isBucket };
        [last, start] = [key, end];
      }
    }
  }

  *#leaves(node: BTreeNode, visited: Uint8Array, depth: number): Generator<BTreeNode, void, undefined> {
    const { bytes, fileOffset } = node;
    const wrong = (): RaftKvError => this.corruptionError(fileOffset, "this is not a page of a tree");
    if (bytes.length < PAGE_HEADER_BYTES || depth > MAX_DEPTH) throw wrong();
    const [flags, count] = [
      bytes.readUInt16LE(PAGE_HEADER_OFFSETS.flags),
      bytes.readUInt16LE(PAGE_HEADER_OFFSETS.count),
    ];
    const elementsEnd = PAGE_HEADER_BYTES + count * PAGE_ELEMENT_HEADER_BYTES;
    if (elementsEnd > bytes.length || (count === 0 && depth > 0)) throw wrong();
    if (flags === LEAF_PAGE_FLAG) return yield node;
    if (flags !== BRANCH_PAGE_FLAG || count === 0) throw wrong();
    const firstKey =
      PAGE_HEADER_BYTES + bytes.readUInt32LE(PAGE_HEADER_BYTES + BRANCH_ELEMENT_OFFSETS.position);
    if (firstKey !== elementsEnd) throw wrong();
    for (let at = PAGE_HEADER_BYTES; at < elementsEnd; at += PAGE_ELEMENT_HEADER_BYTES) {
      const child = Number(bytes.readBigUInt64LE(at + BRANCH_ELEMENT_OFFSETS.child));
      yield* this.#leaves(this.#readNode(child, fileOffset + at, visited), visited, depth + 1);
    }
  }
}

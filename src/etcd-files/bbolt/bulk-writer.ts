/**
 * Writes a new bbolt file sequentially, so that it can be streamed. The meta pages come first, but must point to the
 * root page, which comes last. The trees are therefore laid out twice: first to count their pages, and then to fill
 * them.
 */
import { memoryShares } from "../../base/process/memory-shares.ts";
import { writeByteString, type ByteString } from "../../base/byte-string.ts";
import { RaftKvError } from "../../base/errors.ts";
import { WorkBudget } from "../../engine/kv/steps.ts";
import { ColdValueError, NonBlockingReads } from "../../engine/kv/cold-values.ts";
import {
  BRANCH_ELEMENT_OFFSETS,
  BRANCH_PAGE_FLAG,
  BUCKET_LEAF_FLAG,
  BUCKET_HEADER_BYTES,
  PAGE_ELEMENT_HEADER_BYTES,
  FILE_VERSION,
  FREELIST_PAGE_FLAG,
  LEAF_ELEMENT_OFFSETS,
  LEAF_PAGE_FLAG,
  MAGIC,
  META_OFFSETS,
  META_PAGE_FLAG,
  metaChecksum,
  PAGE_HEADER_OFFSETS,
  PAGE_HEADER_BYTES,
} from "./page.ts";
import {
  PAGE_BYTES,
  TreeLayout,
  type BoltEntryStream,
  type BoltEntryToWrite,
  type TreeNodeStream,
  type TreeNode,
} from "./tree-layout.ts";

/** The entries of each bucket, by bucket name. Each function is called twice, and must return the same entries. */
export type Buckets = Readonly<Record<ByteString, () => BoltEntryStream>>;

export interface FileChunk {
  /** At most `answerChunkBytes` of the file. The buffer is not reused, so the caller may keep it. */
  readonly bytes: Buffer;
  /** How many bytes of the file follow this chunk. */
  readonly remainingFileBytes: number;
}

/** The page id of the (empty) freelist. Without a freelist, bbolt would scan the whole file on opening it. */
const FREELIST_PAGE_ID = 2;
const FIRST_TREE_PAGE = 3;

export function boltEntryOf(key: ByteString, value: Uint8Array): BoltEntryToWrite {
  return {
    keyByteLength: key.length,
    valueByteLength: value.length,
    writeKey: (target, at) => writeByteString(key, target, at),
    writeValue: (target, at) => target.set(value, at),
  };
}

/**
 * Yields the file in chunks. Also yields null after about `stepKeys` entries, so that the caller can return to the
 * event loop. At a cold value, calls `onColdValue` and yields null, so that the caller can fetch it.
 */
export function* streamBboltFile(
  buckets: Buckets,
  stepKeys: number,
  nowMs?: () => number,
  onColdValue?: (value: ColdValueError) => void,
): Generator<FileChunk | null, void, void> {
  const counted = new TreeLayout(FIRST_TREE_PAGE, new WorkBudget(stepKeys));
  let root = 0;
  for (const node of layOutBuckets(buckets, counted)) {
    if (node === null) yield null;
    else root = node.page;
  }
  const out = new PageBuffer(counted.nextPageId * PAGE_BYTES);
  for (const page of [0, 1]) writeMeta(out.allocatePages(1), page, root, counted.nextPageId);
  writeHeader(out.allocatePages(1).fill(0), FREELIST_PAGE_ID, 1, FREELIST_PAGE_FLAG, 0);

  const reads = new NonBlockingReads();
  const writeTreeNode = (target: Buffer, node: TreeNode): void =>
    // The root bucket lists the other buckets, and fits into one leaf. Flag each element of that leaf as a bucket.
    writeNode(target, node, node.page === root ? BUCKET_LEAF_FLAG : 0);
  const filled = new TreeLayout(FIRST_TREE_PAGE, new WorkBudget(stepKeys, nowMs));
  for (const node of layOutBuckets(buckets, filled)) {
    if (node === null) {
      yield null;
      continue;
    }
    if (!out.hasSpaceFor(node.pages)) yield* out.drainChunks();
    const target = out.allocatePages(node.pages);
    for (;;) {
      try {
        reads.run(writeTreeNode, target, node);
        break;
      } catch (error) {
        if (!(error instanceof ColdValueError)) throw error;
        onColdValue?.(error);
        yield null;
      }
    }
  }
  if (filled.nextPageId !== counted.nextPageId) {
    throw new RaftKvError("unavailable", "the data changed while its snapshot was written; retry");
  }
  yield* out.drainChunks();
}

function* layOutBuckets(buckets: Buckets, layout: TreeLayout): TreeNodeStream<void> {
  const roots: BoltEntryToWrite[] = [];
  for (const [name, entries] of Object.entries(buckets).toSorted(([a], [b]) => (a < b ? -1 : 1))) {
    const header = Buffer.alloc(BUCKET_HEADER_BYTES);
    header.writeBigUInt64LE(BigInt(yield* layout.layOutTree(entries())));
    roots.push(boltEntryOf(name, header));
  }
  yield* layout.layOutTree(roots);
}

/** Buffers pages, so that they are emitted in chunks. */
class PageBuffer {
  readonly #chunkBytes = PAGE_BYTES * Math.floor(memoryShares.get().answerChunkBytes / PAGE_BYTES);
  #bytes = Buffer.alloc(0);
  #usedBytes = 0;
  #remainingFileBytes: number;

  constructor(fileBytes: number) {
    this.#remainingFileBytes = fileBytes;
  }

  hasSpaceFor(pages: number): boolean {
    return this.#usedBytes + pages * PAGE_BYTES <= this.#bytes.length;
  }

  /** Returns an uninitialised buffer for the next `pages` pages. The caller must set every byte. */
  allocatePages(pages: number): Buffer {
    const length = pages * PAGE_BYTES;
    if (this.#usedBytes === 0) this.#bytes = Buffer.allocUnsafeSlow(Math.max(this.#chunkBytes, length));
    this.#usedBytes += length;
    return this.#bytes.subarray(this.#usedBytes - length, this.#usedBytes);
  }

  *drainChunks(): Generator<FileChunk, void, void> {
    for (let at = 0; at < this.#usedBytes; at += this.#chunkBytes) {
      const bytes = this.#bytes.subarray(at, Math.min(this.#usedBytes, at + this.#chunkBytes));
      this.#remainingFileBytes -= bytes.length;
      yield { bytes, remainingFileBytes: this.#remainingFileBytes };
    }
    this.#usedBytes = 0;
  }
}

function writeHeader(target: Buffer, page: number, pages: number, flags: number, count: number): void {
  target.writeBigUInt64LE(BigInt(page), PAGE_HEADER_OFFSETS.id);
  target.writeUInt16LE(flags, PAGE_HEADER_OFFSETS.flags);
  target.writeUInt16LE(count, PAGE_HEADER_OFFSETS.count);
  target.writeUInt32LE(pages - 1, PAGE_HEADER_OFFSETS.overflow);
}

function writeMeta(target: Buffer, page: number, root: number, pages: number): void {
  writeHeader(target.fill(0), page, 1, META_PAGE_FLAG, 0);
  const meta = target.subarray(PAGE_HEADER_BYTES);
  meta.writeUInt32LE(MAGIC, META_OFFSETS.magic);
  meta.writeUInt32LE(FILE_VERSION, META_OFFSETS.version);
  meta.writeUInt32LE(PAGE_BYTES, META_OFFSETS.pageSize);
  meta.writeBigUInt64LE(BigInt(root), META_OFFSETS.root);
  meta.writeBigUInt64LE(BigInt(FREELIST_PAGE_ID), META_OFFSETS.freelist);
  meta.writeBigUInt64LE(BigInt(pages), META_OFFSETS.pages);
  // bbolt keeps an even transaction id on meta page 0, and an odd id on meta page 1.
  meta.writeBigUInt64LE(BigInt(2 + page), META_OFFSETS.transaction);
  meta.writeBigUInt64LE(metaChecksum(meta), META_OFFSETS.checksum);
}

function writeNode(target: Buffer, node: TreeNode, leafFlags: number): void {
  const { length } = node.kind === "leaf" ? node.entries : node.children;
  writeHeader(
    target,
    node.page,
    node.pages,
    node.kind === "leaf" ? LEAF_PAGE_FLAG : BRANCH_PAGE_FLAG,
    length,
  );
  let element = PAGE_HEADER_BYTES;
  let at = element + length * PAGE_ELEMENT_HEADER_BYTES;
  if (node.kind === "leaf") {
    for (const entry of node.entries) {
      target.writeUInt32LE(leafFlags, element + LEAF_ELEMENT_OFFSETS.flags);
      target.writeUInt32LE(at - element, element + LEAF_ELEMENT_OFFSETS.position);
      target.writeUInt32LE(entry.keyByteLength, element + LEAF_ELEMENT_OFFSETS.keyLength);
      target.writeUInt32LE(entry.valueByteLength, element + LEAF_ELEMENT_OFFSETS.valueLength);
      entry.writeKey(target, at);
      entry.writeValue(target, at + entry.keyByteLength);
      at += entry.keyByteLength + entry.valueByteLength;
      element += PAGE_ELEMENT_HEADER_BYTES;
    }
  } else {
    for (const { firstEntry, page } of node.children) {
      target.writeUInt32LE(at - element, element + BRANCH_ELEMENT_OFFSETS.position);
      target.writeUInt32LE(firstEntry.keyByteLength, element + BRANCH_ELEMENT_OFFSETS.keyLength);
      target.writeBigUInt64LE(BigInt(page), element + BRANCH_ELEMENT_OFFSETS.child);
      firstEntry.writeKey(target, at);
      at += firstEntry.keyByteLength;
      element += PAGE_ELEMENT_HEADER_BYTES;
    }
  }
  target.fill(0, at);
}

/**
 * Writes a new bbolt file sequentially, so that it can be streamed. The meta pages come first, but must point to the
 * root page, which comes last. The trees are therefore laid out twice: first to count their pages, and then to fill
 * them.
 */
import { writeByteString, type ByteString } from "../../base/byte-string.ts";
import { RaftKvError } from "../../base/errors.ts";
import { Pace } from "../../engine/kv/steps.ts";
import {
  BRANCH_ELEMENT,
  BRANCH_PAGE,
  BUCKET_ELEMENT,
  BUCKET_HEADER_BYTES,
  ELEMENT_BYTES,
  FILE_VERSION,
  FREELIST_PAGE,
  LEAF_ELEMENT,
  LEAF_PAGE,
  MAGIC,
  META,
  META_PAGE,
  metaChecksum,
  PAGE,
  PAGE_HEADER_BYTES,
} from "./page.ts";
import {
  PAGE_BYTES,
  TreeLayout,
  type Entries,
  type BoltEntry,
  type Nodes,
  type TreeNode,
} from "./tree-layout.ts";

/** The entries of each bucket, by bucket name. Each function is called twice, and must return the same entries. */
export type Buckets = Readonly<Record<ByteString, () => Entries>>;

export interface FileChunk {
  /** At most CHUNK_BYTES of the file. The buffer is not reused, so the caller may keep it. */
  readonly bytes: Buffer;
  /** The number of bytes in the file after this chunk. */
  readonly remainingBytes: number;
}

const CHUNK_BYTES = 256 * 1024;

/** The page id of the (empty) freelist. Without a freelist, bbolt would scan the whole file on opening it. */
const FREELIST_PAGE_ID = 2;
const FIRST_TREE_PAGE = 3;

export function boltEntryOf(key: ByteString, value: Uint8Array): BoltEntry {
  return {
    keyBytes: key.length,
    valueBytes: value.length,
    writeKey: (target, at) => writeByteString(key, target, at),
    writeValue: (target, at) => target.set(value, at),
  };
}

/**
 * Yields the file in chunks. Also yields null after about `stepKeys` entries, so that the caller can return to the
 * event loop.
 */
export function* bboltFile(
  buckets: Buckets,
  stepKeys: number,
  nowMs?: () => number,
): Generator<FileChunk | null, void, void> {
  const counted = new TreeLayout(FIRST_TREE_PAGE, new Pace(stepKeys));
  let root = 0;
  for (const node of nodesOf(buckets, counted)) {
    if (node === null) yield null;
    else root = node.page;
  }
  const out = new PageBuffer(counted.nextPage * PAGE_BYTES);
  for (const page of [0, 1]) writeMeta(out.add(1), page, root, counted.nextPage);
  writeHeader(out.add(1).fill(0), FREELIST_PAGE_ID, 1, FREELIST_PAGE, 0);

  const filled = new TreeLayout(FIRST_TREE_PAGE, new Pace(stepKeys, nowMs));
  for (const node of nodesOf(buckets, filled)) {
    if (node === null) {
      yield null;
      continue;
    }
    if (!out.hasSpaceFor(node.pages)) yield* out.take();
    // The root bucket fits into one leaf, which is the last node. Its elements are flagged as buckets.
    writeNode(out.add(node.pages), node, node.page === root ? BUCKET_ELEMENT : 0);
  }
  if (filled.nextPage !== counted.nextPage) {
    throw new RaftKvError("unavailable", "the data changed while its snapshot was written; retry");
  }
  yield* out.take();
}

function* nodesOf(buckets: Buckets, layout: TreeLayout): Nodes<void> {
  const roots: BoltEntry[] = [];
  for (const [name, entries] of Object.entries(buckets).toSorted(([a], [b]) => (a < b ? -1 : 1))) {
    const header = Buffer.alloc(BUCKET_HEADER_BYTES);
    header.writeBigUInt64LE(BigInt(yield* layout.tree(entries())));
    roots.push(boltEntryOf(name, header));
  }
  yield* layout.tree(roots);
}

/** Buffers pages, so that they are emitted in chunks of CHUNK_BYTES. */
class PageBuffer {
  #bytes = Buffer.alloc(0);
  #usedBytes = 0;
  #remainingBytes: number;

  constructor(fileBytes: number) {
    this.#remainingBytes = fileBytes;
  }

  hasSpaceFor(pages: number): boolean {
    return this.#usedBytes + pages * PAGE_BYTES <= this.#bytes.length;
  }

  /** Returns an uninitialised buffer for the next `pages` pages. The caller must set every byte. */
  add(pages: number): Buffer {
    const length = pages * PAGE_BYTES;
    if (this.#usedBytes === 0) this.#bytes = Buffer.allocUnsafeSlow(Math.max(CHUNK_BYTES, length));
    this.#usedBytes += length;
    return this.#bytes.subarray(this.#usedBytes - length, this.#usedBytes);
  }

  *take(): Generator<FileChunk, void, void> {
    for (let at = 0; at < this.#usedBytes; at += CHUNK_BYTES) {
      const bytes = this.#bytes.subarray(at, Math.min(this.#usedBytes, at + CHUNK_BYTES));
      this.#remainingBytes -= bytes.length;
      yield { bytes, remainingBytes: this.#remainingBytes };
    }
    this.#usedBytes = 0;
  }
}

function writeHeader(target: Buffer, page: number, pages: number, flags: number, count: number): void {
  target.writeBigUInt64LE(BigInt(page), PAGE.id);
  target.writeUInt16LE(flags, PAGE.flags);
  target.writeUInt16LE(count, PAGE.count);
  target.writeUInt32LE(pages - 1, PAGE.overflow);
}

function writeMeta(target: Buffer, page: number, root: number, pages: number): void {
  writeHeader(target.fill(0), page, 1, META_PAGE, 0);
  const meta = target.subarray(PAGE_HEADER_BYTES);
  meta.writeUInt32LE(MAGIC, META.magic);
  meta.writeUInt32LE(FILE_VERSION, META.version);
  meta.writeUInt32LE(PAGE_BYTES, META.pageSize);
  meta.writeBigUInt64LE(BigInt(root), META.root);
  meta.writeBigUInt64LE(BigInt(FREELIST_PAGE_ID), META.freelist);
  meta.writeBigUInt64LE(BigInt(pages), META.pages);
  // The meta pages get the transaction ids 2 and 3, because bbolt keeps even ids on page 0 and odd ids on page 1.
  meta.writeBigUInt64LE(BigInt(2 + page), META.transaction);
  meta.writeBigUInt64LE(metaChecksum(meta), META.checksum);
}

function writeNode(target: Buffer, node: TreeNode, leafFlags: number): void {
  const { length } = node.kind === "leaf" ? node.entries : node.children;
  writeHeader(target, node.page, node.pages, node.kind === "leaf" ? LEAF_PAGE : BRANCH_PAGE, length);
  let element = PAGE_HEADER_BYTES;
  let at = element + length * ELEMENT_BYTES;
  if (node.kind === "leaf") {
    for (const entry of node.entries) {
      target.writeUInt32LE(leafFlags, element + LEAF_ELEMENT.flags);
      target.writeUInt32LE(at - element, element + LEAF_ELEMENT.position);
      target.writeUInt32LE(entry.keyBytes, element + LEAF_ELEMENT.keyLength);
      target.writeUInt32LE(entry.valueBytes, element + LEAF_ELEMENT.valueLength);
      entry.writeKey(target, at);
      entry.writeValue(target, at + entry.keyBytes);
      at += entry.keyBytes + entry.valueBytes;
      element += ELEMENT_BYTES;
    }
  } else {
    for (const { first, page } of node.children) {
      target.writeUInt32LE(at - element, element + BRANCH_ELEMENT.position);
      target.writeUInt32LE(first.keyBytes, element + BRANCH_ELEMENT.keyLength);
      target.writeBigUInt64LE(BigInt(page), element + BRANCH_ELEMENT.child);
      first.writeKey(target, at);
      at += first.keyBytes;
      element += ELEMENT_BYTES;
    }
  }
  target.fill(0, at);
}

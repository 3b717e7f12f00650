/** The CRC-32C checksum, which etcd uses. It is implemented here because Bun provides only CRC-32. */
import { FOLD_WASM } from "./fold-wasm.ts";

/** Slicing-by-8 lookup tables: table n holds the contribution of a byte that is followed by n more bytes. */
const SLICING_TABLES = new Int32Array(8 * 256);
for (let at = 0; at < SLICING_TABLES.length; at++) {
  let rest = at < 256 ? at : (SLICING_TABLES[at - 256] as number);
  for (let bit = 0; bit < 8; bit++) rest = (rest >>> 1) ^ ((rest & 1) === 1 ? 0x82f63b78 : 0);
  SLICING_TABLES[at] = rest;
}

/** Returns the CRC-32C of `bytes`, continuing from the running checksum `before`. */
export function crc32c(bytes: Uint8Array, before: number = 0): number {
  const folder = bytes.length > MAX_FOLDED_BYTES ? getFolder() : null;
  return folder === null ? crcFromTables(bytes, before) : crcFromTables(folded(folder, bytes, before), ~0);
}

function crcFromTables(bytes: Uint8Array, before: number): number {
  const view = new DataView(bytes.buffer, bytes.byteOffset, bytes.length);
  let rest = ~before;
  let at = 0;
  for (; at + 8 <= bytes.length; at += 8)
    rest =
      crcOfWordFromTables(rest ^ view.getInt32(at, true), 4 * 256) ^
      crcOfWordFromTables(view.getInt32(at + 4, true), 0);
  for (; at < bytes.length; at++)
    rest = (rest >>> 8) ^ (SLICING_TABLES[(rest ^ view.getUint8(at)) & 0xff] as number);
  return ~rest >>> 0;
}

function crcOfWordFromTables(word: number, table: number): number {
  return (
    (SLICING_TABLES[table + 768 + (word & 0xff)] as number) ^
    (SLICING_TABLES[table + 512 + ((word >>> 8) & 0xff)] as number) ^
    (SLICING_TABLES[table + 256 + ((word >>> 16) & 0xff)] as number) ^
    (SLICING_TABLES[table + (word >>> 24)] as number)
  );
}

/** The largest distance in fold.wat. */
const FOLD_DISTANCE_BYTES = 5275;
const VECTOR_BYTES = 16;
const MAX_FOLDED_BYTES = FOLD_DISTANCE_BYTES + VECTOR_BYTES - 1;

interface Folder {
  readonly fold: (end: number) => void;
  readonly memory: WebAssembly.Memory;
}

/**
 * Returns at most MAX_FOLDED_BYTES whose checksum, continuing from ~0, is that of `bytes`, continuing from `before`. They
 * are valid until the next call. Vector instructions fold many times faster than the tables compute a checksum.
 */
function folded({ fold, memory }: Folder, bytes: Uint8Array, before: number): Uint8Array {
  const window = Buffer.from(memory.buffer);
  let usedBytes = 0;
  for (let at = 0; at < bytes.length;) {
    const block = bytes.subarray(at, at + window.length - usedBytes);
    window.set(block, usedBytes);
    if (at === 0) window.writeInt32LE(window.readInt32LE(0) ^ ~before, 0);
    at += block.length;
    usedBytes += block.length;
    const end = (usedBytes - FOLD_DISTANCE_BYTES) & -VECTOR_BYTES;
    if (end > 0) fold(end);
    window.copyWithin(0, end, usedBytes);
    usedBytes -= end;
  }
  return window.subarray(0, usedBytes);
}

let sharedFolder: Folder | null | undefined;

/** Returns null if WebAssembly cannot run for lack of executable memory, address space or vector instructions. */
function getFolder(): Folder | null {
  if (sharedFolder !== undefined) return sharedFolder;
  try {
    sharedFolder = new WebAssembly.Instance(new WebAssembly.Module(FOLD_WASM)).exports as unknown as Folder;
  } catch {
    sharedFolder = null;
  }
  return sharedFolder;
}

/** The CRC-32C checksum, which etcd uses. It is implemented here because Bun provides only CRC-32. */

/** Slicing-by-8 lookup tables: table n holds the contribution of a byte that is followed by n more bytes. */
const SLICING_TABLES = new Int32Array(8 * 256);
for (let at = 0; at < SLICING_TABLES.length; at++) {
  let rest = at < 256 ? at : (SLICING_TABLES[at - 256] as number);
  for (let bit = 0; bit < 8; bit++) rest = (rest >>> 1) ^ ((rest & 1) === 1 ? 0x82f63b78 : 0);
  SLICING_TABLES[at] = rest;
}

/** Returns the CRC-32C of `bytes`, continuing from the running checksum `before`. */
export function crc32c(bytes: Uint8Array, before: number = 0): number {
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

/**
 * Take a 32-bit word of the input, XOR it into the three later words at these distances, and set it to zero. The
 * input's checksum stays the same.
 *
 * The reason is that Q = x^5275 + x^4508 + x^2751 + 1 is a multiple of the CRC polynomial. Each distance is 5275 minus
 * one of the other exponents, for example 767 = 5275 - 4508. That proves the rule for single bits. It holds for words
 * too, because Q^32 is also a multiple, and equals Q with each exponent multiplied by 32.
 */
const [NEAR_FOLD_WORDS, MIDDLE_FOLD_WORDS, FAR_FOLD_WORDS] = [767, 2524, 5275];

/** Computes `crc32c` three times faster for long inputs, but overwrites `bytes`, which must be 4-byte aligned. */
export function crc32cOverwritingInput(bytes: Uint8Array, before: number): number {
  const words = new Int32Array(bytes.buffer, bytes.byteOffset, bytes.length >>> 2);
  const cleared = words.length - FAR_FOLD_WORDS;
  if (cleared <= 0) return crc32c(bytes, before);
  const view = new DataView(bytes.buffer, bytes.byteOffset, 4);
  view.setInt32(0, view.getInt32(0, true) ^ ~before, true);
  for (let at = 0; at < cleared; at++) {
    const word = words[at] as number;
    (words[at + NEAR_FOLD_WORDS] as number) ^= word;
    (words[at + MIDDLE_FOLD_WORDS] as number) ^= word;
    (words[at + FAR_FOLD_WORDS] as number) ^= word;
  }
  return crc32c(bytes.subarray(4 * cleared), ~0);
}

function crcOfWordFromTables(word: number, table: number): number {
  return (
    (SLICING_TABLES[table + 768 + (word & 0xff)] as number) ^
    (SLICING_TABLES[table + 512 + ((word >>> 8) & 0xff)] as number) ^
    (SLICING_TABLES[table + 256 + ((word >>> 16) & 0xff)] as number) ^
    (SLICING_TABLES[table + (word >>> 24)] as number)
  );
}

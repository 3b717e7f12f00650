/** The Huffman code of HPACK (RFC 7541 §5.2 and appendix B). */
import { ConnectionError, ERROR_CODE } from "../frame.ts";

const END_OF_STRING = 256;

/**
 * The length in bits of the Huffman code of each symbol from 0 to 256, as one base-36 digit each. The code in RFC 7541
 * appendix B is canonical, so these lengths are enough to reconstruct it.
 */
const CODE_LENGTHS =
  "dnsssssssoussussssssssusssssssss6aacd68baa8b8666555666666678f6ca" +
  "d67777777777777777777777878djde6f56565666577666567655677777fbeds" +
  "kmkkmmmnmnnnnnonoomnonnnnlmnmnnomlkmmnnlnmmolmnnllmlnmnnkmmmnmmn" +
  "qqkjmnmpqqqrrqopjlqrrqrollqqsrrrkoklmllnmmppooqnqrqqrrrrrsrrrrrq" +
  "u";

/** The Huffman decoding tree. `DECODING_TREE[2 * node + bit]` is the next node. A negative entry is a leaf, and holds `~symbol`. */
const DECODING_TREE = buildTree();

function buildTree(): Int16Array {
  const tree = new Int16Array(2 * END_OF_STRING + 2);
  const lengths = Array.from(CODE_LENGTHS, (digit) => Number.parseInt(digit, 36));
  const symbols = [...lengths.keys()].toSorted((a, b) => (lengths[a] ?? 0) - (lengths[b] ?? 0) || a - b);
  let nodes = 1;
  let code = 0;
  let codeLength = 0;
  for (const symbol of symbols) {
    const length = lengths[symbol] ?? 0;
    code *= 2 ** (length - codeLength);
    codeLength = length;
    let node = 0;
    for (let bit = length - 1; bit > 0; bit--) {
      const branch = 2 * node + ((code >> bit) & 1);
      if (tree[branch] === 0) tree[branch] = nodes++;
      node = tree[branch] ?? 0;
    }
    tree[2 * node + (code & 1)] = ~symbol;
    code += 1;
  }
  return tree;
}

/** A shared output buffer, because allocating one per field would take longer than decoding. */
const SCRATCH = Buffer.alloc(1024);

/** Decodes the Huffman-coded string in `bytes[start..end)`. Throws ConnectionError if the encoding is invalid. */
export function decodeHuffman(bytes: Buffer, start: number, end: number): string {
  // Each decoded byte takes at least 5 bits of input, the length of the shortest Huffman code.
  const maxLength = Math.ceil(((end - start) * 8) / 5);
  const text = maxLength <= SCRATCH.length ? SCRATCH : Buffer.allocUnsafe(maxLength);
  let length = 0;
  let node = 0;
  /** The number of bits read since the last complete symbol, and whether all of them were 1. */
  let pendingBits = 0;
  let onlyOnes = true;
  for (let at = start; at < end; at++) {
    const byte = bytes[at] ?? 0;
    for (let shift = 7; shift >= 0; shift--) {
      const bit = (byte >> shift) & 1;
      const next = DECODING_TREE[2 * node + bit] ?? 0;
      if (next >= 0) {
        node = next;
        pendingBits += 1;
        onlyOnes &&= bit === 1;
        continue;
      }
      if (~next === END_OF_STRING) throw huffmanError("an end-of-string symbol");
      text[length++] = ~next;
      node = 0;
      pendingBits = 0;
      onlyOnes = true;
    }
  }
  // Valid padding is at most 7 bits, all of them ones (RFC 7541 §5.2).
  if (pendingBits > 7 || !onlyOnes) throw huffmanError("wrong padding");
  return text.toString("latin1", 0, length);
}

function huffmanError(what: string): ConnectionError {
  return new ConnectionError(ERROR_CODE.compression, `Huffman code: ${what}`);
}

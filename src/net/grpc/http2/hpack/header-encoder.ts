/** Encodes header blocks; header-decoder.ts describes the format. Strings are never Huffman-coded. */
import { DEFAULT_TABLE_BYTES, HeaderTable, type HeaderField } from "./header-table.ts";

/**
 * Header fields that are the same in many calls. Callers reuse one array, because its identity is the key for caching
 * the encoded block.
 */
export type CacheableHeaders = readonly HeaderField[];

export class HeaderEncoder {
  readonly #table = new HeaderTable();
  /** The encoded block of each `CacheableHeaders` array. Cleared whenever the dynamic table changes. */
  readonly #cachedBlocks = new Map<CacheableHeaders, Buffer>();
  /**
   * The smallest size that the dynamic table has had since the last header block, or null if it was not resized. The
   * next block must announce this size to the peer.
   */
  #minTableBytesSinceLastBlock: number | null = null;

  /** Applies the peer's SETTINGS_HEADER_TABLE_SIZE. */
  resizeTable(maxBytes: number): void {
    const bytes = Math.min(maxBytes, DEFAULT_TABLE_BYTES);
    if (bytes === this.#table.maxBytes) return;
    this.#table.resize(bytes);
    this.#cachedBlocks.clear();
    this.#minTableBytesSinceLastBlock = Math.min(bytes, this.#minTableBytesSinceLastBlock ?? bytes);
  }

  /**
   * Encodes a header block. The `fixed` fields are added to the dynamic table, so each takes one byte in later blocks.
   * The fields in `others` are sent as literals, because changing values such as timeouts would evict useful table
   * entries.
   */
  encode(fixed: CacheableHeaders, others: readonly HeaderField[] = []): Buffer {
    const block = this.#cachedBlocks.get(fixed) ?? this.#encodeCacheable(fixed);
    return others.length === 0 ? block : appendLiterals(block, others);
  }

  #encodeCacheable(fields: CacheableHeaders): Buffer {
    const bytes: number[] = [];
    let isStable = true;
    if (this.#minTableBytesSinceLastBlock !== null) {
      // The dynamic table may have shrunk and grown again since the last header block. Send its smallest size before
      // its final size, so that the peer evicts the same fields (RFC 7541 §4.2).
      if (this.#minTableBytesSinceLastBlock < this.#table.maxBytes)
        writeInteger(bytes, 0x20, 5, this.#minTableBytesSinceLastBlock);
      writeInteger(bytes, 0x20, 5, this.#table.maxBytes);
      this.#minTableBytesSinceLastBlock = null;
      isStable = false;
    }
    for (const field of fields) {
      const { index, isSame } = this.#table.find(field);
      if (isSame) {
        writeInteger(bytes, 0x80, 7, index);
      } else {
        writeInteger(bytes, 0x40, 6, index);
        if (index === 0) writeString(bytes, field.name);
        writeString(bytes, field.value);
        this.#table.add(field);
        // Adding a field shifts all dynamic indexes, which invalidates the cached blocks.
        this.#cachedBlocks.clear();
        isStable = false;
      }
    }
    const block = Buffer.from(bytes);
    if (isStable) this.#cachedBlocks.set(fields, block);
    return block;
  }
}

/** Returns `block`, followed by the fields as literals that are not added to the table. */
function appendLiterals(block: Buffer, fields: readonly HeaderField[]): Buffer {
  let maxBytes = block.length;
  // The size that HPACK assigns to a field has ample room for its type and both lengths.
  for (const field of fields) maxBytes += field.hpackSizeBytes;
  const bytes = Buffer.allocUnsafe(maxBytes);
  bytes.set(block);
  let at = block.length;
  for (const { name, value } of fields) {
    bytes[at] = 0;
    at = copyString(bytes, copyString(bytes, at + 1, name), value);
  }
  return bytes.subarray(0, at);
}

/** Writes a string with its length, and returns the offset after it. */
function copyString(bytes: Buffer, offset: number, text: string): number {
  let at = offset;
  if (text.length < 0x7f) bytes[at++] = text.length;
  else {
    const length: number[] = [];
    writeInteger(length, 0x00, 7, text.length);
    for (const byte of length) bytes[at++] = byte;
  }
  return at + bytes.write(text, at, "latin1");
}

function writeInteger(bytes: number[], pattern: number, prefixBits: number, value: number): void {
  const prefix = (1 << prefixBits) - 1;
  if (value < prefix) {
    bytes.push(pattern | value);
    return;
  }
  bytes.push(pattern | prefix);
  let rest = value - prefix;
  for (; rest >= 0x80; rest >>= 7) bytes.push((rest & 0x7f) | 0x80);
  bytes.push(rest);
}

function writeString(bytes: number[], value: string): void {
  writeInteger(bytes, 0x00, 7, value.length);
  for (let at = 0; at < value.length; at++) bytes.push(value.charCodeAt(at));
}

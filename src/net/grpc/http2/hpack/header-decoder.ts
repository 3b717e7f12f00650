/**
 * Decodes HPACK header blocks (RFC 7541 §6). The first byte of each entry gives its type:
 *
 *   1iiiiiii   an indexed field: entry i of the table
 *   01iiiiii   a literal field that is added to the table; i is the index of its name, or 0 for a literal name
 *   000xiiii   a literal field that is not added to the table
 *   001sssss   a table size update, allowed only before the first field
 *
 * An integer that does not fit into the first byte continues in the next bytes, 7 bits each, least significant first.
 */
import { ConnectionError, ERROR_CODE } from "../frame.ts";
import { decodeHuffman } from "./huffman.ts";
import { DEFAULT_TABLE_BYTES, HeaderField, HeaderTable } from "./header-table.ts";

/** The fields of one header block. */
export interface HeaderList {
  readonly fields: readonly HeaderField[];
  /** The list's size as defined in RFC 7541 §4.1. If it exceeds the decoder's limit, `fields` is incomplete. */
  readonly hpackSizeBytes: number;
  /** Whether HTTP/2 allows all of the fields. */
  readonly isAllowedInHttp2: boolean;
}

const NO_BYTES: Buffer = Buffer.alloc(0);

const MAX_REMEMBERED_LIST_BYTES = 1024;

export class HeaderDecoder {
  readonly #table = new HeaderTable();
  readonly #maxHeaderListBytes: number;
  /** The buffer that holds the header block being decoded. */
  #bytes = NO_BYTES;
  #readOffset = 0;
  #blockEndOffset = 0;
  /** The last block, if it was short and left the table unchanged. Most clients repeat one block for call after call. */
  #lastBlock: { readonly bytes: Uint8Array; readonly list: HeaderList } | null = null;
  #hasBlockChangedTable = false;

  /** `maxListBytes` limits the total decoded size of the fields in one header block. */
  constructor(maxListBytes: number) {
    this.#maxHeaderListBytes = maxListBytes;
  }

  /**
   * Decodes the complete header block `bytes[start..end)`. A malformed block throws ConnectionError, because it leaves
   * the HPACK table out of sync with the peer's table.
   */
  decode(bytes: Buffer, start = 0, end = bytes.length): HeaderList {
    const last = this.#lastBlock;
    if (last !== null && bytes.compare(last.bytes, 0, last.bytes.length, start, end) === 0) return last.list;
    this.#hasBlockChangedTable = false;
    const list = this.#decodeFields(bytes, start, end);
    const canRepeat = !this.#hasBlockChangedTable && list.hpackSizeBytes <= MAX_REMEMBERED_LIST_BYTES;
    this.#lastBlock = canRepeat ? { bytes: Uint8Array.prototype.slice.call(bytes, start, end), list } : null;
    return list;
  }

  #decodeFields(bytes: Buffer, start: number, end: number): HeaderList {
    this.#bytes = bytes;
    this.#readOffset = start;
    this.#blockEndOffset = end;
    const fields: HeaderField[] = [];
    let byteLength = 0;
    let isValid = true;
    while (this.#readOffset < end) {
      const first = bytes[this.#readOffset] ?? 0;
      if ((first & 0xe0) === 0x20) {
        if (byteLength > 0) throw malformedBlockError("a table size after a field");
        this.#resizeTable(this.#readInteger(5));
        continue;
      }
      const field = this.#readField(first);
      byteLength += field.hpackSizeBytes;
      isValid &&= field.isAllowedInHttp2;
      // Guard against HPACK bombs, in which one byte expands to 4 KB. Fields beyond the size limit are left out of the
      // result, but still update the HPACK table.
      if (byteLength <= this.#maxHeaderListBytes) fields.push(field);
    }
    // Drop the reference, so that an idle connection does not keep the read buffer alive.
    this.#bytes = NO_BYTES;
    return { fields, hpackSizeBytes: byteLength, isAllowedInHttp2: isValid };
  }

  #readField(first: number): HeaderField {
    if (first >= 0x80) return this.#fieldAtIndex(this.#readInteger(7));
    const isAdded = first >= 0x40;
    const nameIndex = this.#readInteger(isAdded ? 6 : 4);
    const known = nameIndex === 0 ? null : this.#fieldAtIndex(nameIndex);
    const field = new HeaderField(known?.name ?? this.#readString(), this.#readString(), known);
    if (isAdded) this.#table.add(field);
    this.#hasBlockChangedTable ||= isAdded;
    return field;
  }

  #fieldAtIndex(index: number): HeaderField {
    const field = this.#table.at(index);
    if (field === null) throw malformedBlockError(`no field at index ${index}`);
    return field;
  }

  #resizeTable(maxBytes: number): void {
    if (maxBytes > DEFAULT_TABLE_BYTES) throw malformedBlockError(`a table of ${maxBytes} bytes`);
    this.#table.resize(maxBytes);
    this.#hasBlockChangedTable = true;
  }

  /** Reads an HPACK integer with a prefix of `prefixBits` bits (RFC 7541 §5.1). */
  #readInteger(prefixBits: number): number {
    const prefix = (1 << prefixBits) - 1;
    let value = this.#readByte() & prefix;
    if (value < prefix) return value;
    for (let shift = 0; shift <= 21; shift += 7) {
      const byte = this.#readByte();
      value += (byte & 0x7f) << shift;
      if (byte < 0x80) return value;
    }
    throw malformedBlockError("a number that is too large");
  }

  /** Reads a string: whether it is Huffman-coded (1 bit), its length, its bytes (RFC 7541 §5.2). */
  #readString(): string {
    const isCoded = (this.#bytes[this.#readOffset] ?? 0) >= 0x80;
    const length = this.#readInteger(7);
    const start = this.#readOffset;
    const end = start + length;
    if (end > this.#blockEndOffset) throw malformedBlockError("a string that ends after the block");
    this.#readOffset = end;
    return isCoded ? decodeHuffman(this.#bytes, start, end) : this.#bytes.toString("latin1", start, end);
  }

  #readByte(): number {
    if (this.#readOffset >= this.#blockEndOffset)
      throw malformedBlockError("a field that ends after the block");
    return this.#bytes[this.#readOffset++] ?? 0;
  }
}

function malformedBlockError(what: string): ConnectionError {
  return new ConnectionError(ERROR_CODE.compression, `header block: ${what}`);
}

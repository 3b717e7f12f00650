/**
 * Escapes and unescapes a log record (log-record.ts), 16 bytes at a time. A byte-by-byte loop would be the largest cost
 * of a put. JavaScript has no vector instructions, so the loop is in WebAssembly: vector-escape.wat.
 */
import { VECTOR_ESCAPE_WASM } from "./vector-escape-wasm.ts";

/**
 * The input is processed in blocks of this size. A block and its output, which is up to twice as long, must fit in one
 * WebAssembly page of 64 KiB.
 */
const BLOCK_BYTES = 16 * 1024;
const VECTOR_BYTES = 16;
const OUTPUT_OFFSET = BLOCK_BYTES + VECTOR_BYTES;

/** The byte that pads the input to a whole 16-byte vector. This value needs no escaping. */
const PADDING_BYTE = 1;

export const ESCAPE = 0xfe;

interface WasmExports {
  readonly escape: (from: number, end: number, to: number) => number;
  readonly unescape: (from: number, end: number, to: number) => number;
  readonly memory: WebAssembly.Memory;
}

class SimdRecordEscaper {
  readonly #exports: WasmExports;
  readonly #memory: Buffer;

  constructor() {
    const { exports } = new WebAssembly.Instance(new WebAssembly.Module(VECTOR_ESCAPE_WASM));
    this.#exports = exports as unknown as WasmExports;
    this.#memory = Buffer.from(this.#exports.memory.buffer);
  }

  /**
   * Escapes `source[from..end)` into `target` at offset `at`, and returns the end offset. `target` needs room for twice
   * as many bytes.
   */
  escape(source: Buffer, from: number, end: number, target: Buffer, at: number): number {
    let size = at;
    for (let start = from; start < end; start += BLOCK_BYTES) {
      const length = this.#copyBlockToWasm(source, start, Math.min(start + BLOCK_BYTES, end));
      const fillers = -length & (VECTOR_BYTES - 1);
      const outputEnd = this.#exports.escape(0, length, OUTPUT_OFFSET) - fillers;
      size += this.#memory.copy(target, size, OUTPUT_OFFSET, outputEnd);
    }
    return size;
  }

  /**
   * Unescapes `source[from..end)` into `target` at offset `at`, and returns the end offset. `target` needs room for as
   * many bytes. The last byte must not be ESCAPE.
   */
  unescape(source: Buffer, from: number, end: number, target: Buffer, at: number): number {
    let size = at;
    for (let start = from; start < end;) {
      let blockEnd = Math.min(start + BLOCK_BYTES, end);
      // Do not split a two-byte escape sequence between blocks.
      if (blockEnd < end && source[blockEnd - 1] === ESCAPE) blockEnd -= 1;
      const length = this.#copyBlockToWasm(source, start, blockEnd);
      const outputEnd = this.#exports.unescape(0, length, OUTPUT_OFFSET);
      size += this.#memory.copy(target, size, OUTPUT_OFFSET, outputEnd);
      start = blockEnd;
    }
    return size;
  }

  /** Copies a block of input into the WebAssembly memory, and returns the block's length. */
  #copyBlockToWasm(source: Buffer, start: number, end: number): number {
    const memory = this.#memory;
    const length = source.copy(memory, 0, start, end);
    for (let n = 0; n < VECTOR_BYTES; n++) memory[length + n] = PADDING_BYTE;
    return length;
  }
}

let sharedSimdEscaper: SimdRecordEscaper | null | undefined;

/**
 * Returns the shared SIMD implementation, or null if WebAssembly cannot run for lack of executable memory, address
 * space or vector instructions.
 */
export function getSimdEscaper(): SimdRecordEscaper | null {
  if (sharedSimdEscaper !== undefined) return sharedSimdEscaper;
  try {
    sharedSimdEscaper = new SimdRecordEscaper();
  } catch {
    sharedSimdEscaper = null;
  }
  return sharedSimdEscaper;
}

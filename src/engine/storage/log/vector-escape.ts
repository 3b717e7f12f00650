/**
 * Escapes and unescapes a log record (log-record.ts), 16 bytes at a time. A byte-by-byte loop would be the largest cost
 * of a large put. JavaScript has no vector instructions, so the loop is in WebAssembly: vector-escape.wat.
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
   * Escapes `source` into `target` at offset `at`, and returns the end offset. `target` needs room for twice the length
   * of `source`.
   */
  escape(source: Buffer, target: Buffer, at: number): number {
    let size = at;
    for (let start = 0; start < source.length; start += BLOCK_BYTES) {
      const length = this.#copyBlockToWasm(source, start, Math.min(start + BLOCK_BYTES, source.length));
      const fillers = -length & (VECTOR_BYTES - 1);
      size += this.#memory.copy(
        target,
        size,
        OUTPUT_OFFSET,
        this.#exports.escape(0, length, OUTPUT_OFFSET) - fillers,
      );
    }
    return size;
  }

  /** Unescapes `source` into `target`, and returns the length of the result. `target` must be at least as long as `source`. */
  unescape(source: Buffer, target: Buffer): number {
    let size = 0;
    for (let start = 0; start < source.length;) {
      let end = Math.min(start + BLOCK_BYTES, source.length);
      // Do not split a two-byte escape sequence between blocks.
      if (end < source.length && source[end - 1] === ESCAPE) end -= 1;
      const length = this.#copyBlockToWasm(source, start, end);
      size += this.#memory.copy(
        target,
        size,
        OUTPUT_OFFSET,
        this.#exports.unescape(0, length, OUTPUT_OFFSET),
      );
      start = end;
    }
    return size;
  }

  /** Copies a block of input into the WebAssembly memory, and returns the block's length. */
  #copyBlockToWasm(source: Buffer, start: number, end: number): number {
    const length = source.copy(this.#memory, 0, start, end);
    for (let n = 0; n < VECTOR_BYTES; n++) this.#memory[length + n] = PADDING_BYTE;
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

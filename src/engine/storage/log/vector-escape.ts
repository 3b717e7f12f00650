/**
 * Escapes the bytes of a log record (log-record.ts) 16 at a time. JavaScript has no vector instructions, and a loop over the bytes would be the largest
 * cost of a large put. So the loop is in WebAssembly: vector-escape.wat.
 */
import { VECTOR_ESCAPE_WASM } from "./vector-escape-wasm.ts";

/** The memory is one page of 64 KiB: a block of input, then its output, which is up to twice as long. */
const BLOCK_BYTES = 16 * 1024;
const VECTOR_BYTES = 16;
const OUTPUT_AT = BLOCK_BYTES + VECTOR_BYTES;

/** Fills the last vector of a block. It needs no escaping. */
const FILLER = 1;

/** Writes `source` to `target` from `at` on, where twice its length must be free. Returns where it ends. */
export type Escape = (source: Buffer, target: Buffer, at: number) => number;

/** Returns null where WebAssembly cannot run: without executable memory, address space or vector instructions. */
export function vectorEscape(): Escape | null {
  let exports: { escape(from: number, end: number, to: number): number; memory: WebAssembly.Memory };
  try {
    exports = new WebAssembly.Instance(new WebAssembly.Module(VECTOR_ESCAPE_WASM)).exports as typeof exports;
  } catch {
    return null;
  }
  const { escape } = exports;
  const memory = Buffer.from(exports.memory.buffer);
  return (source, target, at) => {
    let size = at;
    for (let start = 0; start < source.length; start += BLOCK_BYTES) {
      const length = source.copy(memory, 0, start, Math.min(start + BLOCK_BYTES, source.length));
      const fillers = -length & (VECTOR_BYTES - 1);
      for (let n = 0; n < fillers; n++) memory[length + n] = FILLER;
      size += memory.copy(target, size, OUTPUT_AT, escape(0, length, OUTPUT_AT) - fillers);
    }
    return size;
  };
}

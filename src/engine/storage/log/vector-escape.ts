/**
 * Escapes the bytes of a log record (log-record.ts) 16 at a time. JavaScript has no vector instructions, and its loop was the largest
 * cost of a large put. So this is one function of WebAssembly, which is short enough to be listed here and needs no compiler.
 *
 *   do {
 *     copy 16 bytes from `from` to `to`
 *     mask = a bit for each of them that is 0xfe, 0xff or 0: adding 2 makes it less than 3
 *     for each bit `n` of the mask {
 *       to[n] = 0xfe;  to += 1;  copy 16 bytes from `from + n` to `to + n`;  to[n] = from[n] ^ 0x20
 *     }
 *     from += 16;  to += 16
 *   } while (from < end)
 *   return to
 */

/** The memory is one page of 64 KiB: a block of input, then its output, which is up to twice as long. */
const BLOCK_BYTES = 16 * 1024;
const VECTOR_BYTES = 16;
const OUTPUT_AT = BLOCK_BYTES + VECTOR_BYTES;

/** Fills the last vector of a block. It needs no escaping. */
const FILLER = 1;

type Code = readonly number[];

// The instructions in use (WebAssembly Core Specification 2.0, §5.4). Each takes its operands from a stack.
const get = (local: number): Code => [0x20, local];
const set = (local: number): Code => [0x21, local];
/** From -64 to 63. */
const constant = (value: number): Code => [0x41, value & 0x7f];
const loop = (...body: readonly Code[]): Code => [0x03, 0x40, ...body.flat(), 0x0b];
const ifNotZero = (...body: readonly Code[]): Code => [0x04, 0x40, ...body.flat(), 0x0b];
const REPEAT_IF_NOT_ZERO = [0x0d, 0];
const LOAD_BYTE = [0x2d, 0, 0];
const STORE_BYTE = [0x3a, 0, 0];
const LESS = [0x49];
const TRAILING_ZEROS = [0x68];
const ADD = [0x6a];
const AND = [0x71];
const XOR = [0x73];
const LOAD_VECTOR = [0xfd, 0x00, 0, 0];
const STORE_VECTOR = [0xfd, 0x0b, 0, 0];
const vectorOf = (byte: number): Code => [0xfd, 0x0c, ...Array<number>(VECTOR_BYTES).fill(byte)];
const EACH_LESS = [0xfd, 0x26];
const BIT_OF_EACH = [0xfd, 0x64];
const EACH_ADD = [0xfd, 0x6e];

/** The three parameters, and two variables. */
const [FROM, END, TO, MASK, N] = [0, 1, 2, 3, 4];

const nth = (local: number): Code => [get(local), get(N), ADD].flat();
const increase = (local: number, by: number): Code => [get(local), constant(by), ADD, set(local)].flat();

const ESCAPE_LOWEST_BIT = [
  [get(MASK), TRAILING_ZEROS, set(N)],
  [nth(TO), constant(-2), STORE_BYTE, increase(TO, 1)],
  [nth(TO), nth(FROM), LOAD_VECTOR, STORE_VECTOR],
  [nth(TO), nth(FROM), LOAD_BYTE, constant(0x20), XOR, STORE_BYTE],
  [get(MASK), constant(-1), ADD, get(MASK), AND, set(MASK)],
].flat(2);

const ESCAPE_VECTOR = [
  [get(TO), get(FROM), LOAD_VECTOR, STORE_VECTOR],
  [get(FROM), LOAD_VECTOR, vectorOf(2), EACH_ADD, vectorOf(3), EACH_LESS, BIT_OF_EACH, set(MASK)],
  [get(MASK), ifNotZero(loop(ESCAPE_LOWEST_BIT, get(MASK), REPEAT_IF_NOT_ZERO))],
  [increase(FROM, VECTOR_BYTES), increase(TO, VECTOR_BYTES)],
].flat(2);

const BODY = [loop(ESCAPE_VECTOR, get(FROM), get(END), LESS, REPEAT_IF_NOT_ZERO), get(TO)].flat();

const sized = (...bytes: Code): Code => [(bytes.length & 0x7f) | 0x80, bytes.length >> 7, ...bytes];
const name = (text: string): Code => sized(...Buffer.from(text));

/** Returns the module in the binary format (§5.5). */
function assemble(): Uint8Array<ArrayBuffer> {
  const i32 = 0x7f;
  const header = [...Buffer.from("\0asm"), 1, 0, 0, 0];
  const types = [1, ...sized(1, 0x60, 3, i32, i32, i32, 1, i32)];
  const functions = [3, ...sized(1, 0)];
  const onePage = [5, ...sized(1, 1, 1, 1)];
  const exported = [7, ...sized(2, ...name("escape"), 0, 0, ...name("memory"), 2, 0)];
  const code = [10, ...sized(1, ...sized(1, 2, i32, ...BODY, 0x0b))];
  return Uint8Array.from([header, types, functions, onePage, exported, code].flat());
}

/** Writes `source` to `target` from `at` on, where twice its length must be free. Returns where it ends. */
export type Escape = (source: Buffer, target: Buffer, at: number) => number;

/** Returns null where WebAssembly cannot run: without executable memory, address space or vector instructions. */
export function vectorEscape(): Escape | null {
  let exports: { escape(from: number, end: number, to: number): number; memory: WebAssembly.Memory };
  try {
    exports = new WebAssembly.Instance(new WebAssembly.Module(assemble())).exports as typeof exports;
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

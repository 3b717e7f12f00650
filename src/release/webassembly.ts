/**
 * Assembles vector-escape.wat for `make generate`. With --check, it only verifies that the output is up to date.
 *
 * The output is a base64 constant, because Bun compiles WebAssembly from a constant ahead of time. Bun would interpret
 * WebAssembly that is assembled at run time.
 */
import loadWabt from "wabt";

const SOURCE = "src/engine/storage/log/vector-escape.wat";
const OUTPUT = "src/engine/storage/log/vector-escape-wasm.ts";

const parsed = (await loadWabt()).parseWat(SOURCE, await Bun.file(SOURCE).text());
parsed.validate();
const text = `// Code generated from vector-escape.wat by \`make generate\`. DO NOT EDIT.
export const VECTOR_ESCAPE_WASM: Uint8Array<ArrayBuffer> = Uint8Array.fromBase64(
  "${parsed.toBinary({}).buffer.toBase64()}",
);
`;

if (!process.argv.includes("--check")) {
  await Bun.write(OUTPUT, text);
} else if ((await Bun.file(OUTPUT).text()) !== text) {
  process.stderr.write(`${OUTPUT} is stale: run "make generate"\n`);
  process.exitCode = 1;
}

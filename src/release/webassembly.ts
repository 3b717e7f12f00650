/**
 * Assembles vector-escape.wat for `make generate`. With --check, it only verifies that the output is up to date.
 *
 * The output is a TypeScript file with the module's bytes as a base64 constant. Because the bytes are known when the
 * executable is built, Bun compiles them ahead of time. If RaftKV produced them at startup, Bun would interpret them.
 */
import loadWabt from "wabt";

const WAT_SOURCE_PATH = "src/engine/storage/log/vector-escape.wat";
const OUTPUT_PATH = "src/engine/storage/log/vector-escape-wasm.ts";

const watModule = (await loadWabt()).parseWat(WAT_SOURCE_PATH, await Bun.file(WAT_SOURCE_PATH).text());
watModule.validate();
const generatedSource = `// Code generated from vector-escape.wat by \`make generate\`. DO NOT EDIT.
export const VECTOR_ESCAPE_WASM: Uint8Array<ArrayBuffer> = Uint8Array.fromBase64(
  "${watModule.toBinary({}).buffer.toBase64()}",
);
`;

if (!process.argv.includes("--check")) {
  await Bun.write(OUTPUT_PATH, generatedSource);
} else if ((await Bun.file(OUTPUT_PATH).text()) !== generatedSource) {
  process.stderr.write(`${OUTPUT_PATH} is stale: run "make generate"\n`);
  process.exitCode = 1;
}

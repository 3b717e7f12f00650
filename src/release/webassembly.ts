/**
 * Assembles the .wat files for `make generate`. With --check, it only verifies that the output is up to date.
 *
 * The output is a TypeScript file with the module's bytes as a base64 constant. Because the bytes are known when the
 * executable is built, Bun compiles them ahead of time. If RaftKV produced them at startup, Bun would interpret them.
 */
import { basename } from "node:path";
import loadWabt from "wabt";

/** The paths of the sources, without ".wat". */
const MODULES = ["src/base/crc/fold", "src/engine/storage/log/vector-escape"];

const wabt = await loadWabt();
for (const path of MODULES) {
  const name = basename(path);
  const outputPath = `${path}-wasm.ts`;
  const watModule = wabt.parseWat(`${path}.wat`, await Bun.file(`${path}.wat`).text());
  watModule.validate();
  const generatedSource = `// Code generated from ${name}.wat by \`make generate\`. DO NOT EDIT.
export const ${name.toUpperCase().replaceAll("-", "_")}_WASM: Uint8Array<ArrayBuffer> = Uint8Array.fromBase64(
  "${watModule.toBinary({}).buffer.toBase64()}",
);
`;

  if (!process.argv.includes("--check")) {
    await Bun.write(outputPath, generatedSource);
  } else if ((await Bun.file(outputPath).text()) !== generatedSource) {
    process.stderr.write(`${outputPath} is stale: run "make generate"\n`);
    process.exitCode = 1;
  }
}

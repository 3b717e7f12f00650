/**
 * Measures puts and gets of the TypeScript client beside etcd3, under Bun and Node.js, at one member, and then the memory of a
 * mirror beside that of a Map. It needs npm and Node.js.
 *
 *   bun tests/bench/sdk.ts [SECONDS]      # of all measurements together; default 60
 */
import assert from "node:assert/strict";
import { join } from "node:path";
import { $ } from "bun";
import { connect } from "../../src/client/sdk/index.ts";
import { startCluster } from "../../src/client/sdk/testing/index.ts";
import { EXECUTABLE } from "../harness/programs.ts";

const MIRRORED_KEYS = 100_000;
const KEYS_PER_WRITE = 125;
const MAX_MEMORY_RATIO = 2;

const seconds = Number(process.argv[2] ?? 60);
assert(seconds > 0, "SECONDS must be a positive number");
const directory = join(import.meta.dir, "../../dist/bench-sdk");
const program = join(directory, "load.mjs");
// In this directory, both clients load the same @grpc/grpc-js.
await $`npm install --prefix ${directory} --no-audit --ignore-scripts etcd3@1.1.2`.quiet();
await $`${process.execPath} build --target=node --packages=external ${join(import.meta.dir, "sdk-load.ts")} --outfile ${program}`.quiet();
await using cluster = await startCluster({ executable: EXECUTABLE });
for (const runtime of [process.execPath, "node"])
  await $`${runtime} ${program} ${cluster.endpoints.join()} ${seconds / 2}`;

const memory = join(directory, "memory.mjs");
await $`${process.execPath} build --target=node --packages=external ${join(import.meta.dir, "sdk-memory.ts")} --outfile ${memory}`.quiet();
await using kv = await connect({ endpoints: cluster.endpoints });
for (let first = 0; first < MIRRORED_KEYS; first += KEYS_PER_WRITE) {
  const numbers = Array.from({ length: KEYS_PER_WRITE }, (_, at) => String(first + at).padStart(6, "0"));
  await kv.transaction({
    success: numbers.map((number) => ({ put: `config/${number}`, value: `value-${number}` })),
  });
}
for (const [name, runtime] of Object.entries({ Bun: process.execPath, "Node.js": "node" })) {
  const megabytesOf = async (kind: string): Promise<number> =>
    Number(
      await $`${runtime} --expose-gc ${memory} ${cluster.endpoints.join()} ${kind} ${MIRRORED_KEYS}`.text(),
    ) / 1e6;
  const mirror = await megabytesOf("mirror");
  const map = await megabytesOf("map");
  process.stdout.write(
    `${name}, ${MIRRORED_KEYS} keys: mirror ${mirror.toFixed(1)} MB, Map ${map.toFixed(1)} MB, ratio ${(mirror / map).toFixed(2)}\n`,
  );
  assert(mirror > 0 && mirror <= MAX_MEMORY_RATIO * map, "the mirror needs too much memory");
}

/**
 * Measures puts and gets of the TypeScript client beside etcd3, under Bun and Node.js, at one member. It needs npm and Node.js.
 *
 *   bun tests/bench/sdk.ts [SECONDS]      # of all measurements together; default 60
 */
import assert from "node:assert/strict";
import { join } from "node:path";
import { $ } from "bun";
import { startCluster } from "../../src/sdk/testing/index.ts";
import { EXECUTABLE } from "../harness/programs.ts";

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

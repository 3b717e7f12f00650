/** For sdk.ts: prints how many bytes a mirror or a Map of the same keys holds after garbage collection, in the heap and in buffers. */
import assert from "node:assert/strict";
import { setTimeout } from "node:timers/promises";
import { connect } from "../../src/client/sdk/index.ts";

const [endpoints, kind, count] = process.argv.slice(2);

async function heldBytes(): Promise<number> {
  for (let round = 0; round < 3; round++) {
    await setTimeout(100);
    if (process.versions.bun) Bun.gc(true);
    else globalThis.gc?.();
  }
  const { heapUsed, external } = process.memoryUsage();
  // Bun counts buffers and the characters of strings in the heap.
  return process.versions.bun ? heapUsed : heapUsed + external;
}

/** A concatenation would keep its parts, and make the Map larger than it has to be. */
function flat(text: string): string {
  return Buffer.from(text).toString();
}

function plainMap(): Map<string, string> {
  const map = new Map<string, string>();
  for (let at = 0; at < Number(count); at++) {
    const number = String(at).padStart(6, "0");
    map.set(flat(`config/${number}`), flat(`value-${number}`));
  }
  return map;
}

const kv = await connect({ endpoints });
const before = await heldBytes();
const copy = kind === "mirror" ? await kv.mirror({ prefix: "config/" }) : plainMap();
const after = await heldBytes();
assert.equal(copy.size, Number(count));
process.stdout.write(String(after - before));
await kv.close();

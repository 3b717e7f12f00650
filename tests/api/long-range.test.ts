import { expect, test } from "bun:test";
import type { ServerCall } from "../../src/net/grpc/server-call.ts";
import { TurnQueue } from "../../src/net/grpc/turn-queue.ts";
import { NO_LEASE } from "../../src/engine/kv/key-version.ts";
import { readInSteps } from "../../src/engine/kv/range-read.ts";
import { RevisionStore } from "../../src/engine/kv/revision-store.ts";
import { encodeResult } from "../../src/engine/kv/result-codec.ts";
import type { RangeResult } from "../../src/engine/kv/transaction.ts";
import { encodeRange, inTurns } from "../../src/api/etcd/long-range.ts";
import { EVERY_KEY } from "../engine/kv/command-arbitrary.ts";

const HEADER = Buffer.from("header");

function resultOf(count: number, valueBytes: number): RangeResult {
  const versions = Array.from({ length: count }, (_, n) => ({
    key: `k${n}`,
    value: "v".repeat(valueBytes),
    createRevision: 2,
    modRevision: 3,
    version: 2,
    lease: NO_LEASE,
    change: 0,
  }));
  return { kind: "range", revision: 3, versions, more: true, count: count + 7 };
}

/** Encodes the result, and returns how much memory it counted. */
async function encoded(result: RangeResult): Promise<{ pieces: number; bytes: Buffer; heldBytes: number }> {
  let heldBytes = 0;
  const call = { hold: (bytes: number) => (heldBytes += bytes) } as unknown as ServerCall;
  const response = await inTurns(new TurnQueue(), call, encodeRange(HEADER, result));
  if (!("pieces" in response)) return { pieces: 1, bytes: response, heldBytes };
  const bytes = Buffer.concat(response.pieces.map((piece) => piece()));
  expect(response.byteLength).toBe(bytes.length);
  return { pieces: response.pieces.length, bytes, heldBytes };
}

test.each([
  ["no key", 0, 0, 1],
  ["few keys", 1000, 10, 1],
  ["many keys", 10_000, 10, 11],
  ["large values", 10, 700_000, 6],
] as const)(
  "a range of %s is encoded completely, in pieces if it is long",
  async (_, count, valueBytes, pieces) => {
    const result = resultOf(count, valueBytes);
    const response = await encoded(result);
    expect(response.bytes.equals(Buffer.concat([HEADER, encodeResult(result)]))).toBe(true);
    expect([response.pieces, response.heldBytes]).toEqual([pieces, pieces === 1 ? 0 : 8 * count]);
  },
);

test("I4: a range ends when its client gives up, and then compaction frees memory again", async () => {
  const store = new RevisionStore();
  for (let n = 0; n < 3000; n += 1) {
    store.put(`k${n}`, "", NO_LEASE);
    store.commit();
  }
  const call = { isOver: false, hold: () => (call.isOver = true) };
  const steps = readInSteps(store, EVERY_KEY);
  const reading = inTurns(new TurnQueue(), call as unknown as ServerCall, steps);
  await expect(reading).rejects.toThrow("context canceled");
  store.compact(store.revision);
  store.commit();
  expect(store.history.length).toBeLessThan(3000);
});

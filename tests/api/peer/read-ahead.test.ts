/** Reading another member's file over a modelled link, in virtual time. */
import { expect, test } from "bun:test";
import { withReadAhead } from "../../../src/api/peer/read-ahead.ts";
import { pause } from "../../../src/base/clock.ts";
import { RaftKvError } from "../../../src/base/errors.ts";
import { CHUNK_BYTES, readFileAsFarAsPossible } from "../../../src/engine/storage/rebuild/file-source.ts";
import { VirtualClock } from "../../engine/node/virtual-clock.ts";

const FILE = Buffer.alloc(100.5 * CHUNK_BYTES, "0123456");

async function readOver(
  mbits: number,
  roundTripMs: number,
  { failsAt = Infinity, maxBytes = Infinity } = {},
) {
  const clock = new VirtualClock();
  const seen = { inFlight: 0, maxInFlight: 0, lastOffset: 0, endedAtMs: 0 };
  let freeAtMs = 0;
  const source = withReadAhead(clock, async (_name, offset) => {
    const chunk = FILE.subarray(offset, offset + CHUNK_BYTES);
    seen.lastOffset = offset;
    seen.maxInFlight = Math.max(seen.maxInFlight, (seen.inFlight += 1));
    freeAtMs = Math.max(freeAtMs, clock.nowMs()) + chunk.length / (125 * mbits);
    await pause(clock, freeAtMs + roundTripMs - clock.nowMs());
    seen.inFlight -= 1;
    if (offset === failsAt || offset === failsAt + 2 * CHUNK_BYTES) throw new RaftKvError("io", "EIO");
    return chunk;
  });
  const read = readFileAsFarAsPossible(source, "file", maxBytes).finally(
    () => (seen.endedAtMs = clock.nowMs()),
  );
  await clock.advance(1_000_000);
  return { bytes: await read, ...seen };
}

test("R12: a file does not take a round trip for each chunk", async () => {
  const { bytes, endedAtMs, maxInFlight } = await readOver(1000, 200);
  expect(bytes.equals(FILE)).toBe(true);
  expect(endedAtMs / 200).toBeLessThan(12);
  expect(maxInFlight).toBe(16);
});

test.each([0.25, 1])("R12: a link of %d Mbit/s carries one chunk at a time", async (mbits) => {
  expect((await readOver(mbits, 20)).maxInFlight).toBe(1);
});

test("the chunks after a failed one are dropped", async () => {
  const { bytes } = await readOver(1000, 200, { failsAt: 30 * CHUNK_BYTES });
  expect(bytes.equals(FILE.subarray(0, 30 * CHUNK_BYTES))).toBe(true);
});

test("nothing is requested beyond the wanted bytes", async () => {
  const { bytes, lastOffset } = await readOver(1000, 200, { maxBytes: 20 * CHUNK_BYTES + 1 });
  expect([bytes.length, lastOffset]).toEqual([20 * CHUNK_BYTES + 1, 20 * CHUNK_BYTES]);
});

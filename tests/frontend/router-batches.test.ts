/** PutMany is routed, retried and limited like Put. Its writes are not decoded. */
import { expect, test } from "bun:test";
import { MAX_MESSAGE_BYTES } from "../../src/net/wire/definition.ts";
import type { PutManyArgs } from "../../src/net/wire/wire.ts";
import { encodeWrite } from "../../src/engine/kv/commands/write-codec.ts";
import { waitFor } from "../harness/waiting.ts";
import { longTest } from "../long-test.ts";
import { FakeCluster, never } from "./fake-store.ts";
import { BRIEF_MS, PATIENT_MS, Routing } from "./routing.ts";

function routerToFakes(fakes: FakeCluster): Routing {
  return new Routing(fakes.cluster);
}

const WRITES = [
  { key: "k", value: "v" },
  { key: "\ud800", value: "" },
  { key: "k", value: "later" },
].map(encodeWrite);

function batchOf(fields: Partial<PutManyArgs> = {}): PutManyArgs {
  const names = {
    clientId: 1,
    requestId: 1,
    routerId: 0,
    routerCall: 0,
    routerPending: 0,
  };
  return { writes: WRITES, ...names, ...fields };
}

/** Returns an unknown protobuf field of `bytes` bytes, whose length takes four of them. */
function paddingOf(bytes: number): Buffer {
  const length = bytes - 5;
  const header = [0x1a, ...[0, 7, 14].map((shift) => 0x80 | ((length >> shift) & 0x7f)), length >> 21];
  return Buffer.concat([Buffer.from(header), Buffer.alloc(length)]);
}

test("a PutMany reaches the leader with unchanged writes, the client's ids and the frontend's ids for retries", async () => {
  await using fakes = await FakeCluster.start(3);
  fakes.store(1).lead(1);
  const router = routerToFakes(fakes);
  expect(await router.putMany(batchOf({ routerId: 99, routerCall: 7 }), PATIENT_MS)).toMatchObject({
    code: "OK",
  });
  expect(fakes.stores.map(({ batches }) => batches.length)).toEqual([0, 1, 0]);
  const [batch] = fakes.store(1).batches;
  expect(batch?.writes.map((bytes) => Buffer.from(bytes))).toEqual(WRITES.map((bytes) => Buffer.from(bytes)));
  expect(batch).toMatchObject({
    clientId: 1,
    requestId: 1,
    routerCall: 1,
    routerPending: 1,
  });
  expect(batch?.routerId).not.toBe(99);
});

longTest("C1, F7: an unanswered batch is sent to the next leader with the same ids, as a retry", async () => {
  await using fakes = await FakeCluster.start(3);
  fakes.store(0).lead(1);
  fakes.store(0).onPutMany = never;
  const reply = routerToFakes(fakes).putMany(batchOf(), PATIENT_MS);
  await waitFor("the attempt", () => fakes.store(0).batches.length === 1);
  fakes.store(1).lead(2);
  expect(await reply).toMatchObject({ code: "OK" });
  const [first, second] = [fakes.store(0).batches[0], fakes.store(1).batches[0]];
  expect(second).toMatchObject({
    routerId: first?.routerId,
    routerCall: first?.routerCall,
  });
});

longTest("C2: a batch that the leader does not answer has an unknown outcome", async () => {
  await using fakes = await FakeCluster.start(1);
  fakes.store(0).lead(1);
  fakes.store(0).onPutMany = never;
  const reply = await routerToFakes(fakes).putMany(batchOf(), BRIEF_MS);
  expect(reply).toMatchObject({ wrongLeader: true, code: "UNKNOWN_OUTCOME" });
});

test("I2: an empty or too large batch is refused without asking the leader", async () => {
  await using fakes = await FakeCluster.start(1);
  fakes.store(0).lead(1);
  const router = routerToFakes(fakes);
  // With the ids that the frontend adds, this would be too large a message for the leader.
  const largest = [Buffer.concat([encodeWrite({ key: "k", value: "v" }), paddingOf(MAX_MESSAGE_BYTES - 32)])];
  for (const writes of [[], largest]) {
    const { wrongLeader, code, error } = await router.putMany(batchOf({ writes }), PATIENT_MS);
    expect([wrongLeader, code, error !== ""]).toEqual([false, "INVALID_ARGUMENT", true]);
  }
  expect(fakes.store(0).batches).toHaveLength(0);
});

test("I2: an error that only the leader can find is passed on", async () => {
  await using fakes = await FakeCluster.start(1);
  fakes.store(0).lead(1);
  fakes.store(0).onPutMany = async () => ({
    code: "INVALID_ARGUMENT",
    error: "write 1 of the batch: not text",
  });
  const writes = [encodeWrite({ key: Buffer.from("k"), value: Buffer.from([0xff]) })];
  const reply = await routerToFakes(fakes).putMany(batchOf({ writes }), PATIENT_MS);
  expect(reply).toMatchObject({
    wrongLeader: false,
    code: "INVALID_ARGUMENT",
    error: "write 1 of the batch: not text",
  });
});

longTest("I3: a batch that exceeds the frontend's memory limit is answered with OVERLOADED", async () => {
  await using fakes = await FakeCluster.start(1);
  fakes.store(0).lead(1);
  fakes.store(0).onPutMany = never;
  const router = routerToFakes(fakes);
  const half = batchOf({
    writes: Array.from({ length: 600 }, (_, n) => encodeWrite({ key: `${n}`, value: "v".repeat(1000) })),
  });
  const held = router.putMany(half, 4 * BRIEF_MS);
  await waitFor("the attempt", () => fakes.store(0).batches.length === 1);
  expect(await router.putMany(half, BRIEF_MS)).toMatchObject({ wrongLeader: false, code: "OVERLOADED" });
  expect(await held).toMatchObject({ code: "UNKNOWN_OUTCOME" });
});

test("a PutMany is answered at once while there is no cluster", async () => {
  const reply = await new Routing(null).putMany(batchOf(), PATIENT_MS);
  expect(reply).toMatchObject({ wrongLeader: true, code: "NO_CLUSTER" });
});

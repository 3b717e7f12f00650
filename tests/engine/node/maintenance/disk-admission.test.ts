/** I8: what a leader accepts when disks are short of room. Server 0 leads at first. */
import { expect, test } from "bun:test";
import { requireDefined } from "../../../../src/base/assert.ts";
import type { Command } from "../../../../src/engine/kv/commands/command.ts";
import { ledByServer0, put, type NodeCluster } from "../node-cluster.ts";
import { longTest } from "../../../long-test.ts";

/** A new key with this value may not use the reserve. */
const LARGE = "v".repeat(1024);
const COMPACT: Command = { kind: "compact", revision: 1, request: null, routed: null };

async function setRoom(cluster: NodeCluster, ...rooms: readonly number[]): Promise<void> {
  for (const [id, availableBytes] of [...rooms.entries()].toReversed()) {
    const diskSpace = requireDefined(cluster.storage(id).diskSpace, "the server runs");
    Object.assign(diskSpace, { availableBytes, isNearlyFull: availableBytes === 0 });
    await cluster.clock.advance(200);
  }
}

async function outcomeOf(cluster: NodeCluster, id: number, command: Command): Promise<string> {
  return (await cluster.finish(cluster.node(id).execute(command))).kind;
}

test.each([
  [[0], "diskFull"],
  [[0, 0, 0], "diskFull"],
  [[0, 0, Infinity], "diskFull"],
  [[0, 1e6, 1e6], "diskFull"],
  [[Infinity, 0, 0], "diskFull"],
  [[Infinity, 0, Infinity], "done"],
])("I8: with the rooms %j a put ends as %s, compactions work, and the leader stays", async (rooms, kind) => {
  const cluster = await ledByServer0(rooms.length);
  await setRoom(cluster, ...rooms);
  await cluster.clock.advance(3000);
  expect(await outcomeOf(cluster, 0, put("k", LARGE))).toBe(kind);
  expect(await outcomeOf(cluster, 0, COMPACT)).toBe("done");
  // The leader first, or it would transfer leadership.
  await setRoom(cluster, Infinity);
  await setRoom(cluster, ...rooms.map(() => Infinity));
  expect(await outcomeOf(cluster, 0, put("k", LARGE))).toBe("done");
  expect(cluster.count("becameLeader")).toBe(1);
});

test("I8: the room of a silent follower does not count", async () => {
  const cluster = await ledByServer0(3);
  await setRoom(cluster, Infinity, 0, Infinity);
  cluster.isolate(2);
  await cluster.clock.advance(1000);
  expect(await outcomeOf(cluster, 0, put("k", LARGE))).toBe("diskFull");
});

test("I8: a leader without room refuses no put for good, and transfers leadership to the most room", async () => {
  const cluster = await ledByServer0(3);
  await setRoom(cluster, Infinity, 1e7, 2e7);
  const transferred = setRoom(cluster, 0);
  expect(await cluster.node(0).execute(put("k", "v"))).toEqual({ kind: "overloaded" });
  await transferred;
  expect(await outcomeOf(cluster, 2, put("k", "v"))).toBe("done");
});

test("I8: small updates take a bounded part of the followers' reserves, anew after there was room", async () => {
  const cluster = await ledByServer0(3);
  const update = put("k", "v".repeat(60_000));
  await outcomeOf(cluster, 0, update);
  for (let round = 0; round < 2; round++) {
    await setRoom(cluster, Infinity, 0, 0);
    let updates = 0;
    while (updates < 20 && (await outcomeOf(cluster, 0, update)) === "done") updates += 1;
    expect(updates).toBe(8);
    await setRoom(cluster, Infinity, Infinity, Infinity);
  }
});

longTest("I8: small new keys take a quarter of the part for updates, which go on afterwards", async () => {
  const cluster = await ledByServer0(3);
  await setRoom(cluster, 0, 0, 0);
  let added = 0;
  while (added < 600 && (await outcomeOf(cluster, 0, put(`k${added}`, "v".repeat(950)))) === "done")
    added += 1;
  expect(added).toBeWithin(128, 138);
  expect(await outcomeOf(cluster, 0, put("k0", "v".repeat(60_000)))).toBe("done");
});

test("I8: when updates have used their part, only Kubernetes' compactor writes, now and then", async () => {
  const cluster = await ledByServer0(1);
  await outcomeOf(cluster, 0, put("k", "v"));
  await setRoom(cluster, 0);
  requireDefined(cluster.storage(0).diskSpace, "the server runs").bytesLeftForSmallWrites = 0;
  const write = (key: string): Promise<string> => outcomeOf(cluster, 0, put(key, "1"));
  expect(await write("k")).toBe("diskFull");
  expect([await write("compact_rev_key"), await write("compact_rev_key")]).toEqual(["done", "diskFull"]);
  await cluster.clock.advance(10_000);
  expect(await write("compact_rev_key")).toBe("done");
});

test("I8: the writes in flight cannot take more than the room", async () => {
  const cluster = await ledByServer0(1);
  await setRoom(cluster, 5000);
  const puts = ["a", "b"].map((key) => cluster.node(0).execute(put(key, "v".repeat(2000))));
  expect((await cluster.finish(Promise.all(puts))).map(({ kind }) => kind)).toEqual(["done", "overloaded"]);
});

import { expect, test } from "bun:test";
import { OpenSnapshotCache } from "../../../src/api/native/open-snapshots.ts";
import { snapshotHandlers } from "../../../src/api/native/snapshot-service.ts";
import type { SnapshotReply, MessageToSend } from "../../../src/net/wire/wire.ts";
import { EVERY_RIGHT } from "../every-right.ts";
import { anonymousCall } from "../call-context.ts";
import { fill, NodeCluster } from "../../engine/node/node-cluster.ts";

const ELECTION_MS = 400;
const CONTEXT = anonymousCall();

interface Service {
  readonly cluster: NodeCluster;
  readonly handlers: (id: number) => ReturnType<typeof snapshotHandlers>;
  /** Calls TakeSnapshot and advances the clock until it is done. */
  readonly take: (id: number) => Promise<MessageToSend<SnapshotReply>>;
}

/** Three servers with 50 keys, led by server 0. */
async function service(): Promise<Service> {
  const cluster = new NodeCluster(3);
  await cluster.clock.advance(ELECTION_MS);
  await fill(cluster, 0, 50);
  const open = [0, 1, 2].map(() => new OpenSnapshotCache(cluster.clock));
  const handlers: Service["handlers"] = (id) => {
    const snapshots = open[id];
    if (snapshots === undefined) throw new TypeError(`no server ${id}`);
    return snapshotHandlers({
      node: cluster.node(id),
      snapshots,
      authorizer: EVERY_RIGHT,
      audit: { recordDownload() {} },
    });
  };
  const take: Service["take"] = async (id) => {
    const reply = handlers(id).TakeSnapshot({ anyServer: false, withoutLeader: false }, CONTEXT);
    await cluster.clock.advance(200);
    return reply;
  };
  return { cluster, handlers, take };
}

function idOf({ index = 0, term = 0, totalBytes = 0, checksum = "" }: MessageToSend<SnapshotReply>) {
  return { index, term, totalBytes, checksum };
}

test("a snapshot from the leader contains every acknowledged write and can be read to its end", async () => {
  const { cluster, handlers, take } = await service();
  const snapshot = idOf(await take(0));
  expect(snapshot.index).toBe(51);
  const chunks: Uint8Array[] = [];
  for (let offset = 0; offset < snapshot.totalBytes;) {
    const { data = new Uint8Array(0) } = await handlers(0).ReadSnapshot({ ...snapshot, offset }, CONTEXT);
    chunks.push(data as Uint8Array);
    offset += data.length;
  }
  expect(Buffer.concat(chunks)).toEqual(Buffer.from(cluster.storage(0).snapshot?.bytes ?? []));
  const end = await handlers(0).ReadSnapshot({ ...snapshot, offset: snapshot.totalBytes }, CONTEXT);
  expect(end.data).toHaveLength(0);
});

test("a follower takes no snapshot and names the leader", async () => {
  const { cluster, take } = await service();
  expect(await take(1)).toMatchObject({ code: "NOT_LEADER", leaderId: 0 });
  expect(cluster.storage(1).prepareCount).toBe(0);
});

test("L1: an isolated leader takes no snapshot, because it may lack acknowledged writes", async () => {
  const { cluster, handlers } = await service();
  cluster.isolate(0);
  const reply = handlers(0).TakeSnapshot({ anyServer: false, withoutLeader: false }, CONTEXT);
  await cluster.clock.advance(10_000);
  expect(await reply).toMatchObject({ code: "NOT_LEADER" });
  expect(cluster.storage(0).prepareCount).toBe(0);
});

test("L1: a leader that is deposed during the snapshot still returns every write acknowledged before the call", async () => {
  const { cluster, handlers } = await service();
  cluster.storage(0).snapshotDelayMs = 1000;
  const reply = handlers(0).TakeSnapshot({ anyServer: false, withoutLeader: false }, CONTEXT);
  await cluster.clock.advance(10);
  cluster.isolate(0);
  await cluster.clock.advance(10_000);
  expect(await reply).toMatchObject({ index: 51 });
});

test("P6: on a full disk the error says so", async () => {
  const { cluster, take } = await service();
  cluster.storage(0).fullForSnapshots = true;
  expect(await take(0)).toMatchObject({ code: "UNAVAILABLE", error: "no space left on device" });
});

test("I2: a read of an unknown snapshot, or outside of it, is refused", async () => {
  const { handlers, take } = await service();
  const snapshot = idOf(await take(0));
  const read = (change: object): Promise<object> =>
    handlers(0).ReadSnapshot({ ...snapshot, offset: 0, ...change }, CONTEXT);
  expect(read({ index: 12 })).rejects.toMatchObject({ code: "failedPrecondition" });
  expect(read({ offset: snapshot.totalBytes + 1 })).rejects.toMatchObject({ code: "invalidArgument" });
  expect(read({ offset: -1 })).rejects.toMatchObject({ code: "invalidArgument" });
  expect(read({ checksum: "x" })).rejects.toMatchObject({ code: "invalidArgument" });
});

/** The service Watch by itself, with a clock and clients that the tests control. */
import { afterEach, beforeEach, expect, test } from "bun:test";
import { RaftKvError } from "../../../../src/base/errors.ts";
import { encodeMessage } from "../../../../src/base/protobuf/message-writer.ts";
import { bytesTag, integerTag, MessageCursor } from "../../../../src/base/protobuf/message-cursor.ts";
import { ClientStream } from "../../../../src/net/grpc/client/client-stream.ts";
import { MemoryBudget } from "../../../../src/net/grpc/http2/memory-budget.ts";
import { frameMessage } from "../../../../src/net/grpc/message.ts";
import type { GrpcMethodImplementation } from "../../../../src/net/grpc/server/server-call.ts";
import { FairScheduler } from "../../../../src/net/grpc/server/turn-queue.ts";
import { KvStateMachine } from "../../../../src/engine/kv/state-machine.ts";
import { WatchHub } from "../../../../src/engine/watch/watch-hub.ts";
import { ResponseHeaderEncoder } from "../../../../src/api/etcd/header.ts";
import { createWatchMethod } from "../../../../src/api/etcd/watch/watch-service.ts";
import { closeAll, newClient, startServer } from "../../../net/grpc/serving.ts";
import { VirtualClock } from "../../../engine/node/virtual-clock.ts";
import { waitFor } from "../../../harness/waiting.ts";
import { EVERY_RIGHT } from "../../every-right.ts";
import { EtcdApi, failure, prefix, type WatchStream } from "../../../conformance/any-etcd/etcd-api.ts";
import { longTest } from "../../../long-test.ts";

const PATH = "/etcdserverpb.Watch/Watch";
const MINUTE_MS = 60_000;

let clock: VirtualClock;
let machine: KvStateMachine;
let hub: WatchHub;
let memoryBudget: MemoryBudget;
let hasLeader: boolean;
let port: number;
let client: EtcdApi;
/** What the server has sent so far to all clients. */
let sentBytes: number;

beforeEach(async () => {
  clock = new VirtualClock();
  machine = new KvStateMachine();
  const queue = new FairScheduler();
  hub = new WatchHub(machine, undefined, { clock, add: (task) => queue.add(task) });
  hasLeader = true;
  sentBytes = 0;
  const headers = new ResponseHeaderEncoder("cluster", 0, () => 1);
  const watch = createWatchMethod({
    watchHub: hub,
    headerEncoder: headers,
    clock,
    access: {
      waitForRestartCatchUp: async () => {},
      prepareLinearizableRead: () => Promise.resolve(),
    },
    authorizer: EVERY_RIGHT,
    queue,
    hasLeader: () => hasLeader,
  });
  const counted: GrpcMethodImplementation = (call) => {
    const send = call.send.bind(call);
    call.send = (message) => {
      sentBytes += message.length;
      send(message);
    };
    const sendChunked = call.sendChunked.bind(call);
    call.sendChunked = (message) => {
      sentBytes += message.byteLength;
      sendChunked(message);
    };
    return watch(call);
  };
  memoryBudget = new MemoryBudget(512 * 1024 * 1024);
  ({ port } = await startServer({ [PATH]: counted }, { memoryBudget }));
  client = new EtcdApi(`127.0.0.1:${port}`);
});

afterEach(async () => {
  client.close();
  await closeAll();
});

function put(key: string, value = ""): void {
  const command = { kind: "put", key, value, request: null, routed: null } as const;
  machine.apply(machine.appliedIndex + 1, command);
  hub.onEntriesApplied();
}

/** Resolves when the server has handled everything that was sent on the stream. */
async function settled(watch: WatchStream): Promise<void> {
  watch.ask("b", { range_end: Buffer.from("a") });
  expect(await watch.next()).toContain("-1 created canceled");
}

test("a watch that wants to know its progress is told every ten minutes, unless it got an event", async () => {
  const watch = client.watch();
  await watch.create("a", { progress_notify: true });
  await watch.create("b");
  await watch.create("c", { progress_notify: true });
  await watch.create("d", { progress_notify: true, start_revision: 100 });
  await clock.advance(9 * MINUTE_MS);
  put("a");
  expect(await watch.next()).toBe("0: put a= @2");
  await clock.advance(MINUTE_MS);
  expect(await watch.next()).toBe("2: progress 2");
  await clock.advance(10 * MINUTE_MS);
  expect([await watch.next(), await watch.next()]).toEqual(["0: progress 2", "2: progress 2"]);
  await settled(watch);
  watch.cancel();
});

test("a client that requires a leader gets an error once its member counts as having none", async () => {
  const watch = client.watch({ hasleader: "true" });
  const other = client.watch();
  await Promise.all([watch.create("a"), other.create("a")]);
  await clock.advance(1000);
  await settled(watch);
  hasLeader = false;
  await clock.advance(300);
  expect(await failure(watch.next())).toBe("14 etcdserver: no leader");
  await settled(other);
  other.cancel();
  const late = client.watch({ hasleader: "true" });
  expect(await failure(late.create("a"))).toBe("14 etcdserver: no leader");
});

longTest("a client that does not read costs little memory, delays nobody, and misses nothing", async () => {
  const [watches, changes, value] = [50, 100, "x".repeat(10_000)];
  put("a0", value);
  const slow = new ClientStream(newClient(port), PATH, { timeoutMs: Infinity });
  for (let id = 0; id < watches; id += 1) {
    const creation = encodeMessage([
      [1, "a"],
      [2, "b"],
      [3, id % 2 === 0 ? 2 : 3],
    ]);
    slow.call.send(frameMessage(encodeMessage([[1, creation]])));
  }
  // A watch that begins after the changes reads them from the history, and never has pending events.
  await waitFor("the watches are in step", () => hub.metricCounts.inStep === watches);
  const watch = client.watch();
  await watch.create("a", prefix("a"));
  for (let change = 1; change < changes; change += 1) {
    put(`a${change}`, value);
    await watch.events(1);
  }
  watch.cancel();
  // All watches together would get 50 MB.
  expect(sentBytes).toBeLessThan(5_000_000);
  expect(hub.metricCounts.pendingEvents).toBeGreaterThan(0);
  let events = 0;
  for await (const response of slow) {
    // The rest of an event is small.
    events += Math.floor(response.length / value.length);
    if (events === watches * changes - watches / 2) break;
  }
  expect(events).toBe(watches * changes - watches / 2);
  expect(hub.metricCounts.pendingEvents).toBe(0);
  slow.call.cancel();
});

function apply(content: object): void {
  machine.apply(machine.appliedIndex + 1, { ...content, request: null, routed: null } as never);
  hub.onEntriesApplied();
  while (machine.store.spaceReclaimer.reclaimStep(true) !== null);
}

/** Returns a watch of the keys "a…" with `prev_kv`. It has read only its first response. */
async function rawWatch(mayBeSplit: boolean): Promise<readonly [ClientStream, () => Promise<Summary>]> {
  const stream = new ClientStream(
    newClient(port, { maxMessageBytes: Infinity, streamWindowBytes: 65_536 }),
    PATH,
    { timeoutMs: Infinity },
  );
  const creation = encodeMessage([
    [1, "a"],
    [2, "b"],
    [6, 1],
    [7, 5],
    [8, Number(mayBeSplit)],
  ]);
  stream.call.send(frameMessage(encodeMessage([[1, creation]])));
  const responses = stream[Symbol.asyncIterator]();
  await responses.next();
  return [stream, async () => summaryOf((await responses.next()).value as Buffer)];
}

type Summary = { events: number; bytes: number; isFragment: boolean; isCompacted: boolean };

function summaryOf(response: Buffer): Summary {
  const tags: number[] = [];
  const cursor = new MessageCursor(response);
  for (let tag = cursor.nextTag(); tag !== null; tag = cursor.nextTag()) {
    tags.push(tag);
    cursor.skip(tag & 7);
  }
  const events = tags.filter((tag) => tag === bytesTag(11)).length;
  return {
    events,
    bytes: response.length,
    isFragment: tags.includes(integerTag(7)),
    isCompacted: tags.includes(integerTag(5)),
  };
}

function deleteAndCompact(): void {
  apply({
    kind: "operation",
    operation: { kind: "delete", range: { start: "a", end: "b" }, wantsFormer: false },
  });
  put("b");
  apply({ kind: "compact", revision: machine.revision });
}

test.each([false, true])(
  "W2: a large deletion arrives whole and before its progress notice, though it is compacted (fragments: %p)",
  async (mayBeSplit) => {
    for (let n = 0; n < 5000; n++) put(`a${n}`, "v".repeat(1000));
    const [stream, next] = await rawWatch(mayBeSplit);
    deleteAndCompact();
    stream.call.send(frameMessage(Buffer.from([bytesTag(3), 0])));
    const parts = [await next()];
    while (parts.at(-1)?.isFragment === true) parts.push(await next());
    expect(parts.reduce((sum, { events }) => sum + events, 0)).toBe(5000);
    expect(parts.reduce((sum, { bytes }) => sum + bytes, 0)).toBeGreaterThan(5_000_000);
    expect(parts.every(({ bytes }) => bytes < 513 * 1024)).toBe(mayBeSplit);
    expect(await next()).toMatchObject({ events: 0, isCompacted: false });
    expect(machine.store.segments.pins.oldestRevision).toBe(Infinity);
    stream.call.cancel();
  },
);

test.each(["goes away", "waits", "waits for a long message"])(
  "I4: the pins of a client that does not read end when it %s",
  async (what) => {
    const [stream, next] = await rawWatch(false);
    const { pins } = machine.store.segments;
    for (let n = 0; n < 30; n++) {
      put(`a${n}`, "v".repeat(what === "waits" ? 7000 : 600_000));
      await Bun.sleep(1);
    }
    deleteAndCompact();
    expect(pins.oldestRevision).toBeLessThan(machine.revision);
    if (what === "goes away") stream.call.cancel();
    else await clock.advance(7 * MINUTE_MS);
    await waitFor("the pins are released", () => pins.oldestRevision === Infinity);
    if (what === "goes away") return;
    const end = async (): Promise<Summary> => {
      let last = await next();
      while (last.events > 0) last = await next();
      return last;
    };
    if (what === "waits") expect((await end()).isCompacted).toBe(true);
    else await expect(end()).rejects.toThrow("the peer reset the stream");
    stream.call.cancel();
  },
);

test.each([
  ["in step", 0],
  ["behind", 2],
])(
  "G6: a watch that is %s and meets a damaged value that nobody repairs is sent to another member",
  async (_, start_revision) => {
    const [watch, other] = [client.watch(), client.watch()];
    await other.create("b");
    put("a", "1");
    for (const segment of machine.store.segments.all()) {
      segment.readValue = (_target, _at, length) => {
        if (length > 0) throw new RaftKvError("corruption", "a value is damaged");
      };
    }
    const ended = failure(watch.create("a", { start_revision }).then(() => (put("a", "2"), watch.next())));
    expect(await ended).toStartWith('14 the value of key "a" at revision');
    put("b");
    expect(await other.next()).toStartWith("0: put b=");
    other.cancel();
  },
);

longTest("I3: watches that resume on one connection hold little, and can be read one by one", async () => {
  for (let n = 0; n < 12_000; n++) put(n % 2 === 0 ? "a" : "b");
  const connection = newClient(port, { maxMessageBytes: Infinity, streamWindowBytes: 65_536 });
  const creation = encodeMessage([
    [1, "a"],
    [3, 2],
  ]);
  const streams = Array.from(
    { length: 12 },
    () => new ClientStream(connection, PATH, { timeoutMs: Infinity }),
  );
  for (const stream of streams) stream.call.send(frameMessage(encodeMessage([[1, creation]])));
  const { gate } = memoryBudget;
  await waitFor("watches wait at the gate", () => gate.waitingSlots.size > 0);
  await waitFor("all watches wait for their client", () => gate.waitingSlots.size === 0);
  // No watch has read further ahead than its window and one batch.
  expect(sentBytes).toBeLessThan(streams.length * 100_000);
  for (const stream of streams.toReversed()) {
    const responses = stream[Symbol.asyncIterator]();
    let events = 0;
    while (events < 6000) events += summaryOf((await responses.next()).value as Buffer).events;
    expect(events).toBe(6000);
  }
  await waitFor("all slots are free", () => gate.grantedSlots.size === 0);
});

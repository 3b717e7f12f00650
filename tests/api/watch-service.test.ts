/** The service Watch by itself, with a clock and clients that the tests control. */
import { afterEach, beforeEach, expect, setDefaultTimeout, test } from "bun:test";
import { encodeMessage } from "../../src/base/message-writer.ts";
import { ClientStream } from "../../src/net/grpc/client-stream.ts";
import { frameMessage } from "../../src/net/grpc/message.ts";
import type { Method } from "../../src/net/grpc/server-call.ts";
import { TurnQueue } from "../../src/net/grpc/turn-queue.ts";
import { KvStateMachine } from "../../src/engine/kv/state-machine.ts";
import { WatchHub } from "../../src/engine/watch/watch-hub.ts";
import { ResponseHeaders } from "../../src/api/etcd/header.ts";
import { watchMethod } from "../../src/api/etcd/watch-service.ts";
import { closeAll, newClient, startServer } from "../net/grpc/serving.ts";
import { VirtualClock } from "../engine/node/virtual-clock.ts";
import { EVERY_RIGHT } from "./every-right.ts";
import { EtcdApi, failure, prefix, type WatchStream } from "./etcd-api.ts";

setDefaultTimeout(300_000);

const PATH = "/etcdserverpb.Watch/Watch";
const MINUTE_MS = 60_000;

let clock: VirtualClock;
let machine: KvStateMachine;
let hub: WatchHub;
let hasLeader: boolean;
let port: number;
let client: EtcdApi;
/** What the server has sent so far to all clients. */
let sentBytes: number;

beforeEach(async () => {
  clock = new VirtualClock();
  machine = new KvStateMachine();
  hub = new WatchHub(machine);
  hasLeader = true;
  sentBytes = 0;
  const headers = new ResponseHeaders("cluster", 0, () => 1);
  const watch = watchMethod({
    hub,
    headers,
    clock,
    access: {
      resumed: async () => {},
      ready: () => Promise.resolve(),
    },
    rights: EVERY_RIGHT,
    queue: new TurnQueue(),
    hasLeader: () => hasLeader,
  });
  const counted: Method = (call) => {
    const send = call.send.bind(call);
    call.send = (message) => {
      sentBytes += message.length;
      send(message);
    };
    return watch(call);
  };
  ({ port } = await startServer({ [PATH]: counted }));
  client = new EtcdApi(`127.0.0.1:${port}`);
});

afterEach(async () => {
  client.close();
  await closeAll();
});

function put(key: string, value = ""): void {
  const command = { kind: "put", key, value, request: null, routed: null } as const;
  machine.apply(machine.appliedIndex + 1, command);
  hub.applied();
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

test("a client that requires a leader gets an error without one, at once or after a while", async () => {
  const watch = client.watch({ hasleader: "true" });
  const other = client.watch();
  await Promise.all([watch.create("a"), other.create("a")]);
  hasLeader = false;
  await clock.advance(500);
  hasLeader = true;
  await clock.advance(500);
  hasLeader = false;
  await clock.advance(800);
  await settled(watch);
  await clock.advance(800);
  expect(await failure(watch.next())).toBe("14 etcdserver: no leader");
  await settled(other);
  other.cancel();
  const late = client.watch({ hasleader: "true" });
  expect(await failure(late.create("a"))).toBe("14 etcdserver: no leader");
});

test("a client that does not read costs little memory, delays nobody, and misses nothing", async () => {
  const [watches, changes, value] = [50, 100, "x".repeat(10_000)];
  put("a0", value);
  const slow = new ClientStream(newClient(port), PATH, { timeoutMs: Infinity });
  for (let id = 0; id < watches; id += 1) {
    const creation = encodeMessage([
      [1, "a"],
      [2, "b"],
      // Not 0, for "from now on": the server may create a watch after the next change.
      [3, id % 2 === 0 ? 2 : 3],
    ]);
    slow.call.send(frameMessage(encodeMessage([[1, creation]])));
  }
  const watch = client.watch();
  await watch.create("a", prefix("a"));
  for (let change = 1; change < changes; change += 1) {
    put(`a${change}`, value);
    await watch.events(1);
  }
  watch.cancel();
  // All watches together would get 50 MB.
  expect(sentBytes).toBeLessThan(5_000_000);
  let events = 0;
  for await (const response of slow) {
    // The rest of an event is small.
    events += Math.floor(response.length / value.length);
    if (events === watches * changes - watches / 2) break;
  }
  expect(events).toBe(watches * changes - watches / 2);
  slow.call.cancel();
});

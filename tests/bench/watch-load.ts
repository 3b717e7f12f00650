/**
 * Measures how 200 watches of one prefix get every change of it, at RaftKV or at etcd:
 *
 *   bun tests/bench/watch-load.ts 127.0.0.1:2379        8 clients write as fast as they can
 *   bun tests/bench/watch-load.ts 127.0.0.1:2379 200    200 changes per second
 */
import { encodeMessage } from "../../src/base/protobuf/message-writer.ts";
import { ClientStream } from "../../src/net/grpc/client/client-stream.ts";
import { GrpcClient } from "../../src/net/grpc/client/client.ts";
import { frameMessage } from "../../src/net/grpc/message.ts";
import { callUnary } from "../../src/net/grpc/server/unary-call.ts";
import { waitFor } from "../harness/waiting.ts";
import { percentile } from "./load.ts";
import { formatMs } from "./number-table.ts";

const WATCHES = 200;
const CONNECTIONS = 8;
/** Enough for a given rate even if each put takes 0.3 s. */
const PACED_WRITERS = 64;
const FULL_SPEED_WRITERS = 8;
const KEYS = 1000;
const WARM_UP_MS = 3000;
const MEASURED_MS = 10_000;

/** A value begins with the time of its put. The rest makes it 256 bytes long. */
const MARK = "time=";
const TIME_LENGTH = 12;
const REST = "x".repeat(256 - MARK.length - TIME_LENGTH);

export interface WatchNumbers {
  readonly changesPerSecond: number;
  /** Of all watches together. */
  readonly eventsPerSecond: number;
  /** From the beginning of a put to the arrival of its event. */
  readonly latenciesMs: readonly number[];
}

/** `changesPerSecond`: 0 stands for as many as possible. */
export async function measureWatches(address: string, changesPerSecond: number): Promise<WatchNumbers> {
  const connections = Array.from(
    { length: CONNECTIONS },
    () => new GrpcClient(address, { maxMessageBytes: Infinity }),
  );
  const connection = (at: number): GrpcClient => connections[at % CONNECTIONS] as GrpcClient;
  const latenciesMs: number[] = [];
  let created = 0;
  let fromMs = Infinity;
  let untilMs = Infinity;
  const watch = async (at: number): Promise<void> => {
    const stream = new ClientStream(connection(at), "/etcdserverpb.Watch/Watch", { timeoutMs: Infinity });
    const creation = encodeMessage([
      [1, "watched/"],
      [2, "watched0"],
    ]);
    stream.call.send(frameMessage(encodeMessage([[1, creation]])));
    for await (const response of stream) {
      const nowMs = performance.now();
      for (const begunMs of timesIn(response)) {
        if (nowMs >= fromMs && nowMs < untilMs) latenciesMs.push(nowMs - begunMs);
      }
      // The first response has no events.
      created += 1;
    }
  };
  // They end with their connections.
  for (let at = 0; at < WATCHES; at += 1) watch(at).catch(() => {});
  await waitFor("all watches exist", () => created >= WATCHES);

  let puts = 0;
  let changes = 0;
  const write = async (at: number): Promise<void> => {
    const startMs = performance.now();
    while (performance.now() < untilMs) {
      const dueMs = changesPerSecond === 0 ? 0 : startMs + (puts * 1000) / changesPerSecond;
      puts += 1;
      await Bun.sleep(Math.max(0, dueMs - performance.now()));
      const isDone = await put(connection(at), `watched/${puts % KEYS}`);
      if (isDone && performance.now() >= fromMs) changes += 1;
    }
  };
  const writerCount = changesPerSecond === 0 ? FULL_SPEED_WRITERS : PACED_WRITERS;
  const writers = Array.from({ length: writerCount }, (_, at) => write(at));
  await Bun.sleep(WARM_UP_MS);
  fromMs = performance.now();
  untilMs = fromMs + MEASURED_MS;
  await Promise.all(writers);
  for (const each of connections) each.close();
  const seconds = MEASURED_MS / 1000;
  return { changesPerSecond: changes / seconds, eventsPerSecond: latenciesMs.length / seconds, latenciesMs };
}

/** Resolves to false if the put fails, as when the leader changes. */
function put(connection: GrpcClient, key: string): Promise<boolean> {
  const time = performance.now().toFixed(3).padStart(TIME_LENGTH, "0");
  const request = encodeMessage([
    [1, key],
    [2, MARK + time + REST],
  ]);
  return new Promise((resolve) => {
    const options = { timeoutMs: 60_000 };
    callUnary(connection, "/etcdserverpb.KV/Put", frameMessage(request), options, (answer) => {
      resolve(answer !== null);
    });
  });
}

/** Returns when the puts of the events began. */
function* timesIn(response: Buffer): Generator<number, void, undefined> {
  for (let at = response.indexOf(MARK); at >= 0; at = response.indexOf(MARK, at)) {
    at += MARK.length;
    yield Number(response.toString("latin1", at, at + TIME_LENGTH));
  }
}

export function describeWatches({ changesPerSecond, eventsPerSecond, latenciesMs }: WatchNumbers): string {
  const [p50, p99] = [percentile(latenciesMs, 0.5), percentile(latenciesMs, 0.99)];
  const rates = `${Math.round(changesPerSecond)} changes/s, ${Math.round(eventsPerSecond)} events/s`;
  return `${rates}, p50 ${formatMs(p50)}, p99 ${formatMs(p99)}`;
}

if (import.meta.main) {
  const [address = "", changesPerSecond = "0"] = process.argv.slice(2);
  const numbers = await measureWatches(address, Number(changesPerSecond));
  process.stdout.write(`${describeWatches(numbers)}\n`);
  process.exit(0);
}

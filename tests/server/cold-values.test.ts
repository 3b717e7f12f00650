/** Rule E14 for whole members, in virtual time: a reader of many values waits for a slow disk, and nothing else does. */
import { expect, test } from "bun:test";
import type { Field } from "../../src/base/protobuf/message-writer.ts";
import { ProtoFields } from "../../src/base/protobuf/proto-fields.ts";
import { ClientStream } from "../../src/net/grpc/client/client-stream.ts";
import { frameMessage } from "../../src/net/grpc/message.ts";
import { RpcClient } from "../../src/net/rpc-client.ts";
import type { ClusterSite } from "../../src/sim/lifecycle/site.ts";
import { grpcPathForMethod } from "../../src/sim/world/clients/etcd-call.ts";
import { etcdRequest, nestedField, type SimEtcdRequest } from "../../src/sim/world/clients/etcd-messages.ts";
import type { SlowReads } from "../../src/sim/world/os/slow-reads.ts";
import { atSite } from "./recording/simulated-site.ts";

const READ_LATENCY_MS = 200;
const TIMEOUT_MS = 60_000;
const KEY_COUNT = 36;
const ALL_KEYS: readonly Field[] = [
  [1, "cold/"],
  [2, "cold0"],
];

const keyAt = (at: number): string => `cold/${String(at).padStart(2, "0")}`;
/** Some values are read in blocks, and others alone. */
const valueAt = (at: number): string => `<${keyAt(at)}>`.padEnd([100, 10_000, 40_000][at % 3] ?? 0, ".");
const ALL_VALUES = Array.from({ length: KEY_COUNT }, (_, at) => valueAt(at));

function countMissing(values: readonly string[], text: string): number {
  return values.filter((value) => !text.startsWith(value, text.indexOf(value.slice(0, 20)))).length;
}

async function call(site: ClusterSite, request: SimEtcdRequest): Promise<ProtoFields> {
  const answer = await site.callEtcdApi(site.machines[0], request);
  if (typeof answer === "string") throw new Error(answer);
  return answer;
}

/** Returns the bytes of a call's answers as text. A watch is ended at its last value. */
async function download(site: ClusterSite, { method, body }: SimEtcdRequest): Promise<string> {
  const { grpc } = new RpcClient(
    "KeyValueStore",
    site.machines[0].address,
    site.authenticator.privilegedDialer,
  );
  const stream = new ClientStream(
    grpc,
    method.startsWith("raft.") ? `/${method}` : grpcPathForMethod(method),
    { timeoutMs: TIMEOUT_MS },
  );
  stream.call.send(frameMessage(body));
  if (method !== "Watch/Watch") stream.call.halfClose();
  let text = "";
  for await (const message of stream) {
    text +=
      method === "Maintenance/Snapshot"
        ? new ProtoFields(message).byteStringField(3)
        : message.toString("latin1");
    if (method === "Watch/Watch" && countMissing([valueAt(KEY_COUNT - 1)], text) === 0) break;
  }
  grpc.close();
  return text;
}

function withColdValues(story: (site: ClusterSite, disk: SlowReads) => Promise<void>): Promise<void> {
  return atSite(
    1,
    async (site) => {
      const [member] = site.machines;
      member.flags.initialCluster = [member.address];
      member.start();
      site.callTimeoutMs = TIMEOUT_MS;
      await site.learnClusterIdFrom(member);
      for (const [at, value] of ALL_VALUES.entries())
        await call(site, etcdRequest("KV/Put", [1, keyAt(at)], [2, value]));
      await site.sleep(1000);
      member.drive.slowReads.latencyUs = 1000 * READ_LATENCY_MS;
      await story(site, member.drive.slowReads);
    },
    undefined,
    1,
  );
}

const RANGE = etcdRequest("KV/Range", ...ALL_KEYS);
const READERS: Record<string, readonly [request: SimEtcdRequest, values: readonly string[]]> = {
  "a range": [RANGE, ALL_VALUES],
  "a small range": [etcdRequest("KV/Range", ...ALL_KEYS, [3, 1]), [valueAt(0)]],
  "a range that is sorted by value": [etcdRequest("KV/Range", ...ALL_KEYS, [5, 2], [6, 4]), ALL_VALUES],
  "a streamed range": [etcdRequest("KV/RangeStream", ...ALL_KEYS), ALL_VALUES],
  "a transaction that compares values": [
    etcdRequest(
      "KV/Txn",
      nestedField(1, [1, 1], [2, 3], [3, "cold/"], [7, "!"], [64, "cold0"]),
      nestedField(2, nestedField(1, ...ALL_KEYS)),
    ),
    ALL_VALUES,
  ],
  "a watch that resumes": [etcdRequest("Watch/Watch", nestedField(1, ...ALL_KEYS, [3, 1])), ALL_VALUES],
  "a native listing": [etcdRequest("raft.FrontEnd/List", [1, "cold/"]), ALL_VALUES],
  "a page of the history": [etcdRequest("raft.History/Changes", ...ALL_KEYS, [6, 1]), ALL_VALUES],
  "a snapshot for etcd": [etcdRequest("Maintenance/Snapshot"), ALL_VALUES],
};

for (const [name, [request, values]] of Object.entries(READERS))
  test(`E14: ${name} waits for cold values without blocking the member`, () =>
    withColdValues(async (site, disk) => {
      const text = await download(site, request);
      expect(countMissing(values, text)).toBe(0);
      expect(disk.blockingReadCount).toBe(0);
      expect(disk.loadCount).toBeGreaterThan(0);
    }));

test("E14: listings use one thread of the pool, share their fetches, and delay no put", () =>
  withColdValues(async (site, disk) => {
    const requests = [RANGE, RANGE, RANGE, etcdRequest("raft.FrontEnd/List", [1, "cold/"])];
    const listings = Promise.all(requests.map((request) => download(site, request)));
    for (let puts = 0; puts < 10; puts++) {
      await site.sleep(READ_LATENCY_MS / 2);
      const beganAtMs = site.clock.nowMs();
      await call(site, etcdRequest("KV/Put", [1, "k"]));
      expect(site.clock.nowMs() - beganAtMs).toBeLessThan(READ_LATENCY_MS / 2);
    }
    await listings;
    expect(disk.maxConcurrentLoads).toBe(1);
    expect(disk.loadCount).toBeLessThan(2 * KEY_COUNT);
  }));

test("E14: a listing keeps its revision while its values are replaced and compacted, and their segments collected", () =>
  withColdValues(async (site, disk) => {
    const [member] = site.machines;
    const valueFiles = (): string[] =>
      member.drive.volume
        .files()
        .map(({ path }) => path)
        .filter((path) => path.includes("values"));
    // Most of the first segment becomes garbage, so the listed values are moved out of it.
    let revision = 0;
    for (let puts = 0; puts < 20; puts++)
      revision = (await call(site, etcdRequest("KV/Put", [1, "garbage"], [2, Buffer.alloc(1_000_000)])))
        .messageField(1)
        .integerField(3);
    const [firstFile] = valueFiles();
    const listing = download(site, RANGE);
    await site.sleep(READ_LATENCY_MS);
    await call(site, etcdRequest("KV/DeleteRange", ...ALL_KEYS));
    await call(site, etcdRequest("KV/Compact", [1, revision + 1]));
    const text = await listing;
    expect(countMissing(ALL_VALUES, text)).toBe(0);
    await site.requireEventually(
      "the first segment is deleted",
      () => !valueFiles().includes(firstFile ?? ""),
    );
    expect(disk.blockingReadCount).toBe(0);
  }));

test("E14: the fetches of clients that have left are skipped", () =>
  withColdValues(async (site, disk) => {
    site.callTimeoutMs = READ_LATENCY_MS / 2;
    const gets = ALL_VALUES.map((_, at) => etcdRequest("KV/Range", [1, keyAt(at)], [2, `${keyAt(at)}!`]));
    await Promise.all(gets.map((get) => site.callEtcdApi(site.machines[0], get)));
    await site.sleep(KEY_COUNT * READ_LATENCY_MS);
    expect(disk.loadCount).toBe(1);
  }));

/** Clients read each kind of large answer at 20 kB/s, from a simulated member with the shares of 128 MiB. */
import { expect, test } from "bun:test";
import { memoryBudgetWithin, memoryShares, sharesOfBudget } from "../../src/base/process/memory-shares.ts";
import { encodeMessage, type Field } from "../../src/base/protobuf/message-writer.ts";
import { resourceWarnings } from "../../src/health/vital-warnings.ts";
import { RPC } from "../../src/net/methods.ts";
import type { ClusterSite } from "../../src/sim/lifecycle/site.ts";
import { etcdRequest } from "../../src/sim/world/clients/etcd-messages.ts";
import { longTest } from "../long-test.ts";
import { atSite } from "../server/recording/simulated-site.ts";
import { SlowReader } from "./slow-reader.ts";

const SLOW_BYTES_PER_SECOND = 20_000;
const FAST_BYTES_PER_SECOND = 10_000_000;
const LARGE_VALUE_BYTES = 500_000;
const KEY_COUNT = 100;
const VALUE_BYTES = 20_000;

const ALL_KEYS: readonly Field[] = [
  [1, "/k/"],
  [2, "/k0"],
];

type Call = readonly [path: string, request: (clusterId: string) => readonly Field[]];

const CALLS = {
  Snapshot: [RPC.Maintenance.Snapshot.path, () => []],
  StreamSnapshot: [RPC.Backup.StreamSnapshot.path, () => []],
  StreamBase: [RPC.Backup.StreamBase.path, (clusterId) => [[16, clusterId]]],
  Range: [RPC.KV.Range.path, () => ALL_KEYS],
  RangeStream: [RPC.KV.RangeStream.path, () => ALL_KEYS],
  List: [RPC.FrontEnd.List.path, () => [[1, "/k/"]]],
  Changes: [RPC.History.Changes.path, () => [...ALL_KEYS, [6, 1]]],
  Watch: [RPC.Watch.Watch.path, () => [[1, encodeMessage([...ALL_KEYS, [3, 2]])]]],
} as const satisfies Record<string, Call>;

const GET_OF_LARGE_VALUE: Call = [RPC.KV.Range.path, () => [[1, "/large"]]];

function withSmallMember(story: (site: ClusterSite) => Promise<void>): Promise<void> {
  const fillThenTell = async (site: ClusterSite): Promise<void> => {
    const { network, machines } = site;
    const startProcess = network.startProcess.bind(network);
    network.startProcess = (...args) => {
      const process = startProcess(...args);
      process.localValues.set(memoryShares, sharesOfBudget(memoryBudgetWithin(128 * 2 ** 20)));
      return process;
    };
    network.latencyUs = () => 100;
    await site.bootstrap(0);
    const put = async (key: string, bytes: number): Promise<void> => {
      const answer = await site.callEtcdApi(
        machines[0],
        etcdRequest("KV/Put", [1, key], [2, "v".repeat(bytes)]),
      );
      expect(answer).not.toBeString();
    };
    for (let n = 0; n < KEY_COUNT; n++) await put(`/k/${n}`, VALUE_BYTES);
    await put("/large", LARGE_VALUE_BYTES);
    await story(site);
  };
  return atSite(1, fillThenTell, undefined, 1);
}

function read(site: ClusterSite, [path, request]: Call, bytesPerSecond: number): SlowReader {
  const message = encodeMessage(request(site.expectedClusterId));
  return new SlowReader(site.machines[0].address, path, message, bytesPerSecond);
}

function readSlowly(site: ClusterSite, call: Call, count: number): readonly SlowReader[] {
  return Array.from({ length: count }, () => read(site, call, SLOW_BYTES_PER_SECOND));
}

/** Resolves to whether a large get, a page and a watch from an old revision are all served in time. */
function areOthersServedWithin(site: ClusterSite, ms: number): Promise<boolean> {
  const [get, page, watch] = [GET_OF_LARGE_VALUE, CALLS.List, CALLS.Watch].map((call) =>
    read(site, call, FAST_BYTES_PER_SECOND),
  );
  const areServed = (): boolean =>
    get?.outcome === "0" && page?.outcome === "0" && (watch?.receivedBytes ?? 0) > KEY_COUNT * VALUE_BYTES;
  return site.pollUntil(areServed, ms);
}

async function warningsOf(site: ClusterSite): Promise<readonly string[]> {
  const status = await site.statusOf(site.machines[0]);
  return status === null ? ["no status"] : resourceWarnings(status).map(([kind]) => kind);
}

for (const [name, call] of Object.entries<Call>(CALLS)) {
  (name === "Snapshot" ? test : longTest)(
    `I4: 50 slow readers of ${name} keep their calls, and delay no other`,
    () =>
      withSmallMember(async (site) => {
        const readers = readSlowly(site, call, 50);
        await site.sleep(4000);
        expect(await areOthersServedWithin(site, 2000)).toBe(true);
        expect(
          readers.filter(({ outcome, receivedBytes }) => outcome !== null || receivedBytes === 0),
        ).toEqual([]);
        expect(await warningsOf(site)).not.toContain("largeCallsWait");
      }),
  );
}

longTest("I4: of more slow readers than fit, the last lose their calls, and check reports the wait", () =>
  withSmallMember(async (site) => {
    const first = readSlowly(site, CALLS.Snapshot, 40);
    await site.sleep(3000);
    const last = readSlowly(site, CALLS.Snapshot, 110);
    await site.sleep(1000);
    expect(await areOthersServedWithin(site, 20_000)).toBe(true);
    expect(await warningsOf(site)).toContain("largeCallsWait");
    expect(new Set(first.map(({ outcome }) => outcome))).toEqual(new Set([null]));
    expect(new Set(last.map(({ outcome }) => outcome))).toEqual(new Set([null, "14"]));
    await site.sleep(15_000);
    expect(await warningsOf(site)).not.toContain("largeCallsWait");
  }),
);

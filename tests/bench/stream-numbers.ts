/** What watches and leases cost. */
import { encodeMessage } from "../../src/base/protobuf/message-writer.ts";
import { ClientStream } from "../../src/net/grpc/client/client-stream.ts";
import { GrpcClient } from "../../src/net/grpc/client/client.ts";
import { frameMessage } from "../../src/net/grpc/message.ts";
import type { Deployment } from "../harness/deployment.ts";
import { EtcdApi } from "../any-etcd/etcd-api.ts";
import { percentile } from "./load.ts";
import type { NumberTable } from "./number-table.ts";
import { cpuSeconds } from "./process-usage.ts";
import { describeWatches, measureWatches } from "./watch-load.ts";

const LEASES = 10_000;
const TTL_SECONDS = 60;
/** Clients renew a lease when a third of its time is over. */
const RENEWALS_PER_SECOND = LEASES / (TTL_SECONDS / 3);
/** Just after its start a process still compiles its code. */
const WARM_UP_MS = 15_000;
const MEASURED_MS = 10_000;
const GRANTS_IN_FLIGHT = 100;

export async function measureWatchLatency(deployment: Deployment, table: NumberTable): Promise<void> {
  await deployment.startRaft(3);
  const { id } = await deployment.leader(3);
  const numbers = await measureWatches(deployment.server(id).address, 200);
  const p99 = percentile(numbers.latenciesMs, 0.99);
  table.add({
    what: "200 watches of one prefix, 200 changes/s",
    goal: "p99 < 100 ms",
    measured: describeWatches(numbers),
    isMet: p99 < 100 && numbers.eventsPerSecond > 0.98 * 200 * 200,
  });
}

export async function measureLeases(deployment: Deployment, table: NumberTable): Promise<void> {
  await deployment.startRaft(3);
  const { id } = await deployment.leader(3);
  const { address } = deployment.server(id);
  const leases = await grantLeases(address);
  const pids = [0, 1, 2].flatMap((each) => deployment.pids(each));
  const used = (): number => pids.reduce((sum, pid) => sum + cpuSeconds(pid), 0);
  /** Returns what all servers use, as a share of a core. */
  const cpuDuring = async (action: Promise<void>): Promise<number> => {
    const [before, startMs] = [used(), performance.now()];
    await action;
    return ((used() - before) * 1000) / (performance.now() - startMs);
  };
  const client = new GrpcClient(address, { maxMessageBytes: 1000 });
  const stream = new ClientStream(client, "/etcdserverpb.Lease/LeaseKeepAlive", { timeoutMs: Infinity });
  let renewed = 0;
  const count = async (): Promise<void> => {
    for await (const _ of stream) renewed += 1;
  };
  count().catch(() => {});
  const startMs = performance.now();
  let sent = 0;
  const renewFor = async (durationMs: number): Promise<void> => {
    const untilMs = performance.now() + durationMs;
    for (let nowMs = performance.now(); nowMs < untilMs; nowMs = performance.now()) {
      for (; sent < ((nowMs - startMs) / 1000) * RENEWALS_PER_SECOND; sent += 1) {
        stream.call.send(frameMessage(encodeMessage([[1, leases[sent % LEASES] ?? 0n]])));
      }
      await Bun.sleep(1);
    }
  };
  await renewFor(WARM_UP_MS);
  const busy = await cpuDuring(renewFor(MEASURED_MS));
  stream.call.cancel();
  client.close();
  const idle = await cpuDuring(Bun.sleep(MEASURED_MS));
  table.add({
    what: "10,000 leases of 60 s, kept alive one by one: CPU time of all servers, more than when idle",
    goal: "< 10 % of a core",
    measured: `${(100 * (busy - idle)).toFixed(1)} %, ${renewed} of ${sent} renewals answered`,
    isMet: busy - idle < 0.1 && renewed > 0.98 * sent,
  });
}

async function grantLeases(address: string): Promise<readonly bigint[]> {
  const api = new EtcdApi(address);
  const leases: bigint[] = [];
  const grant = async (): Promise<void> => {
    while (leases.length < LEASES) {
      leases.push(BigInt((await api.call("Lease/LeaseGrant", { TTL: TTL_SECONDS })).ID));
    }
  };
  await Promise.all(Array.from({ length: GRANTS_IN_FLIGHT }, grant));
  api.close();
  return leases;
}

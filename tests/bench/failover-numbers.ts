/** How long writes fail when the leader is killed under load. */
import { Random } from "../../src/base/random.ts";
import { ChaosClient, ChaosKeys } from "../chaos/client.ts";
import { ChaosRecord } from "../chaos/record.ts";
import type { Deployment } from "../harness/deployment.ts";
import { frontendClient } from "../harness/kv-client.ts";
import { waitFor } from "../harness/waiting.ts";
import { percentile } from "./load.ts";
import { formatMs, type NumberTable } from "./number-table.ts";

const KILLS = 50;
const CLIENTS = 32;
/** Writes to wait for after each kill, and after each restart. */
const WRITES_BETWEEN = 200;

export async function measureFailoverUnderLoad(deployment: Deployment, table: NumberTable): Promise<void> {
  await deployment.startRaft(3);
  const record = new ChaosRecord();
  const keys = new ChaosKeys(CLIENTS, Number.MAX_SAFE_INTEGER);
  const clients = Array.from({ length: CLIENTS }, (_, at) => {
    const client = frontendClient(deployment.frontendAddress);
    return new ChaosClient(at + 1, client, record, keys, new Random(1, at));
  });
  const moreWrites = async (): Promise<void> => {
    const enough = record.acknowledged.length + WRITES_BETWEEN;
    await waitFor("more writes", () => record.acknowledged.length >= enough);
  };
  const pausesMs: number[] = [];
  while (pausesMs.length < KILLS) {
    await moreWrites();
    const leader = await deployment.leader(3);
    const before = record.acknowledged.length;
    process.kill(leader.pid, "SIGKILL");
    await moreWrites();
    pausesMs.push(longestPause(record.acknowledged.slice(before - 1)));
    await deployment.startServer(leader.id);
    await waitFor("the restarted server knows the leader", async () => {
      return (await deployment.status(leader.id)).leaderId !== undefined;
    });
  }
  await Promise.all(clients.map((client) => client.stop()));
  const [p50, p99] = [percentile(pausesMs, 0.5), percentile(pausesMs, 0.99)];
  table.add({
    what: `time without a successful put after SIGKILL of the leader under load, ${KILLS} times`,
    goal: "p50 ≤ 0.5 s, p99 ≤ 2 s",
    measured: `p50 ${formatMs(p50)}, p99 ${formatMs(p99)}; ${record.counts.ok} operations, ${record.counts.unknown} unknown`,
    isMet: p50 <= 500 && p99 <= 2000,
  });
}

/** Returns the longest time between two successive moments. */
function longestPause(momentsMs: readonly number[]): number {
  return Math.max(...momentsMs.slice(1).map((atMs, i) => atMs - (momentsMs[i] ?? atMs)));
}

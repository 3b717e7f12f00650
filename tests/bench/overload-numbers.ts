/** How a cluster behaves under ten times the load that it can serve. */
import type { Deployment } from "../harness/deployment.ts";
import { percentile, putAtServer } from "./load.ts";
import { formatMs as ms, type NumberTable } from "./number-table.ts";
import { rssMegabytes } from "./process-usage.ts";
import { raftkvBench, type BenchNumbers } from "./raftkv-bench.ts";

const SERVERS = 3;
const TIMES = 10;
const SECONDS = 60;
/**
 * Calls in flight at the same time: some more than a leader queues, and many more. With 20,000 the load generator needs
 * most of the machine itself.
 */
const CALLERS = [5000, 20_000] as const;
const SAMPLE_MS = 500;
const NORMAL_AFTER_MS = 2000;

export async function measureOverload(deployment: Deployment, table: NumberTable): Promise<void> {
  await deployment.startRaft(SERVERS);
  const servers = Array.from({ length: SERVERS }, (_, id) => deployment.server(id).address).join(",");
  const pids = Array.from({ length: SERVERS }, (_, id) => deployment.pids(id)).flat();
  const peak = await raftkvBench({ servers, clients: 256, "warm-up": 10 });
  for (const callers of CALLERS) {
    let rss = 0;
    const sampling = setInterval(() => (rss = Math.max(rss, ...pids.map(rssMegabytes))), SAMPLE_MS);
    const rate = Math.round(TIMES * peak.perSecond);
    const load = { servers, clients: callers, duration: SECONDS, rate };
    const overloaded = await raftkvBench(load).finally(() => clearInterval(sampling));
    addRows(table, callers, peak, overloaded, rss);
    await addAfterwards(deployment, table);
  }
}

function addRows(
  table: NumberTable,
  callers: number,
  peak: BenchNumbers,
  overloaded: BenchNumbers,
  rss: number,
): void {
  const share = overloaded.perSecond / peak.perSecond;
  table.add({
    what: `successful puts at ${TIMES} times the peak load for ${SECONDS} s, ${callers.toLocaleString("en")} callers`,
    goal: "≥ 0.7 of the peak",
    measured: `${share.toFixed(2)}: ${Math.round(overloaded.perSecond)} of ${Math.round(peak.perSecond)} /s`,
    isMet: share >= 0.7,
  });
  table.add({
    what: "memory of the largest server during the overload",
    goal: "≤ 512 MB",
    measured: `${rss.toFixed(0)} MB`,
    isMet: rss <= 512,
  });
  table.add({
    what: "elections during the overload",
    goal: "0",
    measured: String(overloaded.elections ?? "unknown"),
    isMet: overloaded.elections === 0,
  });
}

async function addAfterwards(deployment: Deployment, table: NumberTable): Promise<void> {
  await Bun.sleep(NORMAL_AFTER_MS);
  const { id } = await deployment.leader(SERVERS);
  const one = { clients: 1, valueBytes: 256, keys: 1000, timeoutMs: 10_000, durationMs: 1000 };
  const { latenciesMs } = await putAtServer(deployment.server(id).address, one);
  const p99 = percentile(latenciesMs, 0.99);
  table.add({
    what: "put p99 of one client, 2 s after the overload",
    goal: "≤ 50 ms",
    measured: ms(p99),
    isMet: p99 <= 50,
  });
}

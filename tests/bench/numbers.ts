/**
 * Measures the published numbers: `make numbers`, or `bun tests/bench/numbers.ts [NAME…]` for some of them (the names are
 * at the end of this file). It runs real clusters of the executable in a temporary directory and takes about twenty
 * minutes. The exit code is 1 if a number misses its goal.
 */
import { Deployment } from "../harness/deployment.ts";
import { waitFor } from "../harness/waiting.ts";
import { measureImport } from "./batch-numbers.ts";
import { measureFailoverUnderLoad } from "./failover-numbers.ts";
import {
  getAtServer,
  percentile,
  putAtFrontend,
  putAtServer,
  type LoadOptions,
  type LoadResult,
} from "./load.ts";
import { formatMs as ms, NumberTable } from "./number-table.ts";
import { measureOverload } from "./overload-numbers.ts";
import { cpuSeconds, rssMegabytes } from "./process-usage.ts";
import { measureCompaction, measureMillionKeys } from "./snapshot-numbers.ts";
import { measureLeases, measureWatchLatency } from "./stream-numbers.ts";

const LOAD: LoadOptions = { clients: 64, valueBytes: 256, keys: 10_000, timeoutMs: 10_000 };
const KILLS = 30;
const ENTRIES = 200_000;
/** Just after its start a process still compiles its code. */
const WARM_UP_MS = 40_000;

async function measureStart(deployment: Deployment, table: NumberTable): Promise<void> {
  const fromMs = performance.now();
  await deployment.startRaft(5);
  const tookMs = performance.now() - fromMs;
  table.add({
    what: "StartRaft(5), until there is a leader",
    goal: "≤ 2 s",
    measured: ms(tookMs),
    isMet: tookMs <= 2000,
  });
}

async function measureFailover(deployment: Deployment, table: NumberTable): Promise<void> {
  await deployment.startRaft(3);
  const tookMs: number[] = [];
  for (let kill = 0; kill < KILLS; kill += 1) {
    await deployment.put("failover", `before ${kill}`);
    const leader = await deployment.leader(3);
    process.kill(leader.pid, "SIGKILL");
    const fromMs = performance.now();
    await deployment.put("failover", `after ${kill}`);
    tookMs.push(performance.now() - fromMs);
    await deployment.startServer(leader.id);
    await waitFor("the restarted server has the data", async () => {
      return (await deployment.getOn(leader.id, "failover")) === `after ${kill}`;
    });
  }
  const [p50, max] = [percentile(tookMs, 0.5), Math.max(...tookMs)];
  table.add({
    what: `from SIGKILL of the leader to the next successful put, ${KILLS} times`,
    goal: "p50 ≤ 0.5 s, max ≤ 2 s",
    measured: `p50 ${ms(p50)}, max ${ms(max)}`,
    isMet: p50 <= 500 && max <= 2000,
  });
}

async function measureIdle(deployment: Deployment, table: NumberTable): Promise<void> {
  await deployment.startRaft(3);
  await Bun.sleep(WARM_UP_MS);
  const pids = [0, 1, 2].flatMap((id) => deployment.pids(id));
  const before = pids.map(cpuSeconds);
  const overSeconds = 10;
  await Bun.sleep(overSeconds * 1000);
  const cpu = Math.max(...pids.map((pid, i) => ((cpuSeconds(pid) - (before[i] ?? 0)) / overSeconds) * 100));
  const rss = Math.max(...pids.map(rssMegabytes));
  table.add({
    what: "idle server after 40 s, the worst of three",
    goal: "≤ 100 MB, ≤ 1 % of a core",
    measured: `${rss.toFixed(0)} MB, ${cpu.toFixed(1)} %`,
    isMet: rss <= 100 && cpu <= 1,
  });
}

async function measureLocalRead(deployment: Deployment, table: NumberTable): Promise<void> {
  await deployment.startRaft(3);
  const { id } = await deployment.leader(3);
  const address = deployment.server(id).address;
  await putAtServer(address, { ...LOAD, operations: LOAD.keys });
  await getAtServer(address, { ...LOAD, clients: 1, operations: 500 });
  const { latenciesMs } = await getAtServer(address, { ...LOAD, clients: 1, operations: 5000 });
  const p50 = percentile(latenciesMs, 0.5);
  table.add({
    what: "local read, one client",
    goal: "p50 < 1 ms",
    measured: `p50 ${ms(p50)}`,
    isMet: p50 < 1,
  });
}

/** Measures both kinds in turn, because the speed of the machine changes over time. */
async function measureLinearRead(deployment: Deployment, table: NumberTable): Promise<void> {
  await deployment.startRaft(3);
  const { id } = await deployment.leader(3);
  const address = deployment.server(id).address;
  await putAtServer(address, { ...LOAD, operations: LOAD.keys });
  const read = (consistency: "LOCAL" | "LINEARIZABLE", durationMs: number): Promise<LoadResult> =>
    getAtServer(address, { ...LOAD, durationMs }, consistency);
  const runs = { LOCAL: [] as LoadResult[], LINEARIZABLE: [] as LoadResult[] };
  // Warm up, until all the code of a read is compiled.
  for (const consistency of ["LOCAL", "LINEARIZABLE"] as const) await read(consistency, 20_000);
  for (let i = 0; i < 5; i += 1) {
    for (const consistency of ["LOCAL", "LINEARIZABLE"] as const) {
      runs[consistency].push(await read(consistency, 3000));
    }
  }
  const [local, linearizable] = [medianOf(runs.LOCAL), medianOf(runs.LINEARIZABLE)];
  const errors = runs.LINEARIZABLE.reduce((sum, run) => sum + run.errors, 0);
  const ratio = linearizable.perSecond / local.perSecond;
  const speeds = [linearizable, local].map(({ perSecond }) => Math.round(perSecond).toLocaleString("en"));
  table.add({
    what: "throughput of linearizable reads, relative to local ones, 64 clients at the leader",
    goal: "≥ 0.8",
    measured: `${ratio.toFixed(2)} (${speeds.join(" and ")} /s), ${errors} errors`,
    isMet: ratio >= 0.8 && errors === 0,
  });
}

/** Returns the median of five short runs, because any single one may be slow on a shared machine. */
async function medianRun(address: string): Promise<LoadResult> {
  const runs: LoadResult[] = [];
  for (let i = 0; i < 5; i += 1) runs.push(await putAtServer(address, { ...LOAD, durationMs: 4000 }));
  return medianOf(runs);
}

/** Returns the run with the median throughput. */
function medianOf(runs: readonly LoadResult[]): LoadResult {
  const median = runs.toSorted((a, b) => a.perSecond - b.perSecond)[Math.floor(runs.length / 2)];
  if (median === undefined) throw new RangeError("there are no runs");
  return median;
}

async function measureThroughput(deployment: Deployment, table: NumberTable): Promise<void> {
  await deployment.startRaft(3);
  const { id, term } = await deployment.leader(3);
  const address = deployment.server(id).address;
  await putAtServer(address, { ...LOAD, durationMs: 3000 });
  const direct = await medianRun(address);
  table.add({
    what: "puts, 64 clients at the leader, 256 B",
    goal: "≥ 3,000 /s",
    measured: `${Math.round(direct.perSecond)} /s, p99 ${ms(percentile(direct.latenciesMs, 0.99))}, ${direct.errors} errors`,
    isMet: direct.perSecond >= 3000 && direct.errors === 0,
  });
  const routed = await putAtFrontend(deployment.frontendAddress, { ...LOAD, durationMs: 10_000 });
  table.add({
    what: "puts, 64 clients through the frontend, 256 B",
    goal: "≥ 3,000 /s",
    measured: `${Math.round(routed.perSecond)} /s, p99 ${ms(percentile(routed.latenciesMs, 0.99))}, ${routed.errors} errors`,
    isMet: routed.perSecond >= 3000 && routed.errors === 0,
  });
  await putAtServer(address, { ...LOAD, durationMs: 60_000 });
  const after = await deployment.leader(3);
  table.add({
    what: "elections in 60 s under full load",
    goal: "0",
    measured: String(after.term - term),
    isMet: after.term === term,
  });
}

async function measureLongLog(deployment: Deployment, table: NumberTable): Promise<void> {
  await deployment.startRaft(3);
  let lastLogIndex = 0;
  while (lastLogIndex < ENTRIES) {
    const { id } = await deployment.leader(3);
    await putAtServer(deployment.server(id).address, { ...LOAD, clients: 256, operations: 20_000 });
    lastLogIndex = (await deployment.leader(3)).lastLogIndex;
  }
  await Promise.all([0, 1, 2].map((id) => deployment.signal(id, "SIGKILL")));
  const fromMs = performance.now();
  const started = Promise.all([0, 1, 2].map((id) => deployment.startServer(id)));
  await deployment.put("served", "again");
  const tookMs = performance.now() - fromMs;
  table.add({
    what: `restart of all servers with ${lastLogIndex.toLocaleString("en")} entries, until the first put`,
    goal: "≤ 3 s",
    measured: ms(tookMs),
    isMet: tookMs <= 3000,
  });
  await started;
  const long = await warmThroughput(deployment);
  await deployment.startRaft(3);
  // Measure both right after each other: within minutes the speed of the machine changes by more than the goal.
  const ratio = long / (await warmThroughput(deployment));
  table.add({
    what: "put throughput after that, relative to an empty store",
    goal: "≥ 0.9",
    measured: ratio.toFixed(2),
    isMet: ratio >= 0.9,
  });
}

/** Returns the puts per second at the leader after a warm-up. */
async function warmThroughput(deployment: Deployment): Promise<number> {
  const { id } = await deployment.leader(3);
  const { address } = deployment.server(id);
  await putAtServer(address, { ...LOAD, durationMs: 3000 });
  return (await medianRun(address)).perSecond;
}

const MEASUREMENTS: Readonly<Record<string, (deployment: Deployment, table: NumberTable) => Promise<void>>> =
  {
    start: measureStart,
    failover: measureFailover,
    idle: measureIdle,
    "failover-load": measureFailoverUnderLoad,
    "local-read": measureLocalRead,
    "linear-read": measureLinearRead,
    throughput: measureThroughput,
    "long-log": measureLongLog,
    compaction: measureCompaction,
    "million-keys": measureMillionKeys,
    import: measureImport,
    overload: measureOverload,
    watches: measureWatchLatency,
    leases: measureLeases,
  };

const chosen = process.argv.slice(2);
const table = new NumberTable();
const deployment = await Deployment.create();
try {
  await deployment.startFrontend();
  for (const [name, measure] of Object.entries(MEASUREMENTS)) {
    if (chosen.length === 0 || chosen.includes(name)) await measure(deployment, table);
  }
} finally {
  await deployment.close();
}
table.print();
process.exit(table.isMet ? 0 : 1);

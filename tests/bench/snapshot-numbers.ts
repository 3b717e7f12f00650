/** What snapshots save (disk space, time to restart and to catch up) and what they cost (latency of puts). */
import { join } from "node:path";
import type { Deployment } from "../harness/deployment.ts";
import { waitFor } from "../harness/waiting.ts";
import { importEntries } from "./batch-numbers.ts";
import { percentile, putAtServer, type LoadOptions } from "./load.ts";
import { formatMs, type NumberTable } from "./number-table.ts";
import { directoryBytes, rssMegabytes } from "./process-usage.ts";

const SERVERS = [0, 1, 2] as const;
const PUTS = 1_000_000;
const KEYS = 100_000;
const MANY_KEYS = 1_000_000;
const VALUE_BYTES = 256;
const SEGMENT_BYTES = 16 * 1024 * 1024;
const MIB = 1024 * 1024;
/** Many clients, so that each fsync covers many puts. `putMany` repeats what fails during an election. */
const LOADING: LoadOptions = { clients: 256, valueBytes: VALUE_BYTES, keys: KEYS, timeoutMs: 10_000 };
const LOAD_STEP = 20_000;
const CATCH_UP_MS = 60_000;
/** A follower under load is always a little behind: this much counts as caught up. */
const LAG_MS = 100;
const LATENCY_MS = 10_000;
/** An idle server takes a snapshot after ten seconds, and collects its garbage some time after that. */
const SETTLE_MS = 60_000;
const SNAPSHOT_TIMEOUT_MS = 60_000;

/** Writes a million puts over 100,000 keys while one server is down, and then starts that server. */
export async function measureCompaction(deployment: Deployment, table: NumberTable): Promise<void> {
  await deployment.startRaft(SERVERS.length);
  const absent = ((await deployment.leader(SERVERS.length)).id + 1) % SERVERS.length;
  await deployment.kill([absent]);
  await putMany(deployment, PUTS, KEYS);

  const enough = new AbortController();
  const load = (async () => {
    while (!enough.signal.aborted) await putMany(deployment, LOAD_STEP, KEYS);
  })();
  const fromMs = performance.now();
  const started = await deployment.startServer(absent);
  if (started.error !== "") throw new Error(started.error);
  await catchUp(deployment, absent);
  table.addTime("time to catch up after 1,000,000 missed puts", performance.now() - fromMs, 10_000);
  enough.abort();
  await load;

  for (const id of SERVERS) await catchUp(deployment, id);
  const liveBytes = KEYS * (VALUE_BYTES + "key-99999".length);
  const limitBytes = 3 * liveBytes + 2 * SEGMENT_BYTES;
  const usedBytes = Math.max(
    ...SERVERS.map((id) => directoryBytes(join(deployment.stateDirectory, `server_${id}`))),
  );
  table.add({
    what: "disk space after 1,000,000 puts over 100,000 keys, the largest of three servers",
    goal: `≤ ${Math.round(limitBytes / MIB)} MiB`,
    measured: `${Math.round(usedBytes / MIB)} MiB for ${Math.round(liveBytes / MIB)} MiB of data`,
    isMet: usedBytes <= limitBytes,
  });
  await measureRestart(deployment, table, 2000);
}

async function measureRestart(deployment: Deployment, table: NumberTable, goalMs: number): Promise<void> {
  const tookMs: number[] = [];
  for (const id of SERVERS) {
    await deployment.kill([id]);
    const fromMs = performance.now();
    const end = await deployment.launchAndWait(id);
    if (end !== null) throw new Error(end.output);
    tookMs.push(performance.now() - fromMs);
    await catchUp(deployment, id);
  }
  table.addTime("restart of a server after that, the longest of three", Math.max(...tookMs), goalMs);
}

/** Waits until the server has applied what the leader had committed LAG_MS before. */
async function catchUp(deployment: Deployment, id: number): Promise<void> {
  const hasCaughtUp = async (): Promise<boolean> => {
    const { commitIndex } = await deployment.leader(SERVERS.length);
    await Bun.sleep(LAG_MS);
    return (await deployment.status(id)).lastApplied >= commitIndex;
  };
  await waitFor(`server ${id} has caught up`, hasCaughtUp, CATCH_UP_MS);
}

/** Measures memory, restarts and snapshots of servers with a million keys. */
export async function measureMillionKeys(deployment: Deployment, table: NumberTable): Promise<void> {
  await deployment.startRaft(SERVERS.length);
  const largest = (): number => Math.max(...SERVERS.flatMap((id) => deployment.pids(id)).map(rssMegabytes));
  const { term } = await deployment.leader(SERVERS.length);
  const seconds = await importEntries(deployment, MANY_KEYS, MANY_KEYS);
  const busy = largest();
  await Bun.sleep(SETTLE_MS);
  const idle = largest();
  const elections = (await deployment.leader(SERVERS.length)).term - term;
  table.add({
    what: "elections during the import of 1,000,000 keys with 256 bytes",
    goal: "0",
    measured: `${elections} in ${seconds.toFixed(0)} s`,
    isMet: elections === 0,
  });
  table.add({
    what: "memory of the largest server a minute later",
    goal: "≤ 650 MB",
    measured: `${idle.toFixed(0)} MB (${busy.toFixed(0)} MB at the end of the import)`,
    isMet: idle <= 650,
  });
  await measureRestart(deployment, table, 5000);
  await measureSnapshotLatency(deployment, table);
}

/** Compares the latency of puts while the leader takes one snapshot after the other with that without snapshots. */
async function measureSnapshotLatency(deployment: Deployment, table: NumberTable): Promise<void> {
  const { id } = await deployment.leader(SERVERS.length);
  const { address } = deployment.server(id);
  const options = { ...LOADING, clients: 64, keys: MANY_KEYS, durationMs: LATENCY_MS };
  // After this one no snapshot is due for a while.
  await takeSnapshot(deployment, id);
  // Just after its start a process still compiles its code.
  await putAtServer(address, options);
  const without = await putAtServer(address, options);
  const enough = new AbortController();
  let snapshots = 0;
  const snapshotting = (async () => {
    while (!enough.signal.aborted) {
      await takeSnapshot(deployment, id);
      snapshots += 1;
    }
  })();
  const during = await putAtServer(address, options);
  enough.abort();
  await snapshotting;
  const [before, after] = [without, during].map(({ latenciesMs }) => percentile(latenciesMs, 0.99));
  const ratio = (after ?? NaN) / (before ?? NaN);
  table.add({
    what: `put p99 during ${snapshots} snapshots of 1,000,000 keys, 64 clients`,
    goal: "≤ 3 × without snapshots",
    measured: `${ratio.toFixed(2)} × (${formatMs(after ?? NaN)}, ${formatMs(before ?? NaN)}), ${during.errors} errors`,
    isMet: ratio <= 3 && during.errors === 0 && snapshots > 0,
  });
}

async function takeSnapshot(deployment: Deployment, id: number): Promise<void> {
  const reply = await deployment.server(id).call("TakeSnapshot", {}, SNAPSHOT_TIMEOUT_MS);
  if (reply.error !== "") throw new Error(`TakeSnapshot: ${reply.error}`);
}

/** Sends `puts` puts over `keys` keys to the leader, as fast as it accepts them. */
async function putMany(deployment: Deployment, puts: number, keys: number): Promise<void> {
  for (let done = 0; done < puts;) {
    const { id } = await deployment.leader(SERVERS.length);
    const options = { ...LOADING, keys, firstKey: done, operations: Math.min(LOAD_STEP, puts - done) };
    const { operations, errors } = await putAtServer(deployment.server(id).address, options);
    done += errors === 0 ? operations : 0;
  }
}

/**
 * Drives the TypeScript client, and the programs of its manual, through kills, pauses and cut connections:
 *
 *   bun tests/system/chaos/sdk.ts [--runs N] [--minutes N | --seconds N] [--seed N]
 *
 * The default is one run of five minutes. The seed decides the faults, but not how the processes are scheduled. No call has a deadline,
 * so each must succeed, and the verdicts compare only counts and revisions.
 *
 * `make chaos` begins with this run. The client's counters must be exact, its watches must have every revision once,
 * and a lock holder that was paused must not write after it has lost the lock. The four programs of `docs/clients.md`
 * run beside it on Node.js, with `raftkv-client` installed outside the checkout. sdk-programs.ts has their checks.
 */
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { on } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { Random } from "../../../src/base/random.ts";
import { connect, type Client } from "../../../src/client/sdk/index.ts";
import { startCluster, type TestCluster } from "../../../src/client/sdk/testing/index.ts";
import { EXECUTABLE } from "../../harness/programs.ts";
import { installClient } from "../../release/packages.ts";
import { startProxy } from "../../client/sdk/proxy.ts";
import { deal } from "./plan.ts";
import { startPrograms } from "./sdk-programs.ts";
import { parseOptions } from "./options.ts";

/** Only ends a run that hangs after its last repair. */
const HANG_MS = 600_000;
const FAULTS = ["kill", "killAll", "pause", "cut", "loseAnswers"] as const;

type Proxy = Awaited<ReturnType<typeof startProxy>>;

async function inject(
  fault: (typeof FAULTS)[number],
  cluster: TestCluster,
  proxies: readonly Proxy[],
  random: Random,
): Promise<void> {
  const member = random.chance(0.5) ? await cluster.leader() : random.int(0, 2);
  const ms = random.int(100, 4000);
  if (fault === "pause") {
    await cluster.pause(member);
    await Bun.sleep(ms);
    await cluster.resume(member);
  } else if (fault === "kill" || fault === "killAll") {
    const victims = fault === "kill" ? [member] : [0, 1, 2];
    await Promise.all(victims.map((each) => cluster.kill(each)));
    await Bun.sleep(ms);
    await Promise.all(victims.map((each) => cluster.restart(each)));
  } else {
    for (let cuts = 0; cuts < 5; cuts++) {
      await Bun.sleep(ms / 10);
      for (const proxy of proxies) proxy.isMuted = fault === "loseAnswers";
      await Bun.sleep(ms / 20);
      for (const proxy of proxies) proxy.cut();
    }
  }
}

/** Runs `step` at least once, and returns how often. */
async function repeat(stop: AbortSignal, step: () => Promise<unknown>): Promise<number> {
  for (let count = 1; ; count++) {
    await step();
    if (stop.aborted) return count;
    await Bun.sleep(10);
  }
}

/** Reads up to the key "end". The revisions must be consecutive, and each must have its keys once and end with its mark. */
async function checkChanges(changes: ReturnType<Client["watch"]>, first: number): Promise<void> {
  /** The fencing tokens by key, oldest first. */
  const queue = new Map<string, number>();
  const keysOfRevision = new Set<string>();
  let next = first;
  for await (const { type, key, value, revision, isLastOfRevision } of changes) {
    assert.equal(revision, next, `a watch has a gap or a repeat at revision ${revision}`);
    assert(!keysOfRevision.has(key), `a watch repeats ${key} at revision ${revision}`);
    keysOfRevision.add(key);
    if (isLastOfRevision) {
      keysOfRevision.clear();
      next += 1;
    }
    if (key === "end") return;
    if (type === "delete") queue.delete(key);
    else if (key.startsWith("lock/")) queue.set(key, revision);
    else if (key === "guarded")
      assert.equal(
        Number(value),
        queue.values().next().value,
        `revision ${revision} is not of the lock's holder`,
      );
  }
  assert.fail("a watch has ended early");
}

/** Pauses a holder until `kv` has its lock, again and again. Returns how often. */
async function takeFromPausedHolder(
  kv: Client,
  endpoints: readonly string[],
  stop: AbortSignal,
): Promise<number> {
  const holder = spawn(process.execPath, [join(import.meta.dir, "sdk-holder.ts"), ...endpoints], {
    stdio: ["pipe", "pipe", "inherit"],
  });
  const kill = (): void => void holder.kill("SIGKILL");
  process.on("exit", kill);
  const reports = on(holder.stdout, "data", { close: ["close"] });
  const held = async (): Promise<void> => assert(!(await reports.next()).done, "the holder has failed");
  await held();
  const count = await repeat(stop, async () => {
    await Bun.sleep(300);
    holder.kill("SIGSTOP");
    const lock = await kv.lock("lock", { ttl: 10 });
    holder.kill("SIGCONT");
    await Bun.sleep(300);
    await lock.release();
    // The holder asks for the lock again only after a write was refused.
    await held();
  });
  kill();
  process.off("exit", kill);
  return count;
}

async function hideWrites(
  { endpoints }: TestCluster,
  proxies: readonly Proxy[],
  write: (kv: Client) => Promise<void>,
): Promise<void> {
  await using direct = await connect({ endpoints, timeoutMs: Infinity });
  for (const proxy of proxies) proxy.cut();
  await write(direct);
  const body = JSON.stringify(await direct.put("compacted", ""));
  const response = await fetch(`http://${endpoints[0]}/v3/kv/compaction`, { method: "POST", body });
  assert(response.ok, await response.text());
}

async function run(seed: number, seconds: number, directory: string): Promise<string> {
  await using stack = new AsyncDisposableStack();
  const cluster = stack.use(await startCluster({ members: 3, executable: EXECUTABLE }));
  const proxies = await Promise.all(cluster.endpoints.map(async (each) => stack.use(await startProxy(each))));
  const endpoints = proxies.map(({ address }) => address);
  const newClient = async (): Promise<Client> => stack.use(await connect({ endpoints, timeoutMs: Infinity }));
  const kv = await newClient();
  const clients = [kv, await newClient(), await newClient()];
  const { revision: first } = await kv.put("begin", "");
  const stop = new AbortController();
  const programs = await startPrograms({
    kv,
    directory,
    endpoints,
    stack,
    hideWrites: (write) => hideWrites(cluster, proxies, write),
  });

  const injectFaults = async (): Promise<number> => {
    const random = new Random(seed);
    const deck = deal(random, FAULTS);
    const count = await repeat(AbortSignal.timeout(seconds * 1000), async () => {
      await Bun.sleep(random.int(200, 2000));
      await inject(deck.next().value, cluster, proxies, random);
    });
    stop.abort();
    stack.adopt(
      setTimeout(() => assert.fail("a client hangs"), HANG_MS),
      clearTimeout,
    );
    return count;
  };
  const atAll = async (step: (client: Client) => Promise<unknown>): Promise<number> =>
    (await Promise.all(clients.map((each) => repeat(stop.signal, () => step(each))))).reduce((a, b) => a + b);
  const work = async (): Promise<string> => {
    const [faults, updates, puts, pauses, ...steps] = await Promise.all([
      injectFaults(),
      atAll((client) => client.json<number>().update("counter", (old = 0) => old + 1)),
      atAll((client) => client.put("puts", "")),
      takeFromPausedHolder(kv, endpoints, stop.signal),
      ...programs.map(async ({ name, step }) => `${await repeat(stop.signal, step)} ${name}`),
    ]);
    const stored = {
      updates: Number((await kv.get("counter"))?.value),
      puts: (await kv.get("puts"))?.version,
    };
    assert.deepEqual(stored, { updates, puts });
    await kv.put("end", "");
    return `${faults} faults, ${updates} updates, ${puts} puts, ${pauses} paused holders, ${steps.join(", ")}`;
  };
  // Later watches catch up under faults.
  const watches = clients.map(async (client, at) => {
    await Bun.sleep((at * seconds * 1000) / clients.length);
    await checkChanges(client.watch({ prefix: "", fromRevision: first }), first);
  });
  const [summary] = await Promise.all([work(), ...watches]);
  for (const program of programs) await program.finish();
  return summary;
}

const { runs, seconds, firstSeed } = parseOptions({ runs: 1, seconds: 300 });
// The handlers of "exit" end a paused holder.
for (const signal of ["SIGINT", "SIGTERM"]) process.on(signal, () => process.exit(1));
const directory = mkdtempSync(join(tmpdir(), "raftkv-programs-"));
process.on("exit", () => rmSync(directory, { recursive: true }));
await installClient(directory);
for (let seed = firstSeed; seed < firstSeed + runs; seed++) {
  process.stdout.write(`bun tests/system/chaos/sdk.ts --seconds ${seconds} --seed ${seed}\n`);
  process.stdout.write(`seed ${seed}: ok; ${await run(seed, seconds, directory)}\n`);
}

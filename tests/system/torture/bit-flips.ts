/**
 * Flips bits in all kinds of files of three running members under load, and kills one now and then (G6, P13). Nothing that was
 * acknowledged may be lost, nothing wrong served, and no member may end. No command repairs anything: in the end all files must be
 * intact by themselves, and all members must have the same hash.
 */
import type { Random } from "../../../src/base/random.ts";
import { Deployment } from "../../harness/deployment.ts";
import { EXECUTABLE } from "../../harness/programs.ts";
import { PATIENT } from "../../harness/settings.ts";
import { waitFor } from "../../harness/waiting.ts";
import { flipBit } from "./flipper.ts";
import { GatewayLoad } from "./gateway-load.ts";
import { Reader } from "./reader.ts";
import { listed, tally } from "./tally.ts";
import { TortureRun, type TortureTest } from "./torture-run.ts";
import { Writers } from "./writers.ts";

const SERVERS = [0, 1, 2] as const;
/** Files live long enough for their damage to be met. */
const SETTINGS = `${PATIENT}[Snapshot]\nentries = 3000\nbytes = 4194304\nkeep_entries = 100\n`;
const VALUE_BYTES = 1000;
const LOAD = { clients: 3, usesFrontend: false, keys: 2000, valueBytes: () => VALUE_BYTES, pauseMs: 20 };
/** Keys that are written only once, and the keys of transactions. */
const COLD = { keys: 500, firstKey: 1_000_000 };
const TRANSACTIONS = { ...LOAD, keys: 500, firstKey: 2_000_000 };
const FLIP_PAUSE_MS = 200;
const FLIPS_PER_KILL = 70;
const CALL_MS = 30_000;

export const flipBits: TortureTest = async (flips, random, onRound) => {
  const deployment = await Deployment.create({ settings: SETTINGS });
  const run = new TortureRun(deployment, SERVERS, random);
  const { ledger } = run;
  const load = new GatewayLoad(deployment, ledger, SERVERS, random);
  const readers: Reader[] = [];
  const flipped: string[] = [];
  let transactions: Writers | null = null;
  let kills = 0;
  const stopLoad = (): Promise<unknown> =>
    Promise.all([load.stop(), transactions?.stop(), ...readers.map((reader) => reader.stop())]);
  const flipOnce = async (): Promise<void> => {
    await Bun.sleep(FLIP_PAUSE_MS);
    flipped.push(await flipSomewhere(random, deployment));
    if (flipped.length % FLIPS_PER_KILL === 0 && (await allRun(run))) {
      kills += 1;
      const victim = random.pick(SERVERS);
      await deployment.kill([victim]);
      readers[victim]?.serverRestarts();
      await restart(run, victim);
    }
    await allRun(run);
    if (flipped.length === flips) await stopLoad();
  };
  try {
    await deployment.bootstrap(SERVERS);
    if (!(await allRun(run))) throw new Error("the cluster does not start");
    await fill(run, load);
    readers.push(...SERVERS.map((id) => new Reader(deployment, ledger, id)));
    transactions = new Writers(ledger, [load.transactionClient(), load.transactionClient()], TRANSACTIONS);
    load.start();
    const { rounds } = await run.repeat(flips, LOAD, flipOnce, onRound);
    if (ledger.errors.length === 0) await checkEnd(run, load);
    const counts = {
      kills,
      acknowledged: ledger.acknowledged,
      "values checked": ledger.reads,
      ...load.counts,
    };
    const summary = `flips: ${tally(flipped)}; repairs: ${tally(await repairs(deployment))}; ${listed(counts)}`;
    return { rounds, errors: ledger.errors, summary };
  } catch (error) {
    const logs = await Promise.all(SERVERS.map((id) => endOfLog(deployment, id)));
    const errors = [...ledger.errors, Bun.inspect(error), ...logs];
    return { rounds: flipped.length, errors, summary: "the test ended early" };
  } finally {
    await stopLoad();
    await run.close();
  }
};

/** Writes the cold keys, and a user, so that there are users files. */
async function fill({ ledger, auditor }: TortureRun, load: GatewayLoad): Promise<void> {
  await auditor.write();
  await load.call(0, "auth/user/add", { name: "nobody", options: { no_password: true } });
  for (let key = COLD.firstKey; key < COLD.firstKey + COLD.keys; key += 1) {
    const write = ledger.begin(`key-${key}`, VALUE_BYTES);
    await load.call(0, "kv/put", { key: btoa(write.key), value: btoa(write.value) });
    ledger.end(write, "ok");
  }
}

async function flipSomewhere(random: Random, { stateDirectory }: Deployment): Promise<string> {
  for (;;) {
    const kind = await flipBit(random, stateDirectory, random.pick(SERVERS), SERVERS.length);
    if (kind !== null) return kind;
  }
}

/** It is an error if a member has ended by itself. */
async function allRun({ deployment, ledger }: TortureRun): Promise<boolean> {
  const ended = SERVERS.filter((id) => deployment.pids(id).length === 0);
  for (const id of ended) ledger.errors.push(`server ${id} has ended: ${await endOfLog(deployment, id)}`);
  return ended.length === 0;
}

/** Starts a member as a service manager would, and waits until it has a copy of everything again. */
async function restart({ deployment, auditor }: TortureRun, id: number): Promise<void> {
  const end = await deployment.tryStart(id);
  if (end !== null) throw new Error(`server ${id} does not start: ${end.output.slice(-2000)}`);
  await auditor.write();
  await deployment.hasCaughtUp(id, SERVERS.length);
  await waitFor(`server ${id} votes`, async () => !(await deployment.status(id)).abstains);
}

async function checkEnd({ deployment, ledger }: TortureRun, load: GatewayLoad): Promise<void> {
  // `inspect` looks at segments as far as a checkpoint names them.
  for (const id of SERVERS) {
    const request = { anyServer: true };
    await waitFor(`server ${id} takes a checkpoint`, async () => {
      return (await deployment.server(id).call("TakeSnapshot", request, CALL_MS)).error === "";
    });
  }
  await waitFor("all files are intact", async () => {
    await Bun.sleep(1000);
    await inspect(deployment);
    return true;
  });
  await waitFor("all members have the same hash", async () => {
    const answers = await Promise.all(SERVERS.map((id) => load.call(id, "maintenance/hashkv", {})));
    return new Set(answers.map(({ header, hash }) => `${header.revision} ${hash}`)).size === 1;
  });
  await deployment.stop(SERVERS);
  await inspect(deployment).catch((error: unknown) => ledger.errors.push(`after the stop: ${String(error)}`));
}

/** Rejects with the output of `raftkv inspect` if that finds damage. */
async function inspect({ stateDirectory }: Deployment): Promise<void> {
  const child = Bun.spawn([EXECUTABLE, "inspect", stateDirectory], { stdout: "pipe", stderr: "pipe" });
  const output = await Promise.all([child.stdout.text(), child.stderr.text()]);
  if ((await child.exited) !== 0) throw new Error(output.join(""));
}

function logOf(deployment: Deployment, id: number): Promise<string> {
  return Bun.file(deployment.logPath(id)).text();
}

async function endOfLog(deployment: Deployment, id: number): Promise<string> {
  return (await logOf(deployment, id)).split("\n").slice(-12).join("\n");
}

/** Resolves to the kind of each repair that a member has logged. */
async function repairs(deployment: Deployment): Promise<readonly string[]> {
  const logs = await Promise.all(SERVERS.map((id) => logOf(deployment, id)));
  return [...logs.join("").matchAll(/damage was repaired.*?"what":"(\w+)"/g)].map(([, what = ""]) => what);
}

/**
 * Flips bits in all kinds of files of three running members under load, and kills one now and then (G6, P13). Nothing that was
 * acknowledged may be lost, nothing wrong served, and no member may end. No command repairs anything: in the end all files must be
 * intact by themselves, and all members must have the same hash.
 *
 * By default, it flips 500 bits. It damages values, keys files, logs, checkpoints, state files, commit hints and users
 * files while clients write, read, watch and compact. After every 70 flips it kills a member and starts it again. Each
 * value is spared at one member, and no bit is flipped while a member is away. At the end `raftkv inspect` must find no
 * damage.
 */
import type { Random } from "../../../src/base/random.ts";
import type { Deployment } from "../../harness/deployment.ts";
import { EXECUTABLE } from "../../harness/programs.ts";
import { PATIENT } from "../../harness/settings.ts";
import { waitFor } from "../../harness/waiting.ts";
import { Keys } from "../load/writers.ts";
import { outputOf } from "../../harness/commands.ts";
import { startReader } from "../load/reader.ts";
import { flipBit } from "./flipper.ts";
import { GatewayLoad } from "./gateway-load.ts";
import { listed, tally } from "./tally.ts";
import { type TortureRun, tortureTest, endOfLog } from "./torture-run.ts";

const SERVERS = [0, 1, 2] as const;
/** Files live long enough for their damage to be met. */
const SETTINGS = `${PATIENT}[Snapshot]\nentries = 3000\nbytes = 4194304\nkeep_entries = 100\n`;
const VALUE_BYTES = 1000;
const WRITERS = { clients: 3, keys: 2000, valueBytes: () => VALUE_BYTES, pauseMs: 20 };
/** Keys that are written only once, and the keys of transactions. */
const COLD = { keys: 500, firstKey: 1_000_000 };
const TRANSACTIONS = { ...WRITERS, keys: 500, firstKey: 2_000_000 };
const FLIP_PAUSE_MS = 200;
const FLIPS_PER_KILL = 70;

export const flipBits = tortureTest({ servers: SERVERS, settings: SETTINGS }, async (run) => {
  const { deployment, random, load, ledger } = run;
  const gateway = new GatewayLoad(run, SERVERS);
  const flipped: string[] = [];
  let kills = 0;
  await deployment.bootstrap(SERVERS);
  if (!(await allRun(run))) throw new Error("the cluster does not start");
  await fill(run, gateway);
  const tellReaders = SERVERS.map((id) => startReader(load, ledger, deployment, id));
  gateway.start(new Keys(ledger, TRANSACTIONS));
  return {
    writers: WRITERS,
    async round() {
      await Bun.sleep(FLIP_PAUSE_MS);
      flipped.push(await flipSomewhere(random, deployment));
      if (flipped.length % FLIPS_PER_KILL === 0 && (await allRun(run))) {
        kills += 1;
        const victim = random.pick(SERVERS);
        await deployment.kill([victim]);
        tellReaders[victim]?.();
        await restart(run, victim);
      }
      await allRun(run);
    },
    finish: () => checkEnd(run, gateway),
    summary: async () =>
      `flips: ${tally(flipped)}; repairs: ${tally(await repairs(deployment))}; ${listed({ kills, ...gateway.counts })}`,
  };
});

/** Writes the cold keys, and a user, so that there are users files. */
async function fill({ ledger, auditor }: TortureRun, gateway: GatewayLoad): Promise<void> {
  await auditor.write();
  await gateway.call(0, "auth/user/add", { name: "nobody", options: { no_password: true } });
  for (let key = COLD.firstKey; key < COLD.firstKey + COLD.keys; key += 1) {
    const write = ledger.begin(`key-${key}`, VALUE_BYTES);
    await gateway.call(0, "kv/put", { key: btoa(write.key), value: btoa(write.value) });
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
  await deployment.start(id);
  await auditor.write();
  await deployment.hasCaughtUp(id, SERVERS.length);
  await waitFor(`server ${id} votes`, async () => !(await deployment.status(id)).abstains);
}

async function checkEnd({ deployment, ledger }: TortureRun, gateway: GatewayLoad): Promise<void> {
  // `inspect` looks at segments as far as a checkpoint names them.
  for (const id of SERVERS) await deployment.checkpoint(id);
  await waitFor("all files are intact", async () => {
    await Bun.sleep(1000);
    await inspect(deployment);
    return true;
  });
  await waitFor("all members have the same hash", async () => {
    const answers = await Promise.all(SERVERS.map((id) => gateway.call(id, "maintenance/hashkv", {})));
    return new Set(answers.map(({ header, hash }) => `${header.revision} ${hash}`)).size === 1;
  });
  await deployment.stop(SERVERS);
  await inspect(deployment).catch((error: unknown) => ledger.errors.push(`after the stop: ${String(error)}`));
}

/** Rejects with the output of `raftkv inspect` if that finds damage. */
function inspect({ stateDirectory }: Deployment): Promise<string> {
  return outputOf(Bun.$`${EXECUTABLE} inspect ${stateDirectory}`);
}

/** Resolves to the kind of each repair that a member has logged. */
async function repairs(deployment: Deployment): Promise<readonly string[]> {
  const logs = await Promise.all(SERVERS.map((id) => Bun.file(deployment.logPath(id)).text()));
  return [...logs.join("").matchAll(/damage was repaired.*?"what":"(\w+)"/g)].map(([, what = ""]) => what);
}

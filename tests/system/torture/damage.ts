/**
 * Damages a file of one stopped server, and starts it while the others serve (P3, P4, P7). It must rebuild the file and catch up.
 * It must never return a wrong value, or make the others return one.
 */
import { open, readdir, truncate } from "node:fs/promises";
import { basename, join } from "node:path";
import type { Random } from "../../../src/base/random.ts";
import { Deployment } from "../../harness/deployment.ts";
import { FREQUENT_SNAPSHOTS, PATIENT } from "../../harness/settings.ts";
import type { ProcessEnd } from "../../harness/processes.ts";
import { Reader } from "./reader.ts";
import { SHORT_HISTORY, TortureRun, type TortureTest } from "./torture-run.ts";
import { stripLogPadding } from "../../../src/engine/storage/log/log-file.ts";

const SERVERS = [0, 1, 2] as const;
const LOAD = { clients: 4, usesFrontend: false, keys: 64, valueBytes: () => 100, pauseMs: 5 };
/** How often a server is stopped with SIGTERM instead of SIGKILL. */
const STOPPED_CLEANLY = 0.3;
const MAX_ZEROED_BYTES = 4096;

export const damageFiles: TortureTest = async (rounds, random, onRound) => {
  const deployment = await Deployment.create({ settings: PATIENT + FREQUENT_SNAPSHOTS + SHORT_HISTORY });
  const run = new TortureRun(deployment, SERVERS, random);
  const readers: Reader[] = [];
  const damageRandomServer = async (): Promise<void> => {
    const victim = random.pick(SERVERS);
    const start = (): Promise<ProcessEnd | null> => {
      readers[victim]?.serverRestarts();
      return deployment.tryStart(victim);
    };
    await damageOnce(run, random, victim, start);
  };
  try {
    await deployment.bootstrap(SERVERS);
    readers.push(...SERVERS.map((id) => new Reader(deployment, run.ledger, id)));
    const result = await run.repeat(rounds, LOAD, damageRandomServer, onRound);
    const { acknowledged, reads } = run.ledger;
    const counts = `${acknowledged} writes acknowledged, ${reads} reads checked`;
    return { ...result, summary: counts };
  } finally {
    await Promise.all(readers.map((reader) => reader.stop()));
    await run.close();
  }
};

async function damageOnce(
  { deployment, auditor }: TortureRun,
  random: Random,
  victim: number,
  start: () => Promise<ProcessEnd | null>,
): Promise<void> {
  await deployment.stop([victim], random.chance(STOPPED_CLEANLY) ? "SIGTERM" : "SIGKILL");
  // Once this write is acknowledged, the other two servers have everything that was committed before.
  await auditor.write();
  const what = `server ${victim}, ${await damageRandomFile(random, deployment.stateDirectory, victim)}`;

  const refusal = await start();
  if (refusal !== null) throw new Error(`${what}: does not start: ${refusal.output}`);
  await auditor.check([victim]).catch((error: unknown) => {
    throw new Error(`${what}: does not catch up`, { cause: error });
  });
}

/** Flips a bit, zeroes some bytes or truncates a file of the server. Returns a description. */
async function damageRandomFile(random: Random, stateDirectory: string, id: number): Promise<string> {
  const directory = join(stateDirectory, `server_${id}`);
  const paths = (await readdir(directory)).map((name) => join(directory, name));
  const kind = random.pick(["state", "log-", "snapshot-", "segment-"] as const);
  // The state file is beside the directory. Damage it, too, when there is no snapshot yet.
  const [first = `${directory}.json`, ...more] = paths.filter((path) => basename(path).startsWith(kind));
  const path = random.pick([first, ...more]);
  const content = await Bun.file(path).bytes();
  const size = (kind === "log-" ? stripLogPadding(content) : content).length;
  const offset = random.int(0, Math.max(0, size - 1));
  const where = `${basename(path)}, byte ${offset}`;
  switch (random.pick(["truncate", "zero", "flip"] as const)) {
    case "truncate":
      await truncate(path, offset);
      return `${where}: truncated`;
    case "zero": {
      const length = Math.min(random.int(1, MAX_ZEROED_BYTES), size - offset);
      await change(path, offset, length, (bytes) => bytes.fill(0));
      return `${where}: ${length} bytes zeroed`;
    }
    case "flip": {
      const bit = random.int(0, 7);
      await change(path, offset, 1, (bytes) => (bytes[0] = (bytes[0] ?? 0) ^ (1 << bit)));
      return `${where}: bit ${bit} flipped`;
    }
  }
}

async function change(
  path: string,
  offset: number,
  length: number,
  edit: (bytes: Buffer) => unknown,
): Promise<void> {
  const file = await open(path, "r+");
  try {
    const bytes = Buffer.alloc(length);
    await file.read(bytes, 0, length, offset);
    edit(bytes);
    await file.write(bytes, 0, length, offset);
  } finally {
    await file.close();
  }
}

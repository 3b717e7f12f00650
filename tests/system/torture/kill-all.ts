/**
 * Kills all servers at the same time while clients write, starts them again, and looks for every acknowledged write
 * (P1, P8). Snapshots are taken all the time, so that some kills interrupt one (S1, S2).
 */
import type { Random } from "../../../src/base/random.ts";
import { Deployment } from "../../harness/deployment.ts";
import { FREQUENT_SNAPSHOTS, PATIENT } from "../../harness/settings.ts";
import { waitFor } from "../../harness/waiting.ts";
import { SHORT_HISTORY, TortureRun, type TortureTest } from "./torture-run.ts";

const SERVERS = [0, 1, 2] as const;
const LOAD = { clients: 16, usesFrontend: true, keys: 256, valueBytes: () => 100, pauseMs: 2 };
const MAX_WRITES_PER_ROUND = 1000;
/** How often the servers are killed a second time while they start. */
const KILLED_DURING_START = 0.15;

export const killAll: TortureTest = async (rounds, random, onRound) => {
  const deployment = await Deployment.create({ settings: PATIENT + FREQUENT_SNAPSHOTS + SHORT_HISTORY });
  const run = new TortureRun(deployment, SERVERS, random);
  const { ledger, auditor } = run;
  const killOnce = async (): Promise<void> => {
    const enough = ledger.acknowledged + random.int(1, MAX_WRITES_PER_ROUND);
    await waitFor("more writes are acknowledged", () => ledger.acknowledged >= enough);
    ledger.errors.push(...(await restartAll(deployment, random)));
    if (ledger.errors.length === 0) await auditor.check(SERVERS);
  };
  try {
    await deployment.startFrontend();
    await deployment.startRaft(SERVERS.length);
    const result = await run.repeat(rounds, LOAD, killOnce, onRound);
    const { acknowledged, unknown, reads } = ledger;
    const summary = `${acknowledged} writes acknowledged, ${unknown} of unknown outcome, ${reads} reads checked`;
    return { ...result, summary };
  } finally {
    await run.close();
  }
};

/** Returns the output of servers that did not start. */
async function restartAll(deployment: Deployment, random: Random): Promise<readonly string[]> {
  await deployment.kill(SERVERS);
  if (random.chance(KILLED_DURING_START)) {
    for (const id of SERVERS) deployment.launch(id);
    await Bun.sleep(random.int(0, 300)); // A random moment of their start.
    await deployment.kill(SERVERS);
  }
  const ends = await Promise.all(SERVERS.map((id) => deployment.tryStart(id)));
  return ends.flatMap((end, id) => (end === null ? [] : [`server ${id} does not start: ${end.output}`]));
}

/**
 * Kills the only server of a cluster right after one of its files appears, is renamed or is deleted: while it takes a
 * snapshot, or begins or deletes a log file or a value segment (P1, P2, S1, S2). No other server can bring back what it
 * acknowledged, so everything must come from its own disk.
 */
import { watch } from "node:fs";
import { join } from "node:path";
import type { Random } from "../../../src/base/random.ts";
import type { Deployment } from "../../harness/deployment.ts";
import { hasEnded } from "../../harness/processes.ts";
import { waitFor } from "../../harness/waiting.ts";
import { tally } from "./tally.ts";
import { SHORT_HISTORY, tortureTest } from "./torture-run.ts";

const FILE_KINDS = ["log", "snapshot", "segment", "temporary"] as const;
type FileKind = (typeof FILE_KINDS)[number];

const SNAPSHOTS = "[Snapshot]\nentries = 100\nbytes = 262144\nkeep_entries = 10\n";
const SETTING = { servers: [0], settings: SNAPSHOTS + SHORT_HISTORY };
const WRITERS = { clients: 8, keys: 32, pauseMs: 0 };
const MAX_CHANGES = 3;
const MAX_DELAY_MS = 3;
/** Some large values, because snapshots and log files also depend on the number of bytes, and for direct writes. */
const LARGE_VALUE_BYTES = 100_000;
const LARGE_VALUES = 0.05;

export const crashPoints = tortureTest(SETTING, async ({ deployment, random, auditor }) => {
  const kinds: FileKind[] = [];
  await deployment.bootstrap([0]);
  return {
    writers: { ...WRITERS, valueBytes: () => (random.chance(LARGE_VALUES) ? LARGE_VALUE_BYTES : 100) },
    async round() {
      kinds.push(await killAfterChange(deployment, random));
      await deployment.start(0);
      await auditor.check([0]);
    },
    summary: () => `kills after a change of a file: ${tally(kinds)}`,
  };
});

/** Kills the server after one of the next changes to a random kind of file, and returns the kind. */
async function killAfterChange(deployment: Deployment, random: Random): Promise<FileKind> {
  const [pid] = deployment.pids(0);
  if (pid === undefined) throw new Error("the server does not run");
  const kind = random.pick(FILE_KINDS);
  let changesLeft = random.int(1, MAX_CHANGES);
  const delayMs = random.int(0, 100) * 0.01 * MAX_DELAY_MS;
  const watcher = watch(join(deployment.stateDirectory, "server_0"), (event, name) => {
    if (event !== "rename" || name === null || kindOf(String(name)) !== kind) return;
    changesLeft -= 1;
    if (changesLeft !== 0) return;
    // A busy loop, because timers have a resolution of only 1 ms.
    const until = performance.now() + delayMs;
    while (performance.now() < until);
    process.kill(pid, "SIGKILL");
  });
  try {
    await waitFor("the server is killed", () => changesLeft <= 0 && hasEnded(pid));
  } finally {
    watcher.close();
  }
  return kind;
}

function kindOf(name: string): FileKind {
  if (name.startsWith("log-")) return "log";
  if (name.startsWith("segment-")) return "segment";
  return name.endsWith(".jsonl") ? "snapshot" : "temporary";
}

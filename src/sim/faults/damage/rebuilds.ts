/** Members with damaged files rebuild them from each other, without an operator (P14). */
import { defined } from "../../../base/assert.ts";
import { correctStateFile, findDamage, unmarkDamaged } from "../../../engine/storage/rebuild/damage.ts";
import { localSource } from "../../../engine/storage/rebuild/file-source.ts";
import { rebuildFiles } from "../../../engine/storage/rebuild/rebuild.ts";
import { readRemains } from "../../../engine/storage/rebuild/remains.ts";
import { readServer } from "../../../engine/storage/recovery/server-recovery.ts";
import { serverFiles } from "../../../engine/storage/server-files.ts";
import { check } from "../../checks/violation.ts";
import type { SimCluster } from "../../world/cluster.ts";
import { STATE_DIRECTORY } from "../../world/disk.ts";
import type { SimServer } from "../../world/server.ts";
import { runNow } from "../file-damage.ts";
import type { HealedCluster } from "../healed-cluster.ts";
import { nullIfExpected } from "../../../base/errors.ts";

/** Time for a few attempts of each damaged server. */
const REBUILD_US = 10_000_000;
const ATTEMPT_US = 250_000;

/**
 * Does what a server does before it falls back to rejoining (server/start/rebuilding.ts), in no time. Returns whether it has started.
 * Its start checks that it has forgotten no entry.
 */
export function rebuild({ servers, checks }: SimCluster, server: SimServer): boolean {
  if (server.state.kind !== "refused") return false;
  const { id, disk } = server;
  const [fs, files] = [disk.files, serverFiles(STATE_DIRECTORY, id)];
  const sources = servers
    .filter(
      (other) => other !== server && !other.isPaused && ["running", "refused"].includes(other.state.kind),
    )
    .map((other) => localSource(other.disk.files, serverFiles(STATE_DIRECTORY, other.id)));
  const attempt = async (): Promise<boolean> => {
    if ((await findDamage(fs, files, id)) === null) return false;
    if ((await correctStateFile(fs, files)) && (await findDamage(fs, files, id)) === null) return true;
    return rebuildFiles(fs, files, await readRemains(fs, files, id), sources);
  };
  if (runNow(() => attempt().catch(nullIfExpected)) !== true) return false;
  runNow(() => unmarkDamaged(fs, files));
  const content = runNow(() => readServer(fs, files, id, 0, true).catch(String));
  check(
    "Damage is repaired",
    typeof content !== "string",
    () => `server ${id} was rebuilt, but ${String(content)}`,
  );
  if (typeof content !== "string")
    checks.diskOf(id).rebuilt(content.state.hardState, content.snapshot?.info.position);
  server.rebuilt();
  return true;
}

/** One voter falls behind. All other voters crash, and each has another record damaged, or its snapshot. */
export function damageMajority(healed: HealedCluster): void {
  const { cluster } = healed;
  const picked = healed.pickFollower();
  if (picked === null) return;
  const behind = picked.follower.server;
  const victims = healed.voters.map(({ server }) => server).filter((server) => server !== behind);
  healed.beginPhase(
    `server ${behind.id} is behind, and all other voters are damaged: they must rebuild each other`,
  );
  behind.kill();
  for (const value of ["a", "b", "c", "d"])
    healed.outcomeOf(
      healed.leader?.node.execute({ kind: "put", key: "end", value, request: null, routed: null }),
    );
  const { lastLogIndex = 0 } = healed.leader?.node.status() ?? {};
  const areLevel = (): boolean => victims.every(({ node }) => node?.status().durableIndex === lastLogIndex);
  if (healed.runUntil(REBUILD_US, areLevel)) {
    for (const victim of victims) victim.kill();
    // Entries are damaged only after the last snapshot of all, so that each has an intact copy.
    const first =
      1 + Math.max(...victims.map((victim) => contentOf(victim).snapshot?.info.position.index ?? 0));
    const indexes = cluster.random.shuffle(
      [0, 1, 2, 3].map((back) => lastLogIndex - back).filter((at) => at >= first),
    );
    const losesSnapshot = cluster.random.chance(0.5);
    for (const [at, victim] of victims.entries())
      damage(victim, at === 0 && losesSnapshot ? "snapshot" : indexes[at]);
  }
  for (const server of [behind, ...victims]) server.start();
  const areRunning = (): boolean => victims.every(({ node }) => node !== null);
  for (let waitedUs = 0; !healed.runUntil(ATTEMPT_US, areRunning); waitedUs += ATTEMPT_US) {
    check(
      "Damage is repaired",
      waitedUs < REBUILD_US + healed.catchUpUs,
      () => `no rebuild: ${healed.describe()}`,
    );
    for (const victim of victims) rebuild(cluster, victim);
    // The others may have compacted the entry that would prove the end of its log. Then a real member rejoins by itself.
    const waiting = victims.filter(({ state }) => state.kind === "refused");
    if (waiting.length === 1 && healed.leader !== null) healed.replaceRefused();
  }
  healed.converge("after a majority was rebuilt");
}

function contentOf({ disk, id }: SimServer): Awaited<ReturnType<typeof readServer>> {
  return runNow(() => readServer(disk.files, serverFiles(STATE_DIRECTORY, id), id, 0, true));
}

/** Flips a bit in the snapshot, or in the record of an entry. Does nothing if there is none. */
function damage(server: SimServer, what: "snapshot" | number | undefined): void {
  const { state, log } = contentOf(server);
  const logFile = log.logFiles.findLast(({ firstIndex }) => typeof what === "number" && firstIndex <= what);
  const name = what === "snapshot" ? state.snapshot : logFile?.name;
  if (name === null || name === undefined) return;
  const { files } = server.disk;
  const path = `${serverFiles(STATE_DIRECTORY, server.id).directory}/${name}`;
  const bytes = Buffer.from(runNow(() => files.readFile(path)) ?? []);
  const at =
    logFile === undefined
      ? bytes.length - 2
      : defined(logFile.offsets[Number(what) - logFile.firstIndex], "it has the entry");
  server.isDamaged = true;
  runNow(async () => {
    await files.writeFile(path, bytes.with(at, (bytes[at] ?? 0) ^ 4));
    await files.syncFile(path);
  });
}

/** Checks that members rebuild their damaged files from each other's copies, without an operator (rule P14). */
import { requireDefined } from "../../../base/assert.ts";
import { loadServerFiles } from "../../../engine/storage/recovery/server-recovery.ts";
import { serverPaths } from "../../../engine/storage/server-files.ts";
import { check } from "../../checks/violation.ts";
import { STATE_DIRECTORY } from "../../world/disk.ts";
import type { SimServer } from "../../world/server.ts";
import { overwriteFile, readFileOrEmpty, runSynchronously } from "../file-damage.ts";
import { putEndKey, type HealedCluster } from "../healed-cluster.ts";

/** The time allowed for all rebuilds. It covers a few attempts by each damaged server. */
const REBUILD_TIMEOUT_US = 10_000_000;
const RETRY_INTERVAL_US = 250_000;

/**
 * Lets one voter fall behind, and then crashes all other voters. Damages each crashed voter in a different place,
 * either a log record or its snapshot. The damaged voters must rebuild their files from each other.
 */
export function damageMajority(healed: HealedCluster): void {
  const { cluster } = healed;
  const picked = healed.pickLeaderAndSpareFollower();
  if (picked === null) return;
  const behind = picked.follower.server;
  const victims = healed.runningVoters.map(({ server }) => server).filter((server) => server !== behind);
  healed.beginPhase(
    `server ${behind.id} is behind, and all other voters are damaged: they must rebuild each other`,
  );
  behind.kill();
  for (const value of ["a", "b", "c", "d"])
    healed.runUntilSettled("a put", putEndKey(healed.leader?.node, value));
  const { lastLogIndex = 0 } = healed.leader?.node.status() ?? {};
  const areLevel = (): boolean => victims.every(({ node }) => node?.status().durableIndex === lastLogIndex);
  if (healed.runAtMost(REBUILD_TIMEOUT_US, areLevel, "the logs differ, so no file is damaged")) {
    for (const victim of victims) victim.kill();
    // Damage only entries after the newest snapshot of any victim, so that the other victims' logs hold an intact copy.
    const first =
      1 + Math.max(...victims.map((victim) => readStoredFiles(victim).snapshot?.info.position.index ?? 0));
    const indexes = cluster.random.shuffle(
      [0, 1, 2, 3].map((back) => lastLogIndex - back).filter((at) => at >= first),
    );
    const losesSnapshot = cluster.random.chance(0.5);
    for (const [at, victim] of victims.entries())
      corruptSnapshotOrEntry(victim, at === 0 && losesSnapshot ? "snapshot" : indexes[at]);
  }
  for (const server of [behind, ...victims]) server.start();
  const areRunning = (): boolean => victims.every(({ node }) => node !== null);
  for (
    let waitedUs = 0;
    !healed.runAtMost(RETRY_INTERVAL_US, areRunning, "the rebuilds need another attempt");
    waitedUs += RETRY_INTERVAL_US
  ) {
    check(
      "Damage is repaired",
      waitedUs < REBUILD_TIMEOUT_US + healed.maxCatchUpUs + healed.maxLogFetchUs,
      () => `no rebuild: ${healed.describe()}`,
    );
    for (const victim of victims) victim.repair();
  }
  healed.runUntilConverged("after a majority was rebuilt");
}

function readStoredFiles({ disk, id }: SimServer): Awaited<ReturnType<typeof loadServerFiles>> {
  return runSynchronously(() =>
    loadServerFiles(disk.faultFreeFileSystem, serverPaths(STATE_DIRECTORY, id), id, 0, true),
  );
}

/** Flips a bit in the server's snapshot, or in the log entry with index `what`. Does nothing if the target does not exist. */
function corruptSnapshotOrEntry(server: SimServer, what: "snapshot" | number | undefined): void {
  const { stateFileContent, log } = readStoredFiles(server);
  const logFile = log.logFiles.findLast(({ firstIndex }) => typeof what === "number" && firstIndex <= what);
  const name = what === "snapshot" ? stateFileContent.snapshot : logFile?.name;
  if (name === null || name === undefined) return;
  const path = `${serverPaths(STATE_DIRECTORY, server.id).directory}/${name}`;
  const bytes = readFileOrEmpty(server.disk, path);
  const at =
    logFile === undefined
      ? bytes.length - 2
      : requireDefined(logFile.entryOffsets[Number(what) - logFile.firstIndex], "it has the entry");
  server.isDamaged = true;
  overwriteFile(server.disk, path, bytes.with(at, (bytes[at] ?? 0) ^ 4));
}

import { basename } from "node:path";
import { stripLogPadding } from "../../../engine/storage/log/log-file.ts";
import { isLogFile, serverPaths } from "../../../engine/storage/server-files.ts";
import { decodeStateFile } from "../../../engine/storage/state-file.ts";
import { check } from "../../checks/violation.ts";
import { STATE_DIRECTORY } from "../../world/disk.ts";
import type { SimServer } from "../../world/server.ts";
import { damageValues } from "../damaged-values.ts";
import { areFilesValid, overwriteFile, readFileOrEmpty } from "../file-damage.ts";
import { putEndKey, type HealedCluster } from "../healed-cluster.ts";

/** The time allowed for a repair: the pause between two scrub passes, a pass, and a checkpoint. */
const REPAIR_TIMEOUT_US = 20_000_000;
const POLL_INTERVAL_US = 2_000_000;

/** Flips a bit in a file of every member. Each must rewrite the file from memory, without exiting or abstaining (rule P13). */
export function injectBitRot(healed: HealedCluster): void {
  const { random, timeline } = healed.cluster;
  healed.beginPhase("a file of every member is damaged while it runs: each must replace it by itself");
  const { runningMembers } = healed;
  for (const { server } of runningMembers) flipBitInLiveFile(healed, server);
  const writes = random.chance(0.5);
  const endUs = timeline.nowUs + REPAIR_TIMEOUT_US + healed.maxCatchUpUs;
  for (let damaged = runningMembers; damaged.length > 0;) {
    check("Damage is repaired", timeline.nowUs < endUs, () => {
      return `server ${damaged[0]?.server.id} runs on with a damaged file: ${healed.describe()}`;
    });
    const value = `rot ${timeline.nowUs}`;
    if (writes) void putEndKey(healed.leader?.node, value);
    healed.runFor(POLL_INTERVAL_US);
    const hasEnded = runningMembers.some(({ server, node }) => server.node !== node);
    check("Damage is repaired", !hasEnded, () => `a server has ended: ${healed.describe()}`);
    damaged = damaged.filter(({ server }) => !areFilesValid(server.disk, server.id));
  }
  healed.runUntilConverged("after damaged files were replaced");
  for (const { server } of runningMembers) server.isDamaged = false;
  damageValues(healed);
}

/** Flips a bit in the server's state file, its current snapshot or one of its log files. */
function flipBitInLiveFile({ cluster }: HealedCluster, server: SimServer): void {
  const { random } = cluster;
  const { disk, id } = server;
  const { stateFile, directory } = serverPaths(STATE_DIRECTORY, id);
  const { snapshot, log } = decodeStateFile(stateFile, readFileOrEmpty(disk, stateFile));
  const kinds = [snapshot === null ? [] : [snapshot], log].map((names) =>
    names.map((name) => `${directory}/${name}`),
  );
  const [first = stateFile, ...others] = random.pick([[], ...kinds]);
  const path = random.pick([first, ...others]);
  const bytes = readFileOrEmpty(disk, path);
  const at = random.int(0, (isLogFile(basename(path)) ? stripLogPadding(bytes) : bytes).length - 1);
  server.isDamaged = true;
  cluster.recordTraceEvent({ subject: `server ${id}`, what: `${path} has a flipped bit at byte ${at}` });
  overwriteFile(disk, path, bytes.with(at, (bytes[at] ?? 0) ^ (1 << random.int(0, 7))));
}

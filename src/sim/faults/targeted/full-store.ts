/**
 * Puts keys until all disks are nearly full, and then takes away the remaining free space, as another program might.
 * Deleting the keys and compacting must still free space (rule I8).
 */
import type { CommandContent } from "../../../engine/kv/commands/command.ts";
import { prefixKeyRange } from "../../../engine/kv/key-range.ts";
import { votersOf } from "../../../engine/raft/configuration.ts";
import { majority } from "../../../engine/raft/quorum.ts";
import { check } from "../../checks/violation.ts";
import { CONVERGENCE_TIMEOUT_US, type HealedCluster } from "../healed-cluster.ts";
import { FAULT_DURATION_US } from "./durations.ts";

const DISK_RESERVE_UNIT_BYTES = 16 * 1024;
const INITIAL_FREE_DISK_BYTES = 16 * DISK_RESERVE_UNIT_BYTES;
const VALUE_BYTES = DISK_RESERVE_UNIT_BYTES / 4;
/** The most puts needed to fill the disks. The bound is generous because compaction frees space meanwhile. */
const MAX_PUTS_TO_FILL_DISKS = 2000;
/** Larger clusters skip this fault, because it would take too long. */
const MAX_TESTED_CLUSTER_SIZE = 4;
const KEY_PREFIX = "store ";

/**
 * Fills all disks with keys, and checks that deleting them frees space. This fault enables the servers' emergency
 * reserve of disk space, and never disables it. The other faults run without a reserve, so this fault must come last.
 */
export function fillDisksWithKeys(healed: HealedCluster): void {
  const { cluster } = healed;
  const { model } = cluster.checks.stateMachineChecker;
  if (healed.leader === null || healed.runningMembers.length > MAX_TESTED_CLUSTER_SIZE) return;
  healed.beginPhase("the store fills all disks: deleting and compacting must make room again");
  const servers = healed.runningMemberServers;
  for (const server of servers) {
    server.diskReserveUnitBytes = DISK_RESERVE_UNIT_BYTES;
    server.kill();
    server.start();
  }
  healed.runUntilConverged("after the servers got a reserve");
  healed.runFor(FAULT_DURATION_US);
  for (const { disk } of servers) disk.limitFreeSpaceTo(INITIAL_FREE_DISK_BYTES);
  healed.runFor(FAULT_DURATION_US);

  const commit = (content: CommandContent): string | undefined => healed.runUntilExecuted(content)?.kind;
  let puts = 0;
  const put = (): string | undefined =>
    commit({ kind: "put", key: `${KEY_PREFIX}${puts++}`, value: `${puts}`.padEnd(VALUE_BYTES, "s") });
  const expect = (what: string, outcome: string | undefined, wanted: string): void =>
    check("Full disk", outcome === wanted, () => {
      const free = servers.map(({ disk }) => disk.freeBytes).join(", ");
      return `${what} ends as ${outcome}, not ${wanted}, with ${free} bytes free: ${healed.describe()}`;
    });

  // Log compaction frees some space, so the disks count as full only after two refusals in a row.
  for (let refusals = 0; refusals < 2;) {
    const outcome = put();
    if (outcome !== "overloaded") refusals = outcome === "done" ? 0 : refusals + 1;
    check("Full disk", puts < MAX_PUTS_TO_FILL_DISKS, () => `${puts} puts have not filled the disks`);
    if (outcome === "done") continue;
    if (outcome !== "overloaded") expect("a put without room", outcome, "diskFull");
    healed.runFor(FAULT_DURATION_US);
  }
  // First check that a majority of the voters still has its emergency reserve of disk space. Then remove the disk size
  // limit of the other servers, which may be stuck on a full disk. A real member would recover by discarding its files
  // and fetching a snapshot (rule I9), but a simulated server cannot.
  const voters = votersOf(healed.configuration);
  const withFreeSpace = servers.filter(
    ({ id, node }) => voters.includes(id) && node?.status().diskFull === false,
  );
  check(
    "Full disk",
    withFreeSpace.length >= majority(voters.length),
    () => `no majority has its reserve left: ${healed.describe()}`,
  );
  for (const server of servers) if (!withFreeSpace.includes(server)) server.disk.removeCapacityLimit();
  healed.runUntilConverged("after the store filled the disks");
  for (const { disk } of servers) disk.shrinkCapacityToUsedBytes();

  const operation = { kind: "delete", range: prefixKeyRange(KEY_PREFIX), wantsFormer: false } as const;
  // On a copy-on-write file system, the disk can be full for a moment despite the reserve. A call that is in progress
  // at that moment can end without a definite result, so retry each call.
  const repeat = (what: string, call: () => string | undefined): void => {
    const endUs = cluster.timeline.nowUs + CONVERGENCE_TIMEOUT_US + healed.maxCatchUpUs;
    let outcome = call();
    for (; outcome !== "done" && cluster.timeline.nowUs < endUs; outcome = call())
      healed.runFor(FAULT_DURATION_US);
    expect(what, outcome, "done");
  };
  repeat("a deletion", () => commit({ kind: "operation", operation }));
  repeat("a compaction", () => commit({ kind: "compact", revision: model.revision }));
  repeat("a put after the compaction", put);
  // Remove the size limit of all disks. A minority of the servers may have used up their emergency reserve of disk
  // space, and a simulated server cannot recover from that by itself.
  for (const { disk } of servers) disk.removeCapacityLimit();
  healed.runUntilConverged("after the disks had room again");
}

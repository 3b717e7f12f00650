import { findMemberById } from "../../../engine/raft/configuration.ts";
import { check } from "../../checks/violation.ts";
import { areFilesValid } from "../file-damage.ts";
import type { HealedCluster } from "../healed-cluster.ts";

/**
 * The time allowed to detect damage. It covers two passes of the background scrubber and the pause between them,
 * because the first pass may just miss the damage.
 */
const DAMAGE_DETECTION_TIMEOUT_US = 30_000_000;
const POLL_INTERVAL_US = 1_000_000;

/** Checks that a running server finds damage to its segments, although no client reads them (rule G7). */
export function awaitDamageDetection(healed: HealedCluster): void {
  const { servers, timeline } = healed.cluster;
  for (const server of servers) {
    const { id, disk, state } = server;
    if (!server.isDamaged) continue;
    const endUs = timeline.nowUs + DAMAGE_DETECTION_TIMEOUT_US + healed.maxCatchUpUs;
    const isUnaware = (): boolean => state.kind === "running" && server.state === state;
    // A removed server may have no peers left to fetch intact values from. It only has to detect the damage, not repair
    // it.
    const isStranded = (): boolean =>
      state.kind === "running" &&
      state.machine.store.segments.damagedValues.unrepaired.size > 0 &&
      findMemberById(healed.configuration, id) === null;
    while (isUnaware() && !isStranded() && !areFilesValid(disk, id)) {
      check("Damage is found", timeline.nowUs < endUs, () => `server ${id} runs on with a damaged segment`);
      healed.runAtMost(POLL_INTERVAL_US, () => !isUnaware(), "the damage is not found yet");
    }
    // Data written after the last checkpoint may still be damaged, and must not get into the next checkpoint. A restart
    // discards that data, because the server loads the last checkpoint and applies the log again.
    if (isUnaware()) server.kill();
    server.start();
    healed.runUntil(
      "Recovery",
      DAMAGE_DETECTION_TIMEOUT_US,
      () => {
        server.start();
        return server.state.kind !== "starting";
      },
      () => `server ${id} neither starts nor refuses to`,
    );
  }
}

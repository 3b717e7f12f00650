import { RECORD_HEADER_BYTES } from "../../engine/kv/store/value-segment.ts";
import { FULL_KEY_RANGE } from "../../engine/kv/store/revision-store.ts";
import { MAX_FOLLOWER_SILENCE_MS } from "../../engine/node/snapshots/snapshot-sender.ts";
import { check } from "../checks/violation.ts";
import { totalValueFileBytes } from "./file-damage.ts";
import { CONVERGENCE_TIMEOUT_US, executeAt, putEndKey, type HealedCluster } from "./healed-cluster.ts";
import { blockStartOf } from "../../engine/kv/store/stamp-block.ts";

/** The key ranges to delete. They spare the prefix "k", whose keys are checked for linearizability. */
const KEY_RANGES_TO_DELETE = [
  { start: "\0", end: "k" },
  { start: "l", end: null },
] as const;
/** The allowed ratio of file size to live data. A segment is garbage-collected when a third of it is dead. */
const MAX_SPACE_AMPLIFICATION = 1.5;
const POLL_INTERVAL_US = 200_000;

/** Checks that deleting and compacting keys frees their disk space without any further write (rule G5). */
export function checkSpaceReclaimed(healed: HealedCluster): void {
  const { leader, runningMembers, cluster } = healed;
  if (leader === null) return;
  const { model } = cluster.checks.stateMachineChecker;
  const sizes = (): number[] =>
    runningMembers.map(({ server }) => totalValueFileBytes(server.disk, server.id));
  const segmentBytes = Math.max(cluster.settings.store.segmentBytes, ...sizes().map((size) => size / 64));
  healed.beginPhase("most keys are deleted: their disk space must come back");
  const writes = [
    ...KEY_RANGES_TO_DELETE.map((range) =>
      executeAt(leader.node, { kind: "operation", operation: { kind: "delete", range, wantsFormer: false } }),
    ),
    putEndKey(leader.node, "reclaimed"),
  ];
  healed.runUntilSettled("the deletion of most keys", Promise.all(writes));
  const { revision } = model;
  healed.runUntilExecuted({ kind: "compact", revision }, leader);
  const live = model.history.keyValuesInRangeAt(FULL_KEY_RANGE, revision);
  // The times and authors of revisions are stored in blocks. A block survives the compaction if a live key was last
  // modified at one of its revisions, so count those blocks too.
  const { machine } = leader.server;
  const stampBytes = (start: number): number =>
    machine?.store.stamps.storedStampBlockFor(start)?.valueLength ?? 0;
  const blocks = new Set(live.map(({ modRevision }) => blockStartOf(modRevision)));
  const liveBytes =
    live.reduce((sum, { key, value }) => sum + RECORD_HEADER_BYTES + key.length + value.length, 0) +
    blocks.values().reduce((sum, start) => sum + stampBytes(start), 0);
  // Allow for two segments that cannot be freed: the one with the latest write, and the one into which garbage
  // collection copies live values.
  const maxBytes = MAX_SPACE_AMPLIFICATION * liveBytes + 2 * segmentBytes;
  // If a member is down, the leader may be in the middle of sending it a snapshot. The leader cannot delete that
  // snapshot's files until the transfer times out, so allow extra time.
  const heldUs =
    leader.node.status().configuration.length > runningMembers.length ? 1000 * MAX_FOLLOWER_SILENCE_MS : 0;
  const endUs = cluster.timeline.nowUs + CONVERGENCE_TIMEOUT_US + healed.maxCatchUpUs + heldUs;
  while (Math.max(...sizes()) > maxBytes) {
    check("Bounded files", cluster.timeline.nowUs < endUs, () => {
      return `${liveBytes} bytes are live, and the segments of the members take ${sizes().join(", ")} bytes`;
    });
    healed.runFor(POLL_INTERVAL_US);
  }
}

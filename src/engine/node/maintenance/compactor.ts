/**
 * Decides when to compact the MVCC history: when it exceeds its size limits or its retention period, or when memory or
 * disk space is low. The leader proposes each compaction through the log, so all members discard the same revisions
 * even if their limits differ.
 */
import type { Config } from "../../../base/config/config.ts";
import type { AutoCompactionRetention } from "../../../base/config/retention.ts";
import type { Revision } from "../../kv/key-version.ts";
import type { KvStateMachine } from "../../kv/state-machine.ts";
import type { Clock, Timer } from "../../../base/clock.ts";
import type { HistoryLimits } from "../node-parts.ts";
import type { Node } from "../node.ts";
import type { StoreCapacity } from "./capacity.ts";
import { HISTORY_BYTES_KEPT_ON_FULL_DISK } from "./disk-policy.ts";

/**
 * When the history exceeds its limit, at least this fraction of it is compacted. The fraction is small because freeing
 * old versions takes time.
 */
const MIN_HISTORY_FRACTION_TO_COMPACT = 1 / 32;

/** The index memory used by one change. */
export const KEY_INDEX_BYTES_PER_CHANGE = 72;
/**
 * History is compacted when the index uses more than this fraction of its memory limit. History may always use the
 * fraction `MEMORY_FRACTION_KEPT_FOR_HISTORY`, so that watches keep working.
 */
const COMPACT_AT_MEMORY_FRACTION = 0.9;
const MEMORY_FRACTION_KEPT_FOR_HISTORY = 0.05;

/** How often revision-based retention compacts. Compacting at every revision would cancel lagging watches. */
const COMPACT_BY_REVISION_INTERVAL_MS = 5000;
/** Time-based retention compacts this many times per retention period, within the interval limits below. */
const COMPACTIONS_PER_RETENTION_PERIOD = 10;
const MIN_COMPACTION_INTERVAL_MS = 100;
const MAX_COMPACTION_INTERVAL_MS = 360_000;

type NodeUsedByCompactor = Pick<Node, "status" | "execute" | "addObserver">;

export class Compactor implements HistoryLimits {
  readonly #machine: KvStateMachine;
  readonly #config: Pick<Config, "history" | "retention">;
  readonly #storeCapacity: StoreCapacity;
  /** Samples of the revision over time, oldest first. Followers keep them too, so retention survives a leader change. */
  readonly #revisionSamples: { readonly atMs: number; readonly revision: Revision }[] = [];
  #isCompacting = false;
  #retentionTimer: Timer | null = null;

  constructor(
    machine: KvStateMachine,
    config: Pick<Config, "history" | "retention">,
    capacity: StoreCapacity,
  ) {
    this.#machine = machine;
    this.#config = config;
    this.#storeCapacity = capacity;
  }

  /** The current limit on the history's length, counted in key changes. It drops when the key index runs low on memory. */
  get revisions(): number {
    const { history, memoryBytes } = this.#machine.store;
    const max = this.#storeCapacity.maxIndexBytes;
    const fitting =
      history.length + (COMPACT_AT_MEMORY_FRACTION * max - memoryBytes) / KEY_INDEX_BYTES_PER_CHANGE;
    return Math.min(
      this.#configuredLimit("revisions"),
      Math.max(fitting, (MEMORY_FRACTION_KEPT_FOR_HISTORY * max) / KEY_INDEX_BYTES_PER_CHANGE),
    );
  }

  /**
   * The current size limit of the history. The history may grow until it is as large as the remaining free disk space.
   *
   * On a standby, the history is also limited to half of the free quota. The source's compactions are not replicated,
   * so the history would otherwise fill the quota and leave clients no space after a failover.
   */
  get bytes(): number {
    return Math.min(
      this.#configuredLimit("bytes"),
      Math.max(HISTORY_BYTES_KEPT_ON_FULL_DISK, this.#storeCapacity.historyPlusFreeDiskBytes / 2),
      Math.max(1, this.#storeCapacity.quotaBytesLeftOnStandby / 2),
    );
  }

  get usedShare(): number {
    const availableBytes = Math.max(
      HISTORY_BYTES_KEPT_ON_FULL_DISK,
      this.#storeCapacity.historyPlusFreeDiskBytes,
    );
    return Math.max(
      this.#storeCapacity.usedFractionOfTightestLimit,
      this.#machine.store.history.retainedBytes / availableBytes,
    );
  }

  /**
   * Starts automatic compaction, which runs until the node halts. The first time-based compaction comes a whole
   * retention period later.
   */
  start(node: NodeUsedByCompactor, clock: Clock): void {
    node.addObserver({
      afterTurn: () => this.#enforceHistoryLimits(node),
      onHalted: () => this.#retentionTimer?.cancel(),
    });
    const { retention } = this.#config;
    if (retention !== null) this.#enforceRetention(node, clock, retention);
  }

  #enforceHistoryLimits(node: NodeUsedByCompactor): void {
    const { history, revision: latest, compactedRevision, spaceReclaimer } = this.#machine.store;
    const { revisions, bytes } = this;
    if (history.length <= revisions && history.retainedBytes <= bytes) return;
    // The versions that the last compaction made obsolete count towards the history's size until they are freed, so
    // wait.
    if (this.#isCompacting || spaceReclaimer.hasVersionsToFree) return;
    // Compact enough to bring the history back within both limits. That can be far more than the minimum fraction, if
    // recent changes are big or a limit has dropped.
    const share = Math.max(
      MIN_HISTORY_FRACTION_TO_COMPACT,
      1 - bytes / history.retainedBytes,
      1 - revisions / history.length,
    );
    // Compact at least one revision, even if that revision holds more changes than need to be removed.
    const revision = Math.max(
      history.revisionOfNthOldestChange(Math.ceil(history.length * share)) ?? latest,
      compactedRevision + 1,
    );
    if (revision <= latest) this.#compact(node, revision);
  }

  #enforceRetention(node: NodeUsedByCompactor, clock: Clock, retention: AutoCompactionRetention): void {
    const intervalMs =
      retention.mode === "revision"
        ? COMPACT_BY_REVISION_INTERVAL_MS
        : Math.min(
            MAX_COMPACTION_INTERVAL_MS,
            Math.max(MIN_COMPACTION_INTERVAL_MS, retention.ms / COMPACTIONS_PER_RETENTION_PERIOD),
          );
    this.#retentionTimer = clock.setTimer(intervalMs, () => this.#enforceRetention(node, clock, retention));
    const revision = this.#oldestRetainedRevision(retention, clock.nowMs());
    if (revision > Math.max(1, this.#machine.store.compactedRevision)) this.#compact(node, revision);
  }

  /** Proposes a compaction if this server leads. If it is refused, a later check proposes it again. */
  #compact(node: NodeUsedByCompactor, revision: Revision): void {
    if (node.status().role !== "leader" || this.#machine.clusterInfo.isBlockedByCorruptAlarm) return;
    this.#isCompacting = true;
    void node
      .execute({ kind: "compact", revision, request: null, routed: null })
      .finally(() => (this.#isCompacting = false));
  }

  #oldestRetainedRevision(retention: AutoCompactionRetention, atMs: number): Revision {
    const { revision } = this.#machine;
    if (retention.mode === "revision") return revision - retention.revisions;
    // On a standby, a full copy of the source can lower the revision, which invalidates `#revisionSamples`.
    if (revision < (this.#revisionSamples.at(-1)?.revision ?? 0)) this.#revisionSamples.length = 0;
    this.#revisionSamples.push({ atMs, revision });
    const due = this.#revisionSamples.findLastIndex((each) => each.atMs <= atMs - retention.ms);
    return this.#revisionSamples.splice(0, due + 1).at(-1)?.revision ?? 0;
  }

  #configuredLimit(limit: "revisions" | "bytes"): number {
    const { history, retention } = this.#config;
    return retention === null ? history[limit] : Infinity;
  }
}

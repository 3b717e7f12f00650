/**
 * Decides when the history is compacted: when it exceeds its limits, when memory or disk space is short, and when it is older than
 * the retention. Only the leader proposes that. The command is in the log, so that all members forget the same revisions, whatever
 * their own limits are.
 */
import { DEFAULT_HISTORY, type Config } from "../../../base/config/config.ts";
import type { Retention } from "../../../base/config/retention.ts";
import { SEGMENTS_VERSION } from "../../kv/cluster-version.ts";
import type { Revision } from "../../kv/key-version.ts";
import type { KvStateMachine } from "../../kv/state-machine.ts";
import type { Clock, Timer } from "../../../base/clock.ts";
import type { HistoryOptions } from "../node-parts.ts";
import type { Node } from "../node.ts";
import type { Capacity } from "./capacity.ts";
import { MIN_HISTORY_BYTES } from "./disk-policy.ts";

/** The defaults of cluster version 1, whose members may hold the history in memory. */
const FIRST_VERSION_HISTORY: HistoryOptions = { revisions: 1_000_000, bytes: 256 * 1024 * 1024 };

/** Which part of a full history is compacted at least: little, because freeing it takes time. */
const COMPACTED_SHARE = 1 / 32;

/** What a change takes in the index. */
export const CHANGE_BYTES = 72;
/** From this share of the index's limit on, the history makes room for keys. It keeps MIN_HISTORY_SHARE, for watches. */
const COMPACTING_SHARE = 0.9;
const MIN_HISTORY_SHARE = 0.05;

/** A compaction ends watches that are behind it, so a retention does not propose one for every revision. */
const REVISION_INTERVAL_MS = 5000;
/** A period is divided into so many intervals, within the limits below. */
const INTERVALS = 10;
const MIN_INTERVAL_MS = 100;
const MAX_INTERVAL_MS = 360_000;

type CompactingNode = Pick<Node, "status" | "execute" | "observe">;

export class Compactor implements HistoryOptions {
  readonly #machine: KvStateMachine;
  readonly #config: Pick<Config, "history" | "retention">;
  readonly #capacity: Capacity;
  /** When this member had which revision, the oldest first. Followers note it too, so a new leader continues where the last one stopped. */
  readonly #seen: { readonly atMs: number; readonly revision: Revision }[] = [];
  #isCompacting = false;
  #timer: Timer | null = null;

  constructor(machine: KvStateMachine, config: Pick<Config, "history" | "retention">, capacity: Capacity) {
    this.#machine = machine;
    this.#config = config;
    this.#capacity = capacity;
  }

  /** How many changes the history may have now. */
  get revisions(): number {
    const { history, memoryBytes } = this.#machine.store;
    const max = this.#capacity.maxIndexBytes;
    const fitting = history.length + (COMPACTING_SHARE * max - memoryBytes) / CHANGE_BYTES;
    return Math.min(this.#wanted("revisions"), Math.max(fitting, (MIN_HISTORY_SHARE * max) / CHANGE_BYTES));
  }

  /**
   * How large the history may be now. It leaves as much of the disk free as it takes. At a standby that also holds for the quota,
   * because the compactions of its source are not copied, and its clients need room after the takeover.
   */
  get bytes(): number {
    return Math.min(
      this.#wanted("bytes"),
      Math.max(MIN_HISTORY_BYTES, this.#capacity.availableHistoryBytes / 2),
      Math.max(1, this.#capacity.standbyRoomBytes / 2),
    );
  }

  get usedShare(): number {
    const availableBytes = Math.max(MIN_HISTORY_BYTES, this.#capacity.availableHistoryBytes);
    return Math.max(this.#capacity.usedShare, this.#machine.store.history.byteLength / availableBytes);
  }

  /** Runs until the node halts. The first periodic compaction comes a whole period later. */
  start(node: CompactingNode, clock: Clock): void {
    node.observe({ afterTurn: () => this.#keepLimits(node), halted: () => this.#timer?.cancel() });
    const { retention } = this.#config;
    if (retention !== null) this.#keepRetention(node, clock, retention);
  }

  #keepLimits(node: CompactingNode): void {
    const { history, revision: latest, compactedRevision, reclaimer } = this.#machine.store;
    const { revisions, bytes } = this;
    if (history.length <= revisions && history.byteLength <= bytes) return;
    // The history still counts what the last compaction has ended, until that is freed.
    if (this.#isCompacting || reclaimer.isFreeing) return;
    // The oldest changes may be smaller than those that came since the last compaction. And a limit can fall.
    const share = Math.max(COMPACTED_SHARE, 1 - bytes / history.byteLength, 1 - revisions / history.length);
    // One revision can have more changes than that.
    const revision = Math.max(
      history.revisionAfter(Math.ceil(history.length * share)) ?? latest,
      compactedRevision + 1,
    );
    if (revision <= latest) this.#compact(node, revision);
  }

  #keepRetention(node: CompactingNode, clock: Clock, retention: Retention): void {
    const intervalMs =
      retention.mode === "revision"
        ? REVISION_INTERVAL_MS
        : Math.min(MAX_INTERVAL_MS, Math.max(MIN_INTERVAL_MS, retention.ms / INTERVALS));
    this.#timer = clock.setTimer(intervalMs, () => this.#keepRetention(node, clock, retention));
    const revision = this.#oldestKept(retention, clock.nowMs());
    if (revision > Math.max(1, this.#machine.store.compactedRevision)) this.#compact(node, revision);
  }

  /** After a refusal, a later turn or interval proposes the compaction again. */
  #compact(node: CompactingNode, revision: Revision): void {
    if (node.status().role !== "leader" || this.#machine.clusterInfo.isCorrupt) return;
    this.#isCompacting = true;
    void node
      .execute({ kind: "compact", revision, request: null, routed: null })
      .finally(() => (this.#isCompacting = false));
  }

  #oldestKept(retention: Retention, atMs: number): Revision {
    const { revision } = this.#machine;
    if (retention.mode === "revision") return revision - retention.revisions;
    // The load of a standby can set the revision back.
    if (revision < (this.#seen.at(-1)?.revision ?? 0)) this.#seen.length = 0;
    this.#seen.push({ atMs, revision });
    const due = this.#seen.findLastIndex((each) => each.atMs <= atMs - retention.ms);
    return this.#seen.splice(0, due + 1).at(-1)?.revision ?? 0;
  }

  #wanted(limit: "revisions" | "bytes"): number {
    const { history, retention } = this.#config;
    const hasOldMembers = this.#machine.clusterInfo.version < SEGMENTS_VERSION;
    if (hasOldMembers && history[limit] === DEFAULT_HISTORY[limit]) return FIRST_VERSION_HISTORY[limit];
    return retention === null || hasOldMembers ? history[limit] : Infinity;
  }
}

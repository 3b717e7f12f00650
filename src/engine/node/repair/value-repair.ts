/**
 * Fetches intact copies of damaged values from other members, and answers their requests for copies (rule G6). The
 * exchange needs no leader and no log entry, so it works even while a damaged value blocks a member from applying the
 * log. Segment garbage collection later writes the copies to disk (kv/store/segment-set.ts).
 */
import { RaftKvError } from "../../../base/errors.ts";
import {
  DamagedValueError,
  type IntactCopySearchState,
  type ValueIdentity,
  isIntactCopy,
  type IntactCopyLookupResult,
} from "../../kv/damaged-values.ts";
import type { SegmentSet } from "../../kv/store/segment-set.ts";
import { votersOf } from "../../raft/configuration.ts";
import type { LogIndex, MemberId } from "../../raft/entry.ts";
import { hasMajority } from "../../raft/quorum.ts";
import { pause, type Timer } from "../../../base/clock.ts";
import type { NodeContext } from "../node-parts.ts";
import type { FetchValuesRequest, FetchValuesReply } from "../peer-message.ts";
import { readValueForRepair } from "../../kv/store/value-copy.ts";

/** The limits of one request for copies of values. A value larger than MAX_BATCH_BYTES is requested on its own. */
const MAX_BATCH_VALUES = 128;
const MAX_BATCH_BYTES = 1024 * 1024;

/**
 * The delay between requests for a copy of a damaged value. The longer delays below apply once the repair is overdue,
 * or the value is known to be lost.
 */
const FETCH_RETRY_MS = 100;
const OVERDUE_FETCH_RETRY_MS = 500;
const LOST_VALUE_RETRY_MS = 5000;
const REPAIR_OVERDUE_AFTER_MS = 5000;
/**
 * A lagging peer may not have the requested value yet, so the repair waits for it to catch up. The wait ends if the
 * peer applies nothing for this long. That avoids a deadlock: the peer may need a snapshot, which this member may be
 * unable to send until the value is repaired.
 */
const PEER_PROGRESS_TIMEOUT_MS = 10_000;

const LOST_VALUE_RECOVERY_HINT =
  "No member has a copy. Put the file back, or restore a backup. To go on without the value, and at worst without that entry, stop all " +
  "members, and start one with --force-new-cluster";

interface RepairAttemptTimes {
  readonly firstAttemptAtMs: number;
  nextAttemptAtMs: number;
}

/** Looks up the values that a peer has requested for its repair. A value that is not available is returned as an empty buffer. */
export function lookUpRequestedValues(
  names: readonly ValueIdentity[],
  copyOf: (name: ValueIdentity) => IntactCopyLookupResult,
): Pick<FetchValuesReply, "values" | "mayHaveMore"> {
  let bytes = 0;
  const copies = names.slice(0, MAX_BATCH_VALUES).map((name) => {
    const copy = bytes > MAX_BATCH_BYTES ? "unknown" : copyOf(name);
    bytes += typeof copy === "string" ? 0 : copy.length;
    return copy;
  });
  const values = copies.map((copy) => (typeof copy === "string" ? Buffer.alloc(0) : copy));
  return { values, mayHaveMore: copies.includes("unknown") };
}

export class ValueRepair {
  readonly #node: NodeContext;
  readonly #onSegmentRepaired: () => void;
  #segments: SegmentSet | null = null;
  readonly #attemptTimestampsByValue = new WeakMap<DamagedValueError, RepairAttemptTimes>();
  /** The members that have been asked for copies and have not replied yet. */
  readonly #membersYetToReply = new Set<MemberId>();
  /** Each peer's last reported applied index, and when it last changed. This shows whether a lagging peer is making progress. */
  readonly #peerApplyProgress = new Map<MemberId, { readonly index: LogIndex; readonly sinceMs: number }>();
  #batchInFlight: readonly DamagedValueError[] | null = null;
  /** The last lost value that was logged as blocking the state machine. It is remembered so that it is logged only once. */
  #lastValueLoggedAsBlockingApply: DamagedValueError | null = null;
  #retryTimer: Timer | null = null;
  #isStopped = false;

  constructor(node: NodeContext, onSegmentRepaired: () => void) {
    this.#node = node;
    this.#onSegmentRepaired = onSegmentRepaired;
    this.attachToStore();
  }

  /** Registers the repair callbacks on the current store, unless they are already registered there. */
  attachToStore(): void {
    const { machine, wake, onEvent } = this.#node;
    if (this.#segments === machine.store.segments) return;
    this.#segments?.damagedValues.abandonRepairs();
    this.#segments = machine.store.segments;
    this.#segments.damagedValues.onDamageFound = wake;
    this.#segments.onRepaired = ({ part, why }, count) => {
      this.#onSegmentRepaired();
      onEvent({ kind: "repaired", what: part === "keys" ? "keys" : "value", why, count });
    };
  }

  stop(): void {
    this.#isStopped = true;
    this.#retryTimer?.cancel();
    this.#segments?.damagedValues.abandonRepairs();
  }

  /** Requests copies of the damaged values that are due for an attempt. Called during housekeeping. */
  startDueRepairs(): void {
    const { machine, clock, wake } = this.#node;
    if (
      machine.store.segments.damagedValues.unrepaired.size === 0 ||
      this.#batchInFlight !== null ||
      this.#isStopped
    )
      return;
    const batch = this.#valuesDueForRepair();
    if (batch.length > 0) this.#askPeersForIntactValues(batch);
    this.#retryTimer ??= clock.setTimer(FETCH_RETRY_MS, () => {
      this.#retryTimer = null;
      wake();
    });
  }

  /**
   * Resolves when all known damage to the segments is repaired. Rejects with RaftKvError "unavailable" if a value has
   * no intact copy, or after REPAIR_OVERDUE_AFTER_MS.
   */
  async untilRepaired(): Promise<void> {
    const { machine, clock } = this.#node;
    for (let waitedMs = 0; !this.#isStopped; waitedMs += FETCH_RETRY_MS) {
      const { damagedValues, hasDamagedSegment } = machine.store.segments;
      const [missing] = damagedValues.unrepaired.values();
      if (missing === undefined && !hasDamagedSegment) return;
      if (missing?.hasIntactCopySearchFailed === true || waitedMs >= REPAIR_OVERDUE_AFTER_MS)
        throw new RaftKvError(
          "unavailable",
          missing?.clientMessage ?? "a segment is being repaired; retry later",
        );
      await pause(clock, FETCH_RETRY_MS);
    }
  }

  handleFetchValuesRequest({ values: names }: FetchValuesRequest): FetchValuesReply {
    const { store, appliedIndex } = this.#node.machine;
    const copies = lookUpRequestedValues(names, (name) => {
      const stored = readValueForRepair(store, name);
      if (stored instanceof DamagedValueError) return this.#findLocalCopy(stored);
      return stored ?? this.#node.storage.lookUpCopyOfDamagedValue(name);
    });
    const { revision, compactedRevision } = store;
    return { kind: "fetchValuesReply", ...copies, revision, compactedRevision, appliedIndex };
  }

  /**
   * Looks for an intact copy of a damaged value on this member. It first rereads the value, in case the disk error was
   * transient, and then searches the other files.
   */
  #findLocalCopy({ versionId, identity }: DamagedValueError): IntactCopyLookupResult {
    const remains = this.#node.machine.store.segments.readUnverifiedValue(versionId);
    if (remains !== null && isIntactCopy(identity, remains)) return remains;
    const spare = this.#node.storage.lookUpCopyOfDamagedValue(identity);
    return spare === "none" && remains === null ? "unknown" : spare;
  }

  #valuesDueForRepair(): readonly DamagedValueError[] {
    const { machine, clock } = this.#node;
    const nowMs = clock.nowMs();
    const batch: DamagedValueError[] = [];
    let bytes = 0;
    for (const damaged of machine.store.segments.damagedValues.unrepaired.values()) {
      const attempts = this.#attemptTimestampsByValue.getOrInsert(damaged, {
        firstAttemptAtMs: nowMs,
        nextAttemptAtMs: nowMs,
      });
      if (attempts.nextAttemptAtMs > nowMs) continue;
      bytes += damaged.identity.key.length + damaged.identity.valueLength;
      if (batch.length === MAX_BATCH_VALUES || (batch.length > 0 && bytes > MAX_BATCH_BYTES)) break;
      batch.push(damaged);
    }
    return batch;
  }

  /**
   * Requests copies of the damaged values from all other members in parallel, so that a member that is down does not
   * delay the repair.
   */
  #askPeersForIntactValues(batch: readonly DamagedValueError[]): void {
    const { raft, transport, machine, wake } = this.#node;
    const { segments } = machine.store;
    const { id: own, configuration } = raft.status();
    const others = configuration.map(({ id }) => id).filter((id) => id !== own);
    const pending = new Set(others.filter((id) => !this.#membersYetToReply.has(id)));
    const replies = new Map<MemberId, FetchValuesReply>();
    const endIfDone = (): void => {
      const missing = batch.filter(({ isRepairedOrCompacted }) => !isRepairedOrCompacted);
      if (this.#batchInFlight !== batch || (pending.size > 0 && missing.length > 0)) return;
      this.#batchInFlight = null;
      if (segments !== machine.store.segments) return;
      const isComplete = configuration.length > 0 && replies.size === others.length;
      for (const damaged of missing) {
        const own = this.#findLocalCopy(damaged);
        const mayExist =
          own === "unknown" || replies.values().some(({ mayHaveMore }) => mayHaveMore === true);
        if (typeof own === "string") this.#handleNoIntactCopyFound(damaged, replies, isComplete, mayExist);
        else segments.repairValue(damaged, own);
      }
    };
    this.#batchInFlight = batch;
    for (const to of others.filter((id) => pending.has(id))) {
      this.#membersYetToReply.add(to);
      transport.send(to, { kind: "fetchValues", values: batch.map(({ identity }) => identity) }, (reply) => {
        this.#membersYetToReply.delete(to);
        pending.delete(to);
        if (this.#isStopped) return;
        if (reply?.kind === "fetchValuesReply" && reply.values.length === batch.length) {
          replies.set(to, reply);
          if (this.#peerApplyProgress.get(to)?.index !== reply.appliedIndex)
            this.#peerApplyProgress.set(to, { index: reply.appliedIndex, sinceMs: this.#node.clock.nowMs() });
          for (const [at, damaged] of batch.entries())
            segments.repairValue(damaged, reply.values[at] as Uint8Array);
        }
        endIfDone();
        wake();
      });
    }
    endIfDone();
  }

  /**
   * Updates a value's repair state after no member has sent a copy. `isComplete` says whether all members answered.
   * `mayExist` says whether a copy may still be in a file that some member cannot read or has not finished searching.
   */
  #handleNoIntactCopyFound(
    damaged: DamagedValueError,
    replies: ReadonlyMap<MemberId, FetchValuesReply>,
    isComplete: boolean,
    mayExist: boolean,
  ): void {
    const { clock, machine, raft, onEvent, wake, fail } = this.#node;
    const nowMs = clock.nowMs();
    const attempts = this.#attemptTimestampsByValue.getOrInsert(damaged, {
      firstAttemptAtMs: nowMs,
      nextAttemptAtMs: nowMs,
    });
    const isFinal = isComplete && [...replies].every((each) => this.#isNotFoundReplyFinal(damaged, ...each));
    const isLost = isFinal && !mayExist;
    const isOverdue = nowMs - attempts.firstAttemptAtMs >= REPAIR_OVERDUE_AFTER_MS;
    const before = damaged.intactCopySearchState;
    const late: IntactCopySearchState = isFinal ? "unreadable" : "overdue";
    const search: IntactCopySearchState = isLost ? "lost" : isOverdue ? late : "sought";
    attempts.nextAttemptAtMs =
      nowMs + (isLost ? LOST_VALUE_RETRY_MS : isOverdue ? OVERDUE_FETCH_RETRY_MS : FETCH_RETRY_MS);
    if (search !== before) {
      damaged.intactCopySearchState = search;
      if (isLost)
        attempts.nextAttemptAtMs =
          nowMs + (machine.damagedValueBlockingApply === damaged ? FETCH_RETRY_MS : LOST_VALUE_RETRY_MS);
      onEvent({ kind: "valueMissing", what: damaged.clientMessage, why: damaged.problem });
      damaged.notifyWaiters();
      // Garbage collection skipped the segment while the value's search state was "unreadable". The state has just
      // changed, so make the collector reconsider the segment.
      if (before === "unreadable") machine.store.segments.damagedValues.reportDamagedSegment();
      return wake();
    }
    if (machine.damagedValueBlockingApply !== damaged) return;
    // The next log entry cannot be applied without this value. If a peer has already applied that entry, this member
    // can be rebuilt from the peer's state.
    const ahead = [...replies].flatMap(([id, { appliedIndex }]) =>
      appliedIndex > machine.appliedIndex ? [id] : [],
    );
    if (isLost && ahead.length === 0 && this.#lastValueLoggedAsBlockingApply !== damaged) {
      this.#lastValueLoggedAsBlockingApply = damaged;
      const what = `entry ${machine.appliedIndex + 1} and all later writes wait for ${damaged.valueDescription}. ${LOST_VALUE_RECOVERY_HINT}`;
      onEvent({ kind: "valueMissing", what, why: damaged.problem });
    }
    if (ahead.length === 0) return;
    // The peers in `ahead` are past the blocked entry, so a member that is rebuilt from their state need not apply it.
    // Stop this node for that rebuild in two cases:
    // - No member has a copy of the value any more.
    // - The repair is overdue, and those peers are a majority. An unreachable member might have a copy, but may never
    //   return.
    const voters = votersOf(raft.status().configuration);
    if (isLost || (isOverdue && hasMajority(voters, new Set(ahead)))) fail(damaged);
  }

  /** Returns whether a peer's reply that it lacks the value is final, so that asking again would not help. */
  #isNotFoundReplyFinal(damaged: DamagedValueError, from: MemberId, reply: FetchValuesReply): boolean {
    const { machine, clock } = this.#node;
    if (reply.revision < damaged.identity.modRevision)
      return (
        clock.nowMs() - (this.#peerApplyProgress.get(from)?.sinceMs ?? Infinity) >= PEER_PROGRESS_TIMEOUT_MS
      );
    // The reply is not final if the peer has applied a newer compaction. That compaction may discard the damaged value
    // here too, so that no repair is needed. But if a damaged value blocks this member from applying the log, it would
    // never reach the compaction, so the reply is final.
    return (
      reply.compactedRevision <= machine.store.compactedRevision || machine.damagedValueBlockingApply !== null
    );
  }
}

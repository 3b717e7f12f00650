/**
 * The leader periodically compares the state hashes of all members (rule D2). A check writes to the log only if an
 * alarm changes.
 *
 *   1. The leader asks each member to hash its state at the leader's last log index (state-hasher.ts). No member can
 *      have applied a later entry yet.
 *   2. It polls each member until that member returns a hash, fails to respond, or reports that it has passed the
 *      index.
 *   3. It raises or clears CORRUPT alarms (corruption-alarms.ts). A member stops when it applies an alarm which shows
 *      that its own hash differs from the majority's.
 */
import type { Command } from "../../kv/commands/command.ts";
import type { MemberId, Term } from "../../raft/entry.ts";
import type { Timer } from "../../../base/clock.ts";
import { alarmChangesToPropose, alarmMemberId } from "./corruption-alarms.ts";
import type { NodeContext } from "../node-parts.ts";
import type { HashStateRequest, PeerReply } from "../peer-message.ts";
import type { StateHasher } from "./state-hasher.ts";
import { UNKNOWN_MEMBER_ID } from "../../kv/cluster-info.ts";

const PENDING_HASH_POLL_INTERVAL_MS = 250;
const IDLE_POLL_INTERVAL_MS = 1000;
/**
 * Keeps a slow member from blocking a corruption check. If the first hash arrives after time T, the check waits at most
 * this long plus 4 * T for the other hashes.
 */
const HASH_TIMEOUT_MS = 10_000;
/**
 * A corruption check asks all members to hash their state at one log index. If a member has already applied later
 * entries, the check is retried immediately, at most this many times in a row.
 */
const MAX_IMMEDIATE_RETRIES = 3;
/** A dummy hash request for index 0. Its reply shows whether a member is running and has applied any entry. */
const HASH_REQUEST_USED_AS_PING: HashStateRequest = { kind: "hashState", index: 0, round: 0 };

interface HashComparisonRound {
  readonly request: HashStateRequest;
  readonly term: Term;
  readonly startedAtMs: number;
  readonly pendingMembers: Set<MemberId>;
  readonly hashes: Map<MemberId, string>;
  deadlineMs: number;
  wasAnyMemberPastIndexToHash: boolean;
}

export class CorruptionCheck {
  readonly #node: NodeContext;
  readonly #hasher: StateHasher;
  readonly #propose: (command: Command) => unknown;
  readonly #intervalMs: number;
  #pollTimer: Timer | null = null;
  #round: HashComparisonRound | null = null;
  #roundNumber = 0;
  #immediateRetryCount = 0;
  #nextCheckAtMs: number;

  constructor(node: NodeContext, hasher: StateHasher, propose: (command: Command) => unknown) {
    this.#node = node;
    this.#hasher = hasher;
    this.#propose = propose;
    // Infinity turns off only the periodic checks. history-guard.ts can still raise a CORRUPT alarm, and
    // `#probeAlarmedMembers` then triggers a check to clear it.
    this.#intervalMs = node.corruptionCheckIntervalMs || Infinity;
    this.#nextCheckAtMs = node.clock.nowMs() + this.#intervalMs;
  }

  start(): void {
    const idleMs = Math.max(PENDING_HASH_POLL_INTERVAL_MS, Math.min(this.#intervalMs, IDLE_POLL_INTERVAL_MS));
    this.#pollTimer = this.#node.clock.setTimer(
      this.#round === null ? idleMs : PENDING_HASH_POLL_INTERVAL_MS,
      () => {
        this.#startOrAdvanceRound();
        this.start();
      },
    );
  }

  stop(): void {
    this.#pollTimer?.cancel();
  }

  #startOrAdvanceRound(): void {
    const { raft, clock } = this.#node;
    const { role, currentTerm } = raft.status();
    if (role !== "leader" || this.#round?.term !== currentTerm) this.#round = null;
    if (role !== "leader") return;
    const round = this.#round;
    if (round === null) {
      if (clock.nowMs() >= this.#nextCheckAtMs) this.#beginRound();
      else this.#probeAlarmedMembers();
    } else if (round.pendingMembers.size > 0 && clock.nowMs() < round.deadlineMs)
      this.#askPendingMembersForHashes(round);
    else this.#finishRound(round);
  }

  #beginRound(): void {
    const { raft, clock, machine } = this.#node;
    const { lastLogIndex, currentTerm, configuration } = raft.status();
    if (configuration.length === 1 && !machine.clusterInfo.alarms.some((alarm) => alarm.isAutomatic)) return;
    this.#roundNumber += 1;
    this.#round = {
      request: { kind: "hashState", index: lastLogIndex, round: this.#roundNumber },
      term: currentTerm,
      startedAtMs: clock.nowMs(),
      pendingMembers: new Set(configuration.map(({ id }) => id)),
      hashes: new Map(),
      deadlineMs: Infinity,
      wasAnyMemberPastIndexToHash: false,
    };
    this.#askPendingMembersForHashes(this.#round);
  }

  #askPendingMembersForHashes(round: HashComparisonRound): void {
    const { transport, raftOptions } = this.#node;
    for (const id of round.pendingMembers) {
      if (id === raftOptions.id) this.#handleReply(round, id, this.#hasher.handleHashRequest(round.request));
      else transport.send(id, round.request, (reply) => this.#handleReply(round, id, reply));
    }
  }

  #handleReply(round: HashComparisonRound, id: MemberId, reply: PeerReply | null): void {
    if (reply?.kind !== "hashStateReply" || reply.isPast) {
      if (round.pendingMembers.delete(id) && reply !== null) round.wasAnyMemberPastIndexToHash = true;
    } else if (reply.hash !== "") {
      round.pendingMembers.delete(id);
      round.hashes.set(id, reply.hash);
      const nowMs = this.#node.clock.nowMs();
      round.deadlineMs = Math.min(
        round.deadlineMs,
        nowMs + HASH_TIMEOUT_MS + 4 * (nowMs - round.startedAtMs),
      );
    }
  }

  #finishRound({ request: { index }, hashes, wasAnyMemberPastIndexToHash }: HashComparisonRound): void {
    const { raft, machine, clock, onEvent } = this.#node;
    this.#round = null;
    this.#immediateRetryCount =
      wasAnyMemberPastIndexToHash && this.#immediateRetryCount < MAX_IMMEDIATE_RETRIES
        ? this.#immediateRetryCount + 1
        : 0;
    this.#nextCheckAtMs = clock.nowMs() + (this.#immediateRetryCount > 0 ? 0 : this.#intervalMs);
    const kind = new Set(hashes.values()).size > 1 ? "statesDiffer" : "statesEqual";
    onEvent({ kind, index, hashes: Array.from(hashes, ([id, hash]) => `${id}=${hash}`) });
    const changes = alarmChangesToPropose(
      index,
      hashes,
      raft.status().configuration,
      machine.clusterInfo.alarms,
    );
    // Failed proposals need no retry, because the next corruption check computes the same alarm changes.
    for (const change of changes) this.#propose({ kind: "clusterInfo", change, request: null, routed: null });
  }

  /**
   * A CORRUPT alarm that the cluster raised itself stays until a corruption check clears it. This method makes the next
   * check due at once if the alarmed member has been removed, or if it answers a probe, as after a repair and restart.
   */
  #probeAlarmedMembers(): void {
    const { raft, machine, transport } = this.#node;
    const { id, configuration } = raft.status();
    for (const { member, isAutomatic } of machine.clusterInfo.alarms) {
      if (member === UNKNOWN_MEMBER_ID || isAutomatic !== true) continue;
      const named = configuration.find((each) => alarmMemberId(each.id) === member);
      if (named === undefined || named.id === id) this.#nextCheckAtMs = 0;
      else {
        transport.send(named.id, HASH_REQUEST_USED_AS_PING, (reply) => {
          // The probe asks for the state hash at log index 0. A running member normally replies that it is past that
          // index. If it was first probed before it had applied anything, it replies with a cached hash instead.
          if (reply?.kind === "hashStateReply" && (reply.isPast || reply.hash !== ""))
            this.#nextCheckAtMs = 0;
        });
      }
    }
  }
}

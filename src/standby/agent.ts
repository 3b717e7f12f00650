/**
 * The agent ("raftkv follow run") keeps a standby up to date. It only reads from the source, and has no state of its
 * own: it continues from the progress stored in the standby (notes.ts).
 * If several agents run, one holds the exclusive right to write (claim.ts), and the others wait until it stops
 * reporting.
 */
import { ConditionVariable } from "../backup/agent/condition.ts";
import { FailureLog } from "../backup/agent/failure-log.ts";
import { backoffMs, type Backoff } from "../base/backoff.ts";
import { raftKvErrorOrRethrow, RaftKvError } from "../base/errors.ts";
import { hasErrorName } from "../client/core/classify.ts";
import type { StandbyState } from "../net/wire/wire.ts";
import { planCatchUp } from "./catch-up-plan.ts";
import { standbyPreconditionError, requireRootPermissions, STATUS_RPC } from "./rpc/calls.ts";
import { StandbyWriter } from "./claim.ts";
import { readStandbyNotes } from "./notes.ts";
import { fenceAlarmMemberId } from "./rpc/fence.ts";
import { isTransientFailure, type ClusterLink } from "./rpc/link.ts";
import type { StandbySyncDependencies } from "./dependencies.ts";
import { isTakingOver, phaseOf } from "./phase.ts";
import { StandbySyncSession } from "./session.ts";
import { connectSource, requireClusterIsRecordedSource, sourceAccessOptions } from "./source.ts";
import { StandbyClient } from "./standby-client.ts";
import { FencePoller } from "./takeover/fence-watch.ts";
import {
  compareAllKeysPeriodically,
  pollFence,
  copyLeasesPeriodically,
  pollSourceMembers,
  copyUsersPeriodically,
} from "./maintenance.ts";

const STANDBY_STATE_POLL_INTERVAL_MS = 250;
/**
 * If the active agent writes nothing to the standby for this long, another agent replaces it as the writer. The timeout
 * is longer during a takeover.
 */
const AGENT_FAILOVER_TIMEOUT_MS = 3000;
const AGENT_FAILOVER_DURING_TAKEOVER_MS = 15_000;
/**
 * The delays between attempts at startup. They are long because each attempt may log in at the source, and etcd writes
 * a log entry for every login.
 */
const STARTUP_BACKOFF: Backoff = { firstMs: 1000, maxMs: 15_000 };
const STOP_TIMEOUT_MS = 1000;
/**
 * A starting agent assumes that it is in a crash loop if the rate limiter's debt `logEntriesMs` (rpc/budget.ts) exceeds
 * this value. Each start logs in, which adds an entry to the source's Raft log and so raises the debt. The debt
 * survives restarts and shrinks only with time, so rapid restarts make it pile up.
 */
const CRASH_LOOP_DEBT_THRESHOLD_MS = 20_000;

export class StandbyAgent {
  readonly #dependencies: StandbySyncDependencies;
  readonly #standby: StandbyClient;
  readonly #stopCondition: ConditionVariable;
  readonly #failureLog: FailureLog;
  readonly #fencePoller = new FencePoller();
  #writer: StandbyWriter | null = null;
  #sourceLink: ClusterLink | null = null;

  constructor(parts: StandbySyncDependencies) {
    this.#dependencies = parts;
    this.#standby = new StandbyClient(parts);
    this.#stopCondition = new ConditionVariable(parts.clock);
    this.#failureLog = new FailureLog(parts.clock, parts.log, "follow the source");
  }

  /**
   * Makes the cluster a standby, if it is not one already. Rejects with RaftKvError if the source or the standby
   * cluster is unsuitable, or does not answer in time.
   */
  async initializeStandby(): Promise<void> {
    const { clock, retryTimeoutMs } = this.#dependencies;
    const endMs = clock.nowMs() + retryTimeoutMs;
    for (let attempts = 1; ; attempts++) {
      try {
        return await this.#tryToInitializeStandby();
      } catch (error) {
        const restMs = backoffMs(STARTUP_BACKOFF, attempts);
        if (!isTransientFailure(error) || this.#stopCondition.isClosed() || clock.nowMs() + restMs >= endMs)
          throw error;
        await this.#stopCondition.pause(restMs);
      }
    }
  }

  async #tryToInitializeStandby(): Promise<void> {
    const parts = this.#dependencies;
    const { state } = await this.#standby.fetchStandbyState();
    const { addresses: followed, advertisedAddresses } = readStandbyNotes(state).source;
    const { rateLimiterState } = readStandbyNotes(state).agent;
    const isKnown = [...followed, ...advertisedAddresses].some((address) =>
      parts.source.addresses.includes(address),
    );
    // A supervisor may restart the agent after the takeover. Exit without an error, or the restarts would never end.
    if (isKnown && state?.isOpen === true) return;
    if (state?.isOpen === true)
      throw clusterCannotBecomeStandbyError("has taken over, and is no standby any more");
    // Skip the startup checks if the agent is being restarted in a loop. The checks may log in at the source, and each
    // login adds an entry to the source's log.
    if (
      isKnown &&
      rateLimiterState &&
      (rateLimiterState.sessionsMs > 0 || rateLimiterState.logEntriesMs > CRASH_LOOP_DEBT_THRESHOLD_MS)
    )
      return;
    // A standby with an alarm or a full disk cannot store data, so the agent does not call the source.
    if (isKnown && (await this.#standby.call(STATUS_RPC, {})).errors.length > 0) return;
    using source = await connectSource(parts.source, parts.clock).catch((error: unknown) => {
      if (isTransientFailure(error) && isKnown) return null;
      throw error;
    });
    if (source === null || isKnown) return;
    await requireRootPermissions(source);
    if ((await this.#standby.etcdClusterId()) === source.clusterId)
      throw new RaftKvError("invalidArgument", "the source and the standby are the same cluster");
    if (state !== null && state.loads > 0)
      await requireClusterIsRecordedSource(parts, source, state, "elsewhere", "copy");
    if (state !== null) return;
    try {
      const notes = { source: { addresses: parts.source.addresses, clusterId: source.clusterId } };
      this.#writer = await StandbyWriter.acquireWriteAccess(parts, this.#standby, null, notes);
    } catch (error) {
      if (hasErrorName(error, "notEmpty"))
        throw clusterCannotBecomeStandbyError("is not empty: it has keys, a history, leases or users");
      // The error is harmless if another agent has made the cluster a standby at the same time.
      if ((await this.#standby.fetchStandbyState()).state === null) throw error;
    }
  }

  /** Follows the source, and retries after failures. Resolves after `stop`, or when the standby has taken over. */
  async run(): Promise<void> {
    const { source, log } = this.#dependencies;
    source.budget.throttlesAllCalls = true;
    void this.#fencePoller.run(
      this.#dependencies,
      fenceAlarmMemberId(this.#standby.clusterId),
      this.#stopCondition,
    );
    while (!this.#stopCondition.isClosed()) {
      try {
        const state = await this.#waitUntilNoOtherWriter();
        if (state.isOpen) break;
        await this.#follow(state);
      } catch (error) {
        if (this.#stopCondition.isClosed()) return;
        const restMs = this.#failureLog.recordAndGetBackoffMs(error);
        // End the backoff early if the source's fence is lifted, because the source can accept writes again. The agent
        // must quickly mark the standby's copy as incomplete, or a takeover could finish without those writes.
        await this.#stopCondition.until(() => this.#fencePoller.isFenceLifted, restMs);
        if (this.#fencePoller.isFenceLifted) await this.#stopCondition.pause(STANDBY_STATE_POLL_INTERVAL_MS);
      }
    }
    if (!this.#stopCondition.isClosed())
      log.info("the standby has taken over, so there is nothing to follow");
    await this.stop();
  }

  async stop(): Promise<void> {
    this.#stopCondition.close();
    const timer = this.#dependencies.clock.setTimer(STOP_TIMEOUT_MS, () => this.#standby[Symbol.dispose]());
    const releasing = this.#writer?.saveNotesAndReleaseWriteAccess({
      agent: { notFollowingReason: '"raftkv follow run" was stopped' },
    });
    this.#sourceLink?.[Symbol.dispose]();
    await releasing;
    timer.cancel();
    this.#standby[Symbol.dispose]();
  }

  async #waitUntilNoOtherWriter(): Promise<StandbyState> {
    const { clock, log } = this.#dependencies;
    for (let [seen, seenMs] = ["", 0]; ; await this.#stopCondition.pause(STANDBY_STATE_POLL_INTERVAL_MS)) {
      const askedMs = clock.nowMs();
      const wasFenceLifted = this.#fencePoller.isFenceLifted;
      const { state } = await this.#standby.fetchStandbyState();
      const isSlow = clock.nowMs() - askedMs > AGENT_FAILOVER_TIMEOUT_MS / 3;
      if (state === null || this.#stopCondition.isClosed())
        throw new RaftKvError("unavailable", "the cluster is no standby");
      const { hasReleasedWriteAccess, reportedAtMs } = readStandbyNotes(state).agent;
      this.#fencePoller.recordStandbyState(state, askedMs);
      if (this.#fencePoller.isFenceLifted) {
        // A state that is older than the poll may predate an abort's change of the phase. Acting on it would
        // interrupt that abort.
        if (!wasFenceLifted) continue;
        this.#writer?.[Symbol.dispose]();
        this.#writer = await StandbyWriter.acquireWriteAccess(this.#dependencies, this.#standby, state);
        await this.#writer.saveNotes({}, { kind: "changed" });
        continue;
      }
      // A new agent's first write (sequence 1) does not update the stored notes. Until its second write,
      // `hasReleasedWriteAccess` therefore still describes the previous agent, and must be ignored.
      const isReleased = hasReleasedWriteAccess && state.sequence > 1;
      if (state.isOpen || isReleased || state.agent === this.#writer?.agentId) return state;

      const silenceMs = isTakingOver(phaseOf(state))
        ? AGENT_FAILOVER_DURING_TAKEOVER_MS
        : AGENT_FAILOVER_TIMEOUT_MS;
      const step = `${state.agent} ${state.sequence}`;
      // An old `reportedAtMs` does not prove that the other agent is dead: clocks may differ, or a slow standby may
      // have delayed the report. So also require that this agent has itself seen no new write for a while.
      const isOverdue = state.timeMs - reportedAtMs > silenceMs && askedMs - seenMs > silenceMs / 2;
      if (step === seen && (isOverdue || askedMs - seenMs > silenceMs)) return state;
      if (seen === "") log.info("another agent has the standby; waiting until it falls silent");
      if (step !== seen || isSlow) [seen, seenMs] = [step, clock.nowMs()];
    }
  }

  /** Takes the exclusive right to write to the standby, and copies from the source over one connection. Rejects with RaftKvError, after storing the error for the standby's status. */
  async #follow(state: StandbyState): Promise<void> {
    const parts = this.#dependencies;
    this.#writer?.[Symbol.dispose]();
    const writer = (this.#writer = await StandbyWriter.acquireWriteAccess(parts, this.#standby, state));
    try {
      const { budget } = parts.source;
      // Wait until the rate limiter allows another connection to the source. Meanwhile, "follow run --reload" may take
      // away this agent's right to write to the standby. That sets `writer.failure`, which ends the wait.
      while (
        budget.waitBeforeReconnectMs > 0 &&
        writer.failure === null &&
        !this.#fencePoller.isFenceLifted &&
        !this.#stopCondition.isClosed()
      )
        await this.#stopCondition.pause(STANDBY_STATE_POLL_INTERVAL_MS);
      await writer.requireFreeSpaceByTestWrite();
      using source = (this.#sourceLink = await connectSource(
        sourceAccessOptions(parts, state),
        parts.clock,
        this.#stopCondition,
      ));
      budget.increaseReconnectBackoff();
      await writer.saveNotes();
      const { watchAfterRevision, initialTask } = await planCatchUp({ dependencies: parts, source, writer });
      const session = new StandbySyncSession({ dependencies: parts, source, writer }, watchAfterRevision);
      await session.run(
        initialTask,
        copyLeasesPeriodically,
        copyUsersPeriodically,
        pollSourceMembers,
        compareAllKeysPeriodically,
        pollFence,
        async () => {
          parts.log.info("following the source", { member: source.address, revision: writer.state.revision });
          await session.pause(AGENT_FAILOVER_TIMEOUT_MS);
          this.#failureLog.recordSuccess();
          await session.pause(Infinity);
        },
      );
    } catch (error) {
      if (await this.#trySaveErrorInStandby(writer, raftKvErrorOrRethrow(error))) throw error;
    }
  }

  /** Stores the error and the unsaved progress in the standby. Resolves to false if another agent has become the standby's writer. */
  async #trySaveErrorInStandby(writer: StandbyWriter, error: RaftKvError): Promise<boolean> {
    const fault = error.message;
    if (await writer.saveNotesAndReleaseWriteAccess({ agent: { notFollowingReason: fault } })) return true;
    const now = await this.#standby.fetchStandbyStateOrFail();
    if (now.agent !== writer.agentId) return false;
    const next = (this.#writer = await StandbyWriter.acquireWriteAccess(
      this.#dependencies,
      this.#standby,
      now,
    ));
    const { phase } = writer;
    if (now.loads === writer.state.loads) {
      next.updateNotes({ progress: { sourceRevision: writer.notes.progress.sourceRevision } });
      if (phase.name === "held") next.applyPhaseEvent({ kind: "parted", reason: phase.reason });
      else if (phase.name !== "sealed") next.applyPhaseEvent({ kind: "changed" });
    }
    // The error "misfit" shows that the two clusters differ. The standby returns it if a copied key's revisions or
    // version are inconsistent with the data that it already has.
    if (hasErrorName(error, "misfit"))
      next.updateNotes({ comparison: { mismatchRevision: now.revision, mismatchingSourceAddress: "" } });
    await next.saveNotesAndReleaseWriteAccess({
      agent: { notFollowingReason: fault, lastConnectionError: writer.notes.agent.lastConnectionError },
    });
    return true;
  }
}

function clusterCannotBecomeStandbyError(what: string): RaftKvError {
  return standbyPreconditionError(
    `the cluster at --address ${what}. Only a new cluster can become a standby`,
  );
}

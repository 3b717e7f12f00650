/**
 * Performs a takeover, after which the standby accepts writes instead of the source. Each phase is saved in the
 * standby, so an interrupted command can be run again.
 *
 * 1. Take the exclusive right to write to the standby (`StandbyWriter`), and catch up. Save the phase "fenced" in
 *    advance, to record that the source may be fenced from now on.
 * 2. Fence the source. Copy the last revisions, leases and users, and enter "sealed".
 * 3. Keep checking that the source does not change, until all its members are stopped.
 * 4. Open the standby for writes. This fails if --abort has run, because --abort revokes the right from step 1.
 *
 * Until all members of the source have stopped (stop-check.ts), the takeover keeps checking that the source refuses
 * writes, and fails after 15 s without a successful check (rule Y5). Only time in which a majority of the source's
 * members may have been running counts, because somebody could then have unblocked the source and written to it. There
 * is no such grace period if a majority may be running but no running member is reachable.
 */
import { ConditionVariable } from "../../backup/agent/condition.ts";
import { raftKvErrorOrRethrow, RaftKvError, nullIfRaftKvError } from "../../base/errors.ts";
import { pause } from "../../base/clock.ts";
import type { StandbyState } from "../../net/wire/wire.ts";
import { countKeysAtRevision, fetchLatestRevision, standbyPreconditionError } from "../rpc/calls.ts";
import { StandbyWriter } from "../claim.ts";
import { KeyspaceComparison } from "../comparison.ts";
import { compareHistories } from "../continuation.ts";
import {
  fenceAlarmMemberId,
  isFenceAlarmRaised,
  setFence,
  probeWhetherWritesAreFenced,
  FENCE_INEFFECTIVE_MESSAGE,
} from "../rpc/fence.ts";
import { reconcileLeases, fetchSourceLeases } from "../leases.ts";
import { isTransientFailure, type ClusterLink } from "../rpc/link.ts";
import type { StandbySyncDependencies } from "../dependencies.ts";
import { isTakingOver, phaseOf } from "../phase.ts";
import { StandbySyncSession } from "../session.ts";
import { connectSource, requireClusterIsRecordedSource, sourceAccessOptions } from "../source.ts";
import type { StandbyClient } from "../standby-client.ts";
import { compareAllKeys } from "../maintenance.ts";
import {
  forceRecheckOfUsers,
  abandonUnfinishedTakeover,
  USERS_NOT_COPIED_MESSAGE,
  hasUncopiedUserChanges,
} from "../users.ts";
import { respondingAddresses } from "./exits.ts";
import {
  standbyBehindError,
  STANDBY_CATCH_UP_TIMEOUT_MS,
  sourceHasUncopiedChanges,
  sourceHasNewMember,
  checkAndDescribeTakeover,
  noOpPlanForCompletedTakeover,
  TAKEOVER_POLL_INTERVAL_MS,
  requireConsistentStandby,
  type TakeoverPlan,
} from "./plan.ts";
import {
  MEMBER_NOT_STOPPED_TEXTS,
  MIN_DOWNTIME_TO_COUNT_AS_STOPPED_MS,
  SourceShutdownCheck,
  probeSourceMembers,
} from "./stop-check.ts";

/**
 * If the source is unreachable, the takeover must trust the standby's stored phase, and waits this long before reading
 * it. Somebody may have lifted the fence just before the source stopped. If the agent noticed that, it needs time to
 * update the phase.
 */
const AGENT_REPORT_WAIT_MS = 1500;
/**
 * While a majority of the source's members may be running, somebody could lift the fence. The takeover fails if it has
 * not verified the fence for this long, which is enough for an election or a restart.
 *
 * If a majority may be running but no running member can be reached, the limit counts as exceeded at once.
 */
const MAX_TIME_WITH_FENCE_UNVERIFIED_MS = 15_000;

type ConfirmationPrompt = Parameters<TakeoverPlan["run"]>[1];

export class Takeover implements Disposable {
  readonly #dependencies: StandbySyncDependencies;
  readonly #standbyClient: StandbyClient;
  readonly #shutdownCheck: SourceShutdownCheck;
  readonly #cancellationConditionVariable: ConditionVariable;
  #source: ClusterLink | null = null;
  #printProgress: (line: string) => void = () => {};
  /** Whether this command has raised the fence, or seen it at the source. */
  #hasSeenSourceFenced = false;
  /** Whether the operator has been told to stop the source. */
  #hasRequestedSourceStop = false;
  /**
   * The time since this command last verified the fence. It advances only while a majority of the source's members may
   * be running.
   */
  #timeWithFenceUnverifiedMs = 0;

  /** `stopped` has the names or ids of the members that the operator has declared stopped with --stopped. */
  constructor(parts: StandbySyncDependencies, standby: StandbyClient, stopped: readonly string[]) {
    this.#dependencies = parts;
    this.#standbyClient = standby;
    this.#shutdownCheck = new SourceShutdownCheck(parts, stopped);
    this.#cancellationConditionVariable = new ConditionVariable(parts.clock);
  }

  /** Resolves to the plan for the operator to confirm. Rejects with RaftKvError if the standby must not take over. */
  async plan(): Promise<TakeoverPlan> {
    const [parts, standby] = [this.#dependencies, this.#standbyClient];
    const state = await standby.fetchStandbyStateOrFail();
    if (state.isOpen) return noOpPlanForCompletedTakeover(parts, state);
    const { lines, hasSource } = await checkAndDescribeTakeover(
      { dependencies: parts, standby, shutdownCheck: this.#shutdownCheck },
      state,
    );
    return { confirmationLines: lines, run: (tell, ask) => this.#run(tell, ask, hasSource) };
  }

  [Symbol.dispose](): void {
    this.#cancellationConditionVariable.close();
    this.#source?.[Symbol.dispose]();
  }

  async #run(tell: (line: string) => void, ask: ConfirmationPrompt, hasSource: boolean): Promise<string> {
    this.#printProgress = this.#shutdownCheck.printProgress = tell;
    if (!hasSource) await this.#pause(AGENT_REPORT_WAIT_MS);
    const state = await this.#standbyClient.fetchStandbyStateOrFail();
    if (state.isOpen) return (await noOpPlanForCompletedTakeover(this.#dependencies, state)).run(tell);
    requireConsistentStandby(state);
    if (!hasSource && phaseOf(state).name !== "sealed")
      throw standbyPreconditionError(
        "the source has changed or lost its fence before it stopped: start it again",
      );
    using writer = await StandbyWriter.acquireWriteAccessWithRetries(this.#dependencies, this.#standbyClient);
    this.#hasRequestedSourceStop = !hasSource && writer.phase.name === "sealed";
    const tasks = [this.#fenceAndCopyWithRetries(writer), this.#waitUntilSourceStopped(writer, ask)];
    try {
      await Promise.race(tasks).finally(() => this[Symbol.dispose]());
      await Promise.allSettled(tasks);
      if (writer.phase.name !== "sealed")
        throw standbyPreconditionError("the source has changed just before it stopped: start it again");
      if (this.#timeWithFenceUnverifiedMs > MAX_TIME_WITH_FENCE_UNVERIFIED_MS)
        throw standbyPreconditionError(
          "the source was out of sight before it stopped, so somebody may have lifted its fence",
        );
      await writer.write(
        { action: "open", revision: writer.state.revision },
        { agent: { notFollowingReason: "" } },
        { kind: "opened", isSourceLost: false },
      );
    } catch (error) {
      await this.#releaseWriterAndThrowUnlessTakenOver(writer, raftKvErrorOrRethrow(error));
    }
    return `The standby has taken over at revision ${writer.state.revision}. Never start the source again.`;
  }

  async #releaseWriterAndThrowUnlessTakenOver(
    writer: StandbyWriter,
    { code, message }: RaftKvError,
  ): Promise<void> {
    await writer.saveNotesAndReleaseWriteAccess();
    if (writer.failure?.code === "failedPrecondition") {
      const { clock } = this.#dependencies;
      const read = (): Promise<StandbyState | null> =>
        this.#standbyClient.fetchStandbyStateOrFail().catch(nullIfRaftKvError);
      let now = await read();
      // A second takeover command, run with --stopped, may have replaced this one as the standby's writer. Give that
      // command time to finish, because it may still be waiting for the source's members to shut down.
      for (
        const endMs = clock.nowMs() + MIN_DOWNTIME_TO_COUNT_AS_STOPPED_MS;
        now !== null && phaseOf(now).name === "sealed" && clock.nowMs() < endMs;
      )
        now = await pause(clock, TAKEOVER_POLL_INTERVAL_MS).then(read);
      if (now?.isOpen === true) return;
      if (now !== null && now.agent !== writer.agentId)
        throw standbyPreconditionError(
          "the takeover was aborted, another command has taken its place, or it has stalled and an agent has resumed: do not stop the source. Unless --abort has succeeded, it may still be fenced. If nobody has stepped in, repeat the command",
        );
    }
    const advice = isTakingOver(writer.phase)
      ? "The source may be fenced: repeat the command, or use --abort"
      : "The source is not fenced for this standby";
    throw new RaftKvError(code, `${message}. ${advice}`);
  }

  async #fenceAndCopyWithRetries(writer: StandbyWriter): Promise<never> {
    const parts = this.#dependencies;
    const { clock, retryTimeoutMs } = parts;
    for (let endMs = clock.nowMs() + retryTimeoutMs; ; await this.#pause()) {
      try {
        using source = (this.#source = await connectSource(
          sourceAccessOptions(parts, writer.state),
          clock,
          this.#cancellationConditionVariable,
        ));
        await this.#requireSameHistory(source, writer);
        const running = new StandbySyncSession({ dependencies: parts, source, writer }).run(
          async () => {},
          (session) => this.#fenceSourceAndKeepCopying(session),
        );
        await running.finally(() => (endMs = clock.nowMs() + retryTimeoutMs));
      } catch (error) {
        const isExpected = this.#hasRequestedSourceStop || clock.nowMs() < endMs;
        if (!isTransientFailure(error) || writer.failure !== null || !isExpected) throw error;
      }
    }
  }

  async #requireSameHistory(source: ClusterLink, writer: StandbyWriter): Promise<void> {
    await requireClusterIsRecordedSource(this.#dependencies, source, writer.state);
    if ((await fetchLatestRevision(source)) !== writer.state.revision) await this.#markCopyIncomplete(writer);
    if (writer.phase.name === "sealed" && this.#hasSeenSourceFenced) return;
    const verdict = await compareHistories(source, writer);
    if (verdict === "continued") return writer.applyPhaseEvent({ kind: "continued" });
    await this.#markCopyIncomplete(writer);
    throw standbyPreconditionError(
      `the standby ${verdict === "compacted" ? "is behind" : "differs from"} the source: see "raftkv follow status"`,
    );
  }

  async #fenceSourceAndKeepCopying(session: StandbySyncSession): Promise<never> {
    const { source, writer } = session;
    const fence = fenceAlarmMemberId(this.#standbyClient.clusterId);
    for (let isFirst = !this.#hasSeenSourceFenced; ; isFirst = false) {
      const atMs = writer.standbyWallClockMs;
      if (!(await isFenceAlarmRaised(source, fence))) {
        await this.#markCopyIncomplete(writer);
        await this.#fenceSource(session, fence);
        continue;
      }
      this.#hasSeenSourceFenced = true;
      if (!(await probeWhetherWritesAreFenced(source))) {
        await this.#markCopyIncomplete(writer);
        throw standbyPreconditionError(FENCE_INEFFECTIVE_MESSAGE);
      }
      if (await sourceHasUncopiedChanges(session)) await this.#markCopyIncomplete(writer);
      // Always copy in the first iteration, even if an earlier takeover command completed the copy. The fence may have
      // been lifted temporarily between the two commands.
      if (isFirst || writer.phase.name !== "sealed") await this.#copyRemainingData(session, fence);
      else writer.applyPhaseEvent({ kind: "copied", atMs });
      this.#timeWithFenceUnverifiedMs = 0;
      if (writer.phase.name === "sealed") this.#askOperatorToStopSource(writer);
      await session.pause(TAKEOVER_POLL_INTERVAL_MS);
    }
  }

  /** Fences the source. All slow work is done first, because clients cannot write once the source is fenced. */
  async #fenceSource(session: StandbySyncSession, fence: bigint): Promise<void> {
    const { dependencies, source, writer } = session;
    await abandonUnfinishedTakeover(session);
    if (this.#hasSeenSourceFenced)
      throw standbyPreconditionError(
        "somebody has lifted the fence, so the takeover has ended: do not stop the source",
      );
    if (writer.notes.comparison.lastFoundEqualAtMs === 0) await compareAllKeys(session);
    requireConsistentStandby(writer.state);
    forceRecheckOfUsers(session);
    await session.copyUsers("final");
    const members = await probeSourceMembers(dependencies, source, []);
    const revision = await session.refreshSourceRevision();
    if (!(await session.waitUntilStandbyHasRevision(revision, STANDBY_CATCH_UP_TIMEOUT_MS)))
      throw standbyBehindError(writer.state.revision, revision);
    // Copy any last change of users before fencing. While etcd before 3.6 is fenced, it skips permission checks, so
    // anybody could change its users. A change that is found after fencing therefore cannot be trusted.
    if (await hasUncopiedUserChanges(session)) await session.copyUsers("final");
    await writer.saveNotes({ source: { members } }, { kind: "fencing" });
    await setFence(source, fence, true);
    this.#hasSeenSourceFenced = true;
    this.#printProgress("The source is fenced.");
  }

  async #copyRemainingData(session: StandbySyncSession, fence: bigint): Promise<void> {
    const { dependencies, source, writer } = session;
    writer.applyPhaseEvent({ kind: "fencing" });
    const revision = await session.refreshSourceRevision();
    await session.waitUntilStandbyHasRevision(revision);
    const leases = await fetchSourceLeases(source, new Map());
    const hasLeases =
      (await reconcileLeases(source, writer, leases)) || (await reconcileLeases(source, writer, leases));
    await session.copyUsers("final");
    if (await sourceHasNewMember(session))
      writer.updateNotes({
        source: { members: await probeSourceMembers(dependencies, source, writer.notes.source.members) },
      });
    const isEqual =
      hasLeases &&
      (await countKeysAtRevision(source, revision)) ===
        (await countKeysAtRevision(this.#standbyClient, revision)) &&
      (await new KeyspaceComparison(source, this.#standbyClient).compareForEquality(revision, "first"));
    const isUnchanged =
      (await isFenceAlarmRaised(source, fence)) && !(await sourceHasUncopiedChanges(session));
    if (!isUnchanged || session.lastReceivedSourceRevision > revision)
      return this.#markCopyIncomplete(writer);
    if (isEqual) await writer.saveNotes({}, { kind: "copied", atMs: writer.standbyWallClockMs });
    else await writer.saveNotes({ comparison: { mismatchRevision: revision } }, { kind: "changed" });
    requireConsistentStandby(writer.state);
  }

  async #markCopyIncomplete(writer: StandbyWriter): Promise<void> {
    if (this.#hasRequestedSourceStop)
      this.#printProgress("Wait: the source has changed, and must keep running.");
    this.#hasRequestedSourceStop = false;
    await writer.saveNotes({}, { kind: "changed" });
  }

  #askOperatorToStopSource({ state, notes }: StandbyWriter): void {
    if (this.#hasRequestedSourceStop) return;
    this.#hasRequestedSourceStop = true;
    if (notes.users.isCopyingDisabled) this.#printProgress(`Not copied: ${USERS_NOT_COPIED_MESSAGE}.`);
    this.#printProgress(
      `The standby has everything, up to revision ${state.revision}. Stop every member of the source now, so that it stays stopped.`,
    );
  }

  async #waitUntilSourceStopped(writer: StandbyWriter, ask: ConfirmationPrompt): Promise<void> {
    const { clock, source } = this.#dependencies;
    for (let [told, hasOffered] = ["", false]; ;) {
      const startMs = clock.nowMs();
      await this.#pause();
      if (writer.failure !== null) throw writer.failure;
      if (!this.#hasRequestedSourceStop) continue;
      const { members } = writer.notes.source;
      const doubts = await this.#shutdownCheck.notStoppedReasons(members);
      const mayServe = doubts.filter((doubt) => doubt === "runs" || doubt === "unseen");
      if (2 * mayServe.length > members.length)
        this.#timeWithFenceUnverifiedMs += doubts.includes("runs") ? clock.nowMs() - startMs : Infinity;
      let texts = doubts.flatMap((doubt, at) =>
        doubt === null ? [] : `${members[at]?.name} ${MEMBER_NOT_STOPPED_TEXTS[doubt]}`,
      );
      if (texts.length === 0)
        texts = (await respondingAddresses(this.#dependencies, this.#standbyClient, source.addresses)).map(
          (address) => `${address} still answers`,
        );
      if (texts.length === 0 && members === writer.notes.source.members) return;
      if (texts.join("; ") !== told) this.#printProgress(`Waiting: ${(told = texts.join("; "))}.`);
      if (hasOffered || !doubts.includes("recent") || doubts.some((doubt) => doubt && doubt !== "recent"))
        continue;
      hasOffered = true;
      void this.#askToConfirmSourceStopped(writer, ask);
    }
  }

  async #askToConfirmSourceStopped({ notes }: StandbyWriter, ask: ConfirmationPrompt): Promise<void> {
    const wait = `The standby opens when the source has been down for ${MIN_DOWNTIME_TO_COUNT_AS_STOPPED_MS / 1000} s.`;
    const names = notes.source.members.map(({ name }) => name).join();
    if (ask === undefined)
      this.#printProgress(
        `${wait} If nothing can restart it, a second command with --stopped ${names} opens it now.`,
      );
    else if (await ask(`${wait} Open it now, because nothing can restart the source?`))
      this.#shutdownCheck.recordOperatorConfirmation();
  }

  async #pause(ms: number = TAKEOVER_POLL_INTERVAL_MS): Promise<void> {
    await this.#cancellationConditionVariable.pause(ms);
    if (this.#cancellationConditionVariable.isClosed())
      throw new RaftKvError("unavailable", "the takeover was interrupted");
  }
}

/**
 * The agent ("raftkv follow run") keeps a standby up to date. It only reads from the source, and has no state of its
 * own: it continues from the progress stored in the standby (notes.ts).
 * If several agents run, one holds the exclusive right to write (claim.ts), and the others wait until it stops
 * reporting.
 */
import { Condition } from "../backup/agent/condition.ts";
import { FailureLog } from "../backup/agent/failure-log.ts";
import { backoffMs, type Backoff } from "../base/backoff.ts";
import { expectedError, RaftKvError } from "../base/errors.ts";
import { isNamed } from "../client-core/meaning.ts";
import type { StandbyState } from "../net/wire/wire.ts";
import { align } from "./alignment.ts";
import { refusal, requireRoot, STATUS_CALL } from "./rpc/calls.ts";
import { Claim } from "./claim.ts";
import { notesOf } from "./notes.ts";
import { fenceOf } from "./rpc/fence.ts";
import { isPassing, type Link } from "./rpc/link.ts";
import type { FollowParts } from "./parts.ts";
import { isTakingOver, phaseOf } from "./phase.ts";
import { Session } from "./session.ts";
import { connectSource, requireSource, sourceSideOf } from "./source.ts";
import { StandbyClient } from "./standby-client.ts";
import { FenceWatch } from "./takeover/fence-watch.ts";
import { keepComparing, keepFence, keepLeases, keepMembers, keepUsers } from "./upkeep.ts";

const POLL_MS = 250;
/** If the holder of the claim writes nothing for this long, another agent takes the claim. A takeover has a longer timeout. */
const SILENCE_MS = 3000;
const TAKEOVER_SILENCE_MS = 15_000;
/** Retries at startup are slow, because each may log in at the source, which adds an entry to etcd's log. */
const BEGIN_BACKOFF: Backoff = { firstMs: 1000, maxMs: 15_000 };
const STOP_MS = 1000;
/** If the budget's debt for log entries exceeds this, the agent is being restarted in a loop: a few starts need fewer logins. */
const LOGINS_MS = 20_000;

export class Agent {
  readonly #parts: FollowParts;
  readonly #standby: StandbyClient;
  readonly #condition: Condition;
  readonly #failures: FailureLog;
  readonly #fence = new FenceWatch();
  #claim: Claim | null = null;
  #source: Link | null = null;

  constructor(parts: FollowParts) {
    this.#parts = parts;
    this.#standby = new StandbyClient(parts);
    this.#condition = new Condition(parts.clock);
    this.#failures = new FailureLog(parts.clock, parts.log, "follow the source");
  }

  /**
   * Makes the cluster a standby, unless it is one. Rejects with RaftKvError if the arguments name an unsuitable
   * cluster, or if a cluster does not answer in time.
   */
  async begin(): Promise<void> {
    const { clock, patienceMs } = this.#parts;
    const endMs = clock.nowMs() + patienceMs;
    for (let attempts = 1; ; attempts++) {
      try {
        return await this.#tryToBegin();
      } catch (error) {
        const restMs = backoffMs(BEGIN_BACKOFF, attempts);
        if (!isPassing(error) || this.#condition.hasEnded() || clock.nowMs() + restMs >= endMs) throw error;
        await this.#condition.pause(restMs);
      }
    }
  }

  async #tryToBegin(): Promise<void> {
    const parts = this.#parts;
    const { state } = await this.#standby.read();
    const { addresses: followed, advertised } = notesOf(state).source;
    const { cost } = notesOf(state).agent;
    const isKnown = [...followed, ...advertised].some((address) => parts.source.addresses.includes(address));
    // A supervisor may start the agent again after the takeover. It then ends without an error, so that it does not loop.
    if (isKnown && state?.isOpen === true) return;
    if (state?.isOpen === true) throw notEmpty("has taken over, and is no standby any more");
    // An agent that is restarted in a loop must not log in each time.
    if (isKnown && cost && (cost.sessionsMs > 0 || cost.logEntriesMs > LOGINS_MS)) return;
    // A standby with an alarm or a full disk cannot store data, so the agent does not call the source.
    if (isKnown && (await this.#standby.call(STATUS_CALL, {})).errors.length > 0) return;
    using source = await connectSource(parts.source, parts.clock).catch((error: unknown) => {
      if (isPassing(error) && isKnown) return null;
      throw error;
    });
    if (source === null || isKnown) return;
    await requireRoot(source);
    if ((await this.#standby.etcdClusterId()) === source.clusterId)
      throw new RaftKvError("invalidArgument", "the source and the standby are the same cluster");
    if (state !== null && state.loads > 0) await requireSource(parts, source, state, "elsewhere", "copy");
    if (state !== null) return;
    try {
      const notes = { source: { addresses: parts.source.addresses, clusterId: source.clusterId } };
      this.#claim = await Claim.take(parts, this.#standby, null, notes);
    } catch (error) {
      if (isNamed(error, "notEmpty")) throw notEmpty("is not empty: it has keys, a history, leases or users");
      // The error is harmless if another agent has made the cluster a standby at the same time.
      if ((await this.#standby.read()).state === null) throw error;
    }
  }

  /** Follows the source, and retries after failures. Resolves after `stop`, or when the standby has taken over. */
  async run(): Promise<void> {
    const { source, log } = this.#parts;
    source.budget.isRationed = true;
    void this.#fence.run(this.#parts, fenceOf(this.#standby.clusterId), this.#condition);
    while (!this.#condition.hasEnded()) {
      try {
        const state = await this.#untilVacant();
        if (state.isOpen) break;
        await this.#follow(state);
      } catch (error) {
        if (this.#condition.hasEnded()) return;
        const restMs = this.#failures.failed(error);
        // A lifted fence cuts the backoff short, because it must be recorded before a takeover opens the standby for
        // writes.
        await this.#condition.until(() => this.#fence.isLifted, restMs);
        if (this.#fence.isLifted) await this.#condition.pause(POLL_MS);
      }
    }
    if (!this.#condition.hasEnded()) log.info("the standby has taken over, so there is nothing to follow");
    await this.stop();
  }

  async stop(): Promise<void> {
    this.#condition.end();
    const timer = this.#parts.clock.setTimer(STOP_MS, () => this.#standby[Symbol.dispose]());
    const releasing = this.#claim?.release({ agent: { fault: '"raftkv follow run" was stopped' } });
    this.#source?.[Symbol.dispose]();
    await releasing;
    timer.cancel();
    this.#standby[Symbol.dispose]();
  }

  async #untilVacant(): Promise<StandbyState> {
    const { clock, log } = this.#parts;
    for (let [seen, seenMs] = ["", 0]; ; await this.#condition.pause(POLL_MS)) {
      const askedMs = clock.nowMs();
      const { state } = await this.#standby.read();
      const isSlow = clock.nowMs() - askedMs > SILENCE_MS / 3;
      if (state === null || this.#condition.hasEnded())
        throw new RaftKvError("unavailable", "the cluster is no standby");
      const { isIdle, reportedMs } = notesOf(state).agent;
      this.#fence.state = state;
      if (phaseOf(state).name !== "sealed") this.#fence.isLifted = false;
      if (this.#fence.isLifted) {
        this.#claim?.[Symbol.dispose]();
        this.#claim = await Claim.take(this.#parts, this.#standby, state);
        await this.#claim.save({}, { kind: "changed" });
        continue;
      }
      // At sequence 1, `isIdle` still describes the previous agent, because the step that takes a claim keeps the old
      // notes.
      const isReleased = isIdle && state.sequence > 1;
      if (state.isOpen || isReleased || state.agent === this.#claim?.agent) return state;

      const silenceMs = isTakingOver(phaseOf(state)) ? TAKEOVER_SILENCE_MS : SILENCE_MS;
      const step = `${state.agent} ${state.sequence}`;
      // An old report alone is not enough: clocks may differ, and a slow standby may have delayed the other agent.
      const isOverdue = state.timeMs - reportedMs > silenceMs && askedMs - seenMs > silenceMs / 2;
      if (step === seen && (isOverdue || askedMs - seenMs > silenceMs)) return state;
      if (seen === "") log.info("another agent has the standby; waiting until it falls silent");
      if (step !== seen || isSlow) [seen, seenMs] = [step, clock.nowMs()];
    }
  }

  /** Takes the claim, and runs one session. Rejects with RaftKvError, after storing the error for the standby's status. */
  async #follow(state: StandbyState): Promise<void> {
    const parts = this.#parts;
    this.#claim?.[Symbol.dispose]();
    const claim = (this.#claim = await Claim.take(parts, this.#standby, state));
    try {
      const { budget } = parts.source;
      // "follow run --reload" ends the wait, by taking the claim.
      while (
        budget.sessionWaitMs > 0 &&
        claim.failure === null &&
        !this.#fence.isLifted &&
        !this.#condition.hasEnded()
      )
        await this.#condition.pause(POLL_MS);
      await claim.requireRoom();
      using source = (this.#source = await connectSource(
        sourceSideOf(parts, state),
        parts.clock,
        this.#condition,
      ));
      budget.sessionBegun();
      await claim.save();
      const { start, prepare } = await align({ parts, source, claim });
      const session = new Session({ parts, source, claim }, start);
      await session.run(prepare, keepLeases, keepUsers, keepMembers, keepComparing, keepFence, async () => {
        parts.log.info("following the source", { member: source.address, revision: claim.state.revision });
        await session.pause(SILENCE_MS);
        this.#failures.succeeded();
        await session.pause(Infinity);
      });
    } catch (error) {
      if (await this.#report(claim, expectedError(error))) throw error;
    }
  }

  /** Stores the error and the unsaved progress in the standby. Resolves to false if another agent now holds the claim. */
  async #report(claim: Claim, error: RaftKvError): Promise<boolean> {
    const fault = error.message;
    if (await claim.release({ agent: { fault } })) return true;
    const now = await this.#standby.require();
    if (now.agent !== claim.agent) return false;
    const next = (this.#claim = await Claim.take(this.#parts, this.#standby, now));
    const { phase } = claim;
    if (now.loads === claim.state.loads) {
      next.note({ progress: { sourceRevision: claim.notes.progress.sourceRevision } });
      if (phase.name === "held") next.observe({ kind: "parted", reason: phase.reason });
      else if (phase.name !== "sealed") next.observe({ kind: "changed" });
    }
    // "misfit" means that a copied key has other revisions or another version than the standby would assign, so the
    // data differs.
    if (isNamed(error, "misfit"))
      next.note({ comparison: { differentRevision: now.revision, differentMember: "" } });
    await next.release({ agent: { fault, sessionFault: claim.notes.agent.sessionFault } });
    return true;
  }
}

function notEmpty(what: string): RaftKvError {
  return refusal(`the cluster at --address ${what}. Only a new cluster can become a standby`);
}

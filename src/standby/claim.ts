/**
 * Only one agent at a time may write to a standby. Each write is a numbered entry in the standby's Raft log, which also
 * stores the agent's progress (notes.ts). A writer loses its right when another one registers (the "claim" action), or
 * when a write fails, because that write may still be applied later.
 *
 * Example: write 5 of agent id 71 times out. The process registers again with id 93. If write 5 was applied before
 * that, the reply shows its revisions. If it arrives later, the standby refuses it, because 71 is no longer the writer.
 */
import { ConditionVariable } from "../backup/agent/condition.ts";
import { assert, defined } from "../base/assert.ts";
import { expectedError, nullIfExpected, RaftKvError } from "../base/errors.ts";
import { hasErrorName } from "../client-core/classify.ts";
import type { Revision } from "../engine/kv/key-version.ts";
import { leaseItem } from "../engine/kv/standby/items.ts";
import { EMPTY_STEP, encodeStep, type StandbyStep } from "../engine/kv/standby/standby-step.ts";
import { raftCodecOf } from "../net/wire/definition.ts";
import type { StandbyState } from "../net/wire/wire.ts";
import { typedRpc } from "../client-core/rpcs.ts";
import { LINK_CALL_TIMEOUT_MS, LONG_CALL_TIMEOUT_MS, type ClusterLink } from "./rpc/link.ts";
import type { FollowDependencies } from "./dependencies.ts";
import { notesOf, toStoredNotes, updatedNotes, type Notes, type NotesUpdate } from "./notes.ts";
import { nextPhase, type PhaseEvent, type Phase } from "./phase.ts";
import type { StandbyClient } from "./standby-client.ts";

const TAKE_STEP = typedRpc("raft.Standby", "TakeStep");
const HEARTBEAT_MS = 1000;
/**
 * The extra timeout for each chunk of a large write that was uploaded in advance. The standby answers no other write of
 * the agent while it applies the chunks.
 */
const TIMEOUT_PER_CHUNK_MS = 1000;
const CLAIM_ATTEMPTS = 10;
/** A lease id that no client uses. Revoking it tests whether the standby accepts writes, without changing data. */
const UNUSED_LEASE = 0x52414654_524f4f4dn;

type Step = Partial<Omit<StandbyStep, "agent" | "sequence" | "notes">>;

/** What copying needs: a connection to the source, and the standby's exclusive writer. */
export interface FollowContext<C = StandbyClaim> {
  readonly parts: FollowDependencies;
  readonly source: ClusterLink;
  readonly claim: C;
}

/** A read-only `FollowContext`, for checks that do not need the right to write to the standby. */
export type ReadOnlyFollowContext = FollowContext<Pick<StandbyClaim, "state" | "notes">>;

export class StandbyClaim implements Disposable {
  readonly standby: StandbyClient;
  readonly agent: number;
  /** Why this agent may no longer write to the standby, or null while it may. */
  failure: RaftKvError | null = null;
  readonly #dependencies: FollowDependencies;
  readonly #heartbeatWait: ConditionVariable;
  #state: StandbyState | null = null;
  #notes: Notes = notesOf(null);
  /** The standby's wall-clock time minus the local clock. */
  #clockOffsetMs = 0;
  #lastStep: Promise<unknown> = Promise.resolve();

  private constructor(parts: FollowDependencies, standby: StandbyClient) {
    this.#dependencies = parts;
    this.standby = standby;
    this.agent = parts.newAgentId();
    this.#heartbeatWait = new ConditionVariable(parts.clock);
  }

  /**
   * Takes the exclusive right to write to the standby from the agent named in `former`. From then on, the agent's
   * progress is stored every second as a heartbeat. Rejects with RaftKvError.
   */
  static async take(
    parts: FollowDependencies,
    standby: StandbyClient,
    former: StandbyState | null,
    update: NotesUpdate = {},
  ): Promise<StandbyClaim> {
    const claim = new StandbyClaim(parts, standby);
    await claim.writeStep({ action: "claim", formerAgent: former?.agent ?? 0 });
    claim.#notes = notesOf(claim.state);
    const { cost, reportedMs } = claim.notes.agent;
    if (cost) parts.source.budget.resume(cost, Math.max(0, claim.timeMs - reportedMs));
    claim.updateNotes({ agent: { isIdle: false } });
    await claim.save(update, { kind: "loadGivenUp" });
    void claim.#sendHeartbeats().catch(nullIfExpected);
    return claim;
  }

  /**
   * Takes the exclusive right to write to the standby for an operator's command. It retries, because a running agent
   * takes that right anew whenever it reconnects, possibly between this method's read and its write.
   */
  static async takeWithRetries(parts: FollowDependencies, standby: StandbyClient): Promise<StandbyClaim> {
    for (let attempts = 1; ; attempts++) {
      const former = await standby.requireState();
      try {
        return await StandbyClaim.take(parts, standby, former);
      } catch (error) {
        if (attempts === CLAIM_ATTEMPTS || (await standby.requireState()).agent === former.agent) throw error;
      }
    }
  }

  /** The agent's progress, including changes that only its next write will store in the standby. */
  get notes(): Notes {
    return this.#notes;
  }

  get phase(): Phase {
    return this.#notes.phase;
  }

  /** The state that the standby returned for the last write. */
  get state(): StandbyState {
    return defined(this.#state, "a claim begins with a step");
  }

  /** The standby's time of day. */
  get timeMs(): number {
    return Math.floor(this.#dependencies.clock.nowMs() + this.#clockOffsetMs);
  }

  updateNotes(update: NotesUpdate): void {
    this.#notes = updatedNotes(this.#notes, update);
  }

  applyPhaseEvent(observation: PhaseEvent | undefined): void {
    if (observation) this.#notes = { ...this.#notes, phase: nextPhase(this.phase, observation) };
  }

  /**
   * Records that the source has reached this revision. If the standby lacks the revision during a takeover, its copy no
   * longer counts as complete (phase "sealed").
   */
  noteSourceRevision(sourceRevision: Revision): void {
    if (sourceRevision > this.notes.progress.sourceRevision)
      this.updateNotes({ progress: { sourceRevision } });
    if (sourceRevision > this.state.revision) this.applyPhaseEvent({ kind: "changed" });
  }

  save(update: NotesUpdate = {}, observation?: PhaseEvent): Promise<void> {
    this.updateNotes(update);
    this.applyPhaseEvent(observation);
    return this.writeStep({});
  }

  /** Rejects with RaftKvError if the standby has no free space, so that no data is fetched from the source in vain. */
  async requireFreeSpace(): Promise<void> {
    try {
      await this.writeStep({ items: leaseItem({ id: UNUSED_LEASE, ttlSeconds: 0 }) });
    } catch (error) {
      if (!hasErrorName(error, "noSpace")) throw error;
      const advice =
        'Raise its quota or free its disk. If the source has shrunk, run "raftkv follow run --reload"';
      throw new RaftKvError("failedPrecondition", `${expectedError(error).message}. ${advice}`);
    }
  }

  /**
   * Sends one write to the standby, after all earlier writes have ended. `outcome` updates the stored progress and
   * `observation` the phase, but only if the write succeeds. Rejects with RaftKvError.
   */
  writeStep(step: Step, outcome: NotesUpdate = {}, observation?: PhaseEvent): Promise<void> {
    assert(
      (step.action === "load") === (observation?.kind === "loaded"),
      "a load and its phase are stored together",
    );
    assert(
      (step.action === "open") === (observation?.kind === "opened"),
      "an opening and its phase are stored together",
    );
    const taken = this.#lastStep.then(() => this.#sendStep(step, outcome, observation));
    this.#lastStep = taken.catch((error: unknown) => (this.failure ??= expectedError(error)));
    return taken;
  }

  /**
   * Uploads encoded keys and leases in chunks, if they are too large for one write. Resolves to the fields of the final
   * write, which applies all chunks atomically. Calls must not overlap.
   */
  async stage(items: Iterable<Buffer>): Promise<Pick<StandbyStep, "items" | "parts">> {
    let [part, bytes, parts] = [[] as Buffer[], 0, 0];
    for (const item of items) {
      if (bytes >= this.#dependencies.stepBytes) {
        await this.writeStep({ action: "stage", items: Buffer.concat(part) });
        [part, bytes, parts] = [[], 0, parts + 1];
      }
      part.push(item);
      bytes += item.length;
    }
    return { items: Buffer.concat(part), parts };
  }

  /**
   * Gives up the right to write to the standby, so that another agent can take it at once. Resolves to whether the
   * final progress was stored.
   */
  async release(
    update: NotesUpdate = {},
    observation: PhaseEvent = { kind: "loadGivenUp" },
  ): Promise<boolean> {
    this.#heartbeatWait.end();
    this.updateNotes(update);
    const saving = this.save({ agent: { isIdle: true } }, observation);
    this.#lastStep = this.#lastStep.then(() => this[Symbol.dispose]());
    return (await saving.catch(nullIfExpected)) !== null;
  }

  [Symbol.dispose](): void {
    this.#heartbeatWait.end();
    this.failure ??= new RaftKvError("unavailable", "the command was interrupted");
  }

  async #sendStep(step: Step, outcome: NotesUpdate, observation: PhaseEvent | undefined): Promise<void> {
    if (this.failure !== null) throw this.failure;
    const { agent, standby } = this;
    const { clock, patienceMs, source } = this.#dependencies;
    const phase = observation ? nextPhase(this.phase, observation) : this.phase;
    // The write that registers the agent ("claim") stores no progress, so it must not mark the rate limiter's state as
    // saved.
    const cost = step.action === "claim" ? null : source.budget.save();
    const stored = toStoredNotes({ ...updatedNotes(this.#notes, outcome), phase });
    const notes = raftCodecOf("raft.StandbyNotes")
      .encode({ ...stored, cost, reportedMs: this.timeMs })
      .toString("base64");
    const sequence = (this.#state?.sequence ?? 0) + 1;
    const request = {
      clusterId: standby.clusterId,
      step: encodeStep({ ...EMPTY_STEP, ...step, agent, sequence, notes }),
    };
    const applyingMs = TIMEOUT_PER_CHUNK_MS * (step.parts ?? 0);
    const timeoutMs = applyingMs + (step.items === undefined ? LINK_CALL_TIMEOUT_MS : LONG_CALL_TIMEOUT_MS);
    const { state } = await standby.atMember(
      (link) => link.call(TAKE_STEP, request, timeoutMs),
      patienceMs + applyingMs,
    );
    if (state?.agent !== agent)
      throw new RaftKvError("failedPrecondition", "another agent has claimed the standby");
    this.#state = state;
    this.#clockOffsetMs = state.timeMs - clock.nowMs();
    this.updateNotes(outcome);
    this.applyPhaseEvent(observation);
  }

  async #sendHeartbeats(): Promise<void> {
    for (;;) {
      const { sequence } = this.state;
      await this.#heartbeatWait.pause(HEARTBEAT_MS);
      if (this.#heartbeatWait.hasEnded()) return;
      if (sequence === this.state.sequence) await this.save();
    }
  }
}

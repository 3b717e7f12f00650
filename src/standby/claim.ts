/**
 * Only one agent at a time may write to a standby. Each write is a numbered entry in the standby's Raft log, and
 * includes the agent's progress (notes.ts). An agent becomes the writer by registering with the "claim" action. After a
 * failed write it must register again, so that the failed write cannot be applied later.
 *
 * Example: write 5 of agent id 71 times out. The process registers again with id 93, and the standby replies with its
 * current state. If write 5 was already applied, that state reflects it. If write 5 arrives later, the standby refuses
 * it, because 71 is no longer the writer.
 */
import { ConditionVariable } from "../backup/agent/condition.ts";
import { assert, requireDefined } from "../base/assert.ts";
import { raftKvErrorOrRethrow, nullIfRaftKvError, RaftKvError } from "../base/errors.ts";
import { hasErrorName } from "../client/core/classify.ts";
import type { Revision } from "../engine/kv/key-version.ts";
import { encodeCopiedLease } from "../engine/kv/standby/items.ts";
import {
  EMPTY_STANDBY_UPDATE,
  encodeStandbyUpdate,
  type StandbyUpdate,
} from "../engine/kv/standby/standby-step.ts";
import { codecOfNativeMessage } from "../net/wire/definition.ts";
import type { StandbyState } from "../net/wire/wire.ts";
import { typedRpc } from "../client/commands/typed-rpc.ts";
import { DEFAULT_MEMBER_CALL_TIMEOUT_MS, BULK_DATA_CALL_TIMEOUT_MS, type ClusterLink } from "./rpc/link.ts";
import type { StandbySyncDependencies } from "./dependencies.ts";
import { readStandbyNotes, toStoredNotes, updatedNotes, type Notes, type NotesUpdate } from "./notes.ts";
import { nextPhase, type StandbyPhaseEvent, type Phase } from "./phase.ts";
import type { StandbyClient } from "./standby-client.ts";

const STANDBY_WRITE_RPC = typedRpc("raft.Standby", "TakeStep");
const AGENT_HEARTBEAT_INTERVAL_MS = 1000;
/**
 * Large data is uploaded in chunks, and a final write applies them all. The standby answers the final write only after
 * it has applied every chunk, so that write's timeout grows by this much per chunk.
 */
const TIMEOUT_PER_CHUNK_MS = 1000;
const MAX_ATTEMPTS_TO_GET_WRITE_ACCESS = 10;
/** A lease id that no client uses. Revoking it tests whether the standby accepts writes, without changing data. */
const DUMMY_LEASE_ID_FOR_TEST_WRITE = 0x52414654_524f4f4dn;

type StandbyWrite = Partial<Omit<StandbyUpdate, "agent" | "sequence" | "notes">>;

/** The context for copying data: a connection to the source, and the `StandbyWriter` through which the standby is changed. */
export interface StandbySyncContext<C = StandbyWriter> {
  readonly dependencies: StandbySyncDependencies;
  readonly source: ClusterLink;
  readonly writer: C;
}

/** A read-only `StandbySyncContext`, for checks that do not need the right to write to the standby. */
export type ReadOnlyStandbySyncContext = StandbySyncContext<Pick<StandbyWriter, "state" | "notes">>;

export class StandbyWriter implements Disposable {
  readonly standby: StandbyClient;
  readonly agentId: number;
  /** Why this agent may no longer write to the standby, or null while it may. */
  failure: RaftKvError | null = null;
  readonly #dependencies: StandbySyncDependencies;
  readonly #heartbeatConditionVariable: ConditionVariable;
  #state: StandbyState | null = null;
  #notes: Notes = readStandbyNotes(null);
  /** The standby's wall-clock time minus the local clock. */
  #standbyClockOffsetMs = 0;
  #writeQueueTail: Promise<unknown> = Promise.resolve();

  private constructor(parts: StandbySyncDependencies, standby: StandbyClient) {
    this.#dependencies = parts;
    this.standby = standby;
    this.agentId = parts.generateAgentId();
    this.#heartbeatConditionVariable = new ConditionVariable(parts.clock);
  }

  /**
   * Makes this agent the standby's only writer, in place of the agent named in `former`. From then on, this agent
   * stores its progress every second, as a heartbeat. Rejects with RaftKvError.
   */
  static async acquireWriteAccess(
    parts: StandbySyncDependencies,
    standby: StandbyClient,
    former: StandbyState | null,
    update: NotesUpdate = {},
  ): Promise<StandbyWriter> {
    const writer = new StandbyWriter(parts, standby);
    await writer.write({ action: "claim", formerAgent: former?.agent ?? 0 });
    writer.#notes = readStandbyNotes(writer.state);
    const { rateLimiterState, reportedAtMs } = writer.notes.agent;
    if (rateLimiterState)
      parts.source.budget.restoreState(
        rateLimiterState,
        Math.max(0, writer.standbyWallClockMs - reportedAtMs),
      );
    writer.updateNotes({ agent: { hasReleasedWriteAccess: false } });
    await writer.saveNotes(update, { kind: "loadGivenUp" });
    void writer.#sendHeartbeats().catch(nullIfRaftKvError);
    return writer;
  }

  /**
   * Like `acquireWriteAccess`, but for an operator's command, which may race with a running agent. The command reads
   * who the current writer is, and then registers as its successor. That fails if the agent reconnects and registers
   * between the two steps, in which case this method tries again.
   */
  static async acquireWriteAccessWithRetries(
    parts: StandbySyncDependencies,
    standby: StandbyClient,
  ): Promise<StandbyWriter> {
    for (let attempts = 1; ; attempts++) {
      const former = await standby.fetchStandbyStateOrFail();
      try {
        return await StandbyWriter.acquireWriteAccess(parts, standby, former);
      } catch (error) {
        if (
          attempts === MAX_ATTEMPTS_TO_GET_WRITE_ACCESS ||
          (await standby.fetchStandbyStateOrFail()).agent === former.agent
        )
          throw error;
      }
    }
  }

  /** The agent's progress. It can include unsaved updates, which the next write stores in the standby. */
  get notes(): Notes {
    return this.#notes;
  }

  get phase(): Phase {
    return this.#notes.phase;
  }

  /** The standby's state, as reported in the reply to this writer's latest write. */
  get state(): StandbyState {
    return requireDefined(this.#state, "a claim begins with a step");
  }

  /** An estimate of the standby's current wall-clock time, based on the time in its reply to the last write. */
  get standbyWallClockMs(): number {
    return Math.floor(this.#dependencies.clock.nowMs() + this.#standbyClockOffsetMs);
  }

  updateNotes(update: NotesUpdate): void {
    this.#notes = updatedNotes(this.#notes, update);
  }

  applyPhaseEvent(phaseEvent: StandbyPhaseEvent | undefined): void {
    if (phaseEvent) this.#notes = { ...this.#notes, phase: nextPhase(this.phase, phaseEvent) };
  }

  /**
   * Records that the source has reached this revision. If the standby lacks that revision, a takeover goes back from
   * the phase "sealed" (fully copied) to "fenced" (still copying).
   */
  recordSourceRevision(sourceRevision: Revision): void {
    if (sourceRevision > this.notes.progress.sourceRevision)
      this.updateNotes({ progress: { sourceRevision } });
    if (sourceRevision > this.state.revision) this.applyPhaseEvent({ kind: "changed" });
  }

  saveNotes(update: NotesUpdate = {}, phaseEvent?: StandbyPhaseEvent): Promise<void> {
    this.updateNotes(update);
    this.applyPhaseEvent(phaseEvent);
    return this.write({});
  }

  /** Rejects with RaftKvError if the standby has no free space, so that no data is fetched from the source in vain. */
  async requireFreeSpaceByTestWrite(): Promise<void> {
    try {
      await this.write({ items: encodeCopiedLease({ id: DUMMY_LEASE_ID_FOR_TEST_WRITE, ttlSeconds: 0 }) });
    } catch (error) {
      if (!hasErrorName(error, "noSpace")) throw error;
      const advice =
        'Raise its quota or free its disk. If the source has shrunk, run "raftkv follow run --reload"';
      throw new RaftKvError("failedPrecondition", `${raftKvErrorOrRethrow(error).message}. ${advice}`);
    }
  }

  /**
   * Sends one write to the standby, after all earlier writes have ended. The write also stores the agent's progress:
   * `outcome` updates the notes (notes.ts), and `phaseEvent` advances the phase (phase.ts). Both take effect only if
   * the write succeeds. Rejects with RaftKvError.
   */
  write(step: StandbyWrite, outcome: NotesUpdate = {}, phaseEvent?: StandbyPhaseEvent): Promise<void> {
    assert(
      (step.action === "load") === (phaseEvent?.kind === "loaded"),
      "a load and its phase are stored together",
    );
    assert(
      (step.action === "open") === (phaseEvent?.kind === "opened"),
      "an opening and its phase are stored together",
    );
    const taken = this.#writeQueueTail.then(() => this.#sendWrite(step, outcome, phaseEvent));
    this.#writeQueueTail = taken.catch((error: unknown) => (this.failure ??= raftKvErrorOrRethrow(error)));
    return taken;
  }

  /**
   * Splits encoded keys and leases into chunks of about `maxWriteBytes`, and uploads all but the last. The caller must
   * pass the result to `write`, which applies all chunks atomically. In the result, `items` is the last chunk, and
   * `parts` counts the uploaded chunks. Calls must not overlap.
   */
  async uploadInChunks(items: Iterable<Buffer>): Promise<Pick<StandbyUpdate, "items" | "parts">> {
    let [part, bytes, parts] = [[] as Buffer[], 0, 0];
    for (const item of items) {
      if (bytes >= this.#dependencies.maxWriteBytes) {
        await this.write({ action: "stage", items: Buffer.concat(part) });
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
  async saveNotesAndReleaseWriteAccess(
    update: NotesUpdate = {},
    phaseEvent: StandbyPhaseEvent = { kind: "loadGivenUp" },
  ): Promise<boolean> {
    this.#heartbeatConditionVariable.close();
    this.updateNotes(update);
    const saving = this.saveNotes({ agent: { hasReleasedWriteAccess: true } }, phaseEvent);
    this.#writeQueueTail = this.#writeQueueTail.then(() => this[Symbol.dispose]());
    return (await saving.catch(nullIfRaftKvError)) !== null;
  }

  [Symbol.dispose](): void {
    this.#heartbeatConditionVariable.close();
    this.failure ??= new RaftKvError("unavailable", "the command was interrupted");
  }

  async #sendWrite(
    step: StandbyWrite,
    outcome: NotesUpdate,
    phaseEvent: StandbyPhaseEvent | undefined,
  ): Promise<void> {
    if (this.failure !== null) throw this.failure;
    const { agentId, standby } = this;
    const { clock, retryTimeoutMs, source } = this.#dependencies;
    const phase = phaseEvent ? nextPhase(this.phase, phaseEvent) : this.phase;
    // `captureStateForSaving` marks the rate limiter's state as saved in the notes. Do not call it for a "claim", the
    // write that registers an agent, because the standby ignores the notes of that write.
    const cost = step.action === "claim" ? null : source.budget.captureStateForSaving();
    const stored = toStoredNotes({ ...updatedNotes(this.#notes, outcome), phase });
    const notes = codecOfNativeMessage("raft.StandbyNotes")
      .encode({ ...stored, cost, reportedMs: this.standbyWallClockMs })
      .toString("base64");
    const sequence = (this.#state?.sequence ?? 0) + 1;
    const request = {
      clusterId: standby.clusterId,
      step: encodeStandbyUpdate({ ...EMPTY_STANDBY_UPDATE, ...step, agent: agentId, sequence, notes }),
    };
    const applyingMs = TIMEOUT_PER_CHUNK_MS * (step.parts ?? 0);
    const timeoutMs =
      applyingMs + (step.items === undefined ? DEFAULT_MEMBER_CALL_TIMEOUT_MS : BULK_DATA_CALL_TIMEOUT_MS);
    const { state } = await standby.withMemberConnection(
      (link) => link.call(STANDBY_WRITE_RPC, request, timeoutMs),
      retryTimeoutMs + applyingMs,
    );
    if (state?.agent !== agentId)
      throw new RaftKvError("failedPrecondition", "another agent has claimed the standby");
    this.#state = state;
    this.#standbyClockOffsetMs = state.timeMs - clock.nowMs();
    this.updateNotes(outcome);
    this.applyPhaseEvent(phaseEvent);
  }

  async #sendHeartbeats(): Promise<void> {
    for (;;) {
      const { sequence } = this.state;
      await this.#heartbeatConditionVariable.pause(AGENT_HEARTBEAT_INTERVAL_MS);
      if (this.#heartbeatConditionVariable.isClosed()) return;
      if (sequence === this.state.sequence) await this.saveNotes();
    }
  }
}

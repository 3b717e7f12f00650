/** The right to change a standby. It ends with the next claim, and with the first step that fails: that one may still arrive. */
import { Condition } from "../backup/agent/condition.ts";
import { defined } from "../base/assert.ts";
import { expectedError, nullIfExpected, RaftKvError } from "../base/errors.ts";
import { EMPTY_STEP, encodeStep, type StandbyStep } from "../engine/kv/standby/standby-step.ts";
import { codecOf } from "../net/wire/definition.ts";
import type { StandbyNotes, StandbyState } from "../net/wire/wire.ts";
import { rpc } from "../sdk/rpcs.ts";
import { CALL_MS, LONG_CALL_MS } from "./link.ts";
import type { FollowParts } from "./parts.ts";
import type { StandbyClient } from "./standby-client.ts";

const TAKE_STEP = rpc("raft.Standby", "TakeStep");
const REPORT_MS = 1000;
/** While the members apply staged parts, they answer no other step. */
const MS_PER_PART = 1000;

type Step = Partial<Omit<StandbyStep, "agent" | "sequence" | "notes">>;
type Notes = Partial<StandbyNotes>;

export function notesOf(state: StandbyState | null): StandbyNotes {
  return state?.notes ?? codecOf("raft.StandbyNotes").decode(Buffer.alloc(0));
}

export class Claim implements Disposable {
  readonly standby: StandbyClient;
  readonly agent: number;
  /** The next step saves them. */
  notes: StandbyNotes = notesOf(null);
  /** Why the claim has ended; null: it holds. */
  failure: RaftKvError | null = null;
  readonly #parts: FollowParts;
  readonly #reports: Condition;
  #state: StandbyState | null = null;
  /** What the standby's time of day is ahead of the clock. */
  #offsetMs = 0;
  #lastStep: Promise<unknown> = Promise.resolve();

  private constructor(parts: FollowParts, standby: StandbyClient) {
    this.#parts = parts;
    this.standby = standby;
    this.agent = parts.newAgentId();
    this.#reports = new Condition(parts.clock);
  }

  /** Takes the standby from the agent of `former`, and reports every second from then on. Rejects with RaftKvError. */
  static async take(
    parts: FollowParts,
    standby: StandbyClient,
    former: StandbyState | null,
    notes: Notes = {},
  ): Promise<Claim> {
    const claim = new Claim(parts, standby);
    await claim.step({ action: "claim", formerAgent: former?.agent ?? 0 });
    claim.notes = notesOf(claim.state);
    await claim.save({ isIdle: false, isLoading: false, ...notes });
    void claim.#keepReporting().catch(nullIfExpected);
    return claim;
  }

  /** After the last step. */
  get state(): StandbyState {
    return defined(this.#state, "a claim begins with a step");
  }

  /** The standby's time of day. */
  get timeMs(): number {
    return Math.floor(this.#parts.clock.nowMs() + this.#offsetMs);
  }

  note(notes: Notes): void {
    this.notes = { ...this.notes, ...notes };
  }

  save(notes: Notes = {}): Promise<void> {
    this.note(notes);
    return this.step({});
  }

  /** Takes a step after those before. `outcome` is noted together with it. Rejects with RaftKvError. */
  step(step: Step, outcome: Notes = {}): Promise<void> {
    const taken = this.#lastStep.then(() => this.#take(step, outcome));
    this.#lastStep = taken.catch((error: unknown) => (this.failure ??= expectedError(error)));
    return taken;
  }

  /** Stages what does not fit into one step. Resolves to the fields of the step that applies all. One caller at a time. */
  async stage(items: Iterable<Buffer>): Promise<Pick<StandbyStep, "items" | "parts">> {
    let [part, bytes, parts] = [[] as Buffer[], 0, 0];
    for (const item of items) {
      if (bytes >= this.#parts.stepBytes) {
        await this.step({ action: "stage", items: Buffer.concat(part) });
        [part, bytes, parts] = [[], 0, parts + 1];
      }
      part.push(item);
      bytes += item.length;
    }
    return { items: Buffer.concat(part), parts };
  }

  /** Lets another agent step in at once. Resolves to whether the notes were saved. */
  async release(notes: Notes = {}): Promise<boolean> {
    this.#reports.end();
    const saving = this.save({ ...notes, isIdle: true, isLoading: false });
    this.#lastStep = this.#lastStep.then(() => this[Symbol.dispose]());
    return (await saving.catch(nullIfExpected)) !== null;
  }

  [Symbol.dispose](): void {
    this.#reports.end();
    this.failure ??= new RaftKvError("unavailable", "the command was interrupted");
  }

  async #take(step: Step, outcome: Notes): Promise<void> {
    if (this.failure !== null) throw this.failure;
    const { agent, standby } = this;
    const { clock, patienceMs } = this.#parts;
    const notes = codecOf("raft.StandbyNotes")
      .encode({ ...this.notes, ...outcome, reportedMs: this.timeMs })
      .toString("base64");
    const sequence = (this.#state?.sequence ?? 0) + 1;
    const request = {
      clusterId: standby.clusterId,
      step: encodeStep({ ...EMPTY_STEP, ...step, agent, sequence, notes }),
    };
    const applyingMs = MS_PER_PART * (step.parts ?? 0);
    const timeoutMs = applyingMs + (step.items === undefined ? CALL_MS : LONG_CALL_MS);
    const { state } = await standby.atMember(
      (link) => link.call(TAKE_STEP, request, timeoutMs),
      patienceMs + applyingMs,
    );
    if (state?.agent !== agent)
      throw new RaftKvError("failedPrecondition", "another agent has claimed the standby");
    this.#state = state;
    this.#offsetMs = state.timeMs - clock.nowMs();
    this.note(outcome);
  }

  async #keepReporting(): Promise<void> {
    for (;;) {
      const { sequence } = this.state;
      await this.#reports.pause(REPORT_MS);
      if (this.#reports.hasEnded()) return;
      if (sequence === this.state.sequence) await this.save();
    }
  }
}

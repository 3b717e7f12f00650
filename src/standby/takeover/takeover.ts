/**
 * Moves the writes from the source to its standby. Each phase is saved in the standby's notes, so the command can be repeated:
 *
 *   1. Take the claim, catch up, and enter the phase "fenced".
 *   2. Raise the fence. Copy the last revisions, leases and users, and enter "sealed".
 *   3. Watch that the source stays as it is, until all its members are stopped.
 *   4. Open the standby. An abort takes the claim first, so only one of the two succeeds.
 */
import { Condition } from "../../backup/agent/condition.ts";
import { expectedError, RaftKvError, nullIfExpected } from "../../base/errors.ts";
import { pause } from "../../base/clock.ts";
import type { StandbyState } from "../../net/wire/wire.ts";
import { countKeys, latestRevision, refusal } from "../rpc/calls.ts";
import { Claim } from "../claim.ts";
import { Comparison } from "../comparison.ts";
import { continuationOf } from "../continuation.ts";
import { fenceOf, hasOnlyFence, setFence, refusesWrites, FENCE_IS_OFF } from "../rpc/fence.ts";
import { correctLeases, sourceLeases } from "../leases.ts";
import { isPassing, type Link } from "../rpc/link.ts";
import type { FollowParts } from "../parts.ts";
import { isTakingOver, phaseOf } from "../phase.ts";
import { Session } from "../session.ts";
import { connectSource, requireSource, sourceSideOf } from "../source.ts";
import type { StandbyClient } from "../standby-client.ts";
import { compare } from "../upkeep.ts";
import { doubtUsers, endFence, FROZEN_USERS, lacksUsers } from "../users.ts";
import { answering } from "./exits.ts";
import {
  behind,
  CATCH_UP_MS,
  hasChanged,
  hasNewMember,
  planTakeover,
  planWhenOpen,
  POLL_MS,
  requireIntact,
  type Plan,
} from "./plan.ts";
import { DOUBTS, RESTART_MS, StopCheck, survey } from "./stop-check.ts";

/** An agent that has seen the fence lifted records that in the standby within this time. */
const OTHERS_MS = 1500;
/**
 * How long the fence may go unchecked while a majority of the source may run. An election or a restart takes less. If
 * no member can be reached, no unchecked time is tolerated.
 */
const UNSEEN_MS = 15_000;

type Ask = Parameters<Plan["run"]>[1];

export class Takeover implements Disposable {
  readonly #parts: FollowParts;
  readonly #standby: StandbyClient;
  readonly #stops: StopCheck;
  readonly #condition: Condition;
  #source: Link | null = null;
  #tell: (line: string) => void = () => {};
  /** Whether this command has raised the fence, or seen it at the source. */
  #wasFenced = false;
  /** Whether the operator has been told to stop the source. */
  #hasAsked = false;
  /** For how long a majority may have served since the fence was last seen. */
  #unseenMs = 0;

  /** `stopped` has the names or ids of the members that the operator has declared stopped with --stopped. */
  constructor(parts: FollowParts, standby: StandbyClient, stopped: readonly string[]) {
    this.#parts = parts;
    this.#standby = standby;
    this.#stops = new StopCheck(parts, stopped);
    this.#condition = new Condition(parts.clock);
  }

  /** Resolves to the plan for the operator to confirm. Rejects with RaftKvError if the standby must not take over. */
  async plan(): Promise<Plan> {
    const [parts, standby] = [this.#parts, this.#standby];
    const state = await standby.require();
    if (state.isOpen) return planWhenOpen(parts, state);
    const { lines, hasSource } = await planTakeover({ parts, standby, stops: this.#stops }, state);
    return { lines, run: (tell, ask) => this.#run(tell, ask, hasSource) };
  }

  [Symbol.dispose](): void {
    this.#condition.end();
    this.#source?.[Symbol.dispose]();
  }

  async #run(tell: (line: string) => void, ask: Ask, hasSource: boolean): Promise<string> {
    this.#tell = this.#stops.tell = tell;
    if (!hasSource) await this.#pause(OTHERS_MS);
    const state = await this.#standby.require();
    if (state.isOpen) return (await planWhenOpen(this.#parts, state)).run(tell);
    requireIntact(state);
    if (!hasSource && phaseOf(state).name !== "sealed")
      throw refusal("the source has changed or lost its fence before it stopped: start it again");
    using claim = await Claim.seize(this.#parts, this.#standby);
    this.#hasAsked = !hasSource && claim.phase.name === "sealed";
    const tasks = [this.#keepSealed(claim), this.#untilStopped(claim, ask)];
    try {
      await Promise.race(tasks).finally(() => this[Symbol.dispose]());
      await Promise.allSettled(tasks);
      if (claim.phase.name !== "sealed")
        throw refusal("the source has changed just before it stopped: start it again");
      if (this.#unseenMs > UNSEEN_MS)
        throw refusal("the source was out of sight before it stopped, so somebody may have lifted its fence");
      await claim.step(
        { action: "open", revision: claim.state.revision },
        { agent: { fault: "" } },
        { kind: "opened", isSourceLost: false },
      );
    } catch (error) {
      await this.#requireOpenedByOther(claim, expectedError(error));
    }
    return `The standby has taken over at revision ${claim.state.revision}. Never start the source again.`;
  }

  async #requireOpenedByOther(claim: Claim, { code, message }: RaftKvError): Promise<void> {
    await claim.release();
    if (claim.failure?.code === "failedPrecondition") {
      const { clock } = this.#parts;
      const read = (): Promise<StandbyState | null> => this.#standby.require().catch(nullIfExpected);
      let now = await read();
      // A second command with --stopped may have taken the claim. Give it time to open the standby, since it may be
      // waiting for the source's streams to end.
      for (
        const endMs = clock.nowMs() + RESTART_MS;
        now !== null && phaseOf(now).name === "sealed" && clock.nowMs() < endMs;
      )
        now = await pause(clock, POLL_MS).then(read);
      if (now?.isOpen === true) return;
      if (now !== null && now.agent !== claim.agent)
        throw refusal(
          "the takeover was aborted, or another command has taken its place: do not stop the source. Unless --abort has succeeded, it may still be fenced",
        );
    }
    const advice = isTakingOver(claim.phase)
      ? "The source may be fenced: repeat the command, or use --abort"
      : "The source is not fenced for this standby";
    throw new RaftKvError(code, `${message}. ${advice}`);
  }

  async #keepSealed(claim: Claim): Promise<never> {
    const parts = this.#parts;
    const { clock, patienceMs } = parts;
    for (let endMs = clock.nowMs() + patienceMs; ; await this.#pause()) {
      try {
        using source = (this.#source = await connectSource(
          sourceSideOf(parts, claim.state),
          clock,
          this.#condition,
        ));
        await this.#requireContinuation(source, claim);
        const running = new Session({ parts, source, claim }).run(
          async () => {},
          (session) => this.#seal(session),
        );
        await running.finally(() => (endMs = clock.nowMs() + patienceMs));
      } catch (error) {
        const isExpected = this.#hasAsked || clock.nowMs() < endMs;
        if (!isPassing(error) || claim.failure !== null || !isExpected) throw error;
      }
    }
  }

  async #requireContinuation(source: Link, claim: Claim): Promise<void> {
    await requireSource(this.#parts, source, claim.state);
    if ((await latestRevision(source)) !== claim.state.revision) await this.#unseal(claim);
    if (claim.phase.name === "sealed" && this.#wasFenced) return;
    const verdict = await continuationOf(source, claim);
    if (verdict === "continued") return claim.observe({ kind: "continued" });
    await this.#unseal(claim);
    throw refusal(
      `the standby ${verdict === "compacted" ? "is behind" : "differs from"} the source: see "raftkv follow status"`,
    );
  }

  async #seal(session: Session): Promise<never> {
    const { source, claim } = session;
    const fence = fenceOf(this.#standby.clusterId);
    for (let isFirst = !this.#wasFenced; ; isFirst = false) {
      const atMs = claim.timeMs;
      if (!(await hasOnlyFence(source, fence))) {
        await this.#unseal(claim);
        await this.#raiseFence(session, fence);
        continue;
      }
      this.#wasFenced = true;
      if (!(await refusesWrites(source))) {
        await this.#unseal(claim);
        throw refusal(FENCE_IS_OFF);
      }
      if (await hasChanged(session)) await this.#unseal(claim);
      // The first round always copies, because the fence may have been lifted for a while before this command began.
      if (isFirst || claim.phase.name !== "sealed") await this.#copyRest(session, fence);
      else claim.observe({ kind: "copied", atMs });
      this.#unseenMs = 0;
      if (claim.phase.name === "sealed") this.#askToStop(claim);
      await session.pause(POLL_MS);
    }
  }

  /** Fences the source. All slow work is done first, because clients cannot write once the source is fenced. */
  async #raiseFence(session: Session, fence: bigint): Promise<void> {
    const { parts, source, claim } = session;
    await endFence(session);
    if (this.#wasFenced)
      throw refusal("somebody has lifted the fence, so the takeover has ended: do not stop the source");
    if (claim.notes.comparison.equalMs === 0) await compare(session);
    requireIntact(claim.state);
    doubtUsers(session);
    await session.copyUsers("final");
    const members = await survey(parts, source, []);
    const revision = await session.sourceRevision();
    if (!(await session.reaches(revision, CATCH_UP_MS))) throw behind(claim.state.revision, revision);
    // Check the users once more: after fencing, a legitimate change cannot be told from one that bypassed permission
    // checks.
    if (await lacksUsers(session)) await session.copyUsers("final");
    await claim.save({ source: { members } }, { kind: "fencing" });
    await setFence(source, fence, true);
    this.#wasFenced = true;
    this.#tell("The source is fenced.");
  }

  async #copyRest(session: Session, fence: bigint): Promise<void> {
    const { parts, source, claim } = session;
    claim.observe({ kind: "fencing" });
    const revision = await session.sourceRevision();
    await session.reaches(revision);
    const leases = await sourceLeases(source, new Map());
    const hasLeases =
      (await correctLeases(source, claim, leases)) || (await correctLeases(source, claim, leases));
    await session.copyUsers("final");
    if (await hasNewMember(session))
      claim.note({ source: { members: await survey(parts, source, claim.notes.source.members) } });
    const isEqual =
      hasLeases &&
      (await countKeys(source, revision)) === (await countKeys(this.#standby, revision)) &&
      (await new Comparison(source, this.#standby).isEqual(revision, "first"));
    const isStill = (await hasOnlyFence(source, fence)) && !(await hasChanged(session));
    if (!isStill || session.received > revision) return this.#unseal(claim);
    if (isEqual) await claim.save({}, { kind: "copied", atMs: claim.timeMs });
    else await claim.save({ comparison: { differentRevision: revision } }, { kind: "changed" });
    requireIntact(claim.state);
  }

  async #unseal(claim: Claim): Promise<void> {
    if (this.#hasAsked) this.#tell("Wait: the source has changed, and must keep running.");
    this.#hasAsked = false;
    await claim.save({}, { kind: "changed" });
  }

  #askToStop({ state, notes }: Claim): void {
    if (this.#hasAsked) return;
    this.#hasAsked = true;
    if (notes.users.isFrozen) this.#tell(`Not copied: ${FROZEN_USERS}.`);
    this.#tell(
      `The standby has everything, up to revision ${state.revision}. Stop every member of the source now, so that it stays stopped.`,
    );
  }

  async #untilStopped(claim: Claim, ask: Ask): Promise<void> {
    const { clock, source } = this.#parts;
    for (let [told, hasOffered] = ["", false]; ;) {
      const startMs = clock.nowMs();
      await this.#pause();
      if (claim.failure !== null) throw claim.failure;
      if (!this.#hasAsked) continue;
      const { members } = claim.notes.source;
      const doubts = await this.#stops.doubts(members);
      const mayServe = doubts.filter((doubt) => doubt === "runs" || doubt === "unseen");
      if (2 * mayServe.length > members.length)
        this.#unseenMs += doubts.includes("runs") ? clock.nowMs() - startMs : Infinity;
      let texts = doubts.flatMap((doubt, at) =>
        doubt === null ? [] : `${members[at]?.name} ${DOUBTS[doubt]}`,
      );
      if (texts.length === 0)
        texts = (await answering(this.#parts, this.#standby, source.addresses)).map(
          (address) => `${address} still answers`,
        );
      if (texts.length === 0 && members === claim.notes.source.members) return;
      if (texts.join("; ") !== told) this.#tell(`Waiting: ${(told = texts.join("; "))}.`);
      if (hasOffered || !doubts.includes("recent") || doubts.some((doubt) => doubt && doubt !== "recent"))
        continue;
      hasOffered = true;
      void this.#offerConfirmation(claim, ask);
    }
  }

  async #offerConfirmation({ notes }: Claim, ask: Ask): Promise<void> {
    const wait = `The standby opens when the source has been down for ${RESTART_MS / 1000} s.`;
    const names = notes.source.members.map(({ name }) => name).join();
    if (ask === undefined)
      this.#tell(`${wait} If nothing can restart it, a second command with --stopped ${names} opens it now.`);
    else if (await ask(`${wait} Open it now, because nothing can restart the source?`)) this.#stops.confirm();
  }

  async #pause(ms: number = POLL_MS): Promise<void> {
    await this.#condition.pause(ms);
    if (this.#condition.hasEnded()) throw new RaftKvError("unavailable", "the takeover was interrupted");
  }
}

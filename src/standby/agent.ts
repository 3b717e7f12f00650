/**
 * Keeps a standby up to date. It only reads from the source, and has no state of its own: the standby's notes say where to continue.
 * Of several agents, one has the claim, and the others wait until it falls silent.
 */
import { Condition } from "../backup/agent/condition.ts";
import { FailureLog } from "../backup/agent/failure-log.ts";
import { expectedError, RaftKvError } from "../base/errors.ts";
import { REFUSALS } from "../net/wire/etcd-errors.ts";
import type { StandbyState } from "../net/wire/wire.ts";
import { latestRevision, STATUS_CALL } from "./calls.ts";
import { Claim, notesOf } from "./claim.ts";
import { continuationOf } from "./continuation.ts";
import { hasText, isPassing, type Link } from "./link.ts";
import { keptData, load } from "./loading.ts";
import type { FollowParts } from "./parts.ts";
import { Session } from "./session.ts";
import { connectSource } from "./source.ts";
import { StandbyClient } from "./standby-client.ts";
import { keepComparing, keepLeases, keepUsers, REST_FACTOR, keepMembers } from "./upkeep.ts";
import { fenceOf } from "./takeover/fence.ts";
import { requireNoCopy } from "./takeover/plan.ts";
import { proveUsers, hasLostOnlyUsers } from "./users.ts";
import { FenceWatch } from "./takeover/fence-watch.ts";

const POLL_MS = 250;
/** After so long without a step, another agent takes the claim. A takeover gets more time. */
const SILENCE_MS = 3000;
const TAKEOVER_SILENCE_MS = 15_000;
const STOP_MS = 1000;

export class Agent {
  readonly #parts: FollowParts;
  readonly #standby: StandbyClient;
  readonly #condition: Condition;
  readonly #failures: FailureLog;
  readonly #fence = new FenceWatch();
  #claim: Claim | null = null;
  #source: Link | null = null;

  /** A load that was refused is not tried again before this time. */
  #restUntilMs = -Infinity;

  constructor(parts: FollowParts) {
    this.#parts = parts;
    this.#standby = new StandbyClient(parts);
    this.#condition = new Condition(parts.clock);
    this.#failures = new FailureLog(parts.clock, parts.log, "follow the source");
  }

  /** Makes the cluster a standby, unless it is one. Rejects with RaftKvError if the command looks mistaken. */
  async begin(): Promise<void> {
    const parts = this.#parts;
    const { state } = await this.#standby.read();
    if (state?.isOpen === true) throw notEmpty("has taken over, and is no standby any more");
    using source = await connectSource(parts.source, parts.clock).catch((error: unknown) => {
      if (isPassing(error) && this.#hasKnownAddress(state)) return null;
      throw error;
    });
    if (source === null) return;
    const { header } = await this.#standby.call(STATUS_CALL, {});
    if (header?.cluster_id.toString(16) === source.clusterId && state === null)
      throw new RaftKvError("invalidArgument", "the source and the standby are the same cluster");
    if (state !== null && source.clusterId !== notesOf(state).sourceClusterId)
      await this.#requireOnlySource(source, state);
    if (state !== null) return;
    try {
      const notes = { source: parts.source.addresses, sourceClusterId: source.clusterId };
      this.#claim = await Claim.take(parts, this.#standby, null, notes);
    } catch (error) {
      if (hasText(error, REFUSALS.notEmpty))
        throw notEmpty("is not empty: it has keys, a history, leases or users");
      // Another agent may have begun at the same time.
      if ((await this.#standby.read()).state === null) throw error;
    }
  }

  /** Resolves after `stop`, or when the standby has taken over. */
  async run(): Promise<void> {
    const { clock, log } = this.#parts;
    void this.#fence.run(this.#parts, fenceOf(this.#standby.clusterId), this.#condition);
    while (!this.#condition.hasEnded()) {
      try {
        const state = await this.#untilVacant();
        if (state.isOpen) break;
        await this.#follow(state);
      } catch (error) {
        if (this.#condition.hasEnded()) return;
        const restMs = Math.max(this.#failures.failed(error), this.#restUntilMs - clock.nowMs());
        // The standby must hear of a lifted fence before a takeover opens it.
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
    const releasing = this.#claim?.release({ fault: '"raftkv follow run" was stopped' });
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
      const { isIdle, isTakingOver, reportedMs, sealedMs } = notesOf(state);
      this.#fence.notes = notesOf(state);
      if (sealedMs === 0) this.#fence.isLifted = false;
      if (this.#fence.isLifted && !state.isOpen) {
        this.#claim = await Claim.take(this.#parts, this.#standby, state, {
          sealedMs: 0,
          isTakingOver: false,
        });
        continue;
      }
      if (state.isOpen || isIdle || state.agent === this.#claim?.agent) return state;

      const silenceMs = isTakingOver ? TAKEOVER_SILENCE_MS : SILENCE_MS;
      const step = `${state.agent} ${state.sequence}`;
      // The clocks may differ, and a slow standby may have held up the other agent, too.
      const isOverdue = state.timeMs - reportedMs > silenceMs && askedMs - seenMs > silenceMs / 2;
      if (step === seen && (isOverdue || askedMs - seenMs > silenceMs)) return state;
      if (seen === "") log.info("another agent has the standby; waiting until it falls silent");
      if (step !== seen || isSlow) [seen, seenMs] = [step, clock.nowMs()];
    }
  }

  /** Rejects with RaftKvError, which the standby then shows. */
  async #follow(state: StandbyState): Promise<void> {
    const parts = this.#parts;
    this.#claim?.[Symbol.dispose]();
    const claim = (this.#claim = await Claim.take(parts, this.#standby, state));
    try {
      using source = (this.#source = await connectSource(parts.source, parts.clock, this.#condition));
      await this.#align(source, claim);

      const session = new Session(parts, source, claim);
      parts.log.info("following the source", { member: source.address, revision: claim.state.revision });
      const untilUnfenced = async (): Promise<void> => {
        while (!this.#fence.isLifted) await session.pause(POLL_MS);
        await claim.release({ sealedMs: 0, isTakingOver: false });
      };
      await session.run(keepLeases, keepUsers, keepMembers, keepComparing, untilUnfenced, async () => {
        await session.pause(SILENCE_MS);
        this.#failures.succeeded();
        await session.pause(Infinity);
      });
    } catch (error) {
      const fault = expectedError(error).message;
      if (await claim.release({ fault })) throw error;
      const { state: now } = await this.#standby.read();
      if (now?.agent !== claim.agent) return;
      const { sourceRevision, sealedMs, hasParted, wasUnrelated } = claim.notes;
      // The source has given a key other numbers than the standby would.
      const difference = hasText(error, REFUSALS.misfit)
        ? { differentRevision: now.revision, differentMember: "" }
        : {};
      this.#claim = await Claim.take(parts, this.#standby, now);
      const seen =
        now.loads === claim.state.loads ? { sourceRevision, sealedMs, hasParted, wasUnrelated } : {};
      await this.#claim.release({ fault, ...seen, ...difference });
      throw error;
    }
  }

  /** Resolves when the source continues the standby. */
  async #align(source: Link, claim: Claim): Promise<void> {
    const parts = this.#parts;
    await requireNoCopy(parts, source, claim.state);
    if (claim.notes.sealedMs > 0 && (await latestRevision(source)) !== claim.state.revision)
      await claim.save({ sealedMs: 0 });
    const verdict = claim.state.loads === 0 ? "first" : await continuationOf(source, claim);
    if (verdict !== "first" && (await hasLostOnlyUsers(source, claim)))
      throw keptData("the source has come back empty");
    if (verdict === "continued") {
      claim.note({ source: parts.source.addresses, hasParted: false, wasUnrelated: false });
      // First, so that a right that has been revoked shows nothing of the missed revisions.
      return this.#restIfRefused(proveUsers(parts, source, claim));
    }
    await this.#requireOnlySource(source, claim.state);
    await claim.save({
      sealedMs: 0,
      isLoading: verdict === "first",
      hasParted: claim.notes.hasParted || verdict === "parted",
    });
    if (verdict === "different") {
      claim.note({ differentRevision: claim.state.revision, differentMember: source.address });
      throw keptData(`the source at ${source.address} has the same changes, but other keys`);
    }
    await this.#restIfRefused(load(parts, source, claim, verdict));
  }

  /** Each attempt costs the source a snapshot. */
  async #restIfRefused(attempt: Promise<void>): Promise<void> {
    const parts = this.#parts;
    const startMs = parts.clock.nowMs();
    await attempt.catch((error: unknown) => {
      const nowMs = parts.clock.nowMs();
      if (!isPassing(error))
        this.#restUntilMs = nowMs + Math.min(parts.compareEveryMs, REST_FACTOR * (nowMs - startMs));
      throw error;
    });
  }

  #hasKnownAddress(state: StandbyState | null): boolean {
    return notesOf(state).source.some((address) => this.#parts.source.addresses.includes(address));
  }

  /** A cluster that was restored for a drill has a common past with the standby, too. */
  async #requireOnlySource({ address }: Link, state: StandbyState): Promise<void> {
    const { source, advertised } = notesOf(state);
    if (advertised.includes(address)) return;
    if (this.#parts.source.addresses.some((each) => advertised.includes(each)))
      throw keptData(`${address} does not continue the standby, and is no known member of its source`);
    if (source.includes(address)) return;
    if (!(await Promise.all(source.map(this.#parts.probePort))).includes("open")) return;
    const why = `the standby follows the source at ${source.join(",")}, which still runs`;
    throw new RaftKvError(
      "failedPrecondition",
      `${why}: check SOURCE, or replace the standby's data with --reload`,
    );
  }
}

function notEmpty(what: string): RaftKvError {
  return new RaftKvError(
    "failedPrecondition",
    `the cluster at --address ${what}. Only a new cluster can become a standby`,
  );
}

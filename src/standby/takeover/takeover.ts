/**
 * Moves the writes from the source to its standby. Each stage is saved in the standby's notes, so the command can be repeated:
 *
 *   1. Take the claim, catch up, and note `isTakingOver`.
 *   2. Raise the fence. Copy the last revisions, leases and users, and note `sealedMs`.
 *   3. Watch that the source stays as it is, until all its members are stopped.
 *   4. Open the standby. An abort takes the claim first, so only one of the two succeeds.
 */
import { Condition } from "../../backup/agent/condition.ts";
import { expectedError, RaftKvError, nullIfExpected } from "../../base/errors.ts";
import type { SourceMember, StandbyNotes, StandbyState } from "../../net/wire/wire.ts";
import { latestRevision, STATUS_CALL } from "../calls.ts";
import { Claim, notesOf } from "../claim.ts";
import { lookEqual } from "../comparison.ts";
import { continuationOf } from "../continuation.ts";
import { correctLeases, sourceLeases } from "../leases.ts";
import { isPassing, type Link } from "../link.ts";
import type { FollowParts } from "../parts.ts";
import { Session } from "../session.ts";
import { connectSource } from "../source.ts";
import type { StandbyClient } from "../standby-client.ts";
import { compare } from "../upkeep.ts";
import { copyUsers, hidesPasswords, usersMarkOf, proveUsers } from "../users.ts";
import { fenceOf, hasOnlyFence, setFence, refusesWrites, FENCE_IS_OFF, alarmsOf } from "./fence.ts";
import { ALREADY_OPEN, refusal, requireItsSource, requireNoCopy, requireStandby, type Plan } from "./plan.ts";
import { advertisedMembers, answering, isObservable, StopCheck, survey } from "./source-members.ts";
import { timeText } from "../../backup/archive/coverage-text.ts";

/** A standby that needs longer for the source's present revision is behind. */
const CATCH_UP_MS = 3000;
const POLL_MS = 100;
/** Within this time after the standby's return, an agent that has seen a lifted fence says so. */
const OBJECTION_MS = 1500;

const STEPS = [
  '1. Fence the source. From then on it refuses writes, with the error "corrupt cluster".',
  "2. Copy its last revisions, leases and users. Change no users or members from now on.",
  "3. Wait until you have stopped all its members. Until then, --abort lifts the fence.",
  "4. Open the standby. That cannot be undone.",
];

export class Takeover implements Disposable {
  readonly #parts: FollowParts;
  readonly #standby: StandbyClient;
  readonly #stops: StopCheck;
  readonly #condition: Condition;
  #source: Link | null = null;
  #tell: (line: string) => void = () => {};
  /** Whether this run has seen its fence. */
  #wasFenced = false;
  /** Whether the operator knows that the source may be stopped. */
  #hasAsked = false;

  /** `stopped`: see StopCheck. */
  constructor(parts: FollowParts, standby: StandbyClient, stopped: readonly string[]) {
    this.#parts = parts;
    this.#standby = standby;
    this.#stops = new StopCheck(parts, stopped);
    this.#condition = new Condition(parts.clock);
  }

  /** Rejects with RaftKvError if the standby must not take over. */
  async plan(): Promise<Plan> {
    const parts = this.#parts;
    const state = await requireStandby(this.#standby);
    if (state.isOpen) return ALREADY_OPEN;
    requireIntact(state);
    const alarm = (await this.#standby.call(STATUS_CALL, {})).errors.find((text) => text.includes("alarm"));
    if (alarm !== undefined) throw refusal(`the standby would refuse writes: ${alarm}`);
    const found = await connectSource(parts.source, parts.clock).catch(expectedError);
    if (found instanceof RaftKvError) return this.#planWithoutSource(state, found);
    using source = found;
    requireItsSource(source, state);
    await requireFollowedAddress(parts, source, state);
    await requireNoCopy(parts, source, state);
    const fence = fenceOf(this.#standby.clusterId);
    const [isFenced, revision] = [(await alarmsOf(source)).includes(fence), await latestRevision(source)];
    const notes = notesOf(state);
    // A later attempt may find the source stopped, and must know of this.
    if (
      notes.sealedMs > 0 &&
      (!isFenced || revision !== state.revision || (await hasOtherUsersOrMembers(source, notes)))
    ) {
      const seen = {
        sealedMs: 0,
        isTakingOver: isFenced,
        sourceRevision: Math.max(revision, state.revision),
      };
      await (await Claim.take(parts, this.#standby, state, seen)).release();
    }
    await hasOnlyFence(source, fence);
    if (revision < state.revision)
      throw refusal(`the standby differs: the source has gone back to revision ${revision}`);
    // Behind its own fence, a takeover catches up by itself.
    if (!isFenced) await this.#requireRevision(revision);
    const { members: earlier, equalMs, usersMark } = notes;
    const members = await survey(parts, source, earlier);
    this.#stops.checkNames(members);
    const lines = [
      `The source has revision ${revision}${isFenced ? ", and is fenced already" : ", and so has the standby"}.`,
      equalMs > 0 ? `They were last proven equal at ${timeText(equalMs)}.` : "They will be compared first.",
      ...STEPS,
      ...members.map((member) => memberLine(member, this.#stops.isVouchedFor(member))),
      ...(hidesPasswords(usersMark)
        ? [
            "etcd 3.4 shows new passwords only in a snapshot, so step 2 downloads one. A later one is lost unnoticed.",
          ]
        : []),
    ];
    return { lines, run: (tell) => this.#run(tell, true) };
  }

  [Symbol.dispose](): void {
    this.#condition.end();
    this.#source?.[Symbol.dispose]();
  }

  async #planWithoutSource(state: StandbyState, error: RaftKvError): Promise<Plan> {
    const { sealedMs, members, advertised } = notesOf(state);
    if (error.code !== "unavailable") throw error;
    if (sealedMs === 0) {
      const isListening = (await Promise.all(advertised.map(this.#parts.probePort))).includes("open");
      const advice = isListening
        ? `Its members are at ${advertised.join(",")}`
        : "The standby may lack the last changes, so start the source again. If it is gone for good, use --source-is-lost";
      throw new RaftKvError(error.code, `${error.message}. ${advice}`);
    }
    this.#stops.checkNames(members);
    // A majority that runs could take writes unseen.
    if (2 * (await this.#stops.countRunning(members)) > members.length) throw error;
    const lines = [
      `The source does not answer. At ${timeText(sealedMs)} it was fenced, and the standby had all of it, up to revision ${state.revision}.`,
      "If somebody has lifted the fence since, writes may be missing: then start the source again first.",
      "The standby opens when all members of the source are known to be stopped. That cannot be undone.",
      ...members.map((member) => memberLine(member, this.#stops.isVouchedFor(member))),
    ];
    return { lines, run: (tell) => this.#run(tell, false) };
  }

  async #requireRevision(wanted: number): Promise<void> {
    const { clock } = this.#parts;
    for (const endMs = clock.nowMs() + CATCH_UP_MS; ; await this.#pause()) {
      const { revision } = await requireStandby(this.#standby);
      if (revision >= wanted) return;
      if (clock.nowMs() > endMs) throw behind(revision, wanted);
    }
  }

  async #run(tell: (line: string) => void, hasSource: boolean): Promise<string> {
    this.#tell = tell;
    if (!hasSource) await this.#pause(OBJECTION_MS);
    const state = await requireStandby(this.#standby);
    if (state.isOpen) return ALREADY_OPEN.run(tell);
    requireIntact(state);
    if (!hasSource && notesOf(state).sealedMs === 0)
      throw refusal("the source has changed or lost its fence before it stopped: start it again");
    using claim = await Claim.take(this.#parts, this.#standby, state);
    this.#hasAsked = !hasSource && claim.notes.sealedMs > 0;
    const tasks = [this.#keepSealed(claim), this.#untilStopped(claim)];
    try {
      await Promise.race(tasks).finally(() => this[Symbol.dispose]());
      await Promise.allSettled(tasks);
      if (claim.notes.sealedMs === 0)
        throw refusal("the source has changed just before it stopped: start it again");
      await claim.step(
        { action: "open", revision: claim.state.revision },
        { isTakingOver: false, fault: "" },
      );
    } catch (error) {
      const { code, message } = expectedError(error);
      await claim.release();
      const now =
        claim.failure?.code === "failedPrecondition"
          ? await requireStandby(this.#standby).catch(nullIfExpected)
          : null;
      if (now?.isOpen === true) return ALREADY_OPEN.run(tell);
      if (now !== null && now.agent !== claim.agent)
        throw refusal(
          "the takeover was aborted, or another command has taken its place: do not stop the source. Unless --abort has succeeded, it may still be fenced",
        );
      const advice = claim.notes.isTakingOver
        ? "The source may be fenced: repeat the command, or use --abort"
        : "The source is not fenced for this standby";
      throw new RaftKvError(code, `${message}. ${advice}`);
    }
    return `The standby has taken over at revision ${claim.state.revision}. Never start the source again.`;
  }

  async #keepSealed(claim: Claim): Promise<never> {
    const { clock, patienceMs, source: side } = this.#parts;
    for (let endMs = clock.nowMs() + patienceMs; ; await this.#pause()) {
      try {
        using source = (this.#source = await connectSource(
          { ...side, addresses: this.#addressesOf(claim) },
          clock,
          this.#condition,
        ));
        await this.#requireContinuation(source, claim);
        const running = new Session(this.#parts, source, claim).run((session) => this.#seal(session));
        await running.finally(() => (endMs = clock.nowMs() + patienceMs));
      } catch (error) {
        const isExpected = this.#hasAsked || clock.nowMs() < endMs;
        if (!isPassing(error) || claim.failure !== null || !isExpected) throw error;
      }
    }
  }

  #addressesOf({ notes }: Claim): readonly string[] {
    const own = this.#hasAsked ? notes.members.flatMap(({ clientAddresses }) => clientAddresses) : [];
    return [...new Set([...this.#parts.source.addresses, ...own])];
  }

  async #requireContinuation(source: Link, claim: Claim): Promise<void> {
    requireItsSource(source, claim.state);
    if ((await latestRevision(source)) !== claim.state.revision) await this.#unseal(claim);
    if (claim.notes.sealedMs > 0 && this.#wasFenced) return;
    const verdict = await continuationOf(source, claim);
    if (verdict === "continued") return;
    await this.#unseal(claim);
    throw refusal(
      `the standby ${verdict === "compacted" ? "is behind" : "differs from"} the source: see "raftkv follow status"`,
    );
  }

  async #seal(session: Session): Promise<never> {
    const { source, claim } = session;
    const fence = fenceOf(this.#standby.clusterId);
    for (let isFirst = !this.#wasFenced; ; isFirst = false) {
      const timeMs = claim.timeMs;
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
      // While no takeover ran, the fence may have been down.
      if (isFirst || claim.notes.sealedMs === 0) await this.#copyRest(session, fence);
      else claim.note({ sealedMs: timeMs });
      if (claim.notes.sealedMs > 0) this.#askToStop(claim);
      await session.pause(POLL_MS);
    }
  }

  /** Everything that can take long comes before the fence. */
  async #raiseFence(session: Session, fence: bigint): Promise<void> {
    const { parts, source, claim } = session;
    if (this.#wasFenced) {
      await claim.save({ isTakingOver: false });
      throw refusal("somebody has lifted the fence, so the takeover has ended: do not stop the source");
    }
    if (claim.notes.equalMs === 0) await compare(session);
    requireIntact(claim.state);
    await proveUsers(parts, source, claim);
    const members = await survey(parts, source, []);
    const revision = await session.sourceRevision();
    if (!(await session.reaches(revision, CATCH_UP_MS))) throw behind(claim.state.revision, revision);
    await claim.save({ isTakingOver: true, members });
    await setFence(source, fence, true);
    this.#wasFenced = true;
    this.#tell("The source is fenced.");
  }

  async #copyRest(session: Session, fence: bigint): Promise<void> {
    const { parts, source, claim } = session;
    claim.note({ isTakingOver: true });
    const revision = await session.sourceRevision();
    await session.reaches(revision);
    const leases = await sourceLeases(source, new Map());
    const hasLeases =
      (await correctLeases(source, claim, leases)) || (await correctLeases(source, claim, leases));
    await copyUsers(parts, source, claim, true);
    if (await hasNewMember(source, claim.notes))
      claim.note({ members: await survey(parts, source, claim.notes.members) });
    const isEqual = hasLeases && (await lookEqual(source, this.#standby, revision));
    const isStill = (await hasOnlyFence(source, fence)) && !(await hasChanged(session));
    if (!isStill || claim.notes.sourceRevision > revision) return this.#unseal(claim);
    await claim.save(isEqual ? { sealedMs: claim.timeMs } : { sealedMs: 0, differentRevision: revision });
    requireIntact(claim.state);
  }

  async #unseal(claim: Claim): Promise<void> {
    if (this.#hasAsked) this.#tell("Wait: the source has changed, and must keep running.");
    this.#hasAsked = false;
    await claim.save({ sealedMs: 0 });
  }

  #askToStop({ state }: Claim): void {
    if (this.#hasAsked) return;
    this.#hasAsked = true;
    this.#tell(
      `The standby has everything, up to revision ${state.revision}. Stop every member of the source now, so that it stays stopped.`,
    );
  }

  async #untilStopped(claim: Claim): Promise<void> {
    const ownId = (await this.#standby.call(STATUS_CALL, {})).header?.cluster_id.toString(16) ?? "";
    for (let told = ""; ; await this.#pause()) {
      if (claim.failure !== null) throw claim.failure;
      if (!this.#hasAsked) continue;
      const { members } = claim.notes;
      let doubts = await this.#stops.doubts(members);
      if (doubts.length === 0)
        doubts = (await answering(this.#parts, this.#parts.source.addresses, ownId)).map(
          (address) => `${address} still answers`,
        );
      // Members that are restarted in turn are each down for a moment.
      if (doubts.length === 0) doubts = await this.#pause().then(() => this.#stops.doubts(members));
      if (doubts.length === 0 && members === claim.notes.members) return;
      if (doubts.join("; ") !== told) this.#tell(`Waiting: ${(told = doubts.join("; "))}.`);
    }
  }

  async #pause(ms: number = POLL_MS): Promise<void> {
    await this.#condition.pause(ms);
    if (this.#condition.hasEnded()) throw new RaftKvError("unavailable", "the takeover was interrupted");
  }
}

async function hasChanged(session: Session): Promise<boolean> {
  const { source, claim } = session;
  if ((await session.sourceRevision()) !== claim.state.revision) return true;
  return hasOtherUsersOrMembers(source, claim.notes);
}

/** Resolves to whether the source has other users than the standby, or a member that the notes lack. The fence stops neither change. */
async function hasOtherUsersOrMembers(source: Link, notes: StandbyNotes): Promise<boolean> {
  return (await usersMarkOf(source)) !== notes.usersMark || hasNewMember(source, notes);
}

async function hasNewMember(source: Link, { members }: StandbyNotes): Promise<boolean> {
  return (await advertisedMembers(source)).some(({ id }) => !members.some((each) => each.id === id));
}

/** A copy of the source has its cluster id and its history. */
async function requireFollowedAddress(
  { probePort }: FollowParts,
  { address }: Link,
  state: StandbyState,
): Promise<void> {
  const { source, advertised } = notesOf(state);
  if (source.includes(address) || advertised.includes(address)) return;
  if ((await Promise.all(source.map(probePort))).includes("open"))
    throw refusal(
      `the standby follows the source at ${source.join(",")}, not at ${address}: give that as SOURCE`,
    );
}

function requireIntact(state: StandbyState): void {
  const { isLoading, differentRevision } = notesOf(state);
  if (state.loads === 0 || isLoading)
    throw refusal("the standby is behind: it has not finished loading a snapshot");
  if (differentRevision > 0)
    throw refusal(`the standby differs from the source at revision ${differentRevision}`);
}

function behind(own: number, source: number): RaftKvError {
  return refusal(
    `the standby is behind: it has revision ${own}, and the source ${source}. See "raftkv follow status"`,
  );
}

function memberLine(member: SourceMember, isVouchedFor: boolean): string {
  if (isVouchedFor)
    return `Member ${member.name} counts as stopped on your word, unless it accepts connections.`;
  const addresses = [...new Set([...member.clientAddresses, ...member.peerAddresses])].join(" and ");
  return isObservable(member)
    ? `Member ${member.name} counts as stopped when connections to ${addresses} are refused.`
    : `Member ${member.name} cannot be seen from here. When you have stopped it, repeat the command with --stopped ${member.name}.`;
}

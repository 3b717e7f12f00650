/**
 * Lets the revision jump when a running cluster may have given up writes (rule B2). A member is "rewound" if it has
 * started from a copy of its files, or from files that etcdutl has restored. It may then lack writes that it has
 * acknowledged, so its vote does not prove that a leader has them.
 *
 *   1. A member that has just found a copy takes no part in elections for a while, so that the others can elect a
 *      leader without it. It stops waiting once it knows that too few of them are intact.
 *   2. A rewound member says so in its votes. A leader that needed such a vote, or its own, appends a jump before any write.
 *   3. A member is intact again once it has caught up with a leader, including that leader's jump.
 *
 * While the cluster version allows no jump, the leader and its voters stay rewound, so that "upgrade finish" can still
 * cause one. Each gives that up at the end of its own wait, and the version does not rise by itself before that (rule V6).
 *
 * Example: of three voters, A is rewound. If B and C elect a leader, it has every committed entry, and the revisions
 * stay. If A and B elect one, an entry that only A and C had is lost, so the revision jumps.
 */
import { pause } from "../../../base/clock.ts";
import { MIN_VERSION_FOR_REVISION_JUMPS } from "../../kv/cluster-version.ts";
import type { Command } from "../../kv/commands/command.ts";
import type { Revision } from "../../kv/key-version.ts";
import { revisionAfterGivingUpWrites } from "../../kv/revision-jump.ts";
import { votersOf } from "../../raft/configuration.ts";
import type { MemberId, Term } from "../../raft/entry.ts";
import type { RequestVote } from "../../raft/message.ts";
import { hasMajority } from "../../raft/quorum.ts";
import type { ReadReadiness } from "../linearizable-reads.ts";
import type { NodeContext } from "../node-parts.ts";
import type { PeerReply } from "../peer-message.ts";
import type { CommandOutcome } from "../pending-proposals.ts";
import type { Transport } from "../transport.ts";

/** Long enough for members that were started together to elect a leader. Long links add these round trips. */
const WAIT_FOR_INTACT_VOTERS_MS = 3000;
const WAIT_FOR_INTACT_VOTERS_ROUND_TRIPS = 12;
const CATCH_UP_POLL_MS = 100;

const NO_VOTE = { kind: "requestVoteReply", term: 0, voteGranted: false } as const;

interface GivenUpWritesDependencies {
  readonly node: Pick<
    NodeContext,
    "raft" | "machine" | "clock" | "tickMs" | "raftOptions" | "rewound" | "fail"
  >;
  readonly nowEpochMs: () => number | null;
  readonly execute: (command: Command) => Promise<CommandOutcome>;
  readonly awaitLinearizableRead: () => Promise<ReadReadiness>;
  /** Whether the week has passed that began with this member's copy, or with its upgrade. */
  readonly isUpgradeWeekOver: () => boolean;
}

/** The votes that this member has got as a candidate. */
interface Election {
  readonly term: Term;
  readonly intactVoters: Set<MemberId>;
  hasRewoundVoter: boolean;
}

export class GivenUpWritesGuard {
  readonly #dependencies: GivenUpWritesDependencies;
  /** The other voters that were rewound when they last answered. */
  readonly #rewoundPeers = new Set<MemberId>();
  #isRewound: boolean;
  #hasMark: boolean;
  #waitsUntilMs: number;
  #election: Election = { term: 0, intactVoters: new Set(), hasRewoundVoter: false };
  #termOfOwnVote: Term = 0;
  /** The last term in which this member has led, and has appended its jump or needed none. */
  #settledTerm: Term = 0;
  #hasAppliedJump = false;
  #isStopped = false;

  constructor(dependencies: GivenUpWritesDependencies) {
    const { rewound } = dependencies.node;
    this.#dependencies = dependencies;
    this.#isRewound = rewound !== undefined;
    this.#hasMark = this.#isRewound;
    this.#waitsUntilMs = rewound?.waitsForIntactVoters === true ? Infinity : -Infinity;
  }

  start(): void {
    const { clock, fail } = this.#dependencies.node;
    this.#waitsUntilMs = Math.min(this.#waitsUntilMs, clock.nowMs() + WAIT_FOR_INTACT_VOTERS_MS);
    if (this.#isRewound) this.#removeMarkOnceCaughtUp().catch(fail);
  }

  stop(): void {
    this.#isStopped = true;
  }

  /** Whether this member is rewound, or would be after a restart. */
  get hasMark(): boolean {
    return this.#hasMark;
  }

  onJumpApplied(): void {
    this.#hasAppliedJump = true;
  }

  /** Answers a candidate with the result of `vote`, unless this member still waits for the intact voters. */
  answerCandidate(request: RequestVote, vote: () => Promise<PeerReply>): Promise<PeerReply> {
    if (!this.#isRewound) return vote();
    return (this.#isWaitingForIntactVoters ? Promise.resolve(NO_VOTE) : vote()).then((reply) => {
      if (reply.kind !== "requestVoteReply") return reply;
      if (reply.voteGranted && !request.preVote) this.#termOfOwnVote = request.term;
      return { ...reply, isRewound: true };
    });
  }

  /** Returns a transport that shows each vote to this guard before the Raft core gets it. */
  countingVotesOf(transport: Transport): Transport {
    const send: Transport["send"] = (to, request, settle) =>
      request.kind === "requestVote"
        ? transport.send(to, request, (reply) => settle(this.#countVote(to, request, reply)))
        : transport.send(to, request, settle);
    return { ...transport, send };
  }

  /** Records a voter's answer, and returns the answer that the Raft core may count. */
  #countVote(from: MemberId, { term, preVote }: RequestVote, reply: PeerReply | null): PeerReply | null {
    if (reply?.kind !== "requestVoteReply") return reply;
    if (reply.isRewound === true) this.#rewoundPeers.add(from);
    else this.#rewoundPeers.delete(from);
    if (!reply.voteGranted) return reply;
    if (this.#isWaitingForIntactVoters) return NO_VOTE;
    if (preVote || term < this.#election.term) return reply;
    if (term > this.#election.term)
      this.#election = { term, intactVoters: new Set(), hasRewoundVoter: false };
    if (reply.isRewound === true) this.#election.hasRewoundVoter = true;
    else this.#election.intactVoters.add(from);
    return reply;
  }

  /** Appends a jump if this leader owes one. The node calls this before each turn, and before each other proposal. */
  proposeJumpIfOwed(): void {
    if (!this.#mayOweJump || !this.#canJump) return;
    const { node, nowEpochMs } = this.#dependencies;
    const term = node.raft.currentTerm;
    this.#settledTerm = term;
    const revision = revisionAfterGivingUpWrites(node.machine, null, nowEpochMs() ?? 0);
    if (this.#isElectedByEnoughIntactVoters || revision === node.machine.revision) return;
    void this.#proposeJump(revision, term);
  }

  async #proposeJump(revision: Revision, term: Term): Promise<void> {
    const outcome = await this.#dependencies.execute({ kind: "jump", revision, request: null, routed: null });
    if (outcome.kind !== "done" && this.#settledTerm === term) this.#settledTerm = 0;
  }

  /** Whether this leader owes a jump that the cluster version does not allow yet. */
  get isJumpPostponed(): boolean {
    const { isStandby } = this.#dependencies.node.machine.clusterInfo;
    return this.#mayOweJump && !this.#canJump && !isStandby && !this.#isElectedByEnoughIntactVoters;
  }

  /**
   * Gives up a postponed jump, before the cluster version rises by itself. The copy is then a week old, and nobody may be
   * there to see the jump discard the history and stop a standby.
   */
  forgoPostponedJump(): void {
    if (!this.#canJump) this.#settledTerm = this.#dependencies.node.raft.currentTerm;
  }

  get #canJump(): boolean {
    return this.#dependencies.node.machine.clusterInfo.version >= MIN_VERSION_FOR_REVISION_JUMPS;
  }

  /** Whether this member leads with the vote of a rewound member, and has not drawn the consequence yet. */
  get #mayOweJump(): boolean {
    const { raft, raftOptions } = this.#dependencies.node;
    const hasRewoundVote = this.#isRewound || this.#votesOfCurrentTerm?.hasRewoundVoter === true;
    return hasRewoundVote && raft.leaderId === raftOptions.id && this.#settledTerm !== raft.currentTerm;
  }

  get #votesOfCurrentTerm(): Election | null {
    return this.#election.term === this.#dependencies.node.raft.currentTerm ? this.#election : null;
  }

  /** Whether each majority, and so each committed entry, has an intact member that has voted for this leader. */
  get #isElectedByEnoughIntactVoters(): boolean {
    const { id, configuration } = this.#dependencies.node.raft.status();
    const votes = this.#votesOfCurrentTerm;
    const isProvenIntact = (voter: MemberId): boolean =>
      voter === id ? !this.#isRewound : votes?.intactVoters.has(voter) === true;
    const voters = votersOf(configuration);
    return !hasMajority(voters, new Set(voters.filter((voter) => !isProvenIntact(voter))));
  }

  get #isWaitingForIntactVoters(): boolean {
    const { clock, tickMs, raft, raftOptions } = this.#dependencies.node;
    const travelMs = WAIT_FOR_INTACT_VOTERS_ROUND_TRIPS * raft.farthestVoterRoundTripTicks * tickMs;
    if (!this.#isRewound || clock.nowMs() >= this.#waitsUntilMs + travelMs) return false;
    const voters = votersOf(raft.status().configuration);
    // Of two voters, the other one cannot elect a leader alone.
    return voters.length > 2 && !hasMajority(voters, new Set([raftOptions.id, ...this.#rewoundPeers]));
  }

  async #removeMarkOnceCaughtUp(): Promise<void> {
    const { node, awaitLinearizableRead } = this.#dependencies;
    while (!this.#isStopped) {
      const isCaughtUp =
        this.#hasPassedStartOfTerm &&
        (await awaitLinearizableRead()).kind === "ready" &&
        this.#hasPassedStartOfTerm;
      if (isCaughtUp && !this.#isStopped) {
        this.#isRewound = false;
        await node.rewound?.removeMark(this.#hasAppliedJump);
        this.#hasMark = false;
        return;
      }
      await pause(node.clock, CATCH_UP_POLL_MS);
    }
  }

  /** Whether the leader may still append a jump because of this member's vote. */
  get #awaitsJump(): boolean {
    if (this.#canJump) return this.#mayOweJump;
    const { node, isUpgradeWeekOver } = this.#dependencies;
    return (this.#mayOweJump || this.#termOfOwnVote === node.raft.currentTerm) && !isUpgradeWeekOver();
  }

  /** Whether this member has applied the current leader's jump, if there is one. It follows the leader's no-op at once. */
  get #hasPassedStartOfTerm(): boolean {
    const { raft, machine } = this.#dependencies.node;
    const { leaderId, currentTerm, lastLogIndex } = raft.status();
    if (leaderId === null || this.#awaitsJump) return false;
    const { appliedIndex } = machine;
    return raft.termAt(appliedIndex === lastLogIndex ? appliedIndex : appliedIndex - 1) === currentTerm;
  }
}

/** Checks that servers campaign, step down and answer in time. The deadlines allow for the slowest clock. */
import { unreachable } from "../../../base/assert.ts";
import type { PeerRequest } from "../../../engine/node/peer-message.ts";
import { memberOf } from "../../../engine/raft/configuration.ts";
import type { MemberId, Term } from "../../../engine/raft/entry.ts";
import { majority } from "../../../engine/raft/quorum.ts";
import type { RaftStatus } from "../../../engine/raft/raft.ts";
import type { Timeline } from "../../world/timeline.ts";
import { describeConfiguration, type Configurations } from "./configurations.ts";
import { check } from "../violation.ts";

/** The longest election timeout, measured by a clock that runs 10 % slow. */
export const ELECTION_TIMEOUT_US = 300_000 * 1.1;
/** The slack added to each timeout: a few ticks of the server and a few turns of its event loop. */
const REACTION_SLACK_US = 200_000;
/** The time allowed for an immediate reaction: a few turns of the event loop. */
const IMMEDIATE_SLACK_US = 1000;

/** A running server, as these checks see it. */
export interface TimedServer {
  readonly id: MemberId;
  /** Whether snapshot chunks are queued. The Raft core has not yet seen them as contact with the leader. */
  readonly receivesSnapshot: boolean;
  /** Returns how many clients wait for an answer to a call that the server accepted as leader before `untilUs`. */
  pendingClients(untilUs: number): number;
  /** Returns the number of unanswered peer requests from before `untilUs` that need a disk write, for entries or a vote. */
  pendingWrites(untilUs: number): number;
}

interface ServerTimestamps {
  resumedUs: number;
  /** When the server's election timer was last reset, or the server was last unable to campaign. */
  contactUs: number;
  transferFailedUs: number;
  /** When the server was first seen not to lead; null while it leads. */
  lostLeadershipUs: number | null;
  leadership: { readonly term: Term; readonly sinceUs: number } | null;
  transferringSinceUs: number;
  removedSinceUs: number;
  /** When the disk was first seen to be full; null while it has space. */
  fullSinceUs: number | null;
  /** When each other server last responded to a request. */
  readonly respondedUs: Map<MemberId, number>;
}

export class Timeouts {
  readonly #timeline: Timeline;
  readonly #configurations: Configurations;
  readonly #servers = new Map<MemberId, ServerTimestamps>();

  constructor(timeline: Timeline, configurations: Configurations) {
    this.#timeline = timeline;
    this.#configurations = configurations;
  }

  started(id: MemberId): void {
    this.#timesOf(id).contactUs = this.#timeline.nowUs;
  }

  /** Server `id` runs again after a pause. */
  resumed(id: MemberId): void {
    const times = this.#timesOf(id);
    times.resumedUs = this.#timeline.nowUs;
    times.contactUs = this.#timeline.nowUs;
  }

  transferFailed(id: MemberId): void {
    this.#timesOf(id).transferFailedUs = this.#timeline.nowUs;
  }

  /** Counts a snapshot's installation as leader contact, because syncing and loading take time after the last chunk. */
  installed(id: MemberId): void {
    this.#timesOf(id).contactUs = this.#timeline.nowUs;
  }

  /** Server `id` got a response from `from`. */
  responded(id: MemberId, from: MemberId): void {
    this.#timesOf(id).respondedUs.set(from, this.#timeline.nowUs);
  }

  /** A server has handled a request. Returns whether that must have reset its election timer. */
  onRequest(request: PeerRequest, status: RaftStatus): boolean {
    const isReset = resetsElectionTimer(request, status);
    if (isReset) this.#timesOf(status.id).contactUs = this.#timeline.nowUs;
    return isReset;
  }

  /** Returns when the election timer of server `id` was last reset, usually by a message from the leader. */
  lastContactUs(id: MemberId): number {
    return this.#timesOf(id).contactUs;
  }

  /** Returns whether a majority of `voters` has responded to server `id`, a leader, within an election timeout. */
  reachesMajority(id: MemberId, voters: readonly MemberId[]): boolean {
    const { resumedUs, respondedUs } = this.#timesOf(id);
    const sinceUs = this.#timeline.nowUs - ELECTION_TIMEOUT_US - REACTION_SLACK_US;
    // Excuse a leader that has just resumed from a pause: it cannot know yet that its followers' responses are old.
    if (resumedUs > sinceUs) return true;
    const responding = voters.filter(
      (voter) => voter === id || (respondedUs.get(voter) ?? -Infinity) > sinceUs,
    );
    return responding.length >= majority(voters.length);
  }

  /** Checks a server's deadlines after each event. `abstains`: its durable state forbids it to take part in elections. */
  stepped(server: TimedServer, status: RaftStatus, abstains: boolean): void {
    const times = this.#timesOf(server.id);
    if (status.role === "leader") {
      times.lostLeadershipUs = null;
      this.#checkMajorityResponds(times, status);
      this.#checkGivesUpLeadership(times, status);
    } else {
      this.#checkAnswersClients(times, server);
    }
    if (status.diskFull) this.#checkAnswersWrites(times, server);
    else times.fullSinceUs = null;
    const mayStartElection =
      status.role === "follower" &&
      !status.diskFull &&
      !status.diskStalled &&
      !status.isGivingWay &&
      !abstains &&
      isVoter(status) &&
      !server.receivesSnapshot;
    if (mayStartElection) this.#checkStartsElection(times, server);
    else times.contactUs = this.#timeline.nowUs;
  }

  /** Checks that a leader steps down when no majority has responded for two election timeouts (rule E8). */
  #checkMajorityResponds(times: ServerTimestamps, { id, currentTerm: term }: RaftStatus): void {
    const { nowUs } = this.#timeline;
    if (times.leadership?.term !== term) times.leadership = { term, sinceUs: nowUs };
    const allowedUs = 2 * ELECTION_TIMEOUT_US + REACTION_SLACK_US;
    if (nowUs - Math.max(times.resumedUs, times.leadership.sinceUs) < allowedUs) return;
    const { configuration } = this.#configurations.latestOf(id);
    let voters = 0;
    let responding = 0;
    for (const member of configuration) {
      if (!member.voter) continue;
      voters += 1;
      const respondedUs = member.id === id ? nowUs : (times.respondedUs.get(member.id) ?? -Infinity);
      if (nowUs - respondedUs < allowedUs) responding += 1;
    }
    check("Leader without a majority steps down", responding >= majority(voters), () => {
      return `server ${id} still leads term ${term}, but only ${responding} voters of ${describeConfiguration(configuration)} responded lately`;
    });
  }

  /** Checks that a removed leader soon steps down (rule M4), and that a leadership transfer soon ends. */
  #checkGivesUpLeadership(times: ServerTimestamps, status: RaftStatus): void {
    const { id, transferTo, currentTerm, commitIndex } = status;
    const { nowUs } = this.#timeline;
    const isRemoved = !isVoter(status) && this.#configurations.latestOf(id).index <= commitIndex;
    const leadsSinceUs = times.leadership?.sinceUs ?? 0;
    times.transferringSinceUs =
      transferTo === null ? nowUs : Math.max(times.transferringSinceUs, leadsSinceUs);
    times.removedSinceUs = isRemoved ? Math.max(times.removedSinceUs, leadsSinceUs) : nowUs;
    const sinceUs = Math.min(times.transferringSinceUs, times.removedSinceUs);
    const waitsUs = nowUs - Math.max(sinceUs, times.resumedUs, times.transferFailedUs);
    check("Leadership transfer", waitsUs < ELECTION_TIMEOUT_US + REACTION_SLACK_US, () => {
      const why = isRemoved ? "was removed" : `transfers leadership to server ${transferTo}`;
      return `server ${id} ${why}, and still leads term ${currentTerm} after ${waitsUs / 1e3} ms`;
    });
  }

  /** Checks that a deposed leader answers all calls that it accepted as leader (rule C5). */
  #checkAnswersClients(times: ServerTimestamps, server: TimedServer): void {
    const { nowUs } = this.#timeline;
    times.lostLeadershipUs ??= nowUs;
    const pending = server.pendingClients(times.lostLeadershipUs);
    const sinceUs = nowUs - Math.max(times.lostLeadershipUs, times.resumedUs);
    check("Pending requests are answered", pending === 0 || sinceUs < IMMEDIATE_SLACK_US, () => {
      return `${pending} clients wait for server ${server.id}, which has not led for ${sinceUs / 1e3} ms`;
    });
  }

  /** Checks that a server with a full disk answers all pending writes, because space may never become free (rule P6). */
  #checkAnswersWrites(times: ServerTimestamps, server: TimedServer): void {
    const { nowUs } = this.#timeline;
    times.fullSinceUs ??= nowUs;
    const clients = server.pendingClients(0);
    const isNew = nowUs - Math.max(times.fullSinceUs, times.resumedUs) < IMMEDIATE_SLACK_US;
    const servers = isNew ? 0 : server.pendingWrites(nowUs - IMMEDIATE_SLACK_US);
    check("Pending requests are answered", clients + servers === 0, () => {
      return `${clients} clients and ${servers} requests of other servers wait for a write at server ${server.id}, whose disk is full`;
    });
  }

  /** Checks that a voter campaigns if it hears from no leader and grants no vote (rule E4). */
  #checkStartsElection({ contactUs }: ServerTimestamps, { id }: TimedServer): void {
    const silentUs = this.#timeline.nowUs - contactUs;
    check(
      "Follower without a leader starts an election",
      silentUs < ELECTION_TIMEOUT_US + REACTION_SLACK_US,
      () => `server ${id} has heard from no leader for ${silentUs / 1e3} ms and starts no election`,
    );
  }

  #timesOf(id: MemberId): ServerTimestamps {
    const known = this.#servers.get(id);
    if (known !== undefined) return known;
    const times: ServerTimestamps = {
      resumedUs: 0,
      contactUs: 0,
      transferFailedUs: 0,
      lostLeadershipUs: null,
      fullSinceUs: null,
      leadership: null,
      transferringSinceUs: 0,
      removedSinceUs: 0,
      respondedUs: new Map(),
    };
    this.#servers.set(id, times);
    return times;
  }
}

/** Returns whether the request is from the leader or was granted a vote. Only these reset the election timer. */
function resetsElectionTimer(request: PeerRequest, { currentTerm, votedFor, leaderId }: RaftStatus): boolean {
  switch (request.kind) {
    case "requestVote":
      return request.term === currentTerm && !request.preVote && request.candidateId === votedFor;
    case "appendEntries":
    case "snapshotChunk":
      return request.term === currentTerm && request.leaderId === leaderId;
    case "timeoutNow":
    case "readIndex":
    case "hashState":
    case "fetchValues":
    case "versions":
      return false;
    default:
      return unreachable(request);
  }
}

function isVoter({ id, configuration }: RaftStatus): boolean {
  return memberOf(configuration, id)?.voter === true;
}

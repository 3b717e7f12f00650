/**
 * The term poll lets a member that has forgotten votes or entries take part again without a leader, when all other
 * voters answer (rule P21). They answer
 * from their files, so those that wait for a rebuild count, too.
 *
 * Votes. A candidate saves its term before it asks for votes. So the member has voted, and followed a leader, only in terms that some voter
 * has saved. It takes the highest one, and gives no further vote in it. Its earlier process has ended, because this one holds the port.
 * The candidate may have lost its state file as well, so such a member also skips more terms than it can have forgotten (lost-state.ts).
 *
 * Entries. The member needs a bound for what it may have acknowledged. Below that bound it neither campaigns nor votes (rule P17).
 *   a lost state file   The mark of the log's end is the bound, as at any start.
 *   a copy              The original has gone on. Each entry that it has helped to commit is also at another voter, unless that is a copy,
 *                       too. So the bound is the most complete log that any voter has, or knows that it has lost.
 *
 * For example, a copy ends at entry 90 in term 4, and the other voters report terms 5 and 6 and logs up to 100 and 120.
 * It takes term 6, and its bound is entry 120. An ordinary election follows. A log that reaches all bounds gets every
 * vote. A log that lacks a committed entry gets no majority, because
 * each majority has a member whose log or bound includes the entry (Raft §5.4.1).
 */
import type { Configuration } from "../../../engine/raft/configuration.ts";
import type { Term, MemberId } from "../../../engine/raft/entry.ts";
import { majority } from "../../../engine/raft/quorum.ts";
import { LOG_ORIGIN, type SnapshotPosition } from "../../../engine/raft/snapshot-position.ts";
import type { NewServer } from "./new-server.ts";
import type { ServerStatus } from "../../../../proto/raft.ts";
import { type SurveyAnswer, surveyPeers } from "../facts/survey.ts";
import { peersWithData } from "../model/facts.ts";
import { laterPosition } from "../../../engine/storage/rebuild/log-end.ts";

const ANSWER_TIMEOUT_MS = 2000;
/**
 * The minimum uptime for a voter to count towards a running majority. If it has only just started, the unreachable
 * voters may be starting too, and are worth waiting for.
 */
const MIN_VOTER_UPTIME_MS = 1000;

export interface TermPoll {
  /** The other voters that have not answered. */
  readonly unreachableVoters: Configuration;
  readonly hasLeader: boolean;
  readonly highestTerm: Term;
  /**
   * The highest log position that any other voter has, or had before it lost entries; null unless all of them have
   * reported one.
   */
  readonly highestLogPosition: SnapshotPosition | null;
  /** The highest log position among the responding voters; null unless the running voters and this member form a majority. */
  readonly highestPositionInMajority: SnapshotPosition | null;
}

interface Answer extends Pick<TermPoll, "highestLogPosition"> {
  readonly term: Term;
  /** The voter's status; null if the voter is not serving yet. */
  readonly status: ServerStatus | null;
}

/** Asks the voters in `configuration`, and all voters that those name. */
export async function pollTerms(
  server: NewServer,
  clusterId: string,
  configuration: Configuration,
): Promise<TermPoll> {
  const query = { members: configuration, clusterId, ownId: server.id, timeoutMs: ANSWER_TIMEOUT_MS };
  const peers = await surveyPeers(server, { ...query, detailLevel: "votes" });
  const listed = peersWithData(peers).flatMap((peer) => (peer.clusterId === clusterId ? peer.members : []));
  const others = [...listed, ...configuration].filter(({ id, voter }) => voter && id !== server.id);
  const voters = [...new Map(others.map((member) => [member.id, member])).values()];
  const answers = voters.flatMap(({ id }) => findVoterAnswer(peers, clusterId, id) ?? []);
  const absent = voters.filter(({ id }) => findVoterAnswer(peers, clusterId, id) === null);
  const bounds = answers.flatMap(({ highestLogPosition }) => highestLogPosition ?? []);
  const latest = bounds.reduce(laterPosition, LOG_ORIGIN);
  const voting = answers.filter(
    ({ status, highestLogPosition }) => isVoting(status) && highestLogPosition !== null,
  );
  return {
    unreachableVoters: absent.toSorted((a, b) => a.id - b.id),
    hasLeader: answers.some(({ status }) => status?.role === "leader"),
    highestTerm: Math.max(0, ...answers.map(({ term }) => term), ...bounds.map(({ term }) => term)),
    highestLogPosition: bounds.length === voters.length ? latest : null,
    highestPositionInMajority: voting.length + 1 >= majority(voters.length + 1) ? latest : null,
  };
}

/** Returns the term and log position that voter `id` has reported; null if it has not supplied its state file. */
function findVoterAnswer(peers: readonly SurveyAnswer[], clusterId: string, id: MemberId): Answer | null {
  const peer = peers.find(
    ({ saved }) => saved?.state.identity.serverId === id && saved.state.identity.clusterId === clusterId,
  );
  if (peer?.saved === undefined) return null;
  const status = peer.status?.id === id && peer.status.clusterId === clusterId ? peer.status : null;
  const last =
    status?.lastLogTerm === undefined
      ? peer.saved.copyEnd
      : { index: status.lastLogIndex, term: status.lastLogTerm };
  const { currentTerm, hasLostEnd, abstainsUntil } = peer.saved.state.hardState;
  const lost = hasLostEnd === true ? abstainsUntil : null;
  return { term: currentTerm, status, highestLogPosition: last && laterPosition(last, lost ?? LOG_ORIGIN) };
}

function isVoting(status: ServerStatus | null): boolean {
  return status !== null && !status.abstains && (status.uptimeMs ?? Infinity) >= MIN_VOTER_UPTIME_MS;
}

/**
 * A member may have forgotten votes or entries. A term poll lets it return even if there is no leader (rule P21). All
 * other voters must answer. Their terms are read from their state files, so even a voter that awaits a repair can
 * answer.
 *
 * Votes. A candidate saves its term before it asks for votes, so the member can have voted or followed a leader only in
 * terms that some voter has saved. The member adopts the highest such term, and grants no vote in it. Its earlier
 * process cannot vote either: it has ended, since this process holds the port. A member that has lost its state file
 * adopts an even higher term, in case the candidate has lost its state file too (lost-state.ts).
 *
 * Entries. The member needs an upper bound for the entries that it may have acknowledged. It does not campaign until
 * its own log reaches the bound, and it votes only for candidates whose logs do (rule P17).
 * - After a lost state file, the bound is the recorded end of the log, as at any start.
 * - For copied files, the bound is the end of the most complete log among the voters. A voter that has lost its log
 *   tail reports where its log used to end. The member may have helped to commit entries after its files were copied.
 *   Each of those entries is also on another voter, unless that voter runs from a copy too.
 *
 * For example, a copy ends at entry 90 in term 4, and the other voters report terms 5 and 6 and logs up to 100 and 120.
 * The member adopts term 6, and its bound is entry 120. An ordinary election follows. A candidate whose log reaches all
 * bounds gets every vote. A candidate that lacks a committed entry cannot win, because each majority has a member whose
 * log or bound includes that entry (Raft §5.4.1).
 */
import type { Configuration } from "../../../engine/raft/configuration.ts";
import type { Term, MemberId } from "../../../engine/raft/entry.ts";
import { majority } from "../../../engine/raft/quorum.ts";
import { LOG_ORIGIN, type LogPosition } from "../../../engine/raft/snapshot-position.ts";
import type { MemberSetupContext } from "./new-server.ts";
import type { ServerStatus } from "../../../../proto/raft.ts";
import { type SurveyAnswer, surveyPeers } from "../facts/survey.ts";
import { peersWithData } from "../model/facts.ts";
import { laterPosition } from "../../../engine/storage/rebuild/log-end.ts";

const PEER_ANSWER_TIMEOUT_MS = 2000;
/**
 * A member that starts from a copy of its files (copied-member.ts) can do without some voters' answers if a majority is
 * up. A voter counts toward that majority only after this uptime. If it has only just started, the unreachable voters
 * may be starting too, and their answers are worth waiting for.
 */
const MIN_UPTIME_TO_COUNT_IN_MAJORITY_MS = 1000;

export interface TermPollResult {
  /** The other voters that have not answered the poll. */
  readonly unreachableVoters: Configuration;
  readonly hasLeader: boolean;
  readonly highestTerm: Term;
  /**
   * The highest log position among the other voters; null unless all of them have reported one. A voter that has lost
   * its log tail reports where its log used to end.
   */
  readonly highestLogPosition: LogPosition | null;
  /** The highest log position among those voters that have reported one. */
  readonly highestReportedPosition: LogPosition;
  /**
   * Whether a majority is up, including this member. A voter is "up" if it serves, does not abstain, and has run for
   * `MIN_UPTIME_TO_COUNT_IN_MAJORITY_MS`.
   */
  readonly isMajorityUp: boolean;
}

interface VoterPollAnswer extends Pick<TermPollResult, "highestLogPosition"> {
  readonly term: Term;
  /** The voter's status; null if the voter is not serving yet. */
  readonly status: ServerStatus | null;
}

/** Collects the terms and log positions of the voters in `configuration`, and of any further voters that their answers list. */
export async function pollTerms(
  server: MemberSetupContext,
  clusterId: string,
  configuration: Configuration,
): Promise<TermPollResult> {
  const query = { members: configuration, clusterId, ownId: server.id, timeoutMs: PEER_ANSWER_TIMEOUT_MS };
  const peers = await surveyPeers(server, { ...query, detailLevel: "votes" });
  const listed = peersWithData(peers).flatMap((peer) => (peer.clusterId === clusterId ? peer.members : []));
  const others = [...listed, ...configuration].filter(({ id, voter }) => voter && id !== server.id);
  const voters = [...new Map(others.map((member) => [member.id, member])).values()];
  const answers = voters.flatMap(({ id }) => findVoterAnswer(peers, clusterId, id) ?? []);
  const absent = voters.filter(({ id }) => findVoterAnswer(peers, clusterId, id) === null);
  const bounds = answers.flatMap(({ highestLogPosition }) => highestLogPosition ?? []);
  const latest = bounds.reduce(laterPosition, LOG_ORIGIN);
  const voting = answers.filter(
    ({ status, highestLogPosition }) => countsTowardRunningMajority(status) && highestLogPosition !== null,
  );
  return {
    unreachableVoters: absent.toSorted((a, b) => a.id - b.id),
    hasLeader: answers.some(({ status }) => status?.role === "leader"),
    highestTerm: Math.max(0, ...answers.map(({ term }) => term), ...bounds.map(({ term }) => term)),
    highestLogPosition: bounds.length === voters.length ? latest : null,
    highestReportedPosition: latest,
    isMajorityUp: voting.length + 1 >= majority(voters.length + 1),
  };
}

/** Returns the term and log position that voter `id` has reported; null if it has not supplied its state file. */
function findVoterAnswer(
  peers: readonly SurveyAnswer[],
  clusterId: string,
  id: MemberId,
): VoterPollAnswer | null {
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

function countsTowardRunningMajority(status: ServerStatus | null): boolean {
  return (
    status !== null && !status.abstains && (status.uptimeMs ?? Infinity) >= MIN_UPTIME_TO_COUNT_IN_MAJORITY_MS
  );
}

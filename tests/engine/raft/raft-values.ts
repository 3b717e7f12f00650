import type { OutgoingRequest } from "../../../src/engine/raft/batch.ts";
import { type Configuration, initialConfiguration } from "../../../src/engine/raft/configuration.ts";
import type { Entry, LogIndex, MemberId, Term } from "../../../src/engine/raft/entry.ts";
import type { HardState } from "../../../src/engine/raft/hard-state.ts";
import type {
  AppendEntries,
  AppendEntriesReply,
  InstallSnapshot,
  InstallSnapshotReply,
  RequestVote,
  TimeoutNow,
} from "../../../src/engine/raft/message.ts";
import { textCommand } from "../../../src/sim/scenario/text-command.ts";

/** Returns entries after `afterIndex` with these terms. Equal index and term give the same command. */
export function entriesOf(afterIndex: LogIndex, ...terms: readonly Term[]): readonly Entry[] {
  return terms.map((term, i) => {
    const index = afterIndex + 1 + i;
    return { index, term, payload: textCommand(`${index} of term ${term}`) };
  });
}

/** Returns a log with these terms, as in the figures of the Raft paper. */
export function logOf(...terms: readonly Term[]): readonly Entry[] {
  return entriesOf(0, ...terms);
}

/** The state of a server that does not abstain. */
export function hardState(currentTerm: Term, votedFor: MemberId | null = null): HardState {
  return { currentTerm, votedFor, abstainsUntil: null };
}

/** The index and term of an entry. */
export type Position = readonly [index: LogIndex, term: Term];

export function requestVote(
  term: Term,
  candidateId: MemberId,
  last: Position,
  options: { readonly preVote?: boolean } = {},
): RequestVote {
  const [lastLogIndex, lastLogTerm] = last;
  const preVote = options.preVote ?? false;
  return { kind: "requestVote", term, candidateId, lastLogIndex, lastLogTerm, preVote };
}

/** Returns an AppendEntries, by default from server 1, without entries and with leaderCommit 0. */
export function appendEntries(
  term: Term,
  prev: Position,
  rest: {
    readonly leaderId?: MemberId;
    readonly terms?: readonly Term[];
    readonly leaderCommit?: LogIndex;
  } = {},
): AppendEntries {
  const [prevLogIndex, prevLogTerm] = prev;
  return {
    kind: "appendEntries",
    term,
    leaderId: rest.leaderId ?? 1,
    prevLogIndex,
    prevLogTerm,
    entries: entriesOf(prevLogIndex, ...(rest.terms ?? [])),
    leaderCommit: rest.leaderCommit ?? 0,
    round: 0,
  };
}

export function accepted(term: Term): AppendEntriesReply {
  return { kind: "appendEntriesReply", term, success: true, conflict: null, diskFull: false };
}

/** Returns a refusal. `conflict` is its index and term. */
export function refused(term: Term, conflict?: Position): AppendEntriesReply {
  return {
    kind: "appendEntriesReply",
    term,
    success: false,
    conflict: conflict === undefined ? null : { index: conflict[0], term: conflict[1] },
    diskFull: false,
  };
}

/** Returns the refusal of a server that has no free disk space. */
export function refusedForSpace(term: Term): AppendEntriesReply {
  return { ...refused(term), diskFull: true };
}

/** Returns an InstallSnapshot, by default from server 1 in the cluster {0, 1, 2}. */
export function installSnapshot(
  term: Term,
  at: Position,
  leaderId: MemberId = 1,
  configuration: Configuration = initialConfiguration([0, 1, 2]),
): InstallSnapshot {
  return {
    kind: "installSnapshot",
    term,
    leaderId,
    snapshot: { index: at[0], term: at[1] },
    configuration,
  };
}

export function timeoutNow(term: Term, leaderId: MemberId = 1): TimeoutNow {
  return { kind: "timeoutNow", term, leaderId };
}

/** Returns a configuration without addresses. */
export function members(voters: readonly MemberId[], nonVoters: readonly MemberId[] = []): Configuration {
  return initialConfiguration([...voters, ...nonVoters]).map(({ id, address }) => ({
    id,
    address,
    voter: voters.includes(id),
  }));
}

export function configurationEntry(index: LogIndex, term: Term, configuration: Configuration): Entry {
  return { index, term, payload: { kind: "configuration", configuration } };
}

export function installReply(term: Term, success: boolean): InstallSnapshotReply {
  return { kind: "installSnapshotReply", term, success };
}

export function voteReply(term: Term, voteGranted: boolean) {
  return { kind: "requestVoteReply", term, voteGranted } as const;
}

/** Returns the AppendEntries among `requests`, or only those for `to`. */
export function appendsIn(requests: readonly OutgoingRequest[], to?: MemberId): readonly AppendEntries[] {
  return requests
    .filter((outgoing) => to === undefined || outgoing.to === to)
    .map(({ request }) => request)
    .filter((request) => request.kind === "appendEntries");
}

/** Returns "prevLogIndex+number of entries". */
export function shapeOf({ prevLogIndex, entries }: AppendEntries): string {
  return `${prevLogIndex}+${entries.length}`;
}

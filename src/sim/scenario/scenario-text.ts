/**
 * The output of scenarios: messages, states and logs, in the words of Raft figure 2. scenario.ts describes the
 * notation.
 */
import { unreachable } from "../../base/assert.ts";
import { type Configuration, isSameConfiguration } from "../../engine/raft/configuration.ts";
import type { Entry, LogIndex, MemberId, Term } from "../../engine/raft/entry.ts";
import type { Conflict, Reply, Request } from "../../engine/raft/message.ts";
import type { RaftStatus } from "../../engine/raft/status.ts";
import type { Message } from "./cluster.ts";
import { commandText } from "./text-command.ts";

/**
 * Formats an entry as `term:content`, such as `1:x` (a command), `1:-` (a no-op) or `1:{0,1}` (a configuration). An
 * empty command is shown as its term alone.
 */
function entryText({ term, payload }: Entry): string {
  if (payload.kind === "configuration") return `${term}:${configurationText(payload.configuration)}`;
  const text = commandText(payload) ?? "-";
  return text === "" ? `${term}` : `${term}:${text}`;
}

/** Returns `{0,1,(2)}`, with non-voters in parentheses. */
export function configurationText(configuration: Configuration): string {
  return `{${configuration.map(({ id, voter }) => (voter ? `${id}` : `(${id})`)).join(",")}}`;
}

/** Formats a log position as `index(term)`. */
function positionText(index: LogIndex, term: Term): string {
  return `${index}(${term})`;
}

export function messageText({ call, reply }: Message): string {
  if (reply === null) return requestText(call.request);
  const isPreVote = call.request.kind === "requestVote" && call.request.preVote;
  return isPreVote ? `pre-${replyText(reply)}` : replyText(reply);
}

function requestText(request: Request): string {
  switch (request.kind) {
    case "requestVote": {
      const kind = request.preVote ? "pre-vote" : "vote";
      return `request ${kind}, term ${request.term}, log ends at ${positionText(request.lastLogIndex, request.lastLogTerm)}`;
    }
    case "appendEntries": {
      const { term, prevLogIndex, prevLogTerm, entries, leaderCommit } = request;
      const sent = entries.length === 0 ? "no entries" : entries.map(entryText).join(" ");
      const after = positionText(prevLogIndex, prevLogTerm);
      return `append, term ${term}, after ${after}: ${sent}, commit ${leaderCommit}`;
    }
    case "installSnapshot": {
      const { term, snapshot } = request;
      return `snapshot, term ${term}, up to ${positionText(snapshot.index, snapshot.term)}`;
    }
    case "timeoutNow":
      return `timeout-now, term ${request.term}`;
    default:
      return unreachable(request);
  }
}

export function replyText(reply: Reply): string {
  switch (reply.kind) {
    case "requestVoteReply":
      return `vote ${reply.voteGranted ? "granted" : "denied"}, term ${reply.term}`;
    case "appendEntriesReply": {
      const disk = reply.diskFull ? ", disk full" : "";
      if (reply.success) return `append accepted, term ${reply.term}${disk}`;
      return `append refused, term ${reply.term}${logConflictText(reply.conflict)}${disk}`;
    }
    case "installSnapshotReply":
      return `snapshot ${reply.success ? "accepted" : "refused"}, term ${reply.term}`;
    case "timeoutNowReply":
      return `timeout-now ${reply.success ? "accepted" : "refused"}, term ${reply.term}`;
    default:
      return unreachable(reply);
  }
}

function logConflictText(conflict: Conflict | null): string {
  if (conflict === null) return "";
  const { index, term } = conflict;
  return term === 0 ? `, log ends at ${index - 1}` : `, term ${term} begins at ${index}`;
}

/**
 * Formats a server's state, omitting values that are 0 or absent. The configuration is shown only if it differs from
 * `created`, the cluster's initial configuration.
 */
export function statusText(status: RaftStatus | null, created: Configuration): string {
  if (status === null) return "down";
  const { votedFor, lastLogIndex, durableIndex, commitIndex, snapshotIndex, diskFull } = status;
  const { configuration, leaderTransferTarget } = status;
  const durable = durableIndex < lastLogIndex ? ` (${durableIndex} durable)` : "";
  return [
    roleText(status),
    `term ${status.currentTerm}${votedFor === null ? "" : ` (vote ${votedFor})`}`,
    ...(lastLogIndex === 0 ? [] : [`log ${lastLogIndex}${durable}`]),
    ...(commitIndex === 0 ? [] : [`commit ${commitIndex}`]),
    ...(snapshotIndex === 0 ? [] : [`snapshot ${snapshotIndex}`]),
    ...(diskFull ? ["disk full"] : []),
    ...(leaderTransferTarget === null ? [] : [`transferring to ${leaderTransferTarget}`]),
    ...(isSameConfiguration(configuration, created) ? [] : [configurationText(configuration)]),
  ].join(", ");
}

function roleText({ role, leaderId }: RaftStatus): string {
  if (role === "preCandidate") return "pre-candidate";
  return role === "follower" && leaderId !== null ? `follower of ${leaderId}` : role;
}

/** Returns one line per distinct text, prefixed with the ids of the servers that share it, as in `0 2: text`. */
export function mergeIdenticalServerLines(texts: ReadonlyMap<MemberId, string>): readonly string[] {
  const groups = Map.groupBy(texts, ([, text]) => text);
  return Array.from(groups, ([text, members]) => `${members.map(([id]) => id).join(" ")}: ${text}`);
}

/** A server's line in a table of logs. */
export interface LogRow {
  readonly serverId: MemberId;
  readonly isUp: boolean;
  /** The index of the last entry that log compaction has discarded. */
  readonly baseIndex: LogIndex;
  readonly entries: readonly Entry[];
  readonly durableIndex: LogIndex;
  readonly commitIndex: LogIndex;
}

/** Formats the servers' logs as a table, with one row per server and one column per log index. */
export function formatLogTable(rows: readonly LogRow[]): readonly string[] {
  const texts = rows.map(({ baseIndex, entries, durableIndex }) => [
    ...Array.from({ length: baseIndex }, () => "~"),
    ...entries.map((entry) => `${entryText(entry)}${entry.index > durableIndex ? "?" : ""}`),
  ]);
  const columns = Math.max(0, ...texts.map((cells) => cells.length));
  const indices = Array.from({ length: columns }, (_, i) => String(i + 1));
  const width = Math.max(1, ...[...texts, indices].flat().map((text) => text.length));
  const line = (label: string, cells: readonly string[], commitIndex: LogIndex): string => {
    const columns = cells.map((cell, i) => cell.padEnd(width) + (i + 1 === commitIndex ? "|" : " "));
    return `${label.padEnd(8)}${columns.join(" ")}`.trimEnd();
  };
  return [
    line("index", indices, 0),
    ...rows.map(({ serverId, isUp, commitIndex }, i) =>
      line(`${serverId}${isUp ? "" : " down"}`, texts[i] ?? [], commitIndex),
    ),
  ];
}

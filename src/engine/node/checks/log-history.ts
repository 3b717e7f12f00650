/** Summarizes a member's log, and compares two summaries to detect logs that have diverged (rule D5). */
import { binarySearchFirst } from "../../../base/bisect.ts";
import { MIN_VERSION_FOR_LINEAGE } from "../../kv/cluster-version.ts";
import { LineageRecorder, MAX_LINEAGE_SAMPLES, checksumOfSampleAtOrBefore } from "../../kv/state/lineage.ts";
import type { LogIndex, Term } from "../../raft/entry.ts";
import type { LogHistory, TermRun } from "../../raft/message.ts";
import type { NodeContext } from "../node-parts.ts";

const MAX_TERMS_IN_SUMMARY = 256;

/**
 * Builds the summary of this member's log that peers use to detect divergence. Its checksums cover both applied and
 * unapplied entries.
 */
export class LogSummaryReader {
  readonly #node: Pick<NodeContext, "raft" | "machine">;
  /** Caches the lineage (running checksum) over the unapplied entries, so that each entry is read only once. */
  #cachedLineageOfLogTail: {
    readonly index: LogIndex;
    readonly term: Term | null;
    readonly recorder: LineageRecorder;
  } | null = null;

  constructor(node: Pick<NodeContext, "raft" | "machine">) {
    this.#node = node;
  }

  read(): LogHistory {
    const { raft, machine } = this.#node;
    const {
      currentTerm: term,
      commitIndex,
      firstLogIndex,
      firstCachedIndex,
      lastLogIndex: lastIndex,
    } = raft.status();
    const tail = this.#cachedLineageOfLogTail;
    const isValid =
      tail !== null && tail.index > machine.appliedIndex && raft.termAt(tail.index) === tail.term;
    const recorder = isValid ? tail.recorder : new LineageRecorder(machine.lineage);
    let index = isValid ? tail.index : machine.appliedIndex;
    // Add the unapplied entries to the log's running checksum, if the cluster version supports it. Skip this if the
    // entries are not in memory, as during log replay or just before a snapshot is installed.
    if (machine.clusterInfo.version >= MIN_VERSION_FOR_LINEAGE && index + 1 >= firstCachedIndex)
      for (; index < lastIndex; index++) recorder.add(raft.entryAt(index + 1));
    this.#cachedLineageOfLogTail = { index, term: raft.termAt(index), recorder };
    const { samples, checksum } = recorder.current;
    const terms = this.#termRunsBetween(Math.max(1, firstLogIndex - 1), lastIndex);
    return { term, commitIndex, lastIndex, coveredIndex: index, checksum, waypoints: samples, terms };
  }

  #termRunsBetween(from: LogIndex, to: LogIndex): readonly TermRun[] {
    const { raft } = this.#node;
    const runs: TermRun[] = [];
    for (let last = to; last >= from && runs.length < MAX_TERMS_IN_SUMMARY;) {
      const term = raft.termAt(last) ?? 0;
      const first = binarySearchFirst(from, last, (index) => raft.termAt(index) === term);
      runs.push({ term, first, last });
      last = first - 1;
    }
    return runs;
  }
}

/** Returns true if two logs have committed different entries, or violate Raft's Log Matching property. */
export function haveLogsDiverged(a: LogHistory, b: LogHistory): boolean {
  return (
    logsDifferUpTo(a, b, Math.min(a.commitIndex, b.commitIndex)) ||
    a.terms.some(({ term, first, last }) => {
      const other = b.terms.find((each) => each.term === term && each.first <= last && each.last >= first);
      return other !== undefined && logsDifferUpTo(a, b, Math.min(last, other.last));
    })
  );
}

/**
 * Returns whether a member must refuse to follow a leader, given summaries of their logs. It must refuse if the logs
 * have diverged, or if the leader has lost entries. The leader must have every entry that the member has committed, and
 * every entry that the member holds from the leader's current term.
 *
 * The leader may have appended entries since its summary was made. Missing entries therefore prove a loss only if the
 * leader's summary was made after the member's.
 */
export function conflictsWithLeaderLog(member: LogHistory, leader: LogHistory): boolean {
  if (haveLogsDiverged(member, leader)) return true;
  if (member.term > leader.term) return false;
  const needed = member.terms[0]?.term === leader.term ? member.lastIndex : member.commitIndex;
  return needed > leader.lastIndex || logsDifferUpTo(member, leader, needed);
}

/** Returns whether two logs provably differ at or before `index`. */
function logsDifferUpTo(a: LogHistory, b: LogHistory, index: LogIndex): boolean {
  const covered = Math.min(index, a.coveredIndex, b.coveredIndex);
  return (
    areKnownAndDifferent(termAt(a, index), termAt(b, index)) ||
    areKnownAndDifferent(checksumAt(a, covered), checksumAt(b, covered))
  );
}

function areKnownAndDifferent(a: number | null, b: number | null): boolean {
  return a !== null && b !== null && a !== b;
}

function termAt({ terms }: LogHistory, index: LogIndex): Term | null {
  return terms.find(({ first, last }) => first <= index && index <= last)?.term ?? null;
}

/**
 * Returns the checksum of the last lineage sample at or before `index`. Returns 0 if sampling began after `index`, and
 * null if the sample may have been discarded.
 */
function checksumAt({ waypoints }: LogHistory, index: LogIndex): number | null {
  return checksumOfSampleAtOrBefore(waypoints, index) || (waypoints.length < MAX_LINEAGE_SAMPLES ? 0 : null);
}

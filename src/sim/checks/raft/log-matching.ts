/**
 * Log Matching (Raft §5.3): logs that have an entry with the same index and term are identical up to that entry. It is
 * enough to compare each entry and the term of the one before it: the rest follows by induction.
 */
import { nativePutsOf, type Command } from "../../../engine/kv/commands/command.ts";
import { isSameConfiguration } from "../../../engine/raft/configuration.ts";
import type { Entry, LogIndex, Term } from "../../../engine/raft/entry.ts";
import type { ObservedNode } from "./raft-invariants.ts";
import { check } from "../violation.ts";

export class LogMatchingChecker {
  /** Every entry that any server has appended, by index and term. */
  readonly #entries = new Map<number, { readonly entry: Entry; readonly previousTerm: Term }>();

  /** Checks that all entries with this index and term have the same payload, and agree on the previous entry's term. */
  checkAppend(entry: Entry, node: ObservedNode): void {
    const { index, term } = entry;
    const { firstLogIndex, lastLogIndex } = node.status();
    // Skip an entry that this server has truncated or compacted since the append. Other servers' copies are still
    // compared.
    if (index < firstLogIndex || index > lastLogIndex || node.entryAt(index) !== entry) return;
    const previousTerm = node.termAt(index - 1) ?? 0;
    const known = this.#entries.get(entryKey(index, term));
    if (known === undefined) {
      this.#entries.set(entryKey(index, term), { entry, previousTerm });
      return;
    }
    const matches = known.previousTerm === previousTerm && haveSamePayload(known.entry, entry);
    check("Log Matching", matches, () => `two logs differ at or before entry ${index} of term ${term}`);
  }
}

/** An upper bound on the log index in any run, so that term and index fit into one number. */
const MAX_LOG_INDEX = 2 ** 22;

/** Returns a number that identifies an entry. */
export function entryKey(index: LogIndex, term: Term): number {
  return term * MAX_LOG_INDEX + index;
}

/** Returns whether two entries have the same content, whatever their index and term. */
export function haveSamePayload({ payload: a }: Entry, { payload: b }: Entry): boolean {
  if (a === b) return true;
  if (a.kind === "command" && b.kind === "command") return a.command.equals(b.command);
  if (a.kind === "configuration" && b.kind === "configuration") {
    return isSameConfiguration(a.configuration, b.configuration);
  }
  return a.kind === b.kind;
}

export function isSameCommand(a: Command, b: Command): boolean {
  const writes = nativePutsOf(a);
  const others = nativePutsOf(b);
  return (
    a.kind === b.kind &&
    a.request?.clientId === b.request?.clientId &&
    a.request?.requestId === b.request?.requestId &&
    a.routed?.routerId === b.routed?.routerId &&
    a.routed?.routerCall === b.routed?.routerCall &&
    a.routed?.pending === b.routed?.pending &&
    writes.length === others.length &&
    writes.every(({ key, value }, at) => key === others[at]?.key && value === others[at].value)
  );
}

/** Formats a command's writes and request ids for an error message. */
export function describeCommand(command: Command): string {
  const { request, routed } = command;
  return [
    ...nativePutsOf(command).map(({ key, value }) => `${key} = ${value}`),
    ...(request === null ? [] : [`request ${request.clientId}/${request.requestId}`]),
    ...(routed === null ? [] : [`call ${Object.values(routed).join("/")}`]),
  ].join(", ");
}

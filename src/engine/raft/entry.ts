import { unreachable } from "../../base/assert.ts";

/** Identifies a server of the cluster: 0, 1, 2, … "No server" is null, never a number. */
export type MemberId = number;
/** Raft's logical clock (§5.1): 0 before the first election; it only grows. */
export type Term = number;
/** The place of an entry in the log. The first entry has index 1; 0 means "before the first entry". */
export type LogIndex = number;

/** A member of the cluster, as a configuration entry describes it (configuration.ts). */
export interface Member {
  readonly id: MemberId;
  /** The member's peer address as "host:port", or "" to use the one in the configuration file. The core never reads it. */
  readonly address: string;
  /** Whether the member counts in elections and commits. A non-voter only receives the log (dissertation §4.2.1). */
  readonly voter: boolean;
  /** Increases whenever the member's data directory is replaced, so that the old directory can be refused. Defaults to 0. */
  readonly incarnation?: number;
}

/**
 * What an entry contains. The core never looks inside a command, only at its size.
 */
export type Payload =
  /** A new leader's first entry (Raft §8). It changes nothing; once it is committed, so is everything before it. */
  | { readonly kind: "noop" }
  /** A membership change, which lists all members of the new configuration. The state machine skips this entry. */
  | { readonly kind: "configuration"; readonly configuration: readonly Member[] }
  | { readonly kind: "command"; readonly command: Buffer };

/** One entry of the replicated log (Raft figure 2). It never changes. */
export interface Entry {
  readonly index: LogIndex;
  readonly term: Term;
  readonly payload: Payload;
}

/** The approximate encoded size of one member: its id, voter flag and address. */
const APPROX_ENCODED_MEMBER_BYTES = 64;

/** The approximate size of an entry without its payload: terms, ids and framing. */
const ENTRY_OVERHEAD_BYTES = 32;

/** Returns the approximate size of the entry in a message, in bytes. */
export function entryByteLength(entry: Entry): number {
  return ENTRY_OVERHEAD_BYTES + payloadByteLength(entry.payload);
}

function payloadByteLength(payload: Payload): number {
  switch (payload.kind) {
    case "noop":
      return 0;
    case "configuration":
      return payload.configuration.length * APPROX_ENCODED_MEMBER_BYTES;
    case "command":
      return payload.command.length;
    default:
      return unreachable(payload);
  }
}

export function entriesByteLength(entries: readonly Entry[]): number {
  let bytes = 0;
  for (const entry of entries) bytes += entryByteLength(entry);
  return bytes;
}

/**
 * Returns as many entries from array position `start` as fit both limits. The first entry is included even if it
 * exceeds `maxBytes`.
 */
export function sliceEntriesWithinLimits(
  entries: readonly Entry[],
  start: number,
  maxEntries: number,
  maxBytes: number,
): readonly Entry[] {
  const limit = Math.min(entries.length, start + maxEntries);
  let end = start;
  for (let bytes = 0; end < limit; end += 1) {
    bytes += entryByteLength(entries[end] as Entry);
    if (bytes > maxBytes && end > start) break;
  }
  return entries.slice(start, end);
}

/**
 * The state file of format 1. It does not list the log and snapshot files, which are found by listing the server's
 * directory. Its checksum is the CRC-32 of the other fields as compact JSON.
 */
import { crc32 } from "node:zlib";
import { parseJsonOrNull } from "../../../base/json-bytes.ts";
import { initialConfiguration, type Configuration } from "../../raft/configuration.ts";
import type { LogIndex, MemberId, Term } from "../../raft/entry.ts";
import type { HardState } from "../../raft/hard-state.ts";
import type { LogPosition } from "../../raft/snapshot-position.ts";
import { corruptFileError } from "../refusal.ts";
import { checksumText } from "../text-record.ts";
import type { ServerIdentity } from "../identity.ts";

export interface Format1State {
  readonly identity: ServerIdentity;
  readonly hardState: HardState;
  /** An entry that is known to have been durable. A log that lacks it is damaged. */
  readonly knownDurableEntry: LogPosition | null;
  /** The position of a leader's snapshot that was about to replace the log. */
  readonly installingSnapshot: LogPosition | null;
}

/**
 * A format 1 file lists the members in either `members` or `servers`. `servers` has only ids: all of them are voters,
 * and their addresses are in config.ini.
 */
interface MemberFields {
  readonly servers?: readonly MemberId[] | undefined;
  readonly members?: Configuration | undefined;
}

interface Format1StateFields extends MemberFields {
  readonly format: number;
  readonly clusterId: string;
  readonly serverId: MemberId;
  readonly membersFrom?: LogIndex;
  readonly currentTerm: Term;
  readonly votedFor: MemberId | null;
  /** The server does not vote until its log has an entry with a term higher than this. */
  readonly abstainsThrough?: Term;
  /** The server does not vote before it has this entry. */
  readonly abstainsTo?: LogIndex;
  readonly logReaches?: LogPosition;
  readonly installing?: LogPosition;
  readonly checksum: string;
}

/**
 * Decodes a format 1 state file. Returns null for any other format, and throws RaftKvError "corruption" if the checksum
 * is wrong.
 */
export function decodeFormat1State(path: string, bytes: Uint8Array): Format1State | null {
  const { checksum, ...fields } = parseJsonObjectOrEmpty(Buffer.from(bytes).toString()) as Format1StateFields;
  if (fields.format !== 1) return null;
  if (checksum !== checksumText(crc32(JSON.stringify(fields)))) {
    throw corruptFileError(path, null, "the checksum does not match");
  }
  const {
    clusterId,
    serverId,
    membersFrom,
    currentTerm,
    votedFor,
    abstainsThrough = 0,
    abstainsTo = 0,
  } = fields;
  const abstains = abstainsThrough > 0 || abstainsTo > 0;
  const abstainsUntil = abstains ? { index: Math.max(1, abstainsTo), term: abstainsThrough + 1 } : null;
  const since = membersFrom === undefined ? {} : { membersFrom };
  return {
    identity: { clusterId, serverId, members: membersOf(fields), ...since },
    hardState: { currentTerm, votedFor, abstainsUntil },
    knownDurableEntry: fields.logReaches ?? null,
    installingSnapshot: fields.installing ?? null,
  };
}

export function membersOf({ servers = [], members }: MemberFields): Configuration {
  return members ?? initialConfiguration(servers);
}

/** Parses a JSON object. Returns an empty object if the text is not JSON. */
export function parseJsonObjectOrEmpty(json: string): object {
  return Object(parseJsonOrNull(json));
}

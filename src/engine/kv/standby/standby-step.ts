/**
 * A standby replicates a source cluster and rejects client writes. Its agent (src/standby/) updates it with StandbyUpdate
 * commands, each of which has one of these actions:
 *
 *   claim   turns an empty cluster into a standby, or transfers a standby to a new agent
 *   stage   stores one chunk of an update that is too large for one log entry, invisibly to readers
 *   apply   adds the source's next revisions, and updates leases
 *   load    atomically replaces the store with a full copy of the source
 *   open    promotes the standby to an ordinary cluster
 */
import type { ByteString } from "../../../base/byte-string.ts";
import { bytesTag, integerTag, type MessageCursor } from "../../../base/protobuf/message-cursor.ts";
import { encodeMessage } from "../../../base/protobuf/message-writer.ts";
import { invalidArgumentError } from "../../../base/received.ts";
import type { Revision } from "../key-version.ts";

/** The replicated state of a cluster that is or was a standby. */
export interface StandbyState {
  /** The id of the replication agent that owns the standby. An agent picks a random id each time it takes ownership. */
  readonly agent: number;
  /** The sequence number of the last command applied from the replication agent. */
  readonly sequence: number;
  /**
   * How many times the store has been replaced by a full copy of the source. A revision number may refer to different
   * data before and after such a copy.
   */
  readonly loads: number;
  /**
   * The log index at which the store was last replaced by a full copy of the source. Initially, the index at which the
   * cluster became a standby.
   */
  readonly loadIndex: number;
  /** Whether the standby was promoted to an ordinary cluster, which accepts client writes. */
  readonly isOpen: boolean;
  /** The agent's stored progress: a StandbyNotes message (raft.proto) in base64, opaque to the engine. */
  readonly notes: string;
}

/** The log encodes an action as its index in this list. */
const STANDBY_AGENT_ACTIONS = ["claim", "stage", "apply", "load", "open"] as const;

export interface StandbyUpdate extends Pick<StandbyState, "agent" | "sequence" | "notes"> {
  readonly action: (typeof STANDBY_AGENT_ACTIONS)[number];
  /** For a "claim", the id of the agent that has owned the standby so far, or 0 if the cluster is not a standby yet. */
  readonly formerAgent: number;
  /** The number of chunks from earlier "stage" commands to apply before `items`. A command uses all staged chunks or none. */
  readonly parts: number;
  /** The encoded key versions and leases (items.ts). */
  readonly items: Buffer;
  /** The new users and roles (users.ts), or empty to keep the current ones. */
  readonly users: ByteString;
  /** The store's revision after a full copy ("load") or a promotion ("open"). */
  readonly revision: Revision;
  /** The store's compacted revision after a full copy ("load"). */
  readonly compactedRevision: Revision;
}

/**
 * Why a standby refused its agent's command:
 *
 * - "notEmpty": the cluster already has data, so it cannot become a standby.
 * - "superseded": another agent owns the standby, or the standby has been promoted.
 * - "misfit": the command's data is inconsistent with the store.
 */
export type StandbyUpdateRefusal = "notEmpty" | "superseded" | "misfit";

/** A standby command without data. It only updates the standby's notes (the agent's stored progress). */
export const EMPTY_STANDBY_UPDATE: StandbyUpdate = {
  action: "apply",
  agent: 0,
  sequence: 0,
  formerAgent: 0,
  parts: 0,
  revision: 0,
  compactedRevision: 0,
  items: Buffer.alloc(0),
  users: "",
  notes: "",
};

const ACTION_FIELD = 1;
const VERSIONS_AND_LEASES_FIELD = 2;
const USERS_FIELD = 3;
const NOTES_FIELD = 4;
const FIRST_INTEGER_FIELD_NUMBER = 5;
const INTEGER_FIELDS = [
  "agent",
  "sequence",
  "formerAgent",
  "parts",
  "revision",
  "compactedRevision",
] as const;

export function addsData({ items, parts }: StandbyUpdate): boolean {
  return items.length > 0 || parts > 0;
}

export function encodeStandbyUpdate(step: StandbyUpdate): Buffer {
  return encodeMessage([
    [ACTION_FIELD, STANDBY_AGENT_ACTIONS.indexOf(step.action)],
    [VERSIONS_AND_LEASES_FIELD, step.items],
    [USERS_FIELD, step.users],
    [NOTES_FIELD, step.notes],
    ...INTEGER_FIELDS.map((name, at) => [FIRST_INTEGER_FIELD_NUMBER + at, step[name]] as const),
  ]);
}

/**
 * Decodes a standby command. Throws RaftKvError "invalidArgument" if it is malformed. The fields `items` and `users`
 * stay encoded, and are validated when the command is applied.
 */
export function decodeStandbyUpdate(cursor: MessageCursor): StandbyUpdate {
  const step = { ...EMPTY_STANDBY_UPDATE };
  let action: StandbyUpdate["action"] | undefined = STANDBY_AGENT_ACTIONS[0];
  for (let tag = cursor.nextTag(); tag !== null; tag = cursor.nextTag()) {
    const count = INTEGER_FIELDS.find((_, at) => tag === integerTag(FIRST_INTEGER_FIELD_NUMBER + at));
    if (count !== undefined) step[count] = cursor.readVarint64();
    else if (tag === integerTag(ACTION_FIELD)) action = STANDBY_AGENT_ACTIONS[cursor.readInteger()];
    else if (tag === bytesTag(VERSIONS_AND_LEASES_FIELD)) step.items = cursor.readBytes();
    else if (tag === bytesTag(USERS_FIELD)) step.users = cursor.readByteString();
    else if (tag === bytesTag(NOTES_FIELD)) step.notes = cursor.readByteString();
    else cursor.skip(tag & 7);
  }
  const hasCounts = INTEGER_FIELDS.every((name) => Number.isSafeInteger(step[name]) && step[name] >= 0);
  if (action === undefined || !hasCounts || step.agent === 0)
    throw invalidArgumentError("a step of a standby is malformed");
  return { ...step, action };
}

export function isWellFormedStandbyState({
  agent,
  sequence,
  loads,
  loadIndex,
  isOpen,
  notes,
}: StandbyState): boolean {
  const hasCounts = [agent, sequence, loads, loadIndex].every(Number.isSafeInteger);
  return hasCounts && typeof isOpen === "boolean" && typeof notes === "string";
}

/**
 * Hand-written fast codecs for the messages that members exchange for every write and read. The generic MessageCodec is
 * several times slower, and serves as the fallback for a message with a rare field.
 */
import { sliceOrCopy } from "../../base/slice-or-copy.ts";
import { bytesTag, integerTag, type MessageCursor } from "../../base/protobuf/message-cursor.ts";
import type { MessageWriter } from "../../base/protobuf/message-writer.ts";
import type {
  AppendEntriesArgs,
  ForwardArgs,
  Outgoing,
  ReadIndexArgs,
  WireAppendEntriesReply,
  WireLeaderReply,
  WireReadIndexReply,
} from "./wire.ts";

/** A decoded message. Every property exists, and has the value undefined if an optional field was not sent. */
type Incoming<M> = { readonly [Field in keyof Required<M>]: M[Field] };

export interface FastCodec<M> {
  /** Encodes the message. Returns false without writing if it has a field that this fast path does not support. */
  readonly write: (out: MessageWriter, message: Outgoing<M>) => boolean;
  /**
   * Decodes a message. Returns null if it has a field that this fast path does not support, in which case the cursor
   * has already advanced.
   */
  readonly read: (cursor: MessageCursor) => Incoming<M> | null;
}

/** The field number of the cluster id, which is the same in every request. */
const CLUSTER_ID_FIELD = 16;
/** Messages with more fields than this fall back to MessageCodec. Even a full batch of log entries stays below the limit. */
const MAX_FIELDS = 2048;
const NO_BYTES = Buffer.alloc(0);
const EMPTY_LIST: readonly never[] = [];

/** The fields of the last message that was scanned. */
class ScannedFields {
  clusterId = "";
  /** The elements of the message's only repeated field. */
  repeatedField: MessageCursor[] = [];
  /** The integer fields, indexed by field number. */
  readonly #integers: number[] = Array.from({ length: 32 }, () => 0);
  #presentBits = 0;
  /** Caches this process's cluster id, because comparing bytes is faster than creating a string for each message. */
  #cachedClusterId = "";
  #cachedClusterIdBytes: Buffer = NO_BYTES;

  /**
   * Reads a message's fields. `integerBits` is a bitmask of the expected integer fields. Returns false at an unexpected
   * field.
   */
  scan(cursor: MessageCursor, integerBits: number, listTag: number = -1): boolean {
    this.clusterId = "";
    this.#presentBits = 0;
    if (this.repeatedField.length > 0) this.repeatedField = [];
    for (let fields = 0; cursor.at < cursor.end; fields++) {
      if (fields === MAX_FIELDS) return false;
      const tag = cursor.integer();
      const number = tag >>> 3;
      if (tag === listTag) this.repeatedField.push(cursor.message());
      else if (tag === bytesTag(CLUSTER_ID_FIELD) && (integerBits & HAS_CLUSTER_ID) !== 0)
        this.#readClusterId(cursor);
      else if (number === 0 || number >= 32 || tag !== integerTag(number)) return false;
      else if ((integerBits & (1 << number)) === 0) return false;
      else {
        this.#integers[number] = cursor.integer();
        this.#presentBits |= 1 << number;
      }
    }
    return true;
  }

  /** Returns the repeated field and drops the reference to it, so that the message's buffer can be freed. */
  takeRepeatedField(): readonly MessageCursor[] {
    const { repeatedField } = this;
    if (repeatedField.length === 0) return EMPTY_LIST;
    this.repeatedField = [];
    return repeatedField;
  }

  optional(number: number): number | undefined {
    return (this.#presentBits & (1 << number)) === 0 ? undefined : this.#integers[number];
  }

  integer(number: number): number {
    return this.optional(number) ?? 0;
  }

  flag(number: number): boolean {
    return this.integer(number) !== 0;
  }

  writeClusterId(out: MessageWriter, clusterId: string = ""): void {
    if (clusterId !== this.#cachedClusterId) this.#cacheClusterId(clusterId);
    if (clusterId !== "") out.field(CLUSTER_ID_FIELD, this.#cachedClusterIdBytes);
  }

  #readClusterId(cursor: MessageCursor): void {
    const length = cursor.integer();
    const { bytes, at } = cursor;
    cursor.advance(length);
    const known = this.#cachedClusterIdBytes;
    let same = 0;
    while (same < length && bytes[at + same] === known[same]) same++;
    const isKnown = same === length && length === known.length;
    // A foreign cluster id is decoded but not cached, because it can be arbitrarily long.
    this.clusterId = isKnown ? this.#cachedClusterId : bytes.toString("utf8", at, at + length);
  }

  #cacheClusterId(clusterId: string): void {
    this.#cachedClusterId = clusterId;
    this.#cachedClusterIdBytes = Buffer.from(clusterId);
  }
}

const scanned = new ScannedFields();

/**
 * The bit in a mask of expected fields which says that the message may have a cluster id. Bit 0 is free, because no
 * protobuf field has the number 0.
 */
const HAS_CLUSTER_ID = 1;

function fieldMaskOf(numbers: Readonly<Record<string, number>>): number {
  return Object.values(numbers).reduce((bits, number) => bits | (1 << number), 0);
}

/** Writes a field that is declared optional. Unlike other fields, it is also written if it is 0. */
function writeOptional(out: MessageWriter, number: number, value: number | undefined): void {
  if (value === undefined) return;
  out.integer(value);
  out.integer(integerTag(number));
}

function writeInteger(out: MessageWriter, number: number, value: number = 0): void {
  if (value !== 0) writeOptional(out, number, value);
}

function writeFlag(out: MessageWriter, number: number, value: boolean = false): void {
  if (value) writeOptional(out, number, 1);
}

const APPEND = {
  term: 1,
  leaderId: 2,
  prevLogIndex: 3,
  prevLogTerm: 4,
  leaderCommit: 6,
  to: 17,
  toIncarnation: 18,
  runId: 31,
} as const;
const APPEND_FIELD_MASK = fieldMaskOf(APPEND) | HAS_CLUSTER_ID;
const ENTRIES_FIELD = 5;

const appendEntries: FastCodec<AppendEntriesArgs> = {
  write(out, message) {
    const { entries } = message;
    if (message.history !== undefined || typeof entries !== "function") return false;
    writeOptional(out, APPEND.runId, message.runId);
    writeOptional(out, APPEND.toIncarnation, message.toIncarnation);
    writeOptional(out, APPEND.to, message.to);
    scanned.writeClusterId(out, message.clusterId);
    writeInteger(out, APPEND.leaderCommit, message.leaderCommit);
    entries(out, ENTRIES_FIELD);
    writeInteger(out, APPEND.prevLogTerm, message.prevLogTerm);
    writeInteger(out, APPEND.prevLogIndex, message.prevLogIndex);
    writeInteger(out, APPEND.leaderId, message.leaderId);
    writeInteger(out, APPEND.term, message.term);
    return true;
  },
  read(cursor) {
    if (!scanned.scan(cursor, APPEND_FIELD_MASK, bytesTag(ENTRIES_FIELD))) return null;
    return {
      term: scanned.integer(APPEND.term),
      leaderId: scanned.integer(APPEND.leaderId),
      prevLogIndex: scanned.integer(APPEND.prevLogIndex),
      prevLogTerm: scanned.integer(APPEND.prevLogTerm),
      entries: scanned.takeRepeatedField(),
      leaderCommit: scanned.integer(APPEND.leaderCommit),
      clusterId: scanned.clusterId,
      to: scanned.optional(APPEND.to),
      toIncarnation: scanned.optional(APPEND.toIncarnation),
      history: null,
      runId: scanned.optional(APPEND.runId),
    };
  },
};

const APPEND_REPLY = {
  term: 1,
  success: 2,
  conflictIndex: 16,
  conflictTerm: 17,
  diskFull: 18,
  cannotCallLeader: 19,
  isWritingSlowly: 20,
  roomBytes: 25,
  timeOfDayMs: 26,
  isWatched: 27,
  electionTimeoutMs: 28,
} as const;
const APPEND_REPLY_FIELD_MASK = fieldMaskOf(APPEND_REPLY);

const appendEntriesReply: FastCodec<WireAppendEntriesReply> = {
  write(out, message) {
    if (message.history !== undefined) return false;
    writeOptional(out, APPEND_REPLY.electionTimeoutMs, message.electionTimeoutMs);
    writeFlag(out, APPEND_REPLY.isWatched, message.isWatched);
    writeOptional(out, APPEND_REPLY.timeOfDayMs, message.timeOfDayMs);
    writeOptional(out, APPEND_REPLY.roomBytes, message.roomBytes);
    writeFlag(out, APPEND_REPLY.isWritingSlowly, message.isWritingSlowly);
    writeFlag(out, APPEND_REPLY.cannotCallLeader, message.cannotCallLeader);
    writeFlag(out, APPEND_REPLY.diskFull, message.diskFull);
    writeInteger(out, APPEND_REPLY.conflictTerm, message.conflictTerm);
    writeInteger(out, APPEND_REPLY.conflictIndex, message.conflictIndex);
    writeFlag(out, APPEND_REPLY.success, message.success);
    writeInteger(out, APPEND_REPLY.term, message.term);
    return true;
  },
  read(cursor) {
    if (!scanned.scan(cursor, APPEND_REPLY_FIELD_MASK)) return null;
    return {
      term: scanned.integer(APPEND_REPLY.term),
      success: scanned.flag(APPEND_REPLY.success),
      conflictIndex: scanned.integer(APPEND_REPLY.conflictIndex),
      conflictTerm: scanned.integer(APPEND_REPLY.conflictTerm),
      diskFull: scanned.flag(APPEND_REPLY.diskFull),
      cannotCallLeader: scanned.flag(APPEND_REPLY.cannotCallLeader),
      isWritingSlowly: scanned.flag(APPEND_REPLY.isWritingSlowly),
      roomBytes: scanned.optional(APPEND_REPLY.roomBytes),
      timeOfDayMs: scanned.optional(APPEND_REPLY.timeOfDayMs),
      isWatched: scanned.flag(APPEND_REPLY.isWatched),
      electionTimeoutMs: scanned.optional(APPEND_REPLY.electionTimeoutMs),
      history: null,
    };
  },
};

const FORWARD = { checkedIndex: 2, from: 3, to: 17 } as const;
const FORWARD_FIELD_MASK = fieldMaskOf(FORWARD) | HAS_CLUSTER_ID;
const COMMANDS_FIELD = 1;

const forward: FastCodec<ForwardArgs> = {
  write(out, message) {
    const { commands } = message;
    if (typeof commands !== "function") return false;
    writeOptional(out, FORWARD.to, message.to);
    scanned.writeClusterId(out, message.clusterId);
    writeOptional(out, FORWARD.from, message.from);
    writeInteger(out, FORWARD.checkedIndex, message.checkedIndex);
    commands(out, COMMANDS_FIELD);
    return true;
  },
  read(cursor) {
    if (!scanned.scan(cursor, FORWARD_FIELD_MASK, bytesTag(COMMANDS_FIELD))) return null;
    return {
      commands: scanned.takeRepeatedField().map(({ bytes, at, end }) => sliceOrCopy(bytes, at, end)),
      checkedIndex: scanned.integer(FORWARD.checkedIndex),
      from: scanned.optional(FORWARD.from),
      clusterId: scanned.clusterId,
      to: scanned.optional(FORWARD.to),
    };
  },
};

const FORWARD_REPLY = { accepted: 1, rightsIndex: 3, committedIndex: 4, committedTerm: 5 } as const;
const FORWARD_REPLY_FIELD_MASK = fieldMaskOf(FORWARD_REPLY);

const leaderReply: FastCodec<WireLeaderReply> = {
  write(out, message) {
    const { refusal = "", answer, status, error, reason, withheld } = message;
    if (refusal !== "" || (answer ?? status ?? error ?? reason ?? withheld) !== undefined) return false;
    writeInteger(out, FORWARD_REPLY.committedTerm, message.committedTerm);
    writeInteger(out, FORWARD_REPLY.committedIndex, message.committedIndex);
    writeInteger(out, FORWARD_REPLY.rightsIndex, message.rightsIndex);
    writeInteger(out, FORWARD_REPLY.accepted, message.accepted);
    return true;
  },
  read(cursor) {
    if (!scanned.scan(cursor, FORWARD_REPLY_FIELD_MASK)) return null;
    return {
      accepted: scanned.integer(FORWARD_REPLY.accepted),
      refusal: "",
      rightsIndex: scanned.integer(FORWARD_REPLY.rightsIndex),
      committedIndex: scanned.integer(FORWARD_REPLY.committedIndex),
      committedTerm: scanned.integer(FORWARD_REPLY.committedTerm),
      answer: NO_BYTES,
      status: 0,
      error: "",
      reason: "",
      withheld: EMPTY_LIST,
    };
  },
};

const READ_INDEX = { supportedVersion: 17, askerId: 18, askerTerm: 19, runId: 31 } as const;
const READ_INDEX_FIELD_MASK = fieldMaskOf(READ_INDEX) | HAS_CLUSTER_ID;

const readIndex: FastCodec<ReadIndexArgs> = {
  write(out, message) {
    writeOptional(out, READ_INDEX.runId, message.runId);
    writeInteger(out, READ_INDEX.askerTerm, message.askerTerm);
    writeInteger(out, READ_INDEX.askerId, message.askerId);
    writeOptional(out, READ_INDEX.supportedVersion, message.supportedVersion);
    scanned.writeClusterId(out, message.clusterId);
    return true;
  },
  read(cursor) {
    if (!scanned.scan(cursor, READ_INDEX_FIELD_MASK)) return null;
    return {
      clusterId: scanned.clusterId,
      supportedVersion: scanned.optional(READ_INDEX.supportedVersion),
      askerId: scanned.integer(READ_INDEX.askerId),
      askerTerm: scanned.integer(READ_INDEX.askerTerm),
      runId: scanned.optional(READ_INDEX.runId),
    };
  },
};

const READ_INDEX_REPLY = { index: 1, indexTerm: 24 } as const;
const READ_INDEX_REPLY_FIELD_MASK = fieldMaskOf(READ_INDEX_REPLY);

const readIndexReply: FastCodec<WireReadIndexReply> = {
  write(out, message) {
    if ((message.error ?? message.code ?? message.leaderId) !== undefined) return false;
    writeInteger(out, READ_INDEX_REPLY.indexTerm, message.indexTerm);
    writeInteger(out, READ_INDEX_REPLY.index, message.index);
    return true;
  },
  read(cursor) {
    if (!scanned.scan(cursor, READ_INDEX_REPLY_FIELD_MASK)) return null;
    return {
      index: scanned.integer(READ_INDEX_REPLY.index),
      error: "",
      code: "OK",
      leaderId: undefined,
      indexTerm: scanned.integer(READ_INDEX_REPLY.indexTerm),
    };
  },
};

/** The fast codecs, by full message name. tests/net/wire/fast-codecs.test.ts fails if one ignores a field of raft.proto. */
export const FAST_CODECS: Readonly<Record<string, object>> = {
  ".raft.AppendEntriesArgs": appendEntries,
  ".raft.AppendEntriesReply": appendEntriesReply,
  ".raft.ForwardArgs": forward,
  ".raft.LeaderReply": leaderReply,
  ".raft.ReadIndexArgs": readIndex,
  ".raft.ReadIndexReply": readIndexReply,
};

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
  MessageToSend,
  ReadIndexArgs,
  WireAppendEntriesReply,
  WireLeaderReply,
  WireReadIndexReply,
} from "./wire.ts";

/** A decoded message. Every property exists, and has the value undefined if an optional field was not sent. */
type DecodedMessage<M> = { readonly [Field in keyof Required<M>]: M[Field] };

export interface FastCodec<M> {
  /** Encodes the message. Returns false without writing if it has a field that this fast path does not support. */
  readonly write: (out: MessageWriter, message: MessageToSend<M>) => boolean;
  /**
   * Decodes a message. Returns null if it has a field that this fast path does not support, in which case the cursor
   * has already advanced.
   */
  readonly read: (cursor: MessageCursor) => DecodedMessage<M> | null;
}

/** Every request type uses this field number for the cluster id. */
const CLUSTER_ID_FIELD = 16;
/** Messages with more fields than this fall back to MessageCodec. Even a full batch of log entries stays below the limit. */
const MAX_SCANNED_FIELDS = 2048;
const NO_BYTES = Buffer.alloc(0);
const EMPTY_LIST: readonly never[] = [];

/** Reads the fields of a message, and holds their values until the next scan. */
class MessageFieldScanner {
  clusterId = "";
  /** The elements of the message's only repeated field. */
  elementsOfSoleRepeatedField: MessageCursor[] = [];
  /** The integer fields, indexed by field number. */
  readonly #integersByFieldNumber: number[] = Array.from({ length: 32 }, () => 0);
  #presentFieldMask = 0;
  /** Caches this process's cluster id, because comparing bytes is faster than creating a string for each message. */
  #cachedClusterId = "";
  #cachedClusterIdBytes: Buffer = NO_BYTES;

  /**
   * Reads a message's fields. `integerBits` is a bitmask of the expected integer fields. Returns false at an unexpected
   * field.
   */
  tryScanExpectedFields(cursor: MessageCursor, integerBits: number, listTag: number = -1): boolean {
    this.clusterId = "";
    this.#presentFieldMask = 0;
    if (this.elementsOfSoleRepeatedField.length > 0) this.elementsOfSoleRepeatedField = [];
    for (let fields = 0; cursor.offset < cursor.end; fields++) {
      if (fields === MAX_SCANNED_FIELDS) return false;
      const tag = cursor.readInteger();
      const number = tag >>> 3;
      if (tag === listTag) this.elementsOfSoleRepeatedField.push(cursor.readMessage());
      else if (tag === bytesTag(CLUSTER_ID_FIELD) && (integerBits & FIELD_MASK_ALLOWING_CLUSTER_ID) !== 0)
        this.#readClusterId(cursor);
      else if (number === 0 || number >= 32 || tag !== integerTag(number)) return false;
      else if ((integerBits & (1 << number)) === 0) return false;
      else {
        this.#integersByFieldNumber[number] = cursor.readInteger();
        this.#presentFieldMask |= 1 << number;
      }
    }
    return true;
  }

  /** Returns `elementsOfSoleRepeatedField` and clears it, so that the message's buffer can be freed. */
  takeRepeatedField(): readonly MessageCursor[] {
    const { elementsOfSoleRepeatedField } = this;
    if (elementsOfSoleRepeatedField.length === 0) return EMPTY_LIST;
    this.elementsOfSoleRepeatedField = [];
    return elementsOfSoleRepeatedField;
  }

  optionalInteger(number: number): number | undefined {
    return (this.#presentFieldMask & (1 << number)) === 0 ? undefined : this.#integersByFieldNumber[number];
  }

  integer(number: number): number {
    return this.optionalInteger(number) ?? 0;
  }

  boolean(number: number): boolean {
    return this.integer(number) !== 0;
  }

  writeClusterId(out: MessageWriter, clusterId: string = ""): void {
    if (clusterId !== this.#cachedClusterId) this.#cacheClusterId(clusterId);
    if (clusterId !== "") out.writeField(CLUSTER_ID_FIELD, this.#cachedClusterIdBytes);
  }

  #readClusterId(cursor: MessageCursor): void {
    const length = cursor.readInteger();
    const { bytes, offset } = cursor;
    cursor.advance(length);
    const known = this.#cachedClusterIdBytes;
    let same = 0;
    while (same < length && bytes[offset + same] === known[same]) same++;
    const isKnown = same === length && length === known.length;
    // A foreign cluster id is decoded but not cached, because it can be arbitrarily long.
    this.clusterId = isKnown ? this.#cachedClusterId : bytes.toString("utf8", offset, offset + length);
  }

  #cacheClusterId(clusterId: string): void {
    this.#cachedClusterId = clusterId;
    this.#cachedClusterIdBytes = Buffer.from(clusterId);
  }
}

const fieldScanner = new MessageFieldScanner();

/**
 * In a mask of expected fields, bit N allows an integer field with the number N. The cluster id is a string, so it
 * needs a special bit. It uses bit 0, which is free because no protobuf field has the number 0.
 */
const FIELD_MASK_ALLOWING_CLUSTER_ID = 1;

function fieldMaskOf(numbers: Readonly<Record<string, number>>): number {
  return Object.values(numbers).reduce((bits, number) => bits | (1 << number), 0);
}

/** Writes a field that is declared optional. Unlike other fields, it is also written if it is 0. */
function writeOptionalInteger(out: MessageWriter, number: number, value: number | undefined): void {
  if (value === undefined) return;
  out.writeInteger(value);
  out.writeInteger(integerTag(number));
}

function writeInteger(out: MessageWriter, number: number, value: number = 0): void {
  if (value !== 0) writeOptionalInteger(out, number, value);
}

function writeBoolean(out: MessageWriter, number: number, value: boolean = false): void {
  if (value) writeOptionalInteger(out, number, 1);
}

const APPEND_ARGS_FIELD_NUMBERS = {
  term: 1,
  leaderId: 2,
  prevLogIndex: 3,
  prevLogTerm: 4,
  leaderCommit: 6,
  to: 17,
  toIncarnation: 18,
  runId: 31,
} as const;
const APPEND_FIELD_MASK = fieldMaskOf(APPEND_ARGS_FIELD_NUMBERS) | FIELD_MASK_ALLOWING_CLUSTER_ID;
const ENTRIES_FIELD = 5;

const codecForAppendEntriesArgs: FastCodec<AppendEntriesArgs> = {
  write(out, message) {
    const { entries } = message;
    if (message.history !== undefined || typeof entries !== "function") return false;
    writeOptionalInteger(out, APPEND_ARGS_FIELD_NUMBERS.runId, message.runId);
    writeOptionalInteger(out, APPEND_ARGS_FIELD_NUMBERS.toIncarnation, message.toIncarnation);
    writeOptionalInteger(out, APPEND_ARGS_FIELD_NUMBERS.to, message.to);
    fieldScanner.writeClusterId(out, message.clusterId);
    writeInteger(out, APPEND_ARGS_FIELD_NUMBERS.leaderCommit, message.leaderCommit);
    entries(out, ENTRIES_FIELD);
    writeInteger(out, APPEND_ARGS_FIELD_NUMBERS.prevLogTerm, message.prevLogTerm);
    writeInteger(out, APPEND_ARGS_FIELD_NUMBERS.prevLogIndex, message.prevLogIndex);
    writeInteger(out, APPEND_ARGS_FIELD_NUMBERS.leaderId, message.leaderId);
    writeInteger(out, APPEND_ARGS_FIELD_NUMBERS.term, message.term);
    return true;
  },
  read(cursor) {
    if (!fieldScanner.tryScanExpectedFields(cursor, APPEND_FIELD_MASK, bytesTag(ENTRIES_FIELD))) return null;
    return {
      term: fieldScanner.integer(APPEND_ARGS_FIELD_NUMBERS.term),
      leaderId: fieldScanner.integer(APPEND_ARGS_FIELD_NUMBERS.leaderId),
      prevLogIndex: fieldScanner.integer(APPEND_ARGS_FIELD_NUMBERS.prevLogIndex),
      prevLogTerm: fieldScanner.integer(APPEND_ARGS_FIELD_NUMBERS.prevLogTerm),
      entries: fieldScanner.takeRepeatedField(),
      leaderCommit: fieldScanner.integer(APPEND_ARGS_FIELD_NUMBERS.leaderCommit),
      clusterId: fieldScanner.clusterId,
      to: fieldScanner.optionalInteger(APPEND_ARGS_FIELD_NUMBERS.to),
      toIncarnation: fieldScanner.optionalInteger(APPEND_ARGS_FIELD_NUMBERS.toIncarnation),
      history: null,
      runId: fieldScanner.optionalInteger(APPEND_ARGS_FIELD_NUMBERS.runId),
    };
  },
};

const APPEND_REPLY_FIELD_NUMBERS = {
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
const APPEND_REPLY_FIELD_MASK = fieldMaskOf(APPEND_REPLY_FIELD_NUMBERS);

const codecForAppendEntriesReply: FastCodec<WireAppendEntriesReply> = {
  write(out, message) {
    if (message.history !== undefined) return false;
    writeOptionalInteger(out, APPEND_REPLY_FIELD_NUMBERS.electionTimeoutMs, message.electionTimeoutMs);
    writeBoolean(out, APPEND_REPLY_FIELD_NUMBERS.isWatched, message.isWatched);
    writeOptionalInteger(out, APPEND_REPLY_FIELD_NUMBERS.timeOfDayMs, message.timeOfDayMs);
    writeOptionalInteger(out, APPEND_REPLY_FIELD_NUMBERS.roomBytes, message.roomBytes);
    writeBoolean(out, APPEND_REPLY_FIELD_NUMBERS.isWritingSlowly, message.isWritingSlowly);
    writeBoolean(out, APPEND_REPLY_FIELD_NUMBERS.cannotCallLeader, message.cannotCallLeader);
    writeBoolean(out, APPEND_REPLY_FIELD_NUMBERS.diskFull, message.diskFull);
    writeInteger(out, APPEND_REPLY_FIELD_NUMBERS.conflictTerm, message.conflictTerm);
    writeInteger(out, APPEND_REPLY_FIELD_NUMBERS.conflictIndex, message.conflictIndex);
    writeBoolean(out, APPEND_REPLY_FIELD_NUMBERS.success, message.success);
    writeInteger(out, APPEND_REPLY_FIELD_NUMBERS.term, message.term);
    return true;
  },
  read(cursor) {
    if (!fieldScanner.tryScanExpectedFields(cursor, APPEND_REPLY_FIELD_MASK)) return null;
    return {
      term: fieldScanner.integer(APPEND_REPLY_FIELD_NUMBERS.term),
      success: fieldScanner.boolean(APPEND_REPLY_FIELD_NUMBERS.success),
      conflictIndex: fieldScanner.integer(APPEND_REPLY_FIELD_NUMBERS.conflictIndex),
      conflictTerm: fieldScanner.integer(APPEND_REPLY_FIELD_NUMBERS.conflictTerm),
      diskFull: fieldScanner.boolean(APPEND_REPLY_FIELD_NUMBERS.diskFull),
      cannotCallLeader: fieldScanner.boolean(APPEND_REPLY_FIELD_NUMBERS.cannotCallLeader),
      isWritingSlowly: fieldScanner.boolean(APPEND_REPLY_FIELD_NUMBERS.isWritingSlowly),
      roomBytes: fieldScanner.optionalInteger(APPEND_REPLY_FIELD_NUMBERS.roomBytes),
      timeOfDayMs: fieldScanner.optionalInteger(APPEND_REPLY_FIELD_NUMBERS.timeOfDayMs),
      isWatched: fieldScanner.boolean(APPEND_REPLY_FIELD_NUMBERS.isWatched),
      electionTimeoutMs: fieldScanner.optionalInteger(APPEND_REPLY_FIELD_NUMBERS.electionTimeoutMs),
      history: null,
    };
  },
};

const FORWARD_ARGS_FIELD_NUMBERS = { checkedIndex: 2, from: 3, to: 17 } as const;
const FORWARD_FIELD_MASK = fieldMaskOf(FORWARD_ARGS_FIELD_NUMBERS) | FIELD_MASK_ALLOWING_CLUSTER_ID;
const COMMANDS_FIELD = 1;

const codecForForwardArgs: FastCodec<ForwardArgs> = {
  write(out, message) {
    const { commands } = message;
    if (typeof commands !== "function") return false;
    writeOptionalInteger(out, FORWARD_ARGS_FIELD_NUMBERS.to, message.to);
    fieldScanner.writeClusterId(out, message.clusterId);
    writeOptionalInteger(out, FORWARD_ARGS_FIELD_NUMBERS.from, message.from);
    writeInteger(out, FORWARD_ARGS_FIELD_NUMBERS.checkedIndex, message.checkedIndex);
    commands(out, COMMANDS_FIELD);
    return true;
  },
  read(cursor) {
    if (!fieldScanner.tryScanExpectedFields(cursor, FORWARD_FIELD_MASK, bytesTag(COMMANDS_FIELD)))
      return null;
    return {
      commands: fieldScanner
        .takeRepeatedField()
        .map(({ bytes, offset, end }) => sliceOrCopy(bytes, offset, end)),
      checkedIndex: fieldScanner.integer(FORWARD_ARGS_FIELD_NUMBERS.checkedIndex),
      from: fieldScanner.optionalInteger(FORWARD_ARGS_FIELD_NUMBERS.from),
      clusterId: fieldScanner.clusterId,
      to: fieldScanner.optionalInteger(FORWARD_ARGS_FIELD_NUMBERS.to),
    };
  },
};

const FORWARD_REPLY_FIELD_NUMBERS = {
  accepted: 1,
  rightsIndex: 3,
  committedIndex: 4,
  committedTerm: 5,
} as const;
const FORWARD_REPLY_FIELD_MASK = fieldMaskOf(FORWARD_REPLY_FIELD_NUMBERS);

const codecForForwardReply: FastCodec<WireLeaderReply> = {
  write(out, message) {
    const { refusal = "", answer, status, error, reason, withheld } = message;
    if (refusal !== "" || (answer ?? status ?? error ?? reason ?? withheld) !== undefined) return false;
    writeInteger(out, FORWARD_REPLY_FIELD_NUMBERS.committedTerm, message.committedTerm);
    writeInteger(out, FORWARD_REPLY_FIELD_NUMBERS.committedIndex, message.committedIndex);
    writeInteger(out, FORWARD_REPLY_FIELD_NUMBERS.rightsIndex, message.rightsIndex);
    writeInteger(out, FORWARD_REPLY_FIELD_NUMBERS.accepted, message.accepted);
    return true;
  },
  read(cursor) {
    if (!fieldScanner.tryScanExpectedFields(cursor, FORWARD_REPLY_FIELD_MASK)) return null;
    return {
      accepted: fieldScanner.integer(FORWARD_REPLY_FIELD_NUMBERS.accepted),
      refusal: "",
      rightsIndex: fieldScanner.integer(FORWARD_REPLY_FIELD_NUMBERS.rightsIndex),
      committedIndex: fieldScanner.integer(FORWARD_REPLY_FIELD_NUMBERS.committedIndex),
      committedTerm: fieldScanner.integer(FORWARD_REPLY_FIELD_NUMBERS.committedTerm),
      answer: NO_BYTES,
      status: 0,
      error: "",
      reason: "",
      withheld: EMPTY_LIST,
    };
  },
};

const READ_INDEX_ARGS_FIELD_NUMBERS = {
  supportedVersion: 17,
  askerId: 18,
  askerTerm: 19,
  runId: 31,
} as const;
const READ_INDEX_FIELD_MASK = fieldMaskOf(READ_INDEX_ARGS_FIELD_NUMBERS) | FIELD_MASK_ALLOWING_CLUSTER_ID;

const codecForReadIndexArgs: FastCodec<ReadIndexArgs> = {
  write(out, message) {
    writeOptionalInteger(out, READ_INDEX_ARGS_FIELD_NUMBERS.runId, message.runId);
    writeInteger(out, READ_INDEX_ARGS_FIELD_NUMBERS.askerTerm, message.askerTerm);
    writeInteger(out, READ_INDEX_ARGS_FIELD_NUMBERS.askerId, message.askerId);
    writeOptionalInteger(out, READ_INDEX_ARGS_FIELD_NUMBERS.supportedVersion, message.supportedVersion);
    fieldScanner.writeClusterId(out, message.clusterId);
    return true;
  },
  read(cursor) {
    if (!fieldScanner.tryScanExpectedFields(cursor, READ_INDEX_FIELD_MASK)) return null;
    return {
      clusterId: fieldScanner.clusterId,
      supportedVersion: fieldScanner.optionalInteger(READ_INDEX_ARGS_FIELD_NUMBERS.supportedVersion),
      askerId: fieldScanner.integer(READ_INDEX_ARGS_FIELD_NUMBERS.askerId),
      askerTerm: fieldScanner.integer(READ_INDEX_ARGS_FIELD_NUMBERS.askerTerm),
      runId: fieldScanner.optionalInteger(READ_INDEX_ARGS_FIELD_NUMBERS.runId),
    };
  },
};

const READ_INDEX_REPLY_FIELD_NUMBERS = { index: 1, indexTerm: 24 } as const;
const READ_INDEX_REPLY_FIELD_MASK = fieldMaskOf(READ_INDEX_REPLY_FIELD_NUMBERS);

const codecForReadIndexReply: FastCodec<WireReadIndexReply> = {
  write(out, message) {
    if ((message.error ?? message.code ?? message.leaderId) !== undefined) return false;
    writeInteger(out, READ_INDEX_REPLY_FIELD_NUMBERS.indexTerm, message.indexTerm);
    writeInteger(out, READ_INDEX_REPLY_FIELD_NUMBERS.index, message.index);
    return true;
  },
  read(cursor) {
    if (!fieldScanner.tryScanExpectedFields(cursor, READ_INDEX_REPLY_FIELD_MASK)) return null;
    return {
      index: fieldScanner.integer(READ_INDEX_REPLY_FIELD_NUMBERS.index),
      error: "",
      code: "OK",
      leaderId: undefined,
      indexTerm: fieldScanner.integer(READ_INDEX_REPLY_FIELD_NUMBERS.indexTerm),
    };
  },
};

/** The fast codecs, by full message name. tests/net/wire/fast-codecs.test.ts fails if one ignores a field of raft.proto. */
export const FAST_CODECS: Readonly<Record<string, object>> = {
  ".raft.AppendEntriesArgs": codecForAppendEntriesArgs,
  ".raft.AppendEntriesReply": codecForAppendEntriesReply,
  ".raft.ForwardArgs": codecForForwardArgs,
  ".raft.LeaderReply": codecForForwardReply,
  ".raft.ReadIndexArgs": codecForReadIndexArgs,
  ".raft.ReadIndexReply": codecForReadIndexReply,
};

/**
 * Hand-written fast codecs for the messages that members exchange for every write and read. The generic MessageCodec is
 * several times slower, and serves as the fallback for a message with a rare field.
 */
import { part } from "../../base/part.ts";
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

/** An optional field that is absent is undefined. */
type Incoming<M> = { readonly [Field in keyof Required<M>]: M[Field] };

export interface Shortcut<M> {
  /** Returns false, and writes nothing, if the message has a rare field. */
  readonly write: (out: MessageWriter, message: Outgoing<M>) => boolean;
  /** Returns null if the message has a rare field. The cursor has then moved. */
  readonly read: (cursor: MessageCursor) => Incoming<M> | null;
}

/** The field number of the cluster id, which is the same in every request. */
const CLUSTER_ID = 16;
/** Messages with more fields fall back to MessageCodec. A full batch has fewer. */
const MAX_FIELDS = 2048;
const NO_BYTES = Buffer.alloc(0);
const NONE: readonly never[] = [];

/** The fields of the last message that was scanned. */
class UsualFields {
  clusterId = "";
  /** The elements of the message's only repeated field. */
  list: MessageCursor[] = [];
  /** The integer fields, indexed by field number. */
  readonly #integers: number[] = Array.from({ length: 32 }, () => 0);
  #presentBits = 0;
  /** Caches this process's cluster id, because comparing bytes is faster than creating a string for each message. */
  #knownId = "";
  #knownIdBytes: Buffer = NO_BYTES;

  /**
   * Reads a message's fields. `integerBits` is a bitmask of the expected integer fields. Returns false at an unexpected
   * field.
   */
  scan(cursor: MessageCursor, integerBits: number, listTag: number = -1): boolean {
    this.clusterId = "";
    this.#presentBits = 0;
    if (this.list.length > 0) this.list = [];
    for (let fields = 0; cursor.at < cursor.end; fields++) {
      if (fields === MAX_FIELDS) return false;
      const tag = cursor.integer();
      const number = tag >>> 3;
      if (tag === listTag) this.list.push(cursor.message());
      else if (tag === bytesTag(CLUSTER_ID) && (integerBits & HAS_CLUSTER_ID) !== 0) this.#readId(cursor);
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
  takeList(): readonly MessageCursor[] {
    const { list } = this;
    if (list.length === 0) return NONE;
    this.list = [];
    return list;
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

  writeId(out: MessageWriter, clusterId: string = ""): void {
    if (clusterId !== this.#knownId) this.#learnId(clusterId);
    if (clusterId !== "") out.field(CLUSTER_ID, this.#knownIdBytes);
  }

  #readId(cursor: MessageCursor): void {
    const length = cursor.integer();
    const { bytes, at } = cursor;
    cursor.advance(length);
    const known = this.#knownIdBytes;
    let same = 0;
    while (same < length && bytes[at + same] === known[same]) same++;
    const isKnown = same === length && length === known.length;
    // A foreign cluster id is decoded but not cached, because it can be arbitrarily long.
    this.clusterId = isKnown ? this.#knownId : bytes.toString("utf8", at, at + length);
  }

  #learnId(clusterId: string): void {
    this.#knownId = clusterId;
    this.#knownIdBytes = Buffer.from(clusterId);
  }
}

const usual = new UsualFields();

/** No field has the number 0, so its bit says that the message has CLUSTER_ID. */
const HAS_CLUSTER_ID = 1;

function bitsOf(numbers: Readonly<Record<string, number>>): number {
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
const APPEND_BITS = bitsOf(APPEND) | HAS_CLUSTER_ID;
const ENTRIES = 5;

const appendEntries: Shortcut<AppendEntriesArgs> = {
  write(out, message) {
    const { entries } = message;
    if (message.history !== undefined || typeof entries !== "function") return false;
    writeOptional(out, APPEND.runId, message.runId);
    writeOptional(out, APPEND.toIncarnation, message.toIncarnation);
    writeOptional(out, APPEND.to, message.to);
    usual.writeId(out, message.clusterId);
    writeInteger(out, APPEND.leaderCommit, message.leaderCommit);
    entries(out, ENTRIES);
    writeInteger(out, APPEND.prevLogTerm, message.prevLogTerm);
    writeInteger(out, APPEND.prevLogIndex, message.prevLogIndex);
    writeInteger(out, APPEND.leaderId, message.leaderId);
    writeInteger(out, APPEND.term, message.term);
    return true;
  },
  read(cursor) {
    if (!usual.scan(cursor, APPEND_BITS, bytesTag(ENTRIES))) return null;
    return {
      term: usual.integer(APPEND.term),
      leaderId: usual.integer(APPEND.leaderId),
      prevLogIndex: usual.integer(APPEND.prevLogIndex),
      prevLogTerm: usual.integer(APPEND.prevLogTerm),
      entries: usual.takeList(),
      leaderCommit: usual.integer(APPEND.leaderCommit),
      clusterId: usual.clusterId,
      to: usual.optional(APPEND.to),
      toIncarnation: usual.optional(APPEND.toIncarnation),
      history: null,
      runId: usual.optional(APPEND.runId),
    };
  },
};

const APPENDED = {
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
const APPENDED_BITS = bitsOf(APPENDED);

const appendEntriesReply: Shortcut<WireAppendEntriesReply> = {
  write(out, message) {
    if (message.history !== undefined) return false;
    writeOptional(out, APPENDED.electionTimeoutMs, message.electionTimeoutMs);
    writeFlag(out, APPENDED.isWatched, message.isWatched);
    writeOptional(out, APPENDED.timeOfDayMs, message.timeOfDayMs);
    writeOptional(out, APPENDED.roomBytes, message.roomBytes);
    writeFlag(out, APPENDED.isWritingSlowly, message.isWritingSlowly);
    writeFlag(out, APPENDED.cannotCallLeader, message.cannotCallLeader);
    writeFlag(out, APPENDED.diskFull, message.diskFull);
    writeInteger(out, APPENDED.conflictTerm, message.conflictTerm);
    writeInteger(out, APPENDED.conflictIndex, message.conflictIndex);
    writeFlag(out, APPENDED.success, message.success);
    writeInteger(out, APPENDED.term, message.term);
    return true;
  },
  read(cursor) {
    if (!usual.scan(cursor, APPENDED_BITS)) return null;
    return {
      term: usual.integer(APPENDED.term),
      success: usual.flag(APPENDED.success),
      conflictIndex: usual.integer(APPENDED.conflictIndex),
      conflictTerm: usual.integer(APPENDED.conflictTerm),
      diskFull: usual.flag(APPENDED.diskFull),
      cannotCallLeader: usual.flag(APPENDED.cannotCallLeader),
      isWritingSlowly: usual.flag(APPENDED.isWritingSlowly),
      roomBytes: usual.optional(APPENDED.roomBytes),
      timeOfDayMs: usual.optional(APPENDED.timeOfDayMs),
      isWatched: usual.flag(APPENDED.isWatched),
      electionTimeoutMs: usual.optional(APPENDED.electionTimeoutMs),
      history: null,
    };
  },
};

const FORWARD = { checkedIndex: 2, from: 3, to: 17 } as const;
const FORWARD_BITS = bitsOf(FORWARD) | HAS_CLUSTER_ID;
const COMMANDS = 1;

const forward: Shortcut<ForwardArgs> = {
  write(out, message) {
    const { commands } = message;
    if (typeof commands !== "function") return false;
    writeOptional(out, FORWARD.to, message.to);
    usual.writeId(out, message.clusterId);
    writeOptional(out, FORWARD.from, message.from);
    writeInteger(out, FORWARD.checkedIndex, message.checkedIndex);
    commands(out, COMMANDS);
    return true;
  },
  read(cursor) {
    if (!usual.scan(cursor, FORWARD_BITS, bytesTag(COMMANDS))) return null;
    return {
      commands: usual.takeList().map(({ bytes, at, end }) => part(bytes, at, end)),
      checkedIndex: usual.integer(FORWARD.checkedIndex),
      from: usual.optional(FORWARD.from),
      clusterId: usual.clusterId,
      to: usual.optional(FORWARD.to),
    };
  },
};

const FORWARDED = { accepted: 1, rightsIndex: 3, committedIndex: 4, committedTerm: 5 } as const;
const FORWARDED_BITS = bitsOf(FORWARDED);

const leaderReply: Shortcut<WireLeaderReply> = {
  write(out, message) {
    const { refusal = "", answer, status, error, reason, withheld } = message;
    if (refusal !== "" || (answer ?? status ?? error ?? reason ?? withheld) !== undefined) return false;
    writeInteger(out, FORWARDED.committedTerm, message.committedTerm);
    writeInteger(out, FORWARDED.committedIndex, message.committedIndex);
    writeInteger(out, FORWARDED.rightsIndex, message.rightsIndex);
    writeInteger(out, FORWARDED.accepted, message.accepted);
    return true;
  },
  read(cursor) {
    if (!usual.scan(cursor, FORWARDED_BITS)) return null;
    return {
      accepted: usual.integer(FORWARDED.accepted),
      refusal: "",
      rightsIndex: usual.integer(FORWARDED.rightsIndex),
      committedIndex: usual.integer(FORWARDED.committedIndex),
      committedTerm: usual.integer(FORWARDED.committedTerm),
      answer: NO_BYTES,
      status: 0,
      error: "",
      reason: "",
      withheld: NONE,
    };
  },
};

const READ_INDEX = { supportedVersion: 17, askerId: 18, askerTerm: 19, runId: 31 } as const;
const READ_INDEX_BITS = bitsOf(READ_INDEX) | HAS_CLUSTER_ID;

const readIndex: Shortcut<ReadIndexArgs> = {
  write(out, message) {
    writeOptional(out, READ_INDEX.runId, message.runId);
    writeInteger(out, READ_INDEX.askerTerm, message.askerTerm);
    writeInteger(out, READ_INDEX.askerId, message.askerId);
    writeOptional(out, READ_INDEX.supportedVersion, message.supportedVersion);
    usual.writeId(out, message.clusterId);
    return true;
  },
  read(cursor) {
    if (!usual.scan(cursor, READ_INDEX_BITS)) return null;
    return {
      clusterId: usual.clusterId,
      supportedVersion: usual.optional(READ_INDEX.supportedVersion),
      askerId: usual.integer(READ_INDEX.askerId),
      askerTerm: usual.integer(READ_INDEX.askerTerm),
      runId: usual.optional(READ_INDEX.runId),
    };
  },
};

const INDEX_READ = { index: 1, indexTerm: 24 } as const;
const INDEX_READ_BITS = bitsOf(INDEX_READ);

const readIndexReply: Shortcut<WireReadIndexReply> = {
  write(out, message) {
    if ((message.error ?? message.code ?? message.leaderId) !== undefined) return false;
    writeInteger(out, INDEX_READ.indexTerm, message.indexTerm);
    writeInteger(out, INDEX_READ.index, message.index);
    return true;
  },
  read(cursor) {
    if (!usual.scan(cursor, INDEX_READ_BITS)) return null;
    return {
      index: usual.integer(INDEX_READ.index),
      error: "",
      code: "OK",
      leaderId: undefined,
      indexTerm: usual.integer(INDEX_READ.indexTerm),
    };
  },
};

/** The fast codecs, by full message name. tests/net/wire/shortcuts.test.ts fails if one ignores a field of raft.proto. */
export const SHORTCUTS: Readonly<Record<string, object>> = {
  ".raft.AppendEntriesArgs": appendEntries,
  ".raft.AppendEntriesReply": appendEntriesReply,
  ".raft.ForwardArgs": forward,
  ".raft.LeaderReply": leaderReply,
  ".raft.ReadIndexArgs": readIndex,
  ".raft.ReadIndexReply": readIndexReply,
};

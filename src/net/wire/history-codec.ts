/** Converts the queries and answers of the service History to its messages in raft.proto, and back. */
import { invalid } from "../../base/received.ts";
import type {
  Change,
  ChangesPage,
  ChangesQuery,
  Moment,
  MomentQuery,
  PastVersion,
  Stamp,
} from "../../engine/kv/history/history-types.ts";
import type { KeyRange } from "../../engine/kv/key-range.ts";
import { NO_LEASE, type LeaseId } from "../../engine/kv/key-version.ts";
import { rangeOf } from "../../engine/kv/txn/transaction-codec.ts";
import { schema } from "./definition.ts";
import { MessageCodec } from "./message-codec.ts";
import type { RpcCodec } from "./rpc-codec.ts";

interface ChangesArgs extends Required<Omit<ChangesQuery, "range">> {
  readonly key: Buffer;
  readonly rangeEnd: Buffer;
}

export interface WireStamp extends Pick<Stamp, "timeMs" | "user" | "address"> {
  readonly lease: string;
  readonly expired: boolean;
}

/** In JSON, bytes are strings in base64. */
export interface WireVersion<Bytes = Buffer> extends Omit<PastVersion, "lease" | "value"> {
  readonly lease: string;
  readonly value: Bytes;
}

export interface WireChange<Bytes = Buffer> {
  readonly key: Bytes;
  readonly current: WireVersion<Bytes>;
  readonly stamp: WireStamp | null;
  readonly previous: WireVersion<Bytes> | null;
  readonly previousCompacted: boolean;
}

export interface ChangesReply<Bytes = Buffer> extends Omit<ChangesPage, "changes" | "isPartial"> {
  readonly changes: readonly WireChange<Bytes>[];
  readonly partial: boolean;
}

const codecs = new Map<string, MessageCodec>();

function codec(message: string): MessageCodec {
  const found = codecs.get(message) ?? new MessageCodec(schema.lookupType(`raft.${message}`));
  codecs.set(message, found);
  return found;
}

export const CHANGES: RpcCodec<ChangesQuery, ChangesPage> = {
  path: "/raft.History/Changes",
  encodeRequest: ({ range, ...rest }) => codec("ChangesArgs").encode({ ...rest, ...wireRange(range) }),
  decodeRequest: (bytes) => {
    const { key, rangeEnd, ...rest } = codec("ChangesArgs").decode(bytes) as ChangesArgs;
    for (const name of ["firstRevision", "lastRevision", "limit"] as const)
      if (rest[name] < 0) throw invalid(`${name} must not be negative`);
    if (key.length + rangeEnd.length === 0)
      throw invalid("key is empty: give a key, or a range with rangeEnd");
    return { ...rest, range: rangeOf(key.toString("latin1"), rangeEnd.toString("latin1")) };
  },
  encodeAnswer: ({ changes, isPartial, ...rest }) =>
    codec("ChangesReply").encode({ ...rest, changes: changes.map(wireChange), partial: isPartial }),
  decodeAnswer: (bytes) => {
    const { changes, partial, ...rest } = codec("ChangesReply").decode(bytes) as ChangesReply;
    return { ...rest, changes: changes.map(changeOf), isPartial: partial };
  },
};

export const MOMENT: RpcCodec<MomentQuery, Moment> = {
  path: "/raft.History/Moment",
  encodeRequest: (query) => codec("MomentArgs").encode(query),
  decodeRequest: (bytes) => {
    const { revision, timeMs } = codec("MomentArgs").decode(bytes) as Omit<Moment, "outcome">;
    if (revision < 0) throw invalid("revision must not be negative");
    if (revision > 0 && timeMs !== 0) throw invalid("give either revision or timeMs");
    return revision > 0 ? { revision } : { timeMs };
  },
  encodeAnswer: (moment) => codec("MomentReply").encode(moment),
  decodeAnswer: (bytes) => codec("MomentReply").decode(bytes) as Moment,
};

function wireRange({ start, end }: KeyRange): object {
  // No key is empty, so the range that ends at "\0" has none, like one that ends where it starts.
  if (end === "" || end === "\0") return { key: "\x01", rangeEnd: "\x01" };
  return { key: start, rangeEnd: end ?? "\0" };
}

function wireChange({ key, stamp, previous, isPreviousCompacted, ...current }: Change): object {
  return {
    key,
    current: { ...current, lease: leaseText(current.lease) },
    stamp: stamp && { ...stamp, lease: leaseText(stamp.lease), expired: stamp.isExpiry },
    previous: previous && { ...previous, lease: leaseText(previous.lease) },
    previousCompacted: isPreviousCompacted,
  };
}

function changeOf({ key, current, stamp, previous, previousCompacted }: WireChange): Change {
  return {
    ...versionOf(current),
    key: key.toString("latin1"),
    isDeletion: current.version === 0,
    stamp: stamp && stampOf(stamp),
    previous: previous && versionOf(previous),
    isPreviousCompacted: previousCompacted,
  };
}

function versionOf({ lease, value, ...numbers }: WireVersion): PastVersion {
  return { ...numbers, lease: BigInt(lease), value: value.toString("latin1") };
}

function stampOf({ lease, expired, ...rest }: WireStamp): Stamp {
  return { ...rest, lease: BigInt(lease), isExpiry: expired };
}

function leaseText(lease: LeaseId): string {
  return lease === NO_LEASE ? "" : `${lease}`;
}

/** Codecs that convert the requests and responses of the History service to and from their raft.proto messages. */
import { invalidArgumentError } from "../../base/received.ts";
import type {
  HistoryChange,
  ChangesPage,
  ChangesQuery,
  RevisionTimeLookupResult,
  RevisionTimeQuery,
  PastVersion,
  Stamp,
} from "../../engine/kv/history/history-types.ts";
import type { KeyRange } from "../../engine/kv/key-range.ts";
import { NO_LEASE, type LeaseId } from "../../engine/kv/key-version.ts";
import { keyRangeFromEtcd } from "../../engine/kv/txn/transaction-codec.ts";
import { codecOfNativeMessage } from "./definition.ts";
import type { ServedRpc } from "./rpc.ts";
import type {
  Change as WireChange,
  ChangesArgs,
  MessageToSend,
  PastVersion as WireVersion,
  Stamp as WireStamp,
} from "./wire.ts";

export const HISTORY_CHANGES_RPC: ServedRpc<ChangesQuery, ChangesPage> = {
  path: "/raft.History/Changes",
  requestSerialize: ({ range, ...rest }) =>
    codecOfNativeMessage("raft.ChangesArgs").encode({ ...rest, ...rangeToWire(range) }),
  requestDeserialize: (bytes) => {
    const { key, rangeEnd, ...rest } = codecOfNativeMessage("raft.ChangesArgs").decode(bytes);
    for (const name of ["firstRevision", "lastRevision", "limit"] as const)
      if (rest[name] < 0) throw invalidArgumentError(`${name} must not be negative`);
    if (key.length + rangeEnd.length === 0)
      throw invalidArgumentError("key is empty: give a key, or a range with rangeEnd");
    return { ...rest, range: keyRangeFromEtcd(key.toString("latin1"), rangeEnd.toString("latin1")) };
  },
  responseSerialize: ({ changes, isPartial, ...rest }) =>
    codecOfNativeMessage("raft.ChangesReply").encode({
      ...rest,
      changes: changes.map(changeToWire),
      partial: isPartial,
    }),
  responseDeserialize: (bytes) => {
    const { changes, partial, ...rest } = codecOfNativeMessage("raft.ChangesReply").decode(bytes);
    return { ...rest, changes: changes.map(changeFromWire), isPartial: partial };
  },
};

export const REVISION_TIME_RPC: ServedRpc<RevisionTimeQuery, RevisionTimeLookupResult> = {
  path: "/raft.History/Moment",
  requestSerialize: (query) => codecOfNativeMessage("raft.MomentArgs").encode(query),
  requestDeserialize: (bytes) => {
    const { revision, timeMs } = codecOfNativeMessage("raft.MomentArgs").decode(bytes);
    if (revision < 0) throw invalidArgumentError("revision must not be negative");
    if (revision > 0 && timeMs !== 0) throw invalidArgumentError("give either revision or timeMs");
    return revision > 0 ? { revision } : { timeMs };
  },
  responseSerialize: (moment) => codecOfNativeMessage("raft.MomentReply").encode(moment),
  responseDeserialize: (bytes) => codecOfNativeMessage("raft.MomentReply").decode(bytes),
};

function rangeToWire({ start, end }: KeyRange): MessageToSend<ChangesArgs> {
  // A KeyRange that ends at "" or "\0" is empty. On the wire, however, a `rangeEnd` of "" means a single key, and "\0"
  // means no upper bound. So send a different empty range.
  if (end === "" || end === "\0") return { key: "\x01", rangeEnd: "\x01" };
  return { key: start, rangeEnd: end ?? "\0" };
}

function changeToWire({
  key,
  stamp,
  previous,
  isPreviousCompacted,
  ...current
}: HistoryChange): MessageToSend<WireChange> {
  return {
    key,
    current: { ...current, lease: leaseText(current.lease) },
    stamp: stamp && { ...stamp, lease: leaseText(stamp.lease), expired: stamp.isExpiry },
    previous: previous && { ...previous, lease: leaseText(previous.lease) },
    previousCompacted: isPreviousCompacted,
  };
}

function changeFromWire({ key, current, stamp, previous, previousCompacted }: WireChange): HistoryChange {
  return {
    ...keyVersionFromWire(current),
    key: key.toString("latin1"),
    isDeletion: current.version === 0,
    stamp: stamp && stampFromWire(stamp),
    previous: previous && keyVersionFromWire(previous),
    isPreviousCompacted: previousCompacted,
  };
}

function keyVersionFromWire({ lease, value, ...numbers }: WireVersion): PastVersion {
  return { ...numbers, lease: BigInt(lease), value: value.toString("latin1") };
}

function stampFromWire({ lease, expired, ...rest }: WireStamp): Stamp {
  return { ...rest, lease: BigInt(lease), isExpiry: expired };
}

function leaseText(lease: LeaseId): string {
  return lease === NO_LEASE ? "" : `${lease}`;
}

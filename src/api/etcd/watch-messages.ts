/** Encodes and decodes the messages of etcd's service Watch (proto/etcd/rpc.proto). */
import { bytesTag, integerTag, type MessageCursor } from "../../base/message-cursor.ts";
import { encodeMessage, MessageWriter, type Field } from "../../base/message-writer.ts";
import type { KeyRange } from "../../engine/kv/key-range.ts";
import { isLive, type KeyVersion, type Revision } from "../../engine/kv/key-version.ts";
import { writeVersion } from "../../engine/kv/result-codec.ts";
import { rangeOf } from "../../engine/kv/transaction-codec.ts";
import { requestCursor } from "./request-cursor.ts";

/** Clients may choose any int64. It is a bigint only where a number would be rounded. */
export type WatchId = number | bigint;

export interface WatchCreation {
  readonly kind: "create";
  readonly range: KeyRange;
  /** 0: from now on. */
  readonly startRevision: Revision;
  readonly wantsProgress: boolean;
  readonly wantsPuts: boolean;
  readonly wantsDeletions: boolean;
  readonly wantsFormer: boolean;
  /** 0: the server chooses one. */
  readonly watchId: WatchId;
  readonly mayBeSplit: boolean;
}

export type WatchRequest =
  WatchCreation | { readonly kind: "cancel"; readonly watchId: WatchId } | { readonly kind: "progress" };

const NO_PUTS = 0;
const NO_DELETIONS = 1;

/** Returns null for a request without content. Throws RaftKvError "invalidArgument". */
export function decodeWatchRequest(bytes: Buffer): WatchRequest | null {
  const cursor = requestCursor(bytes);
  for (let tag = cursor.nextTag(); tag !== null; tag = cursor.nextTag()) {
    if (tag === bytesTag(1)) return decodeCreation(cursor.message());
    if (tag === bytesTag(2)) return { kind: "cancel", watchId: decodeCancellation(cursor.message()) };
    if (tag === bytesTag(3)) return { kind: "progress" };
    cursor.skip(tag & 7);
  }
  return null;
}

function decodeCreation(cursor: MessageCursor): WatchCreation {
  let [key, rangeEnd, startRevision] = ["", "", 0];
  let watchId: WatchId = 0;
  let [wantsProgress, wantsFormer, mayBeSplit] = [false, false, false];
  const filters = new Set<number>();
  for (let tag = cursor.nextTag(); tag !== null; tag = cursor.nextTag()) {
    if (tag === bytesTag(1)) key = cursor.byteString();
    else if (tag === bytesTag(2)) rangeEnd = cursor.byteString();
    else if (tag === integerTag(3)) startRevision = cursor.integer();
    else if (tag === integerTag(4)) wantsProgress = cursor.integer() !== 0;
    else if (tag === integerTag(5)) filters.add(cursor.integer());
    else if (tag === bytesTag(5)) {
      for (const packed = cursor.message(); packed.at < packed.end;) filters.add(packed.integer());
    } else if (tag === integerTag(6)) wantsFormer = cursor.integer() !== 0;
    else if (tag === integerTag(7)) watchId = cursor.exactInteger();
    else if (tag === integerTag(8)) mayBeSplit = cursor.integer() !== 0;
    else cursor.skip(tag & 7);
  }
  return {
    kind: "create",
    // An empty key stands for the first one.
    range: rangeOf(key === "" ? "\0" : key, rangeEnd),
    startRevision,
    wantsProgress,
    wantsPuts: !filters.has(NO_PUTS),
    wantsDeletions: !filters.has(NO_DELETIONS),
    wantsFormer,
    watchId,
    mayBeSplit,
  };
}

function decodeCancellation(cursor: MessageCursor): WatchId {
  return cursor.find(integerTag(1)) ? cursor.exactInteger() : 0;
}

export interface WatchNotice {
  readonly watchId: WatchId;
  readonly created?: boolean;
  readonly canceled?: boolean;
  readonly compactRevision?: Revision;
  readonly cancelReason?: string;
}

/** Returns a WatchResponse without events. `header` is the field of ResponseHeaders. */
export function encodeNotice(header: Buffer, notice: WatchNotice): Buffer {
  const { watchId, created = false, canceled = false, compactRevision = 0, cancelReason = "" } = notice;
  const fields: readonly Field[] = [
    [2, watchId],
    [3, Number(created)],
    [4, Number(canceled)],
    [5, compactRevision],
    [6, cancelReason],
  ];
  return Buffer.concat([header, encodeMessage(fields)]);
}

/** Returns a WatchResponse with events that `encodeEvent` has returned. */
export function encodeEvents(
  header: Buffer,
  watchId: WatchId,
  events: readonly Buffer[],
  isFragment: boolean,
): Buffer {
  const fields: readonly Field[] = [
    [2, watchId],
    [7, Number(isFragment)],
  ];
  return Buffer.concat([header, encodeMessage(fields), ...events]);
}

const DELETE = 1;

const writer = new MessageWriter();

/** Returns the field `events` of a WatchResponse. `former`: the version before the change, if the client wants it. */
export function encodeEvent(change: KeyVersion, former: KeyVersion | null): Buffer {
  writer.clear();
  writer.messageField(11, () => {
    if (isLive(former)) writeVersion(writer, 3, former);
    if (isLive(change)) writeVersion(writer, 2, change);
    else {
      writer.messageField(2, () => {
        writer.field(3, change.modRevision);
        writer.field(1, change.key);
      });
      writer.field(1, DELETE);
    }
  });
  return writer.toBuffer(0);
}

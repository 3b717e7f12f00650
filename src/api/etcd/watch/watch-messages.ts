/** Encodes and decodes the messages of etcd's Watch service (proto/etcd/rpc.proto). */
import { bytesTag, integerTag, type MessageCursor } from "../../../base/protobuf/message-cursor.ts";
import { encodeMessage, type Field, type MessageWriter } from "../../../base/protobuf/message-writer.ts";
import type { KeyRange } from "../../../engine/kv/key-range.ts";
import type { Revision } from "../../../engine/kv/key-version.ts";
import type { EncodableVersion } from "../../../engine/kv/store/store-reader.ts";
import { keyValueFieldSize, writeKeyValueField } from "../../../engine/kv/txn/result-codec.ts";
import { keyRangeFromEtcd } from "../../../engine/kv/txn/transaction-codec.ts";
import {
  EVENT_FIELDS,
  WATCH_CANCEL_REQUEST_FIELDS,
  WATCH_CREATE_REQUEST_FIELDS,
  WATCH_REQUEST_FIELDS,
  WATCH_RESPONSE_FIELDS,
} from "../../../engine/kv/txn/etcd-fields.ts";
import { newRequestCursor } from "../../../net/requests/request-cursor.ts";

/** A watch's id. Clients may choose any int64, so ids too large for a number are bigints. */
export type WatchId = number | bigint;

export interface CreateWatchRequest {
  readonly kind: "create";
  readonly range: KeyRange;
  /** The first revision to report, or 0 for future changes only. */
  readonly startRevision: Revision;
  readonly wantsProgress: boolean;
  readonly wantsPuts: boolean;
  readonly wantsDeletions: boolean;
  readonly wantsPrevKv: boolean;
  /** The id that the client chose, or 0 to let the server choose. */
  readonly watchId: WatchId;
  readonly allowsFragments: boolean;
}

export type WatchRequest =
  CreateWatchRequest | { readonly kind: "cancel"; readonly watchId: WatchId } | { readonly kind: "progress" };

const FILTER_NOPUT = 0;
const FILTER_NODELETE = 1;

/**
 * Decodes a WatchRequest. Returns null if it is neither a create, a cancel nor a progress request. Throws RaftKvError
 * "invalidArgument" if it is malformed.
 */
export function decodeWatchRequest(bytes: Buffer): WatchRequest | null {
  const cursor = newRequestCursor(bytes);
  for (let tag = cursor.nextTag(); tag !== null; tag = cursor.nextTag()) {
    if (tag === bytesTag(WATCH_REQUEST_FIELDS.create_request))
      return decodeCreateRequest(cursor.readMessage());
    if (tag === bytesTag(WATCH_REQUEST_FIELDS.cancel_request))
      return { kind: "cancel", watchId: decodeCancellation(cursor.readMessage()) };
    if (tag === bytesTag(WATCH_REQUEST_FIELDS.progress_request)) return { kind: "progress" };
    cursor.skip(tag & 7);
  }
  return null;
}

function decodeCreateRequest(cursor: MessageCursor): CreateWatchRequest {
  let [key, rangeEnd, startRevision] = ["", "", 0];
  let watchId: WatchId = 0;
  let [wantsProgress, wantsFormer, mayBeSplit] = [false, false, false];
  const filters = new Set<number>();
  for (let tag = cursor.nextTag(); tag !== null; tag = cursor.nextTag()) {
    if (tag === bytesTag(WATCH_CREATE_REQUEST_FIELDS.key)) key = cursor.readByteString();
    else if (tag === bytesTag(WATCH_CREATE_REQUEST_FIELDS.range_end)) rangeEnd = cursor.readByteString();
    else if (tag === integerTag(WATCH_CREATE_REQUEST_FIELDS.start_revision))
      startRevision = cursor.readInteger();
    else if (tag === integerTag(WATCH_CREATE_REQUEST_FIELDS.progress_notify))
      wantsProgress = cursor.readInteger() !== 0;
    else if (tag === integerTag(WATCH_CREATE_REQUEST_FIELDS.filters)) filters.add(cursor.readInteger());
    else if (tag === bytesTag(WATCH_CREATE_REQUEST_FIELDS.filters)) {
      for (const packed = cursor.readMessage(); packed.offset < packed.end;)
        filters.add(packed.readInteger());
    } else if (tag === integerTag(WATCH_CREATE_REQUEST_FIELDS.prev_kv))
      wantsFormer = cursor.readInteger() !== 0;
    else if (tag === integerTag(WATCH_CREATE_REQUEST_FIELDS.watch_id)) watchId = cursor.readNumberOrBigInt();
    else if (tag === integerTag(WATCH_CREATE_REQUEST_FIELDS.fragment))
      mayBeSplit = cursor.readInteger() !== 0;
    else cursor.skip(tag & 7);
  }
  return {
    kind: "create",
    // An empty key means the smallest possible key.
    range: keyRangeFromEtcd(key === "" ? "\0" : key, rangeEnd),
    startRevision,
    wantsProgress,
    wantsPuts: !filters.has(FILTER_NOPUT),
    wantsDeletions: !filters.has(FILTER_NODELETE),
    wantsPrevKv: wantsFormer,
    watchId,
    allowsFragments: mayBeSplit,
  };
}

function decodeCancellation(cursor: MessageCursor): WatchId {
  return cursor.seekToTag(integerTag(WATCH_CANCEL_REQUEST_FIELDS.watch_id)) ? cursor.readNumberOrBigInt() : 0;
}

export interface WatchControlResponse {
  readonly watchId: WatchId;
  readonly created?: boolean;
  readonly canceled?: boolean;
  readonly compactRevision?: Revision;
  readonly cancelReason?: string;
}

/** Encodes a WatchResponse without events. `header` is the already encoded header field. */
export function encodeWatchControlResponse(header: Buffer, notice: WatchControlResponse): Buffer {
  const { watchId, created = false, canceled = false, compactRevision = 0, cancelReason = "" } = notice;
  const fields: readonly Field[] = [
    [WATCH_RESPONSE_FIELDS.watch_id, watchId],
    [WATCH_RESPONSE_FIELDS.created, Number(created)],
    [WATCH_RESPONSE_FIELDS.canceled, Number(canceled)],
    [WATCH_RESPONSE_FIELDS.compact_revision, compactRevision],
    [WATCH_RESPONSE_FIELDS.cancel_reason, cancelReason],
  ];
  return Buffer.concat([header, encodeMessage(fields)]);
}

/** Returns the fields of a WatchResponse that come before its events. */
export function encodeFieldsBeforeEvents(header: Buffer, watchId: WatchId, isFragment: boolean): Buffer {
  if (watchId === 0 && !isFragment) return header;
  const fields: readonly Field[] = [
    [WATCH_RESPONSE_FIELDS.watch_id, watchId],
    [WATCH_RESPONSE_FIELDS.fragment, Number(isFragment)],
  ];
  return Buffer.concat([header, encodeMessage(fields)]);
}

const EVENT_TYPE_DELETE = 1;

/**
 * Writes one element of a WatchResponse's `events`. `former` is the key's previous version, if the client asked for
 * `prev_kv`.
 */
export function writeEvent(
  out: MessageWriter,
  change: EncodableVersion,
  former: EncodableVersion | null,
): void {
  const before = out.byteLength;
  if (former !== null && former.version !== 0) writeKeyValueField(out, EVENT_FIELDS.prev_kv, former);
  // A deletion has only its key and its revision: the other fields are 0, and are left out.
  writeKeyValueField(out, EVENT_FIELDS.kv, change);
  if (change.version === 0) out.writeField(EVENT_FIELDS.type, EVENT_TYPE_DELETE);
  out.prependFieldHeader(WATCH_RESPONSE_FIELDS.events, before);
}

/** Returns how many bytes `writeEvent` writes. */
export function encodedEventByteLength(change: EncodableVersion, former: EncodableVersion | null): number {
  const content =
    keyValueFieldSize(change) +
    (change.version === 0 ? 2 : 0) +
    (former !== null && former.version !== 0 ? keyValueFieldSize(former) : 0);
  // One byte for the tag, plus the varint length, plus the content.
  return 1 + Math.ceil((32 - Math.clz32(content)) / 7) + content;
}

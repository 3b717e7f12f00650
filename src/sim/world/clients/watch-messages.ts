/** Encodes requests to etcd's Watch service, and decodes its responses (proto/etcd/rpc.proto). */
import { encodeMessage, type Field } from "../../../base/protobuf/message-writer.ts";
import type { ProtoFields } from "../../../base/protobuf/proto-fields.ts";
import type { Revision } from "../../../engine/kv/key-version.ts";
import type { ReceivedWatchEvent, WatchFilter } from "../../checks/expected-events.ts";
import { parseResponseHeader, parseKeyValueFields, nestedField, keyRangeFields } from "./etcd-messages.ts";

export interface SimWatchOptions extends WatchFilter {
  readonly wantsProgress: boolean;
  /** Whether the server may split a response into fragments (etcd's `fragment`). */
  readonly mayBeSplit: boolean;
}

/** The watch id in a response that is not for one watch: a stream-wide progress notification, or a refusal. */
export const NO_WATCH_ID = -1;

/** An encoded WatchProgressRequest. */
export const WATCH_PROGRESS_REQUEST: Buffer = encodeMessage([nestedField(3)]);

/** Encodes a WatchCreateRequest. With `id` 0 the server picks the id. With `startRevision` 0 the watch starts now. */
export function watchCreateMessage(id: number, options: SimWatchOptions, startRevision: Revision): Buffer {
  const filters = `${options.wantsPuts ? "" : "\x00"}${options.wantsDeletions ? "" : "\x01"}`;
  const fields: readonly Field[] = [
    ...keyRangeFields(options.range),
    [3, startRevision],
    [4, Number(options.wantsProgress)],
    [5, filters],
    [6, Number(options.wantsFormer)],
    [7, id],
    [8, Number(options.mayBeSplit)],
  ];
  return encodeMessage([nestedField(1, ...fields)]);
}

export function watchCancelMessage(id: number): Buffer {
  return encodeMessage([nestedField(2, [1, id])]);
}

export interface WatchMessage {
  readonly kind: "refused" | "created" | "events" | "progress" | "compacted" | "cancelled";
  readonly watchId: number;
  /** The compact revision if `kind` is "compacted", otherwise the header's revision. */
  readonly revision: Revision;
  readonly events: readonly ReceivedWatchEvent[];
  /** Whether this response is a fragment whose events continue in the next one. */
  readonly isFragment: boolean;
}

export function parseWatchMessage(response: ProtoFields): WatchMessage {
  const events = response.repeatedMessageField(11).flatMap((event) =>
    event.repeatedMessageField(2).map((pair) => ({
      isDeletion: event.integerField(1) !== 0,
      keyValue: parseKeyValueFields(pair),
      prevKv: event.repeatedMessageField(3).map(parseKeyValueFields)[0] ?? null,
    })),
  );
  return {
    kind: events.length > 0 ? "events" : classifyControlResponse(response),
    watchId: response.integerField(2),
    revision: response.integerField(5) || parseResponseHeader(response).revision,
    events,
    isFragment: response.integerField(7) !== 0,
  };
}

function classifyControlResponse(response: ProtoFields): WatchMessage["kind"] {
  const [isCreated, isCancelled] = [response.integerField(3) !== 0, response.integerField(4) !== 0];
  if (isCreated) return isCancelled ? "refused" : "created";
  if (!isCancelled) return "progress";
  return response.integerField(5) === 0 ? "cancelled" : "compacted";
}

import { bytesTag, integerTag, MessageCursor } from "../base/protobuf/message-cursor.ts";
import { encodeMessage } from "../base/protobuf/message-writer.ts";
import { RaftKvError } from "../base/errors.ts";
import type { Revision } from "../engine/kv/key-version.ts";
import { decodeWatchRequest, type WatchId, type WatchRequest } from "../api/etcd/watch/watch-messages.ts";
import {
  EVENT,
  HEADER,
  RESPONSE_HEADER,
  WATCH_CREATE_REQUEST,
  WATCH_REQUEST,
  WATCH_RESPONSE,
} from "../engine/kv/txn/etcd-fields.ts";
import type { RelayedStream } from "./stream-relay.ts";

const EVENTS = bytesTag(WATCH_RESPONSE.events);

/** An encoded WatchProgressRequest. Its response has the revision that all watches of the stream have reached. */
const PROGRESS_REQUEST = Buffer.from([bytesTag(WATCH_REQUEST.progress_request), 0]);

interface RelayedWatch {
  /** The client's original create request. */
  readonly request: Buffer;
  readonly startRevision: Revision;
  /** The watch id that the client chose, or 0 to let the server choose. */
  readonly chosenId: WatchId;
  /** The client has all events before this revision. */
  next: Revision;
  /** How many events of revision `next` the client already has. A fragmented response can end within a revision. */
  received: number;
  /** How many events of revision `next` the new server will send again, which must be dropped. */
  repeated: number;
  /** The client's request to end the watch. */
  cancellation: Buffer | null;
}

/**
 * Tracks how far each of a client's watches has got, so that another server can resume them without gaps or duplicates.
 * Does no I/O.
 *
 * Example: the leader fails after the client has received revision 41 and 2 of the 5 events of revision 42. The watch
 * is recreated at revision 42, and the first 2 events from the new leader are dropped.
 */
export class RelayedWatches implements RelayedStream {
  /** A periodic progress request. Without it, an idle watch would resume at its start revision, which may have been compacted. */
  readonly reminder = PROGRESS_REQUEST;
  /** Watches that await their "created" response. Servers respond in request order. */
  readonly #pendingCreates: RelayedWatch[] = [];
  readonly #created = new Map<WatchId, RelayedWatch>();
  /** The ids of resumed watches that the new server has not confirmed yet. */
  #resumingIds: WatchId[] = [];
  #isProgressWanted = false;

  requested(request: Buffer): void {
    const content = contentOf(request);
    switch (content?.kind) {
      case "create": {
        const { startRevision, watchId: chosenId } = content;
        const watch = {
          request,
          startRevision,
          chosenId,
          next: 0,
          received: 0,
          repeated: 0,
          cancellation: null,
        };
        this.#pendingCreates.push(watch);
        return;
      }
      case "cancel": {
        const { watchId } = content;
        const asked = this.#pendingCreates.find(({ chosenId }) => chosenId !== 0 && chosenId === watchId);
        const watch = this.#created.get(watchId) ?? asked;
        if (watch !== undefined) watch.cancellation = request;
        return;
      }
      case "progress":
        this.#isProgressWanted = true;
        return;
      case undefined:
    }
  }

  /** Returns the requests that recreate the client's watches on a new server, starting where they left off. */
  resume(): readonly Buffer[] {
    this.#resumingIds = [...this.#created.keys()];
    const requests: Buffer[] = [];
    for (const [id, watch] of this.#created) {
      watch.repeated += watch.received;
      watch.received = 0;
      requests.push(resumeRequest(id, watch));
    }
    for (const { request } of this.#pendingCreates) requests.push(request);
    for (const { cancellation } of [...this.#created.values(), ...this.#pendingCreates]) {
      if (cancellation !== null) requests.push(cancellation);
    }
    if (this.#isProgressWanted) requests.push(PROGRESS_REQUEST);
    return requests;
  }

  /** Records a server response. Returns the part to forward to the client, or null for none. */
  responded(response: Buffer): Buffer | null {
    const summary = summaryOf(response);
    const { id, isCreated, isCanceled, revision, events } = summary;
    if (isCreated) {
      const resumed = this.#resumingIds.shift();
      if (resumed !== undefined) {
        if (!isCanceled) return null;
        // The new server refused to resume the watch, because the client has lost its permission.
        this.#created.delete(resumed);
        return cancellation(response, resumed);
      }
      const watch = this.#pendingCreates.shift();
      if (watch === undefined || isCanceled) return response;
      watch.next = watch.startRevision === 0 ? revision + 1 : watch.startRevision;
      this.#created.set(id, watch);
      return response;
    }
    const watch = this.#created.get(id);
    if (isCanceled) this.#created.delete(id);
    else if (events > 0) return watch === undefined ? response : newEvents(watch, response, summary);
    else if (watch !== undefined) watch.next = Math.max(watch.next, revision + 1);
    else return this.#handleProgress(response, revision);
    return response;
  }

  /** Advances all watches on a progress response. Forwards it only if the client, and not just the frontend, asked for one. */
  #handleProgress(response: Buffer, revision: Revision): Buffer | null {
    for (const watch of this.#created.values()) watch.next = Math.max(watch.next, revision + 1);
    const isWanted = this.#isProgressWanted;
    this.#isProgressWanted = false;
    return isWanted ? response : null;
  }
}

/** Decodes a WatchRequest. Returns null if it is empty or malformed. The server ends the stream after a malformed request. */
function contentOf(request: Buffer): WatchRequest | null {
  try {
    return decodeWatchRequest(request);
  } catch (error) {
    if (error instanceof RaftKvError) return null;
    throw error;
  }
}

/** Returns the request with which another server continues a watch. */
function resumeRequest(id: WatchId, { request, next }: RelayedWatch): Buffer {
  const cursor = new MessageCursor(request);
  cursor.find(bytesTag(WATCH_REQUEST.create_request));
  // Appended fields override the original ones, because protobuf uses a field's last occurrence.
  const changes = encodeMessage([
    [WATCH_CREATE_REQUEST.start_revision, next],
    [WATCH_CREATE_REQUEST.watch_id, id],
  ]);
  return encodeMessage([[WATCH_REQUEST.create_request, Buffer.concat([cursor.view(), changes])]]);
}

/** Turns a refusal to resume a watch into a cancellation of the watch id that the client knows. */
function cancellation(response: Buffer, id: WatchId): Buffer {
  // Override `watch_id` and `created` by appending them, because protobuf uses a field's last occurrence.
  return Buffer.concat([
    response,
    Buffer.from([integerTag(WATCH_RESPONSE.watch_id), 0, integerTag(WATCH_RESPONSE.created), 0]),
    encodeMessage([[WATCH_RESPONSE.watch_id, id]]),
  ]);
}

/**
 * Advances the watch past a response's events. Returns the response without events already delivered, or null if
 * nothing is left to send.
 */
function newEvents(watch: RelayedWatch, response: Buffer, summary: Summary): Buffer | null {
  const { events, isPart, lastRevision, eventsOfLast } = summary;
  const isSameRevision = eventsOfLast === events && lastRevision === watch.next;
  watch.received = isPart ? eventsOfLast + (isSameRevision ? watch.received : 0) : 0;
  watch.next = isPart ? lastRevision : lastRevision + 1;
  if (watch.repeated === 0) return response;
  const repeated = Math.min(watch.repeated, events);
  watch.repeated -= repeated;
  return repeated === events && isPart ? null : withoutEvents(response, repeated);
}

interface Summary {
  readonly id: WatchId;
  readonly isCreated: boolean;
  readonly isCanceled: boolean;
  /** Whether this is a fragment that further fragments will complete. */
  readonly isPart: boolean;
  /** The store revision in the response header. */
  readonly revision: Revision;
  readonly events: number;
  /** The revision of the response's last event. */
  readonly lastRevision: Revision;
  readonly eventsOfLast: number;
}

function summaryOf(response: Buffer): Summary {
  let id: WatchId = 0;
  let [isCreated, isCanceled, isPart, revision] = [false, false, false, 0];
  let [events, lastRevision, eventsOfLast] = [0, 0, 0];
  const cursor = new MessageCursor(response);
  for (let tag = cursor.nextTag(); tag !== null; tag = cursor.nextTag()) {
    if (tag === bytesTag(HEADER)) revision = revisionIn(cursor.message());
    else if (tag === integerTag(WATCH_RESPONSE.watch_id)) id = cursor.exactInteger();
    else if (tag === integerTag(WATCH_RESPONSE.created)) isCreated = cursor.integer() !== 0;
    else if (tag === integerTag(WATCH_RESPONSE.canceled)) isCanceled = cursor.integer() !== 0;
    else if (tag === integerTag(WATCH_RESPONSE.fragment)) isPart = cursor.integer() !== 0;
    else if (tag === EVENTS) {
      const eventRevision = revisionOf(cursor.message());
      events += 1;
      eventsOfLast = eventRevision === lastRevision ? eventsOfLast + 1 : 1;
      lastRevision = eventRevision;
    } else cursor.skip(tag & 7);
  }
  return { id, isCreated, isCanceled, isPart, revision, events, lastRevision, eventsOfLast };
}

/** Returns the field `mod_revision` of an event's `kv`. */
function revisionOf(event: MessageCursor): Revision {
  return event.find(bytesTag(EVENT.kv)) ? revisionIn(event.message()) : 0;
}

/** Reads `revision` from a ResponseHeader or `mod_revision` from a KeyValue. Both have the same field number. */
function revisionIn(message: MessageCursor): Revision {
  return message.find(integerTag(RESPONSE_HEADER.revision)) ? message.integer() : 0;
}

/** Returns the response without its first `count` events. */
function withoutEvents(response: Buffer, count: number): Buffer {
  const kept: Buffer[] = [];
  const cursor = new MessageCursor(response);
  let [start, left] = [0, count];
  for (let tag = cursor.nextTag(); tag !== null; tag = cursor.nextTag()) {
    cursor.skip(tag & 7);
    if (tag === EVENTS && left > 0) left -= 1;
    else kept.push(response.subarray(start, cursor.at));
    start = cursor.at;
  }
  return Buffer.concat(kept);
}

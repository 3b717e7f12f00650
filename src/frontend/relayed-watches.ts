import { nullIfRaftKvError } from "../base/errors.ts";
import { bytesTag, integerTag, MessageCursor } from "../base/protobuf/message-cursor.ts";
import { encodeMessage } from "../base/protobuf/message-writer.ts";
import type { Revision } from "../engine/kv/key-version.ts";
import {
  decodeWatchRequest,
  encodeWatchControlResponse,
  type WatchId,
  type WatchRequest,
} from "../api/etcd/watch/watch-messages.ts";
import {
  EVENT_FIELDS,
  RESPONSE_HEADER_FIELD,
  RESPONSE_HEADER_FIELDS,
  WATCH_CREATE_REQUEST_FIELDS,
  WATCH_REQUEST_FIELDS,
  WATCH_RESPONSE_FIELDS,
} from "../engine/kv/txn/etcd-fields.ts";
import type { ResumableStreamState } from "./stream-relay.ts";
import { GrpcError, STATUS } from "../net/grpc/status.ts";

const EVENTS_FIELD_TAG = bytesTag(WATCH_RESPONSE_FIELDS.events);

/** An encoded WatchProgressRequest. Its response has the revision that all watches of the stream have reached. */
const PROGRESS_REQUEST = Buffer.from([bytesTag(WATCH_REQUEST_FIELDS.progress_request), 0]);

/** etcd's clients react to this status as to the loss of a member: they log in if necessary, and watch again. */
const CANNOT_RESUME_ERROR = new GrpcError(
  STATUS.unavailable,
  "the leader has changed, and cannot continue this stream: watch again",
);

interface RelayedWatch {
  /** The client's create request. */
  encodedCreateRequest: Buffer;
  readonly startRevision: Revision;
  /** The watch id in the create request, or 0 to let the server choose. */
  clientChosenId: WatchId;
  /** The client has all events before this revision. */
  resumeRevision: Revision;
  /** How many events of `resumeRevision` the client already has. A fragmented response can end within a revision. */
  eventsDeliveredInRevision: number;
  /** How many events of `resumeRevision` the new server will repeat. They are not forwarded to the client. */
  duplicateEventsToSkip: number;
  /** The client's request to end the watch. */
  encodedCancelRequest: Buffer | null;
}

/**
 * Tracks how far each of a client's watches has got, so that another server can resume them without gaps or duplicates.
 * Does no I/O.
 *
 * Example: revision 42 has five events, and the leader fails after the client has received two of them. The watch is
 * recreated at revision 42, and the first two events from the new leader are dropped. The stream's other watches are
 * recreated only after the last three, because clients expect the fragments of a response to follow each other.
 */
export class RelayedWatches implements ResumableStreamState {
  /**
   * Periodic progress requests advance the resume revision of idle watches. Otherwise such a watch would resume at its
   * start revision, which may have been compacted.
   */
  readonly periodicRequest = PROGRESS_REQUEST;
  /** Watches that await their "created" response. Servers respond in request order. */
  readonly #pendingCreates: RelayedWatch[] = [];
  readonly #activeWatches = new Map<WatchId, RelayedWatch>();
  /** The ids of resumed watches that the new server has not confirmed yet. */
  #idsOfWatchesBeingResumed: WatchId[] = [];
  #hasClientRequestedProgress = false;
  /** The watch whose last response to the client was a fragment. */
  #fragmentedWatchId: WatchId | null = null;
  /** The watch that `beginResume` has recreated at the present server. */
  #watchResumedFirst: WatchId | null = null;
  /** No watch of this stream has been given this id or a higher one. */
  #nextAssignedId = 0;
  /** Whether the frontend assigns the ids. A new server would begin again at 0, and reuse those of ended watches. */
  #assignsIds = false;

  get resumedCount(): number {
    return this.#activeWatches.size;
  }

  get isWithinResponse(): boolean {
    return this.#fragmentedWatchId !== null;
  }

  trackClientRequest(request: Buffer): Buffer {
    const content = tryDecodeWatchRequest(request);
    switch (content?.kind) {
      case "create": {
        const { startRevision, watchId: chosenId } = content;
        const watch = {
          encodedCreateRequest: request,
          startRevision,
          clientChosenId: chosenId,
          resumeRevision: 0,
          eventsDeliveredInRevision: 0,
          duplicateEventsToSkip: 0,
          encodedCancelRequest: null,
        };
        this.#pendingCreates.push(watch);
        return this.#createRequestOf(watch);
      }
      case "cancel": {
        const { watchId } = content;
        const asked = this.#pendingCreates.find(
          ({ clientChosenId }) => clientChosenId !== 0 && clientChosenId === watchId,
        );
        const watch = this.#activeWatches.get(watchId) ?? asked;
        if (watch !== undefined) watch.encodedCancelRequest = request;
        return request;
      }
      case "progress":
        this.#hasClientRequestedProgress = true;
        return request;
      case undefined:
        return request;
    }
  }

  beginResume(): Buffer | null {
    this.#assignsIds = this.#nextAssignedId > 0;
    this.#idsOfWatchesBeingResumed = [];
    const id = (this.#watchResumedFirst = this.#fragmentedWatchId);
    const watch = id === null ? undefined : this.#activeWatches.get(id);
    return id === null || watch === undefined ? null : this.#resumeRequestOf(id, watch);
  }

  /** Returns the requests that recreate the client's watches on a new server, starting where they left off. */
  prepareRequestsForResume(): readonly Buffer[] {
    const requests: Buffer[] = [];
    for (const [id, watch] of this.#activeWatches)
      if (id !== this.#watchResumedFirst) requests.push(this.#resumeRequestOf(id, watch));
    for (const watch of this.#pendingCreates) requests.push(this.#createRequestOf(watch));
    for (const { encodedCancelRequest } of [...this.#activeWatches.values(), ...this.#pendingCreates]) {
      if (encodedCancelRequest !== null) requests.push(encodedCancelRequest);
    }
    if (this.#hasClientRequestedProgress) requests.push(PROGRESS_REQUEST);
    return requests;
  }

  /**
   * Cancels the watches as compacted, so that their clients read the keys again. After a mere error, a client would
   * resume at its old revision, and miss the new cluster's writes up to there.
   */
  responsesForReplacedCluster(): readonly Buffer[] {
    const header = encodeMessage([
      [RESPONSE_HEADER_FIELD, encodeMessage([[RESPONSE_HEADER_FIELDS.revision, 1]])],
    ]);
    return Array.from(this.#activeWatches.keys(), (watchId) =>
      encodeWatchControlResponse(header, { watchId, canceled: true, compactRevision: 1 }),
    );
  }

  #resumeRequestOf(id: WatchId, watch: RelayedWatch): Buffer {
    this.#idsOfWatchesBeingResumed.push(id);
    watch.duplicateEventsToSkip += watch.eventsDeliveredInRevision;
    watch.eventsDeliveredInRevision = 0;
    return overrideCreateRequest(watch.encodedCreateRequest, id, watch.resumeRevision);
  }

  #createRequestOf(watch: RelayedWatch): Buffer {
    if (!this.#assignsIds || watch.clientChosenId !== 0) return watch.encodedCreateRequest;
    const isTaken = (id: WatchId): boolean =>
      this.#activeWatches.has(id) || this.#pendingCreates.some(({ clientChosenId }) => clientChosenId === id);
    while (isTaken(this.#nextAssignedId)) this.#nextAssignedId += 1;
    watch.clientChosenId = this.#nextAssignedId++;
    watch.encodedCreateRequest = overrideCreateRequest(watch.encodedCreateRequest, watch.clientChosenId, 0);
    return watch.encodedCreateRequest;
  }

  trackAndFilterResponse(response: Buffer): Buffer | GrpcError | null {
    const summary = summarizeWatchResponse(response);
    const { id, isCreated, isCanceled, headerRevision, eventCount } = summary;
    if (isCanceled && this.isWithinResponse) return CANNOT_RESUME_ERROR;
    if (isCreated) {
      const resumed = this.#idsOfWatchesBeingResumed.shift();
      if (resumed !== undefined) {
        if (!isCanceled) return null;
        // Only a frontend with the cluster's secret or certificate can resume a watch whose token has expired.
        if (response.includes("invalid auth token")) return CANNOT_RESUME_ERROR;
        // The new server refused to resume the watch, because the client has lost its permission.
        this.#activeWatches.delete(resumed);
        return toCancelResponse(response, resumed);
      }
      const watch = this.#pendingCreates.shift();
      if (watch === undefined || isCanceled) return response;
      watch.resumeRevision = watch.startRevision === 0 ? headerRevision + 1 : watch.startRevision;
      this.#activeWatches.set(id, watch);
      if (watch.clientChosenId === 0) this.#nextAssignedId = Number(id) + 1;
      return response;
    }
    const watch = this.#activeWatches.get(id);
    if (isCanceled) this.#activeWatches.delete(id);
    else if (eventCount > 0) {
      const unseen = watch === undefined ? response : advanceWatchAndDropDuplicates(watch, response, summary);
      if (unseen !== null) this.#fragmentedWatchId = summary.isFragment ? id : null;
      return unseen;
    } else if (watch !== undefined) watch.resumeRevision = Math.max(watch.resumeRevision, headerRevision + 1);
    else return this.#handleProgress(response, headerRevision);
    return response;
  }

  /**
   * Advances all watches to the revision of a progress response. Returns the response if the client asked for progress,
   * or null if it only answers the frontend's periodic request.
   */
  #handleProgress(response: Buffer, revision: Revision): Buffer | null {
    for (const watch of this.#activeWatches.values())
      watch.resumeRevision = Math.max(watch.resumeRevision, revision + 1);
    const isWanted = this.#hasClientRequestedProgress;
    this.#hasClientRequestedProgress = false;
    return isWanted ? response : null;
  }
}

/** Decodes a WatchRequest. Returns null if it is empty or malformed. The server ends the stream after a malformed request. */
function tryDecodeWatchRequest(request: Buffer): WatchRequest | null {
  try {
    return decodeWatchRequest(request);
  } catch (error) {
    return nullIfRaftKvError(error);
  }
}

/** Returns a create request with another watch id and start revision. A field for which 0 is passed stays as it is. */
function overrideCreateRequest(request: Buffer, id: WatchId, startRevision: Revision): Buffer {
  const cursor = new MessageCursor(request);
  cursor.seekToTag(bytesTag(WATCH_REQUEST_FIELDS.create_request));
  // Appended fields override the original ones, because protobuf uses a field's last occurrence.
  const changes = encodeMessage([
    [WATCH_CREATE_REQUEST_FIELDS.start_revision, startRevision],
    [WATCH_CREATE_REQUEST_FIELDS.watch_id, id],
  ]);
  return encodeMessage([[WATCH_REQUEST_FIELDS.create_request, Buffer.concat([cursor.readBytes(), changes])]]);
}

/**
 * A member has refused to re-create a watch. To the client, that watch already exists under `id`, so this function
 * turns the refusal into a cancellation of `id`.
 */
function toCancelResponse(response: Buffer, id: WatchId): Buffer {
  // Override `watch_id` and `created` by appending them, because protobuf uses a field's last occurrence.
  return Buffer.concat([
    response,
    Buffer.from([
      integerTag(WATCH_RESPONSE_FIELDS.watch_id),
      0,
      integerTag(WATCH_RESPONSE_FIELDS.created),
      0,
    ]),
    encodeMessage([[WATCH_RESPONSE_FIELDS.watch_id, id]]),
  ]);
}

/**
 * Advances the watch past a response's events. Returns the response without events already delivered, or null if
 * nothing is left to send.
 */
function advanceWatchAndDropDuplicates(
  watch: RelayedWatch,
  response: Buffer,
  summary: WatchResponseSummary,
): Buffer | null {
  const { eventCount, isFragment, lastEventRevision, eventCountInLastRevision } = summary;
  const isSameRevision =
    eventCountInLastRevision === eventCount && lastEventRevision === watch.resumeRevision;
  watch.eventsDeliveredInRevision = isFragment
    ? eventCountInLastRevision + (isSameRevision ? watch.eventsDeliveredInRevision : 0)
    : 0;
  watch.resumeRevision = isFragment ? lastEventRevision : lastEventRevision + 1;
  if (watch.duplicateEventsToSkip === 0) return response;
  const repeated = Math.min(watch.duplicateEventsToSkip, eventCount);
  watch.duplicateEventsToSkip -= repeated;
  // A response without events would look like progress. The client's last fragment promised more events, and those end it.
  return repeated === eventCount ? null : dropLeadingEvents(response, repeated);
}

interface WatchResponseSummary {
  readonly id: WatchId;
  readonly isCreated: boolean;
  readonly isCanceled: boolean;
  /** Whether this is a fragment that further fragments will complete. */
  readonly isFragment: boolean;
  /** The store revision in the response header. */
  readonly headerRevision: Revision;
  readonly eventCount: number;
  /** The revision of the response's last event. */
  readonly lastEventRevision: Revision;
  readonly eventCountInLastRevision: number;
}

function summarizeWatchResponse(response: Buffer): WatchResponseSummary {
  let id: WatchId = 0;
  let [isCreated, isCanceled, isPart, revision] = [false, false, false, 0];
  let [events, lastRevision, eventsOfLast] = [0, 0, 0];
  const cursor = new MessageCursor(response);
  for (let tag = cursor.nextTag(); tag !== null; tag = cursor.nextTag()) {
    if (tag === bytesTag(RESPONSE_HEADER_FIELD)) revision = decodeRevisionField(cursor.readMessage());
    else if (tag === integerTag(WATCH_RESPONSE_FIELDS.watch_id)) id = cursor.readNumberOrBigInt();
    else if (tag === integerTag(WATCH_RESPONSE_FIELDS.created)) isCreated = cursor.readInteger() !== 0;
    else if (tag === integerTag(WATCH_RESPONSE_FIELDS.canceled)) isCanceled = cursor.readInteger() !== 0;
    else if (tag === integerTag(WATCH_RESPONSE_FIELDS.fragment)) isPart = cursor.readInteger() !== 0;
    else if (tag === EVENTS_FIELD_TAG) {
      const eventRevision = eventModRevision(cursor.readMessage());
      events += 1;
      eventsOfLast = eventRevision === lastRevision ? eventsOfLast + 1 : 1;
      lastRevision = eventRevision;
    } else cursor.skip(tag & 7);
  }
  return {
    id,
    isCreated,
    isCanceled,
    isFragment: isPart,
    headerRevision: revision,
    eventCount: events,
    lastEventRevision: lastRevision,
    eventCountInLastRevision: eventsOfLast,
  };
}

/** Returns the field `mod_revision` of an event's `kv`. */
function eventModRevision(event: MessageCursor): Revision {
  return event.seekToTag(bytesTag(EVENT_FIELDS.kv)) ? decodeRevisionField(event.readMessage()) : 0;
}

/** Reads `revision` from a ResponseHeader or `mod_revision` from a KeyValue. Both have the same field number. */
function decodeRevisionField(message: MessageCursor): Revision {
  return message.seekToTag(integerTag(RESPONSE_HEADER_FIELDS.revision)) ? message.readInteger() : 0;
}

/** Returns the response without its first `count` events. */
function dropLeadingEvents(response: Buffer, count: number): Buffer {
  const kept: Buffer[] = [];
  const cursor = new MessageCursor(response);
  let [start, left] = [0, count];
  for (let tag = cursor.nextTag(); tag !== null; tag = cursor.nextTag()) {
    cursor.skip(tag & 7);
    if (tag === EVENTS_FIELD_TAG && left > 0) left -= 1;
    else kept.push(response.subarray(start, cursor.offset));
    start = cursor.offset;
  }
  return Buffer.concat(kept);
}

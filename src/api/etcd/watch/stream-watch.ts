import type { KeyRange } from "../../../engine/kv/key-range.ts";
import type { Revision } from "../../../engine/kv/key-version.ts";
import type { ChangeList } from "../../../engine/watch/change-list.ts";
import type { ClientPin } from "../../../engine/watch/client-pin.ts";
import { RangeWatch, type WatchReceiver } from "../../../engine/watch/range-watch.ts";
import type { WatchHub } from "../../../engine/watch/watch-hub.ts";
import { lengthPrefixOf } from "../../../net/grpc/message.ts";
import { PAUSE, type LongMessage, type ServerCall } from "../../../net/grpc/server/server-call.ts";
import { GrpcError, STATUS } from "../../../net/grpc/status.ts";
import type { EventResponses, Selection } from "./event-responses.ts";
import type { StreamSteps } from "../../load/finished-calls.ts";
import { REPAIR_PAUSE, damageToGrpcError } from "../damaged-value.ts";
import { guardedByPin } from "../long-range.ts";
import { MAX_EAGER_ENCODE_BYTES } from "../long-result.ts";
import type { WatchCreation, WatchId } from "./watch-messages.ts";
import type { WatchOutbox } from "./watch-outbox.ts";
import { MAX_RESPONSE_BYTES } from "../../calls/responses.ts";

/**
 * The most batches of changes that one watch may queue. Beyond that, the watch falls behind and later reads from
 * history, where it cannot share encoded chunks with other watches.
 */
const MAX_QUEUED_LISTS = 4;

/** The gRPC stream that a watch belongs to, with the state shared by all watches on it. */
export interface WatchOwner {
  readonly hub: WatchHub;
  readonly responses: EventResponses;
  readonly call: ServerCall;
  readonly outbox: WatchOutbox;
  readonly finished?: StreamSteps | undefined;
  /** The watch has ended because the changes that it needs next were compacted. */
  compacted(watchId: WatchId, compactRevision: Revision): void;
  /** Called when queued events were dropped, which invalidates the progress notifications queued after them. */
  dropped(): void;
  /** Ends the stream. */
  fail(error: GrpcError): void;
}

/** One watch on a gRPC stream. It turns the changes in its range into responses. */
export class StreamWatch implements WatchReceiver {
  readonly #owner: WatchOwner;
  readonly #id: WatchId;
  readonly #creation: WatchCreation;
  readonly #watch: RangeWatch;
  /** Whether events were sent since the last progress interval. */
  #hasSent = false;
  #queuedLists = 0;
  /** The number of events queued in the outbox. Reset when the watch closes. */
  #pendingEvents = 0;
  /**
   * How many queued batches of changes must be skipped. When the pin of one batch expires, the watch rewinds to it, so
   * the batches behind it are obsolete.
   */
  #listsToDrop = 0;

  constructor(owner: WatchOwner, id: WatchId, creation: WatchCreation) {
    this.#owner = owner;
    this.#id = id;
    this.#creation = creation;
    this.#watch = new RangeWatch(owner.hub, creation.range, creation.startRevision, this);
  }

  get range(): KeyRange {
    return this.#creation.range;
  }

  /** Whether the watch is reading from history, because its client is slow or asked for a past revision. */
  get isLagging(): boolean {
    return !this.#watch.isSyncedTo(Infinity);
  }

  start(): void {
    this.#watch.start();
  }

  close(): void {
    this.#watch.close();
    this.#addPending(-this.#pendingEvents);
  }

  isSyncedTo(revision: Revision): boolean {
    return this.#watch.isSyncedTo(revision);
  }

  /**
   * Returns whether to send a periodic progress notification: the client asked for them, and got no event in the last
   * interval.
   */
  needsProgress(revision: Revision): boolean {
    const isIdle = !this.#hasSent && this.isSyncedTo(revision);
    this.#hasSent = false;
    return isIdle && this.#creation.wantsProgress;
  }

  get isDrained(): boolean {
    return this.#queuedLists < MAX_QUEUED_LISTS;
  }

  whenDrained(action: () => void): void {
    this.#owner.outbox.add(action);
  }

  caughtUp(): void {}

  compacted(compactedRevision: Revision): void {
    this.#addPending(-this.#pendingEvents);
    this.#owner.compacted(this.#id, compactedRevision);
  }

  send(changes: ChangeList, revision: Revision): void {
    const { hub, responses, outbox, call } = this.#owner;
    const selection = responses.select(this.#creation, changes);
    hub.counts.events += changes.length;
    const first = changes.firstRevision;
    const isShort = changes.length < changes.store.stepKeys;
    if (outbox.isEmpty && call.isDrained && isShort && selection.measure()) {
      return this.#respond(
        selection,
        first,
        revision,
        selection.bytes > MAX_EAGER_ENCODE_BYTES ? hub.pinChanges(first) : null,
      );
    }
    const pin = hub.pinChanges(first);
    this.#queuedLists += 1;
    const { length } = changes;
    this.#addPending(length);
    outbox.add(() => {
      const isDone = this.#sendWaiting(selection, first, revision, pin);
      if (isDone) this.#addPending(-Math.min(length, this.#pendingEvents));
      return isDone;
    }, pin);
  }

  #addPending(events: number): void {
    this.#pendingEvents += events;
    this.#owner.hub.counts.pendingEvents += events;
  }

  /** Sends or drops a queued change list. Returns false if it must be called again. */
  #sendWaiting(selection: Selection, first: Revision, revision: Revision, pin: ClientPin): boolean {
    if (this.#listsToDrop === 0 && !pin.isHeld) {
      this.#listsToDrop = this.#queuedLists;
      this.#owner.dropped();
      this.#watch.rewind(first);
    }
    if (this.#listsToDrop > 0) {
      this.#listsToDrop -= 1;
      pin.release();
    } else if (selection.measure()) this.#respond(selection, first, revision, pin);
    else return false;
    this.#queuedLists -= 1;
    return true;
  }

  /**
   * Sends the filtered events, and releases the pin once they are encoded. `pin` may be null only if the events are
   * small enough to encode at once.
   */
  #respond(selection: Selection, first: Revision, revision: Revision, pin: ClientPin | null): void {
    const { responses } = this.#owner;
    const messages = responses.messages(selection, this.#id, revision, this.#creation.mayBeSplit);
    this.#hasSent ||= messages.length > 0;
    const byteLength = messages[0]?.byteLength ?? 0;
    if (messages.length > 0)
      this.#owner.finished?.step(
        "events",
        this.#owner.call,
        0,
        Math.max(byteLength, selection.bytes),
        this.range,
      );
    if (byteLength > MAX_RESPONSE_BYTES) {
      pin?.release();
      const what = `a response of ${byteLength} bytes, the limit is ${MAX_RESPONSE_BYTES}: set "fragment"`;
      this.#owner.fail(new GrpcError(STATUS.resourceExhausted, what));
    } else if (selection.lostValue !== null) {
      // Fail before sending: etcd's Go client ignores a status that arrives mid-message, and would resume the watch
      // forever.
      pin?.release();
      this.#owner.fail(damageToGrpcError(selection.lostValue));
    } else if (pin !== null && selection.bytes > MAX_EAGER_ENCODE_BYTES) this.#sendLong(messages, pin);
    else if (this.#sendAtOnce(messages)) pin?.release();
    else {
      const again = responses.messages(selection, this.#id, revision, this.#creation.mayBeSplit);
      this.#sendLong(again, pin ?? this.#owner.hub.pinChanges(first));
    }
  }

  /** Sends the messages synchronously. Returns false and sends nothing if a value awaits repair or the disk is slow. */
  #sendAtOnce(messages: readonly LongMessage[]): boolean {
    const framed: Buffer[] = [];
    try {
      for (const { byteLength, pieces } of messages) {
        const parts: Uint8Array[] = [lengthPrefixOf(byteLength)];
        for (const piece of pieces) {
          if (piece === REPAIR_PAUSE || piece === PAUSE) return false;
          parts.push(piece);
        }
        framed.push(Buffer.concat(parts));
      }
    } catch (error) {
      if (!(error instanceof GrpcError)) throw error;
      this.#owner.fail(error);
      return true;
    }
    for (const message of framed) this.#owner.call.send(message);
    return true;
  }

  #sendLong(messages: readonly LongMessage[], pin: ClientPin): void {
    for (const message of messages) {
      const long = guardedByPin(message, pin);
      this.#owner.call.sendLong(
        message === messages.at(-1) ? { ...long, release: () => pin.release() } : long,
      );
    }
  }
}

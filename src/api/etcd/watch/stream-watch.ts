import type { KeyRange } from "../../../engine/kv/key-range.ts";
import type { Revision } from "../../../engine/kv/key-version.ts";
import type { ChangeList } from "../../../engine/watch/change-list.ts";
import type { ExpiringRevisionPin } from "../../../engine/watch/client-pin.ts";
import { RangeWatch, type WatchReceiver } from "../../../engine/watch/range-watch.ts";
import type { WatchHub } from "../../../engine/watch/watch-hub.ts";
import { lengthPrefixOf } from "../../../net/grpc/message.ts";
import { type ChunkedMessage, type ServerCall } from "../../../net/grpc/server/server-call.ts";
import { GrpcError, STATUS } from "../../../net/grpc/status.ts";
import type { CatchUpQueue } from "./catch-up-queue.ts";
import type { WatchResponseEncoder, FilteredEvents } from "./event-responses.ts";
import type { StreamActivityReporter } from "../../load/finished-calls.ts";
import { toGrpcErrorIfDamagedValue } from "../damaged-value.ts";
import { failChunksOncePinExpires } from "../long-range.ts";
import { isPause, MAX_EAGER_ENCODE_BYTES } from "../long-result.ts";
import type { CreateWatchRequest, WatchId } from "./watch-messages.ts";
import type { WatchOutbox } from "./watch-outbox.ts";
import { MAX_RESPONSE_BYTES } from "../../calls/responses.ts";

/**
 * The most batches of changes that one watch may queue. At this limit, the watch stops receiving live changes and later
 * catches up from the store's history. Catching up costs more, because it shares no encoded chunks with other watches.
 */
const MAX_QUEUED_EVENT_BATCHES = 4;

/** The gRPC stream that a watch belongs to, with the state shared by all watches on it. */
export interface ParentWatchStream {
  readonly watchHub: WatchHub;
  readonly responseEncoder: WatchResponseEncoder;
  readonly call: ServerCall;
  readonly outbox: WatchOutbox;
  readonly catchUpQueue: CatchUpQueue;
  readonly streamActivityReporter?: StreamActivityReporter | undefined;
  /** Called when a watch has ended because the changes that it needs next were compacted. */
  onWatchCompacted(watchId: WatchId, compactRevision: Revision): void;
  /** Called when queued events were dropped, which invalidates the progress notifications queued after them. */
  onEventsDropped(): void;
  /** Ends the stream. */
  fail(error: GrpcError): void;
}

/** One watch on a gRPC stream. It turns the changes in its range into responses. */
export class WatchOnStream implements WatchReceiver {
  readonly #parentStream: ParentWatchStream;
  readonly #id: WatchId;
  readonly #creationRequest: CreateWatchRequest;
  readonly #watch: RangeWatch;
  /** Whether events were sent in the current interval between progress notifications. */
  #hasSentEventsThisInterval = false;
  #queuedEventBatchCount = 0;
  /** The number of events queued in the outbox. Reset when the watch closes. */
  #pendingEventCount = 0;
  /**
   * How many queued batches of changes must be skipped. If a batch waits so long that its pin expires, the watch
   * restarts from that batch's first revision. All batches that are queued at that point are then obsolete.
   */
  #queuedEventBatchesToSkip = 0;

  constructor(owner: ParentWatchStream, id: WatchId, creation: CreateWatchRequest) {
    this.#parentStream = owner;
    this.#id = id;
    this.#creationRequest = creation;
    this.#watch = new RangeWatch(owner.watchHub, creation.range, creation.startRevision, this);
  }

  get range(): KeyRange {
    return this.#creationRequest.range;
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
    this.#adjustPendingEventCount(-this.#pendingEventCount);
  }

  isSyncedTo(revision: Revision): boolean {
    return this.#watch.isSyncedTo(revision);
  }

  /**
   * Ends the current progress interval and starts the next. Returns true if the client wants progress notifications,
   * the watch has caught up to `revision`, and it sent no event in the interval.
   */
  endIntervalAndCheckProgressDue(revision: Revision): boolean {
    const isIdle = !this.#hasSentEventsThisInterval && this.isSyncedTo(revision);
    this.#hasSentEventsThisInterval = false;
    return isIdle && this.#creationRequest.wantsProgress;
  }

  get isDrained(): boolean {
    return this.#queuedEventBatchCount < MAX_QUEUED_EVENT_BATCHES;
  }

  get maxBatchBytes(): number {
    return this.#parentStream.catchUpQueue.maxBatchBytes;
  }

  whenDrained(action: () => void): void {
    this.#parentStream.catchUpQueue.add(this.#watch, action);
  }

  onCaughtUp(): void {}

  onCompacted(compactedRevision: Revision): void {
    this.#adjustPendingEventCount(-this.#pendingEventCount);
    this.#parentStream.onWatchCompacted(this.#id, compactedRevision);
  }

  sendToClient(changes: ChangeList, revision: Revision): void {
    const { watchHub, responseEncoder, outbox, call } = this.#parentStream;
    const selection = responseEncoder.filterEvents(this.#creationRequest, changes);
    watchHub.metricCounts.events += changes.length;
    const first = changes.firstRevision;
    const takePin = (): ExpiringRevisionPin => watchHub.pinChanges(first, changes.compactedRevision);
    const isShort = changes.length < changes.store.maxKeysPerStep;
    if (outbox.isEmpty && call.isDrained && isShort && selection.runFilterStep()) {
      const pin = selection.bytes > MAX_EAGER_ENCODE_BYTES ? takePin() : null;
      return this.#sendEvents(selection, revision, pin, takePin);
    }
    const pin = takePin();
    this.#queuedEventBatchCount += 1;
    const { length } = changes;
    this.#adjustPendingEventCount(length);
    outbox.add(() => {
      const isDone = this.#sendQueuedChanges(selection, first, revision, pin);
      if (isDone) this.#adjustPendingEventCount(-Math.min(length, this.#pendingEventCount));
      return isDone;
    }, pin);
  }

  #adjustPendingEventCount(events: number): void {
    this.#pendingEventCount += events;
    this.#parentStream.watchHub.metricCounts.pendingEvents += events;
  }

  /**
   * Sends one queued batch of events. If the batch's pin has expired, all queued batches are dropped instead, and the
   * watch is rewound to `first`.
   *
   * Returns false if the batch is not fully filtered yet. The caller must then call this method again.
   */
  #sendQueuedChanges(
    selection: FilteredEvents,
    first: Revision,
    revision: Revision,
    pin: ExpiringRevisionPin,
  ): boolean {
    if (this.#queuedEventBatchesToSkip === 0 && !pin.isHeld) {
      this.#queuedEventBatchesToSkip = this.#queuedEventBatchCount;
      this.#parentStream.onEventsDropped();
      this.#watch.rewind(first);
    }
    pin.recordProgress();
    if (this.#queuedEventBatchesToSkip > 0) {
      this.#queuedEventBatchesToSkip -= 1;
      pin.release();
    } else if (selection.runFilterStep()) this.#sendEvents(selection, revision, pin, () => pin);
    else return false;
    this.#queuedEventBatchCount -= 1;
    return true;
  }

  /**
   * Sends the filtered events. A large response is encoded over several turns, and `pin` protects its values from
   * compaction meanwhile. The pin is released after the encoding. It may be null for a small response, which is encoded
   * at once. If that is not possible, `takePin` supplies the pin.
   */
  #sendEvents(
    selection: FilteredEvents,
    revision: Revision,
    pin: ExpiringRevisionPin | null,
    takePin: () => ExpiringRevisionPin,
  ): void {
    const { responseEncoder } = this.#parentStream;
    const messages = responseEncoder.buildResponses(
      selection,
      this.#id,
      revision,
      this.#creationRequest.allowsFragments,
    );
    this.#hasSentEventsThisInterval ||= messages.length > 0;
    const byteLength = messages[0]?.byteLength ?? 0;
    if (messages.length > 0)
      this.#parentStream.streamActivityReporter?.reportStreamActivity(
        "events",
        this.#parentStream.call,
        0,
        Math.max(byteLength, selection.bytes),
        this.range,
      );
    if (byteLength > MAX_RESPONSE_BYTES) {
      pin?.release();
      const what = `a response of ${byteLength} bytes, the limit is ${MAX_RESPONSE_BYTES}: set "fragment"`;
      this.#parentStream.fail(new GrpcError(STATUS.resourceExhausted, what));
    } else if (selection.dataLossError !== null) {
      // An event's value is damaged beyond repair. Report that before sending any bytes. After part of a message,
      // etcd's Go client would ignore the error status and resume the watch forever.
      pin?.release();
      this.#parentStream.fail(toGrpcErrorIfDamagedValue(selection.dataLossError));
    } else if (pin !== null && selection.bytes > MAX_EAGER_ENCODE_BYTES) this.#sendInChunks(messages, pin);
    else if (this.#trySendSynchronously(messages)) pin?.release();
    else {
      const again = responseEncoder.buildResponses(
        selection,
        this.#id,
        revision,
        this.#creationRequest.allowsFragments,
      );
      this.#sendInChunks(again, pin ?? takePin());
    }
  }

  /** Sends the messages synchronously. Returns false and sends nothing if a value awaits repair or is cold. */
  #trySendSynchronously(messages: readonly ChunkedMessage[]): boolean {
    const framed: Buffer[] = [];
    try {
      for (const { byteLength, chunks } of messages) {
        const parts: Uint8Array[] = [lengthPrefixOf(byteLength)];
        for (const chunk of chunks) {
          if (isPause(chunk)) return false;
          parts.push(chunk);
        }
        framed.push(Buffer.concat(parts));
      }
    } catch (error) {
      if (!(error instanceof GrpcError)) throw error;
      this.#parentStream.fail(error);
      return true;
    }
    for (const message of framed) this.#parentStream.call.send(message);
    return true;
  }

  #sendInChunks(messages: readonly ChunkedMessage[], pin: ExpiringRevisionPin): void {
    for (const message of messages) {
      const long = failChunksOncePinExpires(message, pin);
      this.#parentStream.call.sendChunked(
        message === messages.at(-1) ? { ...long, release: () => pin.release() } : long,
      );
    }
  }
}

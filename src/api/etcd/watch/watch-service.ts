/** etcd's Watch service, which serves any number of watches on one stream. */
import { RaftKvError } from "../../../base/errors.ts";
import { frameMessage } from "../../../net/grpc/message.ts";
import type { GrpcMethodImplementation, ServerCall } from "../../../net/grpc/server/server-call.ts";
import { GrpcError, STATUS } from "../../../net/grpc/status.ts";
import { createStreamingMethod, type ServerStream } from "../../../net/grpc/server/streaming-method.ts";
import type { FairScheduler } from "../../../net/grpc/server/turn-queue.ts";
import { isEmptyRange, type KeyRange } from "../../../engine/kv/key-range.ts";
import type { Revision } from "../../../engine/kv/key-version.ts";
import type { Timer } from "../../../base/clock.ts";
import type { WatchHub } from "../../../engine/watch/watch-hub.ts";
import { NO_PERMISSIONS_REQUIRED, type AuthorizedCaller, type Authorizer } from "../../../auth/rights.ts";
import { argumentError } from "../../../net/wire/etcd-errors.ts";
import { CatchUpQueue } from "./catch-up-queue.ts";
import { WatchResponseEncoder } from "./event-responses.ts";
import type { ResponseHeaderEncoder } from "../header.ts";
import { rejectOnLeaderLoss, type LeaderRequirementContext } from "../leader-requirement.ts";
import type { StoreAccess } from "../../calls/store-access.ts";
import type { OpenWatchesOfStream, StreamActivityReporter } from "../../load/finished-calls.ts";
import { WatchOnStream, type ParentWatchStream } from "./stream-watch.ts";
import {
  decodeWatchRequest,
  encodeWatchControlResponse,
  type CreateWatchRequest,
  type WatchId,
  type WatchControlResponse,
} from "./watch-messages.ts";
import { WatchOutbox } from "./watch-outbox.ts";
import type { RequiredPermission } from "../../../engine/kv/auth/required-permissions.ts";
import { RESUMED_STREAMS_HEADER, type CallWithCallerInfo } from "../../../auth/identity.ts";

export interface WatchContext extends LeaderRequirementContext {
  readonly access: Pick<StoreAccess, "prepareLinearizableRead" | "waitForRestartCatchUp">;
  readonly authorizer: Pick<
    Authorizer,
    | "check"
    | "permissionErrorFor"
    | "waitForLatestPermissions"
    | "onPermissionsChanged"
    | "isMemberCatchingUp"
  >;
  readonly streamActivityReporter?: StreamActivityReporter | undefined;
  readonly watchHub: WatchHub;
  readonly headerEncoder: ResponseHeaderEncoder;
  /** The queue that spreads the work of lagging watches over event loop turns, so that it does not delay heartbeats. */
  readonly queue: FairScheduler;
  /** How often idle watches get a progress notification. Default: ten minutes. */
  readonly watchProgressIntervalMs?: number | undefined;
}

/** etcd's default interval between progress notifications. */
const PROGRESS_INTERVAL_MS = 10 * 60_000;
/** The `watch_id` in a response that is not about a particular watch. */
const INVALID_WATCH_ID = -1;

/**
 * A watch that begins this far beyond the leader's revision has its revision from another history, such as a restore
 * that was taken back. It would wait for ever, so it is cancelled as compacted, and its client reads the keys again.
 */
export const MIN_DISTANCE_OF_FOREIGN_REVISION = 1_000_000;

/** Returns the estimated memory of an idle watch. Its request stays in memory, and its range is copied. */
function watchMemoryBytes({ start, end }: KeyRange): number {
  return 1024 + 2 * (start.length + (end?.length ?? 0));
}

export function createWatchMethod(context: WatchContext): GrpcMethodImplementation {
  const responses = new WatchResponseEncoder(context.headerEncoder, context.watchHub.maxBatchBytes);
  return createStreamingMethod(async (stream) => {
    const watches = new WatchStream(context, responses, stream);
    context.watchHub.metricCounts.streams += 1;
    try {
      await Promise.race([
        watches.serve(),
        watches.deferredFailure.promise,
        rejectOnLeaderLoss(context, stream.call),
      ]);
    } finally {
      context.watchHub.metricCounts.streams -= 1;
      watches.close();
    }
  }, context.queue);
}

class WatchStream implements ParentWatchStream {
  readonly watchHub: WatchHub;
  readonly responseEncoder: WatchResponseEncoder;
  readonly call: ServerCall;
  readonly outbox: WatchOutbox;
  readonly catchUpQueue: CatchUpQueue;
  readonly streamActivityReporter: StreamActivityReporter | undefined;
  readonly #watchesForLoadReport: OpenWatchesOfStream;
  readonly deferredFailure = Promise.withResolvers<never>();
  readonly #context: WatchContext;
  readonly #stream: ServerStream;
  readonly #watches = new Map<WatchId, WatchOnStream>();
  #requestedWatchCount = 0;
  /** The next id to try when a client creates a watch without choosing an id. */
  #nextWatchId = 0;
  /** Counts how often queued events were dropped. A progress notification queued before a drop must not be sent. */
  #timesEventsWereDropped = 0;
  #progressTimer: Timer | null = null;
  /** The identity that created the latest watch. It is checked again when permissions change. */
  #authorizedCaller: AuthorizedCaller | null = null;
  readonly #stopWatchingPermissions: () => void;

  constructor(context: WatchContext, responses: WatchResponseEncoder, stream: ServerStream) {
    this.#context = context;
    this.watchHub = context.watchHub;
    this.responseEncoder = responses;
    this.call = stream.call;
    this.outbox = new WatchOutbox(stream, context.queue);
    this.catchUpQueue = new CatchUpQueue(stream.call, (job) => this.outbox.add(job));
    this.#stream = stream;
    this.streamActivityReporter = context.streamActivityReporter;
    this.#watchesForLoadReport = { call: stream.call, watches: this.#watches };
    this.streamActivityReporter?.watchStreams.add(this.#watchesForLoadReport);
    this.#stopWatchingPermissions = context.authorizer.onPermissionsChanged(() =>
      this.#cancelUnauthorizedWatches(),
    );
    this.watchHub.standbyStoreReplacedListeners.add(this.#cancelAllAsCompacted);
  }

  /** Handles the stream's requests until the client cancels the call or disconnects. Rejects with GrpcError. */
  async serve(): Promise<void> {
    await this.#context.access.waitForRestartCatchUp(this.#stream.call);
    if (this.#context.authorizer.isMemberCatchingUp)
      await this.#context.access.prepareLinearizableRead(this.#stream.call, NO_PERMISSIONS_REQUIRED);
    for await (const message of this.#stream) {
      await this.#context.authorizer.waitForLatestPermissions(this.#stream.call);
      if (this.call.isOver) return;
      await this.#handleWatchRequest(message);
      // Backpressure: read no further request until the client has read the responses.
      await this.outbox.untilDrained();
    }
    // Keep sending events after the client has half-closed the stream.
    await this.#stream.whenAborted();
  }

  close(): void {
    this.#stopWatchingPermissions();
    this.watchHub.standbyStoreReplacedListeners.delete(this.#cancelAllAsCompacted);
    this.streamActivityReporter?.watchStreams.delete(this.#watchesForLoadReport);
    this.outbox.close();
    this.#progressTimer?.cancel();
    for (const watch of this.#watches.values()) watch.close();
    this.#watches.clear();
  }

  onEventsDropped(): void {
    this.#timesEventsWereDropped += 1;
  }

  fail(error: GrpcError): void {
    // Fail the call synchronously, so that no later event is sent.
    this.call.fail(error);
    this.deferredFailure.reject(error);
  }

  onWatchCompacted(watchId: WatchId, compactRevision: Revision): void {
    this.#forget(watchId);
    this.#sendControlResponse({ watchId, canceled: true, compactRevision });
  }

  /** Throws GrpcError if the message is malformed. */
  #handleWatchRequest(message: Buffer): Promise<void> | void {
    const request = decodeRequest(message);
    this.streamActivityReporter?.reportStreamActivity(
      "request",
      this.call,
      message.length,
      0,
      request?.kind === "create" ? request.range : null,
    );
    switch (request?.kind) {
      case "create":
        return this.#isFarAhead(request) ? this.#catchUpAndCreateWatch(request) : this.#createWatch(request);
      case "cancel":
        return this.#cancelWatch(request.watchId);
      case "progress":
        return new Promise((resolve) =>
          this.watchHub.whenCurrentRevisionDelivered(() => resolve(this.#answerProgressRequest())),
        );
      case undefined:
    }
  }

  #answerProgressRequest(): void {
    const { deliveredRevision } = this.watchHub;
    const watches = [...this.#watches.values()];
    // Report progress only if every watch is up to date. A client that gets no response asks again.
    if (watches.length > 0 && watches.every((watch) => watch.isSyncedTo(deliveredRevision)))
      this.#notifyProgress(INVALID_WATCH_ID);
  }

  /** Returns the caller of the next watch. A frontend's resumed watches come first, and only they may have an expired token. */
  #callerOfNextWatch(): CallWithCallerInfo {
    const { call } = this.#stream;
    this.#requestedWatchCount += 1;
    const resumedCount = Number(call.header(RESUMED_STREAMS_HEADER) ?? Infinity);
    if (this.#requestedWatchCount <= resumedCount) return call;
    return {
      connection: call.connection,
      header: (name) => (name === RESUMED_STREAMS_HEADER ? null : call.header(name)),
    };
  }

  #isFarAhead({ startRevision }: CreateWatchRequest): boolean {
    return startRevision >= this.watchHub.store.revision + MIN_DISTANCE_OF_FOREIGN_REVISION;
  }

  /** This member may only lag behind the leader. `#createWatch` reports the errors that last, such as missing rights. */
  async #catchUpAndCreateWatch(creation: CreateWatchRequest): Promise<void> {
    try {
      await this.#context.access.prepareLinearizableRead(this.call, NO_PERMISSIONS_REQUIRED);
    } catch (error) {
      if (!(error instanceof GrpcError) || isTemporaryError(error)) throw error;
    }
    if (!this.call.isOver) this.#createWatch(creation);
  }

  #createWatch(creation: CreateWatchRequest): void {
    const caller = this.#callerOfNextWatch();
    const refuse = (cancelReason: string): void => {
      this.#sendControlResponse({ watchId: INVALID_WATCH_ID, created: true, canceled: true, cancelReason });
    };
    if (creation.startRevision < 0) return refuse("etcdserver: mvcc: required revision has been compacted");
    try {
      this.#authorizedCaller = this.#context.authorizer.check(caller, () =>
        permissionsNeededToRead(creation.range),
      );
    } catch (error) {
      if (!(error instanceof GrpcError) || isTemporaryError(error)) throw error;
      return refuse(cancelReasonOf(error));
    }
    if (isEmptyRange(creation.range)) return refuse("mvcc: watcher range is empty");
    let { watchId } = creation;
    if (watchId === 0) {
      while (this.#watches.has(this.#nextWatchId)) this.#nextWatchId += 1;
      watchId = this.#nextWatchId;
      this.#nextWatchId += 1;
    } else if (this.#watches.has(watchId)) {
      return refuse("mvcc: duplicate watch ID provided on the WatchStream");
    }
    const noRoom = this.call.memory.holdWhileOpen(watchMemoryBytes(creation.range));
    if (noRoom !== null) return refuse(cancelReasonOf(noRoom));
    this.#sendControlResponse({ watchId, created: true });
    const watch = new WatchOnStream(this, watchId, creation);
    this.#watches.set(watchId, watch);
    if (this.#isFarAhead(creation)) {
      watch.close();
      return this.onWatchCompacted(watchId, this.watchHub.store.revision);
    }
    if (creation.wantsProgress && this.#progressTimer === null) this.#scheduleProgressNotify();
    watch.start();
  }

  /**
   * Runs when a standby replaces its store with a new copy of its source. Reporting the watches as compacted makes
   * clients read their keys again.
   */
  readonly #cancelAllAsCompacted = (): void => {
    for (const [watchId, watch] of this.#watches) {
      watch.close();
      this.onWatchCompacted(watchId, this.watchHub.store.revision);
    }
  };

  /** Cancels the watches whose ranges the client may no longer read. */
  #cancelUnauthorizedWatches(): void {
    for (const [watchId, watch] of this.#watches) {
      const refusal =
        this.#authorizedCaller &&
        this.#context.authorizer.permissionErrorFor(this.#authorizedCaller, () =>
          permissionsNeededToRead(watch.range),
        );
      if (refusal === null) continue;
      if (isTemporaryError(refusal)) return this.fail(refusal);
      watch.close();
      this.#forget(watchId);
      this.#sendControlResponse({ watchId, canceled: true, cancelReason: cancelReasonOf(refusal) });
    }
  }

  #cancelWatch(watchId: WatchId): void {
    const watch = this.#watches.get(watchId);
    if (watch === undefined) return;
    watch.close();
    this.#forget(watchId);
    this.#sendControlResponse({ watchId, canceled: true });
  }

  #forget(watchId: WatchId): void {
    const watch = this.#watches.get(watchId);
    if (watch !== undefined) this.call.memory.releaseHeld(watchMemoryBytes(watch.range));
    this.#watches.delete(watchId);
  }

  #sendControlResponse(
    notice: WatchControlResponse,
    revision: Revision = this.watchHub.store.revision,
    isTrue = (): boolean => true,
  ): void {
    const response = frameMessage(
      encodeWatchControlResponse(this.#context.headerEncoder.encodeHeaderField(revision), notice),
    );
    if (this.outbox.isEmpty) this.call.send(response);
    else this.outbox.add(() => (isTrue() ? this.call.send(response) : undefined));
  }

  #notifyProgress(watchId: WatchId): void {
    const drops = this.#timesEventsWereDropped;
    this.#sendControlResponse(
      { watchId },
      this.watchHub.deliveredRevision,
      () => drops === this.#timesEventsWereDropped,
    );
  }

  #scheduleProgressNotify(): void {
    this.#progressTimer = this.#context.clock.setTimer(
      this.#context.watchProgressIntervalMs ?? PROGRESS_INTERVAL_MS,
      () => {
        const { deliveredRevision } = this.#context.watchHub;
        for (const [watchId, watch] of this.#watches) {
          if (watch.endIntervalAndCheckProgressDue(deliveredRevision)) this.#notifyProgress(watchId);
        }
        this.#scheduleProgressNotify();
      },
    );
  }
}

function permissionsNeededToRead(range: KeyRange): readonly RequiredPermission[] {
  return [{ access: "read", range }];
}

/** Formats an error as gRPC-Go does, because etcd's clients look for the status name in a watch's cancel reason. */
function cancelReasonOf({ status, message }: GrpcError): string {
  return `rpc error: code = ${STATUS_NAMES[status]} desc = ${message}`;
}

/**
 * Returns whether an error is temporary. Such an error must fail the whole stream instead of cancelling one watch,
 * because clients resume a failed stream but not a cancelled watch.
 */
function isTemporaryError({ status }: GrpcError): boolean {
  return status === STATUS.unavailable;
}

const STATUS_NAMES: Readonly<Record<number, string>> = {
  [STATUS.invalidArgument]: "InvalidArgument",
  [STATUS.permissionDenied]: "PermissionDenied",
  [STATUS.resourceExhausted]: "ResourceExhausted",
  [STATUS.unauthenticated]: "Unauthenticated",
};

function decodeRequest(message: Buffer): ReturnType<typeof decodeWatchRequest> {
  try {
    return decodeWatchRequest(message);
  } catch (error) {
    if (error instanceof RaftKvError) throw argumentError(error);
    throw error;
  }
}

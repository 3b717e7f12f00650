/** The service Watch of etcd: any number of watches on one stream. */
import { RaftKvError } from "../../base/errors.ts";
import type { Content } from "../../net/grpc/http2/stream.ts";
import { frameMessage } from "../../net/grpc/message.ts";
import type { Method } from "../../net/grpc/server-call.ts";
import { GrpcError, STATUS } from "../../net/grpc/status.ts";
import { streaming, type ServerStream } from "../../net/grpc/streaming-method.ts";
import type { Task, TurnQueue } from "../../net/grpc/turn-queue.ts";
import { isEmptyRange, type KeyRange } from "../../engine/kv/key-range.ts";
import type { KeyVersion, Revision } from "../../engine/kv/key-version.ts";
import type { Timer } from "../../engine/node/clock.ts";
import { RangeWatch, type WatchReceiver } from "../../engine/watch/range-watch.ts";
import type { WatchHub } from "../../engine/watch/watch-hub.ts";
import { NO_NEEDS, type Holder, type Need, type Rights } from "../../auth/rights.ts";
import { argumentError } from "../../net/wire/etcd-errors.ts";
import { EventResponses } from "./event-responses.ts";
import type { ResponseHeaders } from "./header.ts";
import { lossOfLeader, type LeaderContext } from "./leader-requirement.ts";
import type { StoreAccess } from "./store-access.ts";
import {
  decodeWatchRequest,
  encodeNotice,
  type WatchCreation,
  type WatchId,
  type WatchNotice,
} from "./watch-messages.ts";

export interface WatchContext extends LeaderContext {
  readonly access: Pick<StoreAccess, "ready" | "resumed">;
  readonly rights: Pick<Rights, "check" | "refusalOf" | "latest" | "onChange" | "isCatchingUp">;
  readonly hub: WatchHub;
  readonly headers: ResponseHeaders;
  /** Watches that are behind wait here for their turn, so that they delay no heartbeat. */
  readonly queue: TurnQueue;
  /** How often idle watches get a progress notification. Default: ten minutes. */
  readonly progressMs?: number | undefined;
}

/** As in etcd. */
const PROGRESS_MS = 10 * 60_000;
/** The id of responses that concern no single watch. */
const NO_WATCH = -1;

export function watchMethod(context: WatchContext): Method {
  const responses = new EventResponses(context.headers, context.hub);
  return streaming(async (stream) => {
    const watches = new WatchStream(context, responses, stream);
    try {
      await Promise.race([watches.serve(), lossOfLeader(context, stream.call)]);
    } finally {
      watches.close();
    }
  }, context.queue);
}

class WatchStream implements Task {
  readonly #context: WatchContext;
  readonly #responses: EventResponses;
  readonly #stream: ServerStream;
  readonly #watches = new Map<WatchId, StreamWatch>();
  /** The lowest id that a watch may get if its client has chosen none. */
  #nextId = 0;
  /** What watches that are behind do next. */
  readonly #waiting: (() => void)[] = [];
  #progress: Timer | null = null;
  /** Who has created the last watch. */
  #holder: Holder | null = null;
  readonly #forget: () => void;

  constructor(context: WatchContext, responses: EventResponses, stream: ServerStream) {
    this.#context = context;
    this.#responses = responses;
    this.#stream = stream;
    this.#forget = context.rights.onChange(() => this.#rightsChanged());
  }

  /** Resolves when the client is gone. Rejects with GrpcError. */
  async serve(): Promise<void> {
    await this.#context.access.resumed(this.#stream.call);
    if (this.#context.rights.isCatchingUp) await this.#context.access.ready(this.#stream.call, NO_NEEDS);
    for await (const message of this.#stream) {
      await this.#context.rights.latest();
      this.#handle(message);
      // A client that does not read the answers cannot ask for more.
      await this.#stream.room();
    }
    // Events go on for a client that sends nothing more.
    await this.#stream.over();
  }

  close(): void {
    this.#forget();
    this.#progress?.cancel();
    for (const watch of this.#watches.values()) watch.close();
    this.#watches.clear();
  }

  get isDrained(): boolean {
    return this.#stream.call.isDrained;
  }

  /** Sends a framed message. */
  send(response: Content): void {
    this.#stream.call.send(response);
  }

  /** Calls the actions one after the other, each when the client has room for more. */
  whenDrained(action: () => void): void {
    this.#waiting.push(action);
    if (this.#waiting.length === 1) this.#waitForRoom();
  }

  /** Runs actions that wait, for about a millisecond. */
  run(): void {
    const { clock } = this.#context;
    const endMs = clock.nowMs() + 1;
    do {
      this.#waiting[0]?.();
      this.#waiting.shift();
    } while (this.#waiting.length > 0 && this.isDrained && clock.nowMs() < endMs);
    if (this.#waiting.length > 0) this.#waitForRoom();
  }

  /** The watch has ended because the changes that it needs next were compacted. */
  compacted(watchId: WatchId, compactRevision: Revision): void {
    this.#watches.delete(watchId);
    this.#notify({ watchId, canceled: true, compactRevision });
  }

  /** Throws GrpcError if the message is malformed. */
  #handle(message: Buffer): void {
    const request = decoded(message);
    switch (request?.kind) {
      case "create":
        return this.#create(request);
      case "cancel":
        return this.#cancel(request.watchId);
      case "progress": {
        const { revision } = this.#context.hub;
        const watches = [...this.#watches.values()];
        // Otherwise the client asks again.
        if (watches.length > 0 && watches.every((watch) => watch.knows(revision))) {
          this.#notify({ watchId: NO_WATCH });
        }
        return;
      }
      case undefined:
    }
  }

  #create(creation: WatchCreation): void {
    const refuse = (cancelReason: string): void => {
      this.#notify({ watchId: NO_WATCH, created: true, canceled: true, cancelReason });
    };
    if (creation.startRevision < 0) return refuse("etcdserver: mvcc: required revision has been compacted");
    try {
      this.#holder = this.#context.rights.check(this.#stream.call, () => reading(creation.range));
    } catch (error) {
      if (!(error instanceof GrpcError)) throw error;
      return refuse(withStatus(error));
    }
    if (isEmptyRange(creation.range)) return refuse("mvcc: watcher range is empty");
    let { watchId } = creation;
    if (watchId === 0) {
      while (this.#watches.has(this.#nextId)) this.#nextId += 1;
      watchId = this.#nextId;
      this.#nextId += 1;
    } else if (this.#watches.has(watchId)) {
      return refuse("mvcc: duplicate watch ID provided on the WatchStream");
    }
    this.#notify({ watchId, created: true });
    const watch = new StreamWatch(this.#context.hub, this.#responses, this, watchId, creation);
    this.#watches.set(watchId, watch);
    if (creation.wantsProgress && this.#progress === null) this.#planProgress();
    watch.start();
  }

  /** Ends the watches that the client may not have any more. */
  #rightsChanged(): void {
    for (const [watchId, watch] of this.#watches) {
      const refusal =
        this.#holder && this.#context.rights.refusalOf(this.#holder, () => reading(watch.range));
      if (refusal === null) continue;
      watch.close();
      this.#watches.delete(watchId);
      this.#notify({ watchId, canceled: true, cancelReason: withStatus(refusal) });
    }
  }

  #cancel(watchId: WatchId): void {
    const watch = this.#watches.get(watchId);
    if (watch === undefined) return;
    watch.close();
    this.#watches.delete(watchId);
    this.#notify({ watchId, canceled: true });
  }

  #notify(notice: WatchNotice): void {
    const { headers, hub } = this.#context;
    this.send(frameMessage(encodeNotice(headers.field(hub.revision), notice)));
  }

  #planProgress(): void {
    this.#progress = this.#context.clock.setTimer(this.#context.progressMs ?? PROGRESS_MS, () => {
      const { revision } = this.#context.hub;
      for (const [watchId, watch] of this.#watches) {
        if (watch.needsProgress(revision)) this.#notify({ watchId });
      }
      this.#planProgress();
    });
  }

  #waitForRoom(): void {
    // When the client is gone, nothing waits any more.
    this.#stream.room().then(
      () => this.#context.queue.add(this, this.#stream.call.connection),
      () => {},
    );
  }
}

function reading(range: KeyRange): readonly Need[] {
  return [{ access: "read", range }];
}

/** Clients of etcd look for the name of the status in the text. */
function withStatus({ status, message }: GrpcError): string {
  return `rpc error: code = ${STATUS_NAMES[status]} desc = ${message}`;
}

const STATUS_NAMES: Readonly<Record<number, string>> = {
  [STATUS.invalidArgument]: "InvalidArgument",
  [STATUS.permissionDenied]: "PermissionDenied",
  [STATUS.unauthenticated]: "Unauthenticated",
};

function decoded(message: Buffer): ReturnType<typeof decodeWatchRequest> {
  try {
    return decodeWatchRequest(message);
  } catch (error) {
    if (error instanceof RaftKvError) throw argumentError(error.message);
    throw error;
  }
}

/** The client's side of a watch. */
class StreamWatch implements WatchReceiver {
  readonly #responses: EventResponses;
  readonly #stream: WatchStream;
  readonly #id: WatchId;
  readonly #creation: WatchCreation;
  readonly #watch: RangeWatch;
  /** Since the last time that progress was due. */
  #hasSent = false;

  constructor(
    hub: WatchHub,
    responses: EventResponses,
    stream: WatchStream,
    id: WatchId,
    creation: WatchCreation,
  ) {
    this.#responses = responses;
    this.#stream = stream;
    this.#id = id;
    this.#creation = creation;
    this.#watch = new RangeWatch(hub, creation.range, creation.startRevision, this);
  }

  get range(): KeyRange {
    return this.#creation.range;
  }

  start(): void {
    this.#watch.start();
  }

  close(): void {
    this.#watch.close();
  }

  knows(revision: Revision): boolean {
    return this.#watch.knows(revision);
  }

  /** Called when progress is due. Returns whether the client wants to be told, and has got no event for a while. */
  needsProgress(revision: Revision): boolean {
    const isIdle = !this.#hasSent && this.knows(revision);
    this.#hasSent = false;
    return isIdle && this.#creation.wantsProgress;
  }

  get isDrained(): boolean {
    return this.#stream.isDrained;
  }

  whenDrained(action: () => void): void {
    this.#stream.whenDrained(action);
  }

  caughtUp(): void {}

  compacted(compactedRevision: Revision): void {
    this.#stream.compacted(this.#id, compactedRevision);
  }

  send(changes: readonly KeyVersion[], revision: Revision): void {
    const response = this.#responses.of(this.#creation, this.#id, changes, revision);
    if (response === null) return;
    this.#hasSent = true;
    this.#stream.send(response);
  }
}

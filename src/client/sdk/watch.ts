/**
 * A watch without gaps or repeats. It tracks the next revision that it needs, and resumes there when a stream breaks.
 * Only complete revisions and progress notifications advance that revision. The "created" response of a stream does
 * not, because the stream may still have to catch up.
 *
 * Example: a stream delivers revision 10 and the first fragment of 11, and breaks. The fragment is dropped, and the
 * next stream resumes at 11, even if the store is at 20 by then.
 */
import type { KeyValue } from "../../../proto/etcd/kv.ts";
import type { WatchResponse } from "../../../proto/etcd/rpc.ts";
import { backoffMs, type Backoff } from "../../base/backoff.ts";
import { errorNameOf, type ErrorName } from "../core/error-names.ts";
import { parseIntegerArgument, type Range } from "./arguments.ts";
import { linkedAbortController, subscribeToAbort, sleep } from "../core/budget.ts";
import type { FailoverConnection } from "../core/connection.ts";
import type { Endpoint } from "../core/endpoint.ts";
import { KvError, hasCode } from "../core/errors.ts";
import { toAttemptFailure } from "../core/failure.ts";
import { hasReliableProgressNotify } from "./reading/progress.ts";
import { RPCS, responseRevision } from "../core/rpcs.ts";
import type { ChangesOptions } from "./types.ts";

/**
 * When more bytes than this are queued, the watch stream is closed until the consumer catches up. Pausing it by flow
 * control instead would stall the connection's other calls.
 */
const MAX_QUEUED_BYTES = 8 * 1024 * 1024;
const EVENT_OVERHEAD_BYTES = 400;
/**
 * How often a watch requests a progress notification. Without these, an idle watch would stay at an old revision, and
 * could not resume once that revision was compacted.
 */
const PROGRESS_REQUEST_INTERVAL_MS = 5000;
const RETRY_BACKOFF: Backoff = { firstMs: 10, maxMs: 1000 };
/** If the server cancels a watch with one of these errors, the client logs in again and resumes the watch. */
const ERRORS_FIXED_BY_LOGIN = new Set<ErrorName | null>(["invalidToken", "noUser", "oldToken"]);

export interface RawWatchEvent {
  readonly kv: KeyValue;
  readonly prev_kv: KeyValue | null;
}

/**
 * All watch events of one revision. An empty list is a progress notification: there are no further changes up to that
 * revision.
 */
export interface RevisionEvents {
  readonly revision: number;
  readonly events: readonly RawWatchEvent[];
}

interface WatchOptions extends ChangesOptions {
  readonly previous?: boolean | undefined;
  /** An alternative to `fromRevision`: the watch starts right after this revision, which the caller has read from the store. */
  readonly after?: number;
  /** Whether to find the start revision with a serializable read, which needs no leader. */
  readonly startsLocally?: boolean;
  /**
   * After its stream breaks, the watch reads the store's revision to find a working member. This callback runs each
   * time that read times out or fails with another transient error. If the callback rejects, the watch ends.
   */
  readonly onOutage?: (nextRevision: number) => Promise<void>;
}

export class ResumingWatch implements AsyncIterable<KeyValue> {
  readonly #connection: FailoverConnection;
  readonly #range: Range;
  readonly #options: WatchOptions;
  readonly #untilInitialRevisionIsRead: Promise<void>;
  /** The first revision that the watch has not received; 0 until the start revision is known. */
  #nextRevision: number;
  /** If the cluster later reports a revision below this one, the cluster was restored from a backup. */
  #highestSeenRevision: number;
  #clusterId: bigint | undefined;
  #undeliveredEventBatches: RevisionEvents[] = [];
  #queuedBytes = 0;
  #stream: { readonly endpoint: Endpoint; readonly askForProgress: () => void } | null = null;

  /** Without `fromRevision`, the start revision is read from the store right away, not when iteration begins. */
  constructor(connection: FailoverConnection, range: Range, options: WatchOptions) {
    [this.#connection, this.#range, this.#options] = [connection, range, options];
    this.#highestSeenRevision = options.after ?? 0;
    this.#nextRevision =
      options.after === undefined
        ? parseIntegerArgument(options.fromRevision, "fromRevision")
        : options.after + 1;
    this.#untilInitialRevisionIsRead = this.#refreshAndCheckStoreRevision(options.startsLocally);
    if (this.#nextRevision === 0) connection.pendingWatchStarts.add(this.#untilInitialRevisionIsRead);
    void this.#untilInitialRevisionIsRead
      .catch(() => {})
      .then(() => connection.pendingWatchStarts.delete(this.#untilInitialRevisionIsRead));
  }

  get isStopped(): boolean {
    return this.#options.signal?.aborted === true || this.#connection.closed.aborted;
  }

  get hasOpenStream(): boolean {
    return this.#stream !== null;
  }

  /**
   * Sends a progress request, which the member ignores while the watch is catching up. Resolves to false if the
   * member's progress notifications cannot be trusted.
   */
  async tryRequestProgress(): Promise<boolean> {
    const stream = this.#stream;
    if (stream === null) return true;
    const canAsk = await hasReliableProgressNotify(this.#connection, stream.endpoint, this.#options);
    if (canAsk && stream === this.#stream) stream.askForProgress();
    return canAsk;
  }

  async *[Symbol.asyncIterator](): AsyncGenerator<KeyValue> {
    for await (const { events } of this.eventsByRevision())
      for (const { kv } of events) if (!this.isStopped) yield kv;
  }

  async *eventsByRevision(): AsyncGenerator<RevisionEvents> {
    const stop = linkedAbortController(
      this.#connection.newTimeBudget(this.#options).signal,
      this.#connection.closed,
    );
    const { signal } = stop;
    try {
      await this.#untilInitialRevisionIsRead;
      for (let failures = 0; !signal.aborted;) {
        const [before, { currentEndpoint }] = [this.#nextRevision, this.#connection];
        if (currentEndpoint !== null) yield* this.#readOneStream(currentEndpoint, signal);
        failures = this.#nextRevision > before ? 0 : failures + 1;
        await sleep(backoffMs(RETRY_BACKOFF, failures), { signal });
        while (!(await this.#refreshAndCheckStoreRevision().then(() => true, falseIfTransient))) {
          await this.#options.onOutage?.(this.#nextRevision);
          await sleep(backoffMs(RETRY_BACKOFF, failures), { signal });
        }
      }
    } catch (error) {
      if (!signal.aborted) throw error;
    } finally {
      stop.abort();
    }
  }

  /**
   * Reads the store's revision. Throws if it is below a revision seen earlier, which means that the cluster was
   * restored.
   *
   * The read also prepares the connection for the next watch stream: like any call, it fails over to a working member
   * and logs in again if needed.
   */
  async #refreshAndCheckStoreRevision(serializable = false): Promise<void> {
    const request = { key: this.#range.key, count_only: true, serializable };
    const response = await this.#connection.read(
      RPCS.range,
      request,
      this.#connection.newTimeBudget(this.#options),
    );
    this.#clusterId = response.header?.cluster_id;
    if (responseRevision(response) < this.#highestSeenRevision) throw clusterChanged();
    this.#highestSeenRevision = responseRevision(response);
    this.#nextRevision ||= this.#highestSeenRevision + 1;
  }

  /**
   * Yields the changes from one watch stream. Returns when the stream ends and the watch can resume, and throws after a
   * permanent error.
   */
  async *#readOneStream(endpoint: Endpoint, signal: AbortSignal): AsyncGenerator<RevisionEvents> {
    const stream = endpoint.openStream(RPCS.watch);
    const state: { end?: KvError | null; wake?: () => void; wasAccepted?: true } = {};
    const askForProgress = (): void => void stream.write({ progress_request: {} });
    this.#stream = { endpoint, askForProgress };
    // Send periodic progress requests only to RaftKV. etcd before 3.5.13 can report progress past events that it has
    // not sent yet.
    const asking = endpoint.isRaftKv ? setInterval(askForProgress, PROGRESS_REQUEST_INTERVAL_MS) : undefined;
    const finish = (error: KvError | null = null): void => {
      if (state.end !== undefined) return;
      state.end = error;
      this.#stream = null;
      clearInterval(asking);
      stream.cancel();
      state.wake?.();
    };
    const unfinished: RawWatchEvent[] = [];
    stream.on("data", (response: WatchResponse) => {
      if (state.end !== undefined) return;
      if (response.canceled || response.compact_revision > 0n)
        return finish(cancellationError(response, state.wasAccepted === true));
      state.wasAccepted = true;
      if (response.header?.cluster_id !== this.#clusterId) return finish(clusterChanged());
      if (!response.created) this.#queueResponse(response, unfinished);
      if (this.#queuedBytes > MAX_QUEUED_BYTES) finish();
      state.wake?.();
    });
    stream.on("error", (cause: Parameters<typeof toAttemptFailure>[0]) => {
      // If a message arrives after the stream was cancelled, grpc-js can emit a plain error that has no gRPC status or
      // metadata. Treat that as the end of the stream.
      if (!Object.hasOwn(cause, "metadata")) return finish();
      const { error, remedy } = toAttemptFailure(cause, endpoint);
      finish(remedy === null ? error : null);
    });
    stream.on("end", finish);
    // With etcd, start one revision early. Before 3.5.18, a watch that starts exactly at the compacted revision
    // silently misses that revision's deletions. Starting earlier turns that case into a "compacted" error.
    const isExact = endpoint.isRaftKv || this.#nextRevision === this.#options.fromRevision;
    const start = isExact ? this.#nextRevision : this.#nextRevision - 1;
    stream.write({
      create_request: {
        ...this.#range,
        start_revision: start,
        fragment: true,
        progress_notify: true,
        prev_kv: this.#options.previous,
      },
    });
    const forget = subscribeToAbort(signal, finish);
    try {
      while (state.end === undefined || this.#undeliveredEventBatches.length > 0) {
        if (this.#undeliveredEventBatches.length === 0)
          await new Promise<void>((resolve) => (state.wake = resolve));
        this.#queuedBytes = 0;
        for (const whole of this.#undeliveredEventBatches.splice(0)) if (!signal.aborted) yield whole;
      }
      if (state.end !== null) throw state.end;
    } finally {
      forget();
      finish();
    }
  }

  /**
   * Queues the complete revisions of a response. `unfinished` holds the events of a revision that the next fragment may
   * continue.
   */
  #queueResponse(response: WatchResponse, unfinished: RawWatchEvent[]): void {
    const { events, fragment } = response;
    if (events.length === 0 && unfinished.length === 0)
      return this.#enqueueEventsOfRevision(responseRevision(response), []);
    for (const { kv, prev_kv } of events) {
      if (kv === null || kv.mod_revision < this.#nextRevision) continue;
      if (kv.mod_revision !== unfinished[0]?.kv.mod_revision) this.#enqueue(unfinished.splice(0));
      unfinished.push({ kv, prev_kv });
    }
    if (!fragment && events.length > 0) this.#enqueue(unfinished.splice(0));
  }

  #enqueue(events: readonly RawWatchEvent[]): void {
    for (const { kv, prev_kv } of events)
      this.#queuedBytes += estimatedMemoryBytes(kv) + estimatedMemoryBytes(prev_kv);
    if (events[0] !== undefined) this.#enqueueEventsOfRevision(Number(events[0].kv.mod_revision), events);
  }

  #enqueueEventsOfRevision(revision: number, events: readonly RawWatchEvent[]): void {
    this.#highestSeenRevision = Math.max(this.#highestSeenRevision, revision);
    if (revision < this.#nextRevision) return;
    this.#nextRevision = revision + 1;
    // Replace a queued progress notification, so that these do not pile up while the consumer is not reading.
    if (this.#undeliveredEventBatches.at(-1)?.events.length === 0) this.#undeliveredEventBatches.pop();
    this.#undeliveredEventBatches.push({ revision, events });
  }
}

function estimatedMemoryBytes(kv: KeyValue | null): number {
  return kv ? EVENT_OVERHEAD_BYTES + kv.key.length + kv.value.length : 0;
}

/** A `catch` handler that returns false for a transient error, and rethrows any other error. */
export function falseIfTransient(error: unknown): false {
  if (hasCode(error, "unavailable", "overloaded")) return false;
  throw error;
}

/** Returns the error for a watch that the server has cancelled; null if a new login may help. */
function cancellationError(
  { compact_revision: compacted, cancel_reason: reason }: WatchResponse,
  wasAccepted: boolean,
): KvError | null {
  if (compacted > 0n)
    return new KvError("compacted", `changes before revision ${compacted} are gone`, {
      revision: Number(compacted),
    });
  const name = errorNameOf(reason);
  const isDenied = name === "denied";
  // When a login token expires, RaftKV cancels the running watch with "permission denied". So return null, which makes
  // the caller open a new stream. If the permission was really revoked, that stream is denied at its start.
  if (ERRORS_FIXED_BY_LOGIN.has(name) || (isDenied && wasAccepted)) return null;
  return new KvError(isDenied ? "permissionDenied" : "failedPrecondition", `the watch has ended: ${reason}`);
}

export function clusterChanged(): KvError {
  return new KvError(
    "clusterChanged",
    "the cluster was restored or replaced, so the watch cannot continue: read the keys again",
  );
}

/** Publishes finished client calls to their listeners: load accounting and the call log. */
import { declarePendingWork } from "../../base/process/pending-work.ts";
import type { ByteString } from "../../base/byte-string.ts";
import type { AuthGuard } from "../../auth/guard.ts";
import { cachedIdentityOf, type CallWithCallerInfo } from "../../auth/identity.ts";
import type { KeyRange } from "../../engine/kv/key-range.ts";
import type { ServerCall } from "../../net/grpc/server/server-call.ts";
import { STATUS } from "../../net/grpc/status.ts";
import { summarizeRequestOperations, type KeyOperationSummary, summarizeKeyOperation } from "./key-uses.ts";

/**
 * The client that made a call. If a frontend or the JSON gateway forwarded the call, these fields describe the original
 * client.
 */
export interface CallingClient {
  /** The IP address. */
  readonly address: string;
  /** The client's TCP port, or 0 if unknown. */
  readonly port: number;
  /** The authenticated user, or "" for an anonymous client. */
  readonly user: ByteString;
}

/**
 * A finished client call, or one request or event batch on an open stream. The object is reused, so it is valid only
 * until the listener returns. Its fields are cheap to read; its methods compute their results.
 */
export interface FinishedCall {
  /**
   * - "call": a call has ended. A stream's byte counts are totals, which include the messages reported earlier.
   * - "request": one request on an open stream was served.
   * - "events": a watch sent a batch of events.
   */
  readonly kind: "call" | "request" | "events";
  /** The gRPC method path, "/package.Service/Method". */
  readonly methodPath: string;
  readonly call: ServerCall;
  /** The gRPC status code. */
  readonly status: number;
  /** Whether the call failed, either by its status or by an error in its reply (`call.record.replyError`). */
  readonly hasFailed: boolean;
  /** The time from the request's first byte until the response was handed to the transport, including all waits. */
  readonly elapsedMs: number;
  readonly bytesIn: number;
  readonly bytesOut: number;
  client(): CallingClient;
  /** Returns a summary of each key operation in the call, without values. The list is empty if the call accesses no keys. */
  keyOperations(): readonly KeyOperationSummary[];
}

export type FinishedCallListener = (finished: FinishedCall) => void;

/** The hooks through which an open stream reports its activity. */
export type StreamActivityReporter = Pick<FinishedCallPublisher, "reportStreamActivity" | "watchStreams">;

export interface OpenWatchesOfStream {
  readonly call: ServerCall;
  readonly watches: ReadonlyMap<unknown, { readonly range: KeyRange; readonly isLagging: boolean }>;
}

const NO_KEY_OPERATIONS: readonly KeyOperationSummary[] = [];

export class FinishedCallPublisher {
  readonly watchStreams = new Set<OpenWatchesOfStream>();
  readonly #authGuard: Pick<AuthGuard, "authenticator">;
  readonly #listeners: FinishedCallListener[] = [];
  #reusableCallRecord: ReusableFinishedCall | null = null;

  constructor(guard: Pick<AuthGuard, "authenticator">) {
    this.#authGuard = guard;
    declarePendingWork("watch streams in the accounts of load", () => this.watchStreams.size);
  }

  addListener(listener: FinishedCallListener): void {
    this.#listeners.push(listener);
  }

  /** Reports a finished client call. Calls between members are not reported. */
  reportCallEnded(path: string, call: ServerCall, status: number, elapsedMs: number): void {
    if (this.#listeners.length === 0) return;
    const finished = this.#overwriteReusableCallRecord(
      "call",
      call,
      call.record.receivedBytes,
      call.record.sentBytes,
      null,
    );
    finished.cachedMethodPath = path;
    finished.status = status;
    finished.elapsedMs = elapsedMs;
    for (const listener of this.#listeners) listener(finished);
  }

  /** Reports a request or a batch of events on an open stream. `range` is the watched range, if any. */
  reportStreamActivity(
    kind: "request" | "events",
    call: ServerCall,
    bytesIn: number,
    bytesOut: number,
    range: KeyRange | null,
  ): void {
    if (this.#listeners.length === 0) return;
    const finished = this.#overwriteReusableCallRecord(kind, call, bytesIn, bytesOut, range);
    for (const listener of this.#listeners) listener(finished);
  }

  clientOf(call: CallWithCallerInfo): CallingClient {
    const { authenticator } = this.#authGuard;
    const checked = cachedIdentityOf(call);
    const identity = checked.kind === "anonymous" ? authenticator.identityIgnoringToken(call) : checked;
    return {
      address: authenticator.clientAddressOf(call),
      port: authenticator.clientSourcePortOf(call),
      user: identity.kind === "user" ? identity.name : "",
    };
  }

  #overwriteReusableCallRecord(
    kind: FinishedCall["kind"],
    call: ServerCall,
    bytesIn: number,
    bytesOut: number,
    range: KeyRange | null,
  ): ReusableFinishedCall {
    const finished = (this.#reusableCallRecord ??= new ReusableFinishedCall(this, call));
    finished.kind = kind;
    finished.call = call;
    finished.cachedMethodPath = null;
    finished.status = STATUS.ok;
    finished.elapsedMs = 0;
    finished.bytesIn = bytesIn;
    finished.bytesOut = bytesOut;
    finished.range = range;
    return finished;
  }
}

class ReusableFinishedCall implements FinishedCall {
  kind: FinishedCall["kind"] = "call";
  call: ServerCall;
  cachedMethodPath: string | null = null;
  status = 0;
  elapsedMs = 0;
  bytesIn = 0;
  bytesOut = 0;
  range: KeyRange | null = null;
  readonly #publisher: FinishedCallPublisher;

  constructor(calls: FinishedCallPublisher, call: ServerCall) {
    this.#publisher = calls;
    this.call = call;
  }

  get methodPath(): string {
    return this.cachedMethodPath ?? this.call.header(":path") ?? "";
  }

  get hasFailed(): boolean {
    return this.status !== STATUS.ok || this.call.record.replyError !== null;
  }

  client(): CallingClient {
    return this.#publisher.clientOf(this.call);
  }

  keyOperations(): readonly KeyOperationSummary[] {
    if (this.range !== null) return [summarizeKeyOperation("watch", this.range)];
    return this.kind === "call" ? summarizeRequestOperations(this.methodPath, this.call) : NO_KEY_OPERATIONS;
  }
}

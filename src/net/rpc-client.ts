import { requireDefined } from "../base/assert.ts";
import { RaftKvError } from "../base/errors.ts";
import { type Dialer, ANONYMOUS_PLAINTEXT_DIALER } from "./dialer.ts";
import type { CallEnd, ResponseHandler, UnaryCallback } from "./grpc/client/client-call.ts";
import type { GrpcClient } from "./grpc/client/client.ts";
import {
  callTimeoutMs,
  ROUND_TRIPS_PER_NESTED_CALL,
  type ElasticTimeout,
} from "./grpc/client/round-trips.ts";
import type { GrpcConnectionSettings } from "./grpc/client/socket-connection.ts";
import type { TrafficCounters } from "./grpc/http2/stream.ts";
import { NO_METADATA, type Metadata } from "./grpc/metadata.ts";
import { STATUS, type GrpcError } from "./grpc/status.ts";
import { sendUnaryRequest } from "./grpc/client/unary-call.ts";
import { services, type ServiceName } from "./wire/definition.ts";
import { errorCodeOfStatus, reasonOf } from "./wire/error-codes.ts";
import { methodPathsWhere } from "./methods.ts";
import type { Rpc } from "./wire/rpc.ts";
import type { RpcTypes, ServiceRpcs, MessageToSend } from "./wire/wire.ts";

/** A small answer fits into this window with its length prefix, and so needs no further round trip. */
export const NARROW_WINDOW_BYTES = 33 * 1024;

export type RequestOf<S extends ServiceName, M extends keyof ServiceRpcs[S]> =
  ServiceRpcs[S][M] extends RpcTypes<infer Request, unknown> ? MessageToSend<Request> : never;
export type ResponseOf<S extends ServiceName, M extends keyof ServiceRpcs[S]> =
  ServiceRpcs[S][M] extends RpcTypes<unknown, infer Response extends object> ? Response : never;

const PATHS_WITHOUT_TIMEOUT_HEADER = methodPathsWhere(({ hidesTimeout }) => hidesTimeout === true);
const PATHS_OF_NESTED_CALLS = methodPathsWhere(({ dialsOthers }) => dialsOthers === true);
const PATHS_WHOSE_CALLS_SHARE_A_STREAM = methodPathsWhere(({ isMultiplexed }) => isMultiplexed === true);
const PATHS_WITH_LARGE_RESPONSES = methodPathsWhere(({ hasLargeResponse }) => hasLargeResponse === true);
/** Long enough for TCP to replace a lost packet on a congested link. */
const MAX_RESPONSE_SILENCE_MS = 10_000;

/** Returns the descriptor of a method of raft.proto, with the types of its messages. */
export function nativeRpcDescriptor<S extends ServiceName, M extends keyof ServiceRpcs[S] & string>(
  service: S,
  method: M,
): Rpc<RequestOf<S, M>, ResponseOf<S, M>> {
  return services[service][method] as Rpc<never, unknown> as Rpc<RequestOf<S, M>, ResponseOf<S, M>>;
}

/** Converts a failed call's status to a RaftKvError. `isUnprocessed` means that the server certainly did not process the call. */
export function errorOfStatus(address: string, cause: GrpcError, isUnprocessed: boolean): RaftKvError {
  const code = isUnprocessed ? "unavailable" : errorCodeOfStatus(cause.status, reasonOf(cause));
  return new RaftKvError(code, `${address}: ${cause.message}`, { cause });
}

/** Calls one service of one process. It connects with the first call, and again when the connection is lost. */
export class RpcClient<S extends ServiceName> {
  /** The server's address as "host:port". */
  readonly address: string;
  readonly dialer: Dialer;
  readonly #service: S;
  /** The underlying client, so that other services can share its connection. */
  readonly grpc: GrpcClient;
  readonly #trafficCounters: TrafficCounters;
  #narrowGrpc: GrpcClient | null = null;
  #isClosed = false;

  /**
   * The credentials of `dialer` are attached to every call. `settings.pace` enables pacing of large requests
   * (grpc/http2/pacer.ts).
   */
  constructor(
    service: S,
    address: string,
    dialer: Dialer = ANONYMOUS_PLAINTEXT_DIALER,
    traffic: TrafficCounters = { sentBytes: 0, receivedBytes: 0 },
    settings: Pick<GrpcConnectionSettings, "pace" | "streamWindowBytes"> = {},
  ) {
    this.#trafficCounters = traffic;
    this.address = address;
    this.#service = service;
    this.dialer = dialer;
    this.grpc = dialer.newClient(address, {
      // Do not limit the response size, because a Range response can be arbitrarily large.
      maxMessageBytes: Infinity,
      ...settings,
      // Credentials are computed per connection, because a proof of the cluster secret is bound to the dialed address.
      metadata: dialer.credentials,
    });
  }

  /** A second connection, on which the server sends only `NARROW_WINDOW_BYTES` of a response until the caller asks for more. */
  get narrowGrpc(): GrpcClient {
    if (this.#isClosed) return this.grpc;
    return (this.#narrowGrpc ??= this.dialer.newClient(this.address, {
      maxMessageBytes: Infinity,
      streamWindowBytes: NARROW_WINDOW_BYTES,
      metadata: this.dialer.credentials,
    }));
  }

  /**
   * Makes one call. `timeoutMs` holds for a near server. A far one gets more time (rule N6), up to `maxTimeoutMs`, which
   * is for the deadline of a user.
   *
   * Rejects with a RaftKvError that has one of these codes:
   * - "unavailable": the server has certainly not processed the call.
   * - "unknownOutcome": the server may have processed the call.
   * - "invalidArgument": the server refused the arguments.
   * - "failedPrecondition": the server lacks the method, or its state does not allow the call.
   * - "internal": an unexpected failure.
   */
  call<M extends keyof ServiceRpcs[S] & string>(
    method: M,
    request: RequestOf<S, M>,
    timeoutMs: number,
    maxTimeoutMs: number = Infinity,
  ): Promise<ResponseOf<S, M>> {
    return new Promise((resolve, reject) => {
      this.send(method, request, { timeoutMs, maxTimeoutMs }, (outcome) => {
        if (outcome instanceof RaftKvError) reject(outcome);
        else resolve(outcome);
      });
    });
  }

  /**
   * Makes one call with a callback: `done` gets the response, or the error that `call` would reject with. `credentials`
   * identify the client whose call is forwarded. If `timeout` is a number, it holds at any distance.
   */
  send<M extends keyof ServiceRpcs[S] & string>(
    method: M,
    request: RequestOf<S, M>,
    timeout: number | ElasticTimeout,
    done: (outcome: ResponseOf<S, M> | RaftKvError) => void,
    credentials: Metadata = NO_METADATA,
    began?: ResponseHandler["onResponseHeaders"],
  ): void {
    const { path, frameRequestZeroCopy, responseDeserialize } = requireDefined(
      services[this.#service][method],
      method,
    );
    const message = frameRequestZeroCopy(request);
    this.#trafficCounters.sentBytes += message.length;
    const answered: UnaryCallback = (answer, end) => {
      this.#trafficCounters.receivedBytes += answer?.length ?? 0;
      done(
        answer === null
          ? this.#toErrorAndMaybeSwitchUrl(end)
          : this.#decodeResponse(answer, responseDeserialize),
      );
    };
    const isPlain = credentials === NO_METADATA && began === undefined;
    const timeoutMs = typeof timeout === "number" ? timeout : timeout.timeoutMs;
    const maxTimeoutMs = typeof timeout === "number" ? timeout : timeout.maxTimeoutMs;
    if (
      isPlain &&
      PATHS_WHOSE_CALLS_SHARE_A_STREAM.has(path) &&
      this.grpc.tryCallOnSharedStream(
        path,
        message,
        timeoutMs < maxTimeoutMs
          ? Math.min(maxTimeoutMs, callTimeoutMs(timeoutMs, this.roundTripMs))
          : maxTimeoutMs,
        answered,
      )
    )
      return;
    const options = {
      timeoutMs,
      maxTimeoutMs,
      roundTrips: PATHS_OF_NESTED_CALLS.has(path) ? ROUND_TRIPS_PER_NESTED_CALL : undefined,
      hidesTimeout: PATHS_WITHOUT_TIMEOUT_HEADER.has(path),
      metadata: credentials,
      maxResponseSilenceMs: PATHS_WITH_LARGE_RESPONSES.has(path) ? MAX_RESPONSE_SILENCE_MS : undefined,
    };
    sendUnaryRequest(this.grpc, path, message, options, answered, began);
  }

  /** The measured round trip to the server, or 0 if it is unknown. */
  get roundTripMs(): number {
    return this.grpc.roundTripMs;
  }

  /** Closes the client gracefully: calls in flight still complete. */
  close(): void {
    this.#isClosed = true;
    this.grpc.close();
    this.#narrowGrpc?.close();
  }

  #decodeResponse<R>(answer: Buffer, deserialize: (bytes: Buffer) => unknown): R | RaftKvError {
    try {
      return deserialize(answer) as R;
    } catch (error) {
      return new RaftKvError("unknownOutcome", `${this.address}: invalid response`, { cause: error });
    }
  }

  #toErrorAndMaybeSwitchUrl({ error, isUnprocessed }: CallEnd): RaftKvError {
    const cause = requireDefined(error, "a call without answer has an error");
    if (cause.status === STATUS.unauthenticated) this.dialer.urls?.switchToNextUrlIfPlaintext(this.address);
    return errorOfStatus(this.address, cause, isUnprocessed);
  }
}

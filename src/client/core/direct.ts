/**
 * Sends calls to one fixed address, over RaftKV's own gRPC client. This module uses only the dialer's clock, so it also
 * runs in the simulator.
 */
import { requireDefined } from "../../base/assert.ts";
import { raftKvErrorOrRethrow, type RaftKvError } from "../../base/errors.ts";
import type { CallEnd, GrpcCallOptions, ClientCall } from "../../net/grpc/client/client-call.ts";
import { ClientStream } from "../../net/grpc/client/client-stream.ts";
import { Download, type DownloadOptions } from "../../net/grpc/client/download.ts";
import type { GrpcClient } from "../../net/grpc/client/client.ts";
import { frameMessage } from "../../net/grpc/message.ts";
import type { Metadata } from "../../net/grpc/metadata.ts";
import { sendUnaryRequest } from "../../net/grpc/client/unary-call.ts";
import { GrpcError, STATUS } from "../../net/grpc/status.ts";
import type { Rpc } from "../../net/wire/rpc.ts";
import { RPCS } from "./rpcs.ts";
import { callWithRetries } from "./call.ts";
import type { Authenticate, LoginManager } from "./login.ts";
import { classifyError } from "./classify.ts";

/**
 * Calls `send`, and repeats it after a login if the server asks for one. Rejects with the RaftKvError of `send` or
 * `authenticate`.
 */
export function callWithLoginRetry<Response>(
  send: () => Promise<Response>,
  login: LoginManager | null,
  authenticate: Authenticate,
): Promise<Response> {
  return callWithRetries({
    loginManager: login,
    authenticate,
    send: () =>
      send().then(
        (response) => ({ response }),
        (error: unknown) => ({
          error: raftKvErrorOrRethrow(error),
          remedy: classifyError(error)?.remedy ?? null,
        }),
      ),
  });
}

interface TransportHooks {
  /** Wraps `status` in the error that callers get. `isUnprocessed` is true if the server certainly has not processed the call. */
  readonly toCallerError: (status: GrpcError, isUnprocessed: boolean) => RaftKvError;
  onBytesReceived(bytes: number): void;
}

/** Sends each call once, without retries. Failures are converted by `TransportHooks.toCallerError`. */
export class SingleAttemptTransport implements Disposable {
  readonly address: string;
  readonly #client: GrpcClient;
  readonly #hooks: TransportHooks;
  readonly #inFlightCalls = new Set<ClientCall>();

  constructor(client: GrpcClient, owner: TransportHooks) {
    this.address = client.address;
    this.#client = client;
    this.#hooks = owner;
  }

  async send<Request, Response>(
    rpc: Rpc<Request, Response>,
    request: NoInfer<Request>,
    options: GrpcCallOptions,
  ): Promise<Response> {
    const { promise, resolve } = Promise.withResolvers<readonly [Buffer | null, CallEnd]>();
    const message = frameMessage(rpc.requestSerialize(request));
    const call = sendUnaryRequest(this.#client, rpc.path, message, options, (...outcome) => resolve(outcome));
    this.#inFlightCalls.add(call);
    const [answer, { error, isUnprocessed }] = await promise;
    this.#inFlightCalls.delete(call);
    if (answer === null)
      throw this.#hooks.toCallerError(requireDefined(error, "a call has an outcome"), isUnprocessed);
    this.#hooks.onBytesReceived(answer.length);
    try {
      return rpc.responseDeserialize(answer);
    } catch {
      throw this.#hooks.toCallerError(new GrpcError(STATUS.unavailable, "invalid response"), false);
    }
  }

  /** Yields the encoded responses to one request. */
  async *openStream<Request>(
    rpc: Rpc<Request, unknown>,
    request: NoInfer<Request>,
    metadata: Metadata,
  ): AsyncGenerator<Buffer, void> {
    const stream = new ClientStream(this.#client, rpc.path, { timeoutMs: Infinity, metadata });
    this.#inFlightCalls.add(stream.call);
    try {
      stream.call.send(frameMessage(rpc.requestSerialize(request)), rpc.path !== RPCS.watch.path);
      for await (const message of stream) {
        this.#hooks.onBytesReceived(message.length);
        yield message;
      }
    } catch (error) {
      throw error instanceof GrpcError ? this.#hooks.toCallerError(error, false) : error;
    } finally {
      this.#inFlightCalls.delete(stream.call);
      stream.call.cancel();
    }
  }

  /** Begins a long transfer. The caller must dispose of it. */
  download<Request>(
    rpc: Rpc<Request, unknown>,
    request: NoInfer<Request>,
    options: Omit<DownloadOptions, "toCallerError">,
  ): Download {
    const { toCallerError } = this.#hooks;
    const message = frameMessage(rpc.requestSerialize(request));
    return new Download(this.#client, rpc.path, message, { ...options, toCallerError });
  }

  /** Closes the connection, but lets in-flight calls finish. */
  close(): void {
    this.#client.close();
  }

  /** Cancels the in-flight calls, and closes the connection. */
  [Symbol.dispose](): void {
    for (const call of this.#inFlightCalls) call.cancel();
    this.close();
  }
}

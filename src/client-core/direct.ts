/**
 * Calls to one fixed address, over RaftKV's own gRPC client. They use only the dialer's clock, so they also run in the
 * simulator.
 */
import { defined } from "../base/assert.ts";
import { expectedError, type RaftKvError } from "../base/errors.ts";
import type { CallEnd, GrpcCallOptions, ClientCall } from "../net/grpc/client/client-call.ts";
import { ClientStream } from "../net/grpc/client/client-stream.ts";
import type { GrpcClient } from "../net/grpc/client/client.ts";
import { frameMessage } from "../net/grpc/message.ts";
import type { Metadata } from "../net/grpc/metadata.ts";
import { sendUnaryRequest } from "../net/grpc/client/unary-call.ts";
import { GrpcError, STATUS } from "../net/grpc/status.ts";
import type { Rpc } from "../net/wire/rpc.ts";
import { RPCS } from "./rpcs.ts";
import { makeCall } from "./call.ts";
import type { Authenticate, Login } from "./login.ts";
import { classifyError } from "./classify.ts";

/**
 * Calls `send`, and repeats it after a login if the server asks for one. Rejects with the RaftKvError of `send` or
 * `authenticate`.
 */
export function callDirectly<Response>(
  send: () => Promise<Response>,
  login: Login | null,
  authenticate: Authenticate,
): Promise<Response> {
  return makeCall({
    login,
    authenticate,
    send: () =>
      send().then(
        (response) => ({ response }),
        (error: unknown) => ({ error: expectedError(error), remedy: classifyError(error)?.remedy ?? null }),
      ),
  });
}

interface TransportOwner {
  /** Wraps `status` in the error that callers get. `isUnprocessed` is true if the server certainly has not processed the call. */
  errorOf(status: GrpcError, isUnprocessed: boolean): RaftKvError;
  received(bytes: number): void;
}

/** Sends each call once, without retries. Failures are converted by `TransportOwner.errorOf`. */
export class DirectTransport implements Disposable {
  readonly address: string;
  readonly #client: GrpcClient;
  readonly #owner: TransportOwner;
  readonly #calls = new Set<ClientCall>();

  constructor(client: GrpcClient, owner: TransportOwner) {
    this.address = client.address;
    this.#client = client;
    this.#owner = owner;
  }

  async send<Request, Response>(
    rpc: Rpc<Request, Response>,
    request: NoInfer<Request>,
    options: GrpcCallOptions,
  ): Promise<Response> {
    const { promise, resolve } = Promise.withResolvers<readonly [Buffer | null, CallEnd]>();
    const message = frameMessage(rpc.requestSerialize(request));
    const call = sendUnaryRequest(this.#client, rpc.path, message, options, (...outcome) => resolve(outcome));
    this.#calls.add(call);
    const [answer, { error, isUnprocessed }] = await promise;
    this.#calls.delete(call);
    if (answer === null) throw this.#owner.errorOf(defined(error, "a call has an outcome"), isUnprocessed);
    this.#owner.received(answer.length);
    try {
      return rpc.responseDeserialize(answer);
    } catch {
      throw this.#owner.errorOf(new GrpcError(STATUS.unavailable, "invalid response"), false);
    }
  }

  /** Yields the encoded responses to one request. */
  async *stream<Request>(
    rpc: Rpc<Request, unknown>,
    request: NoInfer<Request>,
    metadata: Metadata,
  ): AsyncGenerator<Buffer, void> {
    const stream = new ClientStream(this.#client, rpc.path, { timeoutMs: Infinity, metadata });
    this.#calls.add(stream.call);
    try {
      stream.call.send(frameMessage(rpc.requestSerialize(request)), rpc.path !== RPCS.watch.path);
      for await (const message of stream) {
        this.#owner.received(message.length);
        yield message;
      }
    } catch (error) {
      throw error instanceof GrpcError ? this.#owner.errorOf(error, false) : error;
    } finally {
      this.#calls.delete(stream.call);
      stream.call.cancel();
    }
  }

  /** Closes the connection, but lets in-flight calls finish. */
  close(): void {
    this.#client.close();
  }

  /** Cancels the in-flight calls, and closes the connection. */
  [Symbol.dispose](): void {
    for (const call of this.#calls) call.cancel();
    this.close();
  }
}

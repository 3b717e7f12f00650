/** One connection to the source or to the standby. It is never made again: the next process at the address may have another history. */
import { RaftKvError, type ErrorCode } from "../base/errors.ts";
import type { Dialer } from "../net/dialer.ts";
import type { CallOptions, ClientCall } from "../net/grpc/client/client-call.ts";
import { ClientStream } from "../net/grpc/client/client-stream.ts";
import type { GrpcClient } from "../net/grpc/client/client.ts";
import { frameMessage } from "../net/grpc/message.ts";
import { callUnary } from "../net/grpc/server/unary-call.ts";
import { GrpcError, STATUS } from "../net/grpc/status.ts";
import type { EtcdErrorText } from "../net/wire/etcd-errors.ts";
import { RPCS, type Rpc } from "../sdk/rpcs.ts";

export const CALL_MS = 3000;
/** For calls that carry data, or count all keys. */
export const LONG_CALL_MS = 30_000;
const MAX_MESSAGE_BYTES = 32 * 1024 * 1024;
const WINDOW_BYTES = 4 * 1024 * 1024;
const SILENCE_MS = 5000;

const LACKS_RIGHTS = /user name (is empty|not found)|revision of auth store is old|authentication failed/;
const REFUSALS: ReadonlySet<number> = new Set([
  STATUS.invalidArgument,
  STATUS.failedPrecondition,
  STATUS.outOfRange,
  STATUS.resourceExhausted,
  STATUS.unimplemented,
  STATUS.dataLoss,
]);

const HOW_TO_LOG_IN = {
  source: "give the rights of root with --source-user or --source-cert",
  standby:
    "give the rights of root with --user, --source-user or --cert. It has the passwords that it has last copied from the source",
} as const;

export interface Side {
  readonly name: "source" | "standby";
  /** "host:port" */
  readonly addresses: readonly string[];
  readonly dialer: Dialer;
  /** Resolves to the logins that are tried, in turn, when a call lacks rights. */
  readonly logins: () => Promise<readonly { readonly name: string; readonly password: string }[]>;
}

/** Its code is "unavailable" if another attempt or another member may succeed. */
export class SideError extends RaftKvError {
  readonly status: GrpcError;

  constructor({ name }: Side, address: string, status: GrpcError) {
    const code = codeOf(status);
    const advice = code === "permissionDenied" ? `: ${HOW_TO_LOG_IN[name]}` : "";
    const why = status.message
      .replace(/^etcdserver: /, "")
      .replace(/: log in with .*/, "")
      .replace(`cannot reach ${address}`, "cannot connect");
    super(code, `the ${name} at ${address}: ${why}${advice}`);
    this.status = status;
  }
}

function codeOf({ status, message }: GrpcError): ErrorCode {
  if (status === STATUS.unauthenticated || status === STATUS.permissionDenied || LACKS_RIGHTS.test(message))
    return "permissionDenied";
  return REFUSALS.has(status) && !/too many requests|learner/.test(message)
    ? "failedPrecondition"
    : "unavailable";
}

export function hasText(error: unknown, text: EtcdErrorText): boolean {
  return error instanceof SideError && error.status.message.endsWith(text);
}

export function isPassing(error: unknown): error is RaftKvError {
  return error instanceof RaftKvError && error.code === "unavailable";
}

export function isUnimplemented(error: unknown): boolean {
  return error instanceof SideError && error.status.status === STATUS.unimplemented;
}

/** Returns whether an answer had more than MAX_MESSAGE_BYTES. */
export function isTooLarge(error: unknown): boolean {
  if (!(error instanceof SideError)) return false;
  return error.status.status === STATUS.resourceExhausted && !error.status.message.startsWith("etcdserver");
}

/** Everything rejects with SideError. */
export class Link implements Disposable {
  readonly address: string;
  /** That of etcd's API, in hexadecimal; "" before the first answer. */
  clusterId = "";
  readonly #side: Side;
  readonly #client: GrpcClient;
  readonly #calls = new Set<ClientCall>();
  #connections = 0;
  #token: string | null = null;
  #loggingIn: Promise<void> | null = null;

  constructor(side: Side, address: string) {
    this.#side = side;
    this.address = address;
    this.#client = side.dialer.newClient(address, {
      maxMessageBytes: MAX_MESSAGE_BYTES,
      streamWindowBytes: WINDOW_BYTES,
      silenceMs: SILENCE_MS,
      metadata: () => {
        this.#connections += 1;
        return [];
      },
    });
  }

  async call<Request, Response extends object>(
    rpc: Rpc<Request, Response>,
    request: NoInfer<Request>,
    timeoutMs: number = CALL_MS,
  ): Promise<Response> {
    const token = this.#token;
    try {
      return await this.callOnce(rpc, request, timeoutMs);
    } catch (error) {
      if (!(error instanceof SideError) || error.code !== "permissionDenied") throw error;
      if (token === this.#token) this.#loggingIn ??= this.#logIn().finally(() => (this.#loggingIn = null));
      await this.#loggingIn;
      return this.callOnce(rpc, request, timeoutMs);
    }
  }

  /** Yields the encoded responses to one request. It uses the login of the calls before. */
  async *stream<Request>(
    rpc: Rpc<Request, unknown>,
    request: NoInfer<Request>,
  ): AsyncGenerator<Buffer, void> {
    const stream = new ClientStream(this.#client, rpc.path, this.#options(Infinity));
    this.#calls.add(stream.call);
    try {
      stream.call.send(frameMessage(rpc.requestSerialize(request)), rpc.path !== RPCS.watch.path);
      for await (const message of stream) {
        this.#requireSame();
        yield message;
      }
    } catch (error) {
      throw error instanceof GrpcError ? new SideError(this.#side, this.address, error) : error;
    } finally {
      this.#calls.delete(stream.call);
      stream.call.cancel();
    }
  }

  /** Throws if a frontend or a proxy has gone over to another cluster. */
  requireCluster(id: bigint): void {
    if (id === 0n) return;
    const text = BigInt.asUintN(64, id).toString(16);
    if ((this.clusterId ||= text) !== text) throw this.failure("it has become another cluster");
  }

  failure(why: string): SideError {
    return new SideError(this.#side, this.address, new GrpcError(STATUS.unavailable, why));
  }

  [Symbol.dispose](): void {
    this.#connections = Infinity;
    for (const call of this.#calls) call.cancel();
    this.#client.close();
  }

  /** As `call`, but never logs in. */
  async callOnce<Request, Response extends object>(
    rpc: Rpc<Request, Response>,
    request: Request,
    timeoutMs: number = CALL_MS,
  ): Promise<Response> {
    this.#requireSame();
    const { promise, resolve, reject } = Promise.withResolvers<Buffer>();
    const message = frameMessage(rpc.requestSerialize(request));
    const call = callUnary(this.#client, rpc.path, message, this.#options(timeoutMs), (answer, { error }) =>
      error === null ? resolve(answer as Buffer) : reject(new SideError(this.#side, this.address, error)),
    );
    this.#calls.add(call);
    const response = rpc.responseDeserialize(await promise.finally(() => this.#calls.delete(call)));
    this.#requireSame();
    this.requireCluster((response as { header?: { cluster_id: bigint } }).header?.cluster_id ?? 0n);
    return response;
  }

  #requireSame(): void {
    if (this.#connections > 1) throw this.failure("the connection has ended");
  }

  #options(timeoutMs: number): CallOptions {
    const token = this.#token;
    return {
      timeoutMs,
      metadata: token === null ? this.#side.dialer.credentials(this.address) : [["token", token]],
    };
  }

  async #logIn(): Promise<void> {
    // etcd refuses a login that comes with an invalid token.
    this.#token = null;
    const logins = await this.#side.logins();
    for (const login of logins) {
      try {
        this.#token = (await this.callOnce(RPCS.authenticate, login, 2 * CALL_MS)).token;
        return;
      } catch (error) {
        if (hasText(error, "authentication is not enabled")) return;
        if (login === logins.at(-1) || isPassing(error)) throw error;
      }
    }
  }
}

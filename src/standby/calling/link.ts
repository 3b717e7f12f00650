/** One connection to the source or to the standby. It is never made again: the next process at the address may have another history. */
import { Condition } from "../../backup/agent/condition.ts";
import { RaftKvError, type ErrorCode } from "../../base/errors.ts";
import type { Dialer } from "../../net/dialer.ts";
import type { CallOptions, ClientCall } from "../../net/grpc/client/client-call.ts";
import { ClientStream } from "../../net/grpc/client/client-stream.ts";
import type { GrpcClient } from "../../net/grpc/client/client.ts";
import { frameMessage } from "../../net/grpc/message.ts";
import { callUnary } from "../../net/grpc/server/unary-call.ts";
import { GrpcError, STATUS } from "../../net/grpc/status.ts";
import type { EtcdErrorText } from "../../net/wire/etcd-errors.ts";
import { RPCS, type Rpc } from "../../sdk/rpcs.ts";
import type { Budget, KeySpan } from "./budget.ts";

export const CALL_MS = 3000;
/** For calls that carry data, or count all keys. */
export const LONG_CALL_MS = 30_000;
export const MAX_MESSAGE_BYTES = 32 * 1024 * 1024;
const WINDOW_BYTES = 4 * 1024 * 1024;
const SILENCE_MS = 5000;

/** What a key costs the source besides its bytes. */
const KEY_COST_BYTES = 256;
/** The calls of `raftkv follow` that etcd writes to its log, unless they are logins without a name. RaftKV writes only the last two. */
const LOGGED = /\.Auth\/|\/Alarm$|\/LeaseRevoke$/;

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
  /** The following are only for a source. */
  readonly budget?: Budget;
  /** The common name of the client certificate, which is the user of calls without a login. */
  readonly certificateName?: string;
  /** Resolves to the text of /metrics at an address; to "" if it cannot be read. */
  readonly metrics?: (address: string) => Promise<string>;
  /** Where its members were when it was last seen. They are tried if `addresses` fail. */
  readonly remembered?: { readonly clusterId: string; readonly addresses: readonly string[] };
}

type KeyValue = ReturnType<typeof RPCS.range.responseDeserialize>["kvs"][number];

export function costOf({ key, value }: KeyValue): number {
  return KEY_COST_BYTES + key.length + value.length;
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
  isRaftKv = false;
  /** Whether no member has an older minor version than this one; null: not asked yet. */
  isOldest: boolean | null = null;
  readonly budget: Budget | null;
  readonly #side: Side;
  readonly #waits: Condition;
  readonly #client: GrpcClient;
  readonly #calls = new Set<ClientCall>();
  #connections = 0;
  #token: string | null = null;
  #loggingIn: Promise<void> | null = null;

  constructor(side: Side, address: string) {
    this.#side = side;
    this.address = address;
    this.budget = side.budget ?? null;
    this.#waits = new Condition(side.dialer.network.clock);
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

  /** Reads keys for a comparison, at the pace of the budget. */
  async read(
    request: KeySpan & { readonly revision: number; readonly limit?: number },
  ): Promise<readonly KeyValue[]> {
    await this.#wait(this.budget?.readWaitMs);
    const { kvs } = await this.call(RPCS.range, { ...request, serializable: true }, LONG_CALL_MS);
    this.budget?.compared(
      request,
      kvs.reduce((sum, each) => sum + costOf(each), 0),
    );
    return kvs;
  }

  /** Resolves to null if the server does not show this metric. */
  async metric(name: string): Promise<number | null> {
    await this.#wait(this.budget?.call(false));
    const text = (await this.#side.metrics?.(this.address)) ?? "";
    this.budget?.received(text.length);
    const value = Number(new RegExp(`^${name} (.+)$`, "m").exec(text)?.[1]);
    return Number.isNaN(value) ? null : value;
  }

  /** Yields the encoded responses to one request. It uses the login of the calls before. */
  async *stream<Request>(
    rpc: Rpc<Request, unknown>,
    request: NoInfer<Request>,
  ): AsyncGenerator<Buffer, void> {
    await this.#wait(this.budget?.call(false));
    const stream = new ClientStream(this.#client, rpc.path, this.#options(Infinity, rpc.path));
    this.#calls.add(stream.call);
    try {
      stream.call.send(frameMessage(rpc.requestSerialize(request)), rpc.path !== RPCS.watch.path);
      for await (const message of stream) {
        this.#requireSame();
        this.budget?.received(message.length);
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
    this.#waits.end();
    for (const call of this.#calls) call.cancel();
    this.#client.close();
  }

  /** As `call`, but never logs in. */
  async callOnce<Request, Response extends object>(
    rpc: Rpc<Request, Response>,
    request: Request,
    timeoutMs: number = CALL_MS,
  ): Promise<Response> {
    const encoded = rpc.requestSerialize(request);
    const message = frameMessage(encoded);
    await this.#wait(this.budget?.call(this.#isLogged(rpc.path, encoded)));
    const { promise, resolve, reject } = Promise.withResolvers<Buffer>();
    const options = this.#options(timeoutMs, rpc.path);
    const call = callUnary(this.#client, rpc.path, message, options, (answer, { error }) =>
      error === null ? resolve(answer as Buffer) : reject(new SideError(this.#side, this.address, error)),
    );
    this.#calls.add(call);
    const answer = await promise.finally(() => this.#calls.delete(call));
    this.budget?.received(answer.length);
    const response = rpc.responseDeserialize(answer);
    this.#requireSame();
    this.requireCluster((response as { header?: { cluster_id: bigint } }).header?.cluster_id ?? 0n);
    return response;
  }

  #isLogged(path: string, request: Uint8Array): boolean {
    if (this.isRaftKv && path.includes(".Auth/")) return false;
    return LOGGED.test(path) && (path !== RPCS.authenticate.path || request.length > 0);
  }

  async #wait(ms: number = 0): Promise<void> {
    if (ms > 0) await this.#waits.pause(ms);
    this.#requireSame();
  }

  #requireSame(): void {
    if (this.#connections > 1) throw this.failure("the connection has ended");
  }

  #options(timeoutMs: number, path: string): CallOptions {
    // etcd refuses a login that comes with an invalid token.
    const token = path === RPCS.authenticate.path ? null : this.#token;
    return {
      timeoutMs,
      metadata: token === null ? this.#side.dialer.credentials(this.address) : [["token", token]],
    };
  }

  async #logIn(): Promise<void> {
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

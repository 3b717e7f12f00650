/** One connection to the source or to the standby. It is never made again: the next process at the address may have another history. */
import { Condition } from "../../backup/agent/condition.ts";
import { RaftKvError, type ErrorCode } from "../../base/errors.ts";
import { callDirectly, DirectTransport } from "../../client-core/direct.ts";
import { Login, type Account } from "../../client-core/login.ts";
import { classify, endingIn, endingOf, isDenial, type Meaning } from "../../client-core/meaning.ts";
import type { Dialer } from "../../net/dialer.ts";
import type { Metadata } from "../../net/grpc/metadata.ts";
import { GrpcError, STATUS } from "../../net/grpc/status.ts";
import { RPCS } from "../../client-core/rpcs.ts";
import type { Rpc } from "../../net/wire/rpc.ts";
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

/** The others are "failedPrecondition". */
const CODES: Partial<Record<Meaning["code"], ErrorCode>> = {
  unauthenticated: "permissionDenied",
  unavailable: "unavailable",
  overloaded: "unavailable",
  // The next session reads the leases again.
  leaseExpired: "unavailable",
};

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
  readonly logins: () => Promise<readonly Account[]>;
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
class SideError extends RaftKvError {
  constructor({ name }: Side, address: string, status: GrpcError) {
    const code = isDenial(status)
      ? "permissionDenied"
      : (CODES[classify(endingOf(status)).code] ?? "failedPrecondition");
    const advice = code === "permissionDenied" ? `: ${HOW_TO_LOG_IN[name]}` : "";
    const why = status.message
      .replace(/^etcdserver: /, "")
      .replace(/: log in with .*/, "")
      .replace(`cannot reach ${address}`, "cannot connect");
    super(code, `the ${name} at ${address}: ${why}${advice}`, { cause: status });
  }
}

export function isPassing(error: unknown): error is RaftKvError {
  return error instanceof RaftKvError && error.code === "unavailable";
}

/** Returns whether an answer had more than MAX_MESSAGE_BYTES. */
export function isTooLarge(error: unknown): boolean {
  const ending = endingIn(error);
  return ending?.status === STATUS.resourceExhausted && ending.reason === null;
}

/** Everything rejects with SideError. */
export class Link implements Disposable {
  readonly address: string;
  /** That of etcd's API, in hexadecimal; "" before the first answer. */
  clusterId = "";
  isRaftKv = false;
  /** Whether the last call of `metric` has found a value. */
  hasMetrics = false;
  /** Whether no member has an older minor version than this one; null: not asked yet. */
  isOldest: boolean | null = null;
  readonly budget: Budget | null;
  readonly #side: Side;
  readonly #waits: Condition;
  readonly #transport: DirectTransport;
  readonly #login: Login;
  #connections = 0;

  constructor(side: Side, address: string) {
    this.#side = side;
    this.address = address;
    this.budget = side.budget ?? null;
    this.#waits = new Condition(side.dialer.network.clock);
    this.#login = new Login(side.logins, side.dialer.network.clock);
    const client = side.dialer.newClient(address, {
      maxMessageBytes: MAX_MESSAGE_BYTES,
      streamWindowBytes: WINDOW_BYTES,
      silenceMs: SILENCE_MS,
      metadata: () => {
        this.#connections += 1;
        return [];
      },
    });
    this.#transport = new DirectTransport(client, {
      errorOf: (status) => new SideError(side, address, status),
      received: (bytes) => this.budget?.received(bytes),
    });
  }

  /** Whether its calls have neither a login nor a certificate with a name. */
  get isAnonymous(): boolean {
    return this.#login.token === null && !this.#side.certificateName;
  }

  call<Request, Response extends object>(
    rpc: Rpc<Request, Response>,
    request: NoInfer<Request>,
    timeoutMs: number = CALL_MS,
  ): Promise<Response> {
    return callDirectly(
      () => this.callOnce(rpc, request, timeoutMs),
      this.#login,
      (account) => this.callOnce(RPCS.authenticate, account, 2 * CALL_MS),
    );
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
    const line = text.split("\n").find((each) => each.startsWith(`${name} `));
    const value = Number.parseFloat(line?.slice(name.length) ?? "");
    this.hasMetrics = !Number.isNaN(value);
    return Number.isNaN(value) ? null : value;
  }

  /** Yields the encoded responses to one request. It uses the login of the calls before. */
  async *stream<Request>(
    rpc: Rpc<Request, unknown>,
    request: NoInfer<Request>,
  ): AsyncGenerator<Buffer, void> {
    await this.#wait(this.budget?.call(false));
    for await (const message of this.#transport.stream(rpc, request, this.#metadata(rpc.path))) {
      this.#requireSame();
      yield message;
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
    this.#transport[Symbol.dispose]();
  }

  /** As `call`, but never logs in. */
  async callOnce<Request, Response extends object>(
    rpc: Rpc<Request, Response>,
    request: Request,
    timeoutMs: number = CALL_MS,
  ): Promise<Response> {
    await this.#wait(this.budget?.call(this.#isLogged(rpc, request)));
    const response = await this.#transport.send(rpc, request, {
      timeoutMs,
      metadata: this.#metadata(rpc.path),
    });
    this.#requireSame();
    this.requireCluster((response as { header?: { cluster_id: bigint } }).header?.cluster_id ?? 0n);
    return response;
  }

  #isLogged<Request>({ path, requestSerialize }: Rpc<Request, unknown>, request: Request): boolean {
    if (this.isRaftKv && path.includes(".Auth/")) return false;
    return LOGGED.test(path) && (path !== RPCS.authenticate.path || requestSerialize(request).length > 0);
  }

  async #wait(ms: number = 0): Promise<void> {
    if (ms > 0) await this.#waits.pause(ms);
    this.#requireSame();
  }

  #requireSame(): void {
    if (this.#connections > 1) throw this.failure("the connection has ended");
  }

  #metadata(path: string): Metadata {
    // etcd refuses a login that comes with an invalid token.
    const token = path === RPCS.authenticate.path ? null : this.#login.token;
    return token === null ? this.#side.dialer.credentials(this.address) : [["token", token]];
  }
}

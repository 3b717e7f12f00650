/**
 * One connection to the source or to the standby. It never reconnects by itself: the cluster may have been restored or
 * replaced in the meantime, so the caller must verify the cluster on each new connection.
 */
import { ConditionVariable } from "../../backup/agent/condition.ts";
import { elasticTimeout } from "../../net/grpc/client/round-trips.ts";
import { RaftKvError, type ErrorCode } from "../../base/errors.ts";
import { callWithLoginRetry, SingleAttemptTransport } from "../../client/core/direct.ts";
import { LoginManager, type Account } from "../../client/core/login.ts";
import {
  classifyErrorStatus,
  findErrorStatus,
  errorStatusOf,
  isPermissionDenied,
  type ErrorClassification,
} from "../../client/core/classify.ts";
import type { Dialer } from "../../net/dialer.ts";
import type { Metadata } from "../../net/grpc/metadata.ts";
import { GrpcError, STATUS } from "../../net/grpc/status.ts";
import { RPCS } from "../../client/core/rpcs.ts";
import type { Rpc } from "../../net/wire/rpc.ts";
import type { SourceRateLimiter, EtcdRangeBounds } from "./budget.ts";
import { FENCE_HEADER } from "../../api/etcd/cluster/alarm-service.ts";
import { RPC } from "../../net/methods.ts";
import { OWN_URLS_HEADER } from "../../api/etcd/cluster/reachable-urls.ts";

export const DEFAULT_MEMBER_CALL_TIMEOUT_MS = 3000;
/** The timeout for slow calls: those that transfer data, and those that count all keys. */
export const BULK_DATA_CALL_TIMEOUT_MS = 30_000;
export const MAX_LINK_MESSAGE_BYTES = 32 * 1024 * 1024;
const STREAM_WINDOW_BYTES = 4 * 1024 * 1024;
const IDLE_CONNECTION_TIMEOUT_MS = 5000;

/** Each key that is read from the source counts against the agent's rate limit with its size plus this overhead. */
const KEY_READ_OVERHEAD_BYTES = 256;
/**
 * Some of the agent's calls add an entry to etcd's Raft log. This pattern matches their gRPC paths. `#addsLogEntry`
 * handles two exceptions that add no entry: a login with an empty name and password, and the agent's Auth calls to
 * RaftKV.
 */
const RPC_ADDS_RAFT_ENTRY_PATTERN = /\.Auth\/|\/Alarm$|\/LeaseRevoke$/;

/** Maps the class of a gRPC error to the code of a ClusterCallError. Unlisted classes become "failedPrecondition". */
const ERROR_CODE_BY_CLASS: Partial<Record<ErrorClassification["code"], ErrorCode>> = {
  unauthenticated: "permissionDenied",
  unavailable: "unavailable",
  overloaded: "unavailable",
  // A call named a lease that the called cluster no longer has. Treat this as a temporary failure: the agent reconnects
  // and reads the current leases, so its next attempt does not use that lease.
  leaseExpired: "unavailable",
};

const LOGIN_HINTS = {
  source: "give the rights of root with --source-user or --source-cert",
  standby:
    "give the rights of root with --user, --source-user or --cert. It has the passwords that it has last copied from the source",
} as const;

export interface ClusterLinkOptions {
  readonly name: "source" | "standby";
  /** The cluster's addresses, each as "host:port". */
  readonly addresses: readonly string[];
  readonly dialer: Dialer;
  /** Resolves to the accounts for logging in. When a call is denied, they are tried one after another. */
  readonly loadAccounts: () => Promise<readonly Account[]>;
  /** Limits the load on the source. A link to the standby has neither this field nor the fields below. */
  readonly budget?: SourceRateLimiter;
  /** The common name of the client certificate. The server uses it as the user name for calls that carry no token. */
  readonly certificateName?: string;
  /** Resolves to the text of /metrics at an address; to "" if it cannot be read. */
  readonly fetchMetricsText?: (address: string) => Promise<string>;
  /**
   * The source's cluster id and last known member addresses. They are a fallback for when no configured address works.
   * A member at a remembered address is used only if it reports this cluster id.
   */
  readonly lastKnownSourceCluster?: { readonly clusterId: string; readonly addresses: readonly string[] };
}

type KeyValue = ReturnType<typeof RPCS.range.responseDeserialize>["kvs"][number];

export function keyReadCostBytes({ key, value }: KeyValue): number {
  return KEY_READ_OVERHEAD_BYTES + key.length + value.length;
}

/** A failed call to the source or the standby. The code is "unavailable" if a retry or another member may succeed. */
class ClusterCallError extends RaftKvError {
  constructor({ name }: ClusterLinkOptions, address: string, status: GrpcError) {
    const code = isPermissionDenied(status)
      ? "permissionDenied"
      : (ERROR_CODE_BY_CLASS[classifyErrorStatus(errorStatusOf(status)).code] ?? "failedPrecondition");
    const advice = code === "permissionDenied" ? `: ${LOGIN_HINTS[name]}` : "";
    const why = status.message
      .replace(/^etcdserver: /, "")
      .replace(/: log in with .*/, "")
      .replace(`cannot reach ${address}`, "cannot connect");
    super(code, `the ${name} at ${address}: ${why}${advice}`, { cause: status });
  }
}

export function isTransientFailure(error: unknown): error is RaftKvError {
  return error instanceof RaftKvError && error.code === "unavailable";
}

/** Returns whether a call failed because its response exceeded `MAX_LINK_MESSAGE_BYTES`. */
export function isResponseTooLarge(error: unknown): boolean {
  const ending = findErrorStatus(error);
  return ending?.status === STATUS.resourceExhausted && ending.reason === null;
}

/** A connection to one member. All its calls reject with ClusterCallError. */
export class ClusterLink implements Disposable {
  readonly address: string;
  /** The cluster id from etcd's response headers, in hexadecimal, or "" before the first response. */
  clusterId = "";
  isRaftKv = false;
  /** Whether the last call of `fetchMetric` has found a value. */
  didLastMetricFetchSucceed = false;
  /**
   * Whether all members were reachable, and ran at least the same minor version of etcd as the member at `address`.
   * Null until first checked.
   */
  allMembersRunAtLeastThisMinorVersion: boolean | null = null;
  readonly rateLimiter: SourceRateLimiter | null;
  readonly #connectionOptions: ClusterLinkOptions;
  readonly #throttleConditionVariable: ConditionVariable;
  readonly #transport: SingleAttemptTransport;
  readonly #loginManager: LoginManager;
  #connectionsOpenedSoFar = 0;

  constructor(cluster: ClusterLinkOptions, address: string) {
    this.#connectionOptions = cluster;
    this.address = address;
    this.rateLimiter = cluster.budget ?? null;
    this.#throttleConditionVariable = new ConditionVariable(cluster.dialer.network.clock);
    this.#loginManager = new LoginManager(cluster.loadAccounts, cluster.dialer.network.clock);
    const client = cluster.dialer.newClient(address, {
      maxMessageBytes: MAX_LINK_MESSAGE_BYTES,
      streamWindowBytes: STREAM_WINDOW_BYTES,
      keepaliveIntervalMs: IDLE_CONNECTION_TIMEOUT_MS,
      metadata: () => {
        this.#connectionsOpenedSoFar += 1;
        // A frontend would add its own URL to the member list, but a takeover must reach each member itself.
        return [[OWN_URLS_HEADER, "1"]];
      },
    });
    this.#transport = new SingleAttemptTransport(client, {
      toCallerError: (status) => new ClusterCallError(cluster, address, status),
      onBytesReceived: (bytes) => this.rateLimiter?.recordReceivedBytes(bytes),
    });
  }

  /** Whether this connection has neither a login token nor a client certificate with a user name. */
  get isAnonymous(): boolean {
    return this.#loginManager.token === null && !this.#connectionOptions.certificateName;
  }

  call<Request, Response extends object>(
    rpc: Rpc<Request, Response>,
    request: NoInfer<Request>,
    timeoutMs: number = DEFAULT_MEMBER_CALL_TIMEOUT_MS,
  ): Promise<Response> {
    return callWithLoginRetry(
      () => this.callWithoutLoginRetry(rpc, request, timeoutMs),
      this.#loginManager,
      (account) => this.callWithoutLoginRetry(RPCS.authenticate, account, 2 * DEFAULT_MEMBER_CALL_TIMEOUT_MS),
    );
  }

  /**
   * Reads a range of keys for a comparison of the source with the standby. Waits first if the agent has exceeded its
   * rate limit for reads.
   */
  async readRangeThrottled(
    request: EtcdRangeBounds & { readonly revision: number; readonly limit?: number },
  ): Promise<readonly KeyValue[]> {
    await this.#waitForRateLimit(this.rateLimiter?.waitBeforeNextReadMs);
    const { kvs } = await this.call(
      RPCS.range,
      { ...request, serializable: true },
      BULK_DATA_CALL_TIMEOUT_MS,
    );
    this.rateLimiter?.chargeRead(
      request,
      kvs.reduce((sum, each) => sum + keyReadCostBytes(each), 0),
    );
    return kvs;
  }

  /** Resolves to a value from the server's /metrics, or to null if the server does not expose it. */
  async fetchMetric(name: string): Promise<number | null> {
    await this.#waitForRateLimit(this.rateLimiter?.chargeCallAndGetWaitMs(false));
    const text = (await this.#connectionOptions.fetchMetricsText?.(this.address)) ?? "";
    this.rateLimiter?.recordReceivedBytes(text.length);
    const line = text.split("\n").find((each) => each.startsWith(`${name} `));
    const value = Number.parseFloat(line?.slice(name.length) ?? "");
    this.didLastMetricFetchSucceed = !Number.isNaN(value);
    return Number.isNaN(value) ? null : value;
  }

  /** Yields the encoded responses of a streaming call. It does not log in, but uses the token of earlier calls. */
  async *stream<Request>(
    rpc: Rpc<Request, unknown>,
    request: NoInfer<Request>,
  ): AsyncGenerator<Buffer, void> {
    await this.#waitForRateLimit(this.rateLimiter?.chargeCallAndGetWaitMs(false));
    for await (const message of this.#transport.openStream(rpc, request, this.#authMetadataFor(rpc.path))) {
      this.#throwIfReconnected();
      yield message;
    }
  }

  /** Throws if the cluster id differs from earlier responses, as when a frontend or a proxy has switched clusters. */
  requireSameCluster(id: bigint): void {
    if (id === 0n) return;
    const text = BigInt.asUintN(64, id).toString(16);
    if ((this.clusterId ||= text) !== text) throw this.unavailableError("it has become another cluster");
  }

  unavailableError(why: string): ClusterCallError {
    return new ClusterCallError(
      this.#connectionOptions,
      this.address,
      new GrpcError(STATUS.unavailable, why),
    );
  }

  [Symbol.dispose](): void {
    this.#connectionsOpenedSoFar = Infinity;
    this.#throttleConditionVariable.close();
    this.#transport[Symbol.dispose]();
  }

  /** Sends one call. Unlike `call`, it does not log in and retry when the call is denied. */
  async callWithoutLoginRetry<Request, Response extends object>(
    rpc: Rpc<Request, Response>,
    request: Request,
    timeoutMs: number = DEFAULT_MEMBER_CALL_TIMEOUT_MS,
  ): Promise<Response> {
    await this.#waitForRateLimit(this.rateLimiter?.chargeCallAndGetWaitMs(this.#addsLogEntry(rpc, request)));
    // The only alarm that is changed through a link is the fence.
    const fenceMark: Metadata = rpc.path === RPC.Maintenance.Alarm.path ? [[FENCE_HEADER, "1"]] : [];
    const response = await this.#transport.send(rpc, request, {
      ...elasticTimeout(timeoutMs),
      metadata: [...this.#authMetadataFor(rpc.path), ...fenceMark],
    });
    this.#throwIfReconnected();
    this.requireSameCluster((response as { header?: { cluster_id: bigint } }).header?.cluster_id ?? 0n);
    return response;
  }

  #addsLogEntry<Request>({ path, requestSerialize }: Rpc<Request, unknown>, request: Request): boolean {
    if (this.isRaftKv && path.includes(".Auth/")) return false;
    return (
      RPC_ADDS_RAFT_ENTRY_PATTERN.test(path) &&
      (path !== RPCS.authenticate.path || requestSerialize(request).length > 0)
    );
  }

  async #waitForRateLimit(ms: number = 0): Promise<void> {
    if (ms > 0) await this.#throttleConditionVariable.pause(ms);
    this.#throwIfReconnected();
  }

  #throwIfReconnected(): void {
    if (this.#connectionsOpenedSoFar > 1) throw this.unavailableError("the connection has ended");
  }

  #authMetadataFor(path: string): Metadata {
    // Send no token with a login, because etcd refuses the login if the token is invalid.
    const token = path === RPCS.authenticate.path ? null : this.#loginManager.token;
    return token === null ? this.#connectionOptions.dialer.credentials(this.address) : [["token", token]];
  }
}

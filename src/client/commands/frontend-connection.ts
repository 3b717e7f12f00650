import type { ServiceError } from "@grpc/grpc-js";
import { RaftKvError, type ErrorCode } from "../../base/errors.ts";
import {
  errorStatusOf,
  isCausedByCertificateRefusal,
  isCertificateRefusal,
  isUnimplemented,
  mayHaveApplied,
  classifyOutage,
} from "../core/classify.ts";
import type { Dialer } from "../../net/dialer.ts";
import { splitAddress } from "../../net/grpc/client/client-socket.ts";
import { describeSocketError } from "../../net/grpc/socket-problem.ts";
import { validityPeriodProblem } from "../../net/grpc/tls/tls-chain.ts";
import { MAX_MESSAGE_BYTES } from "../../net/wire/definition.ts";
import { errorCodeOfStatus } from "../../net/wire/error-codes.ts";
import { FAR_BEHIND_ERROR_TEXT, userFacingErrorText } from "../../net/wire/etcd-errors.ts";
import type { Rpc } from "../../net/wire/rpc.ts";
import { methodPathsWhere, RPC } from "../../net/methods.ts";
import { FailoverConnection, type FailoverSettings } from "../core/connection.ts";
import type { DialSettings, Endpoint } from "../core/endpoint.ts";
import { EndpointPicker, type DialFailure } from "../core/endpoint-picker.ts";
import { KvError } from "../core/errors.ts";
import { isReadOnlyTxnRequest } from "../sdk/transaction.ts";
import { elasticTimeBudget } from "../core/budget.ts";
import { grpcJs, openChannel } from "./grpc-libraries.ts";

/** The paths of methods that change nothing, so that a failure never leaves their outcome unknown. */
const SAFE_TO_RETRY_RPC_PATHS = methodPathsWhere(
  ({ frontend, isSafeToRetry }) => isSafeToRetry ?? (frontend === "read" || frontend === "localRead"),
);

/** The writes that members deduplicate by their ids. Other writes, such as membership changes, must not be retried. */
const DEDUPLICATED_WRITE_RPC_PATHS: ReadonlySet<string> = new Set(
  [RPC.KV.Put, RPC.KV.DeleteRange, RPC.KV.Txn, RPC.Lease.LeaseGrant].map(({ path }) => path),
);
const LEADER_READ_RPC_PATHS = methodPathsWhere(
  ({ frontend }, path) => frontend === "read" || path === RPC.KV.Range.path,
);

/**
 * Returns whether the call is retried as a read or as a write when it fails over to another member. Returns null if the
 * call is unsafe to retry. Also returns null if the call needs no failover, because any reachable member can answer it
 * even without a leader.
 */
function retryModeOf(path: string, request: object): "read" | "write" | null {
  if ("serializable" in request && request.serializable === true) return null;
  if (LEADER_READ_RPC_PATHS.has(path) || (path === RPC.KV.Txn.path && isReadOnlyTxnRequest(request)))
    return "read";
  return DEDUPLICATED_WRITE_RPC_PATHS.has(path) ? "write" : null;
}

/** Thrown when no address could be connected to, and at least one of the attempts failed in the TLS handshake. */
export class TlsHandshakeError extends RaftKvError {}

/** Thrown when every address has refused or closed the connection at once, or has no IP address. */
export class NotListeningError extends RaftKvError {}

/** A CLI command's connection to frontends or members. Its error messages tell the user what happened and what to do. */
export class FrontendConnection implements Disposable {
  readonly #addresses: readonly string[];
  readonly #dialer: Dialer;
  readonly #timeoutMs: number;
  readonly #maxResponseBytes: number;
  #lastDialedAddress = "";
  /** Chooses the endpoint for calls that are never retried. It is created on first use, because creating it loads grpc-js. */
  #endpointPicker: EndpointPicker | null = null;
  #failoverConnection: FailoverConnection | null = null;

  /**
   * Addresses are "host:port", and are tried in their order. `timeoutMs` limits each call, unless the call has its own limit. A response
   * above `maxResponseBytes` is refused before it is in memory.
   */
  constructor(
    addresses: string | readonly string[],
    timeoutMs: number,
    dialer: Dialer,
    maxResponseBytes: number = MAX_MESSAGE_BYTES,
  ) {
    this.#maxResponseBytes = maxResponseBytes;
    this.#dialer = dialer;
    this.#addresses = [addresses].flat();
    this.#timeoutMs = timeoutMs;
  }

  /** The round trip that the dials have shown so far, or 0. */
  get roundTripMs(): number {
    return Math.max(this.#endpointPicker?.roundTripMs ?? 0, this.#failoverConnection?.roundTripMs ?? 0);
  }

  /**
   * Resolves to the response. A failed call is retried only if the connection has several addresses. Rejects with
   * RaftKvError.
   */
  async call<Request extends object, Response extends object>(
    rpc: Rpc<Request, Response>,
    request: NoInfer<Request>,
    timeoutMs = this.#timeoutMs,
  ): Promise<Response> {
    // grpc-js is loaded before the deadline is set, so that loading does not use up the timeout.
    grpcJs();
    const fixed = { deadline: performance.now() + timeoutMs };
    const budget = this.#dialer.hasElasticTimeouts ? elasticTimeBudget(fixed, this) : fixed;
    const repetition = this.#addresses.length > 1 ? retryModeOf(rpc.path, request) : null;
    if (repetition !== null) {
      const answer = this.getFailoverConnection(null)[repetition](rpc, request, budget);
      return answer.catch((error: unknown) => this.rethrowAsRaftKvError(error));
    }
    const attempt = await (await this.connect(timeoutMs, rpc.path)).send(rpc, request, budget);
    if ("response" in attempt) return attempt.response;
    throw this.#explainCallError(attempt.error, rpc.path, timeoutMs);
  }

  /**
   * Resolves when one of the addresses has accepted a connection, and otherwise rejects with RaftKvError. If nothing
   * listens at any address, it rejects without waiting for the timeout.
   */
  async connect(timeoutMs = this.#timeoutMs, path: string | null = null): Promise<Endpoint> {
    this.#endpointPicker ??= new EndpointPicker(this.#dialSettings({}), this.#addresses, 0);
    return (
      this.#endpointPicker.usableEndpoint ??
      this.#endpointPicker.connectToFirstReachable(timeoutMs, (failures) =>
        this.#explainDialFailures(failures, path),
      )
    );
  }

  /**
   * Returns a connection that retries at the next address when a member fails. If a member refuses the dialer's auth
   * token, the connection logs in again with the account `login`.
   */
  getFailoverConnection(login: FailoverSettings["account"], needsLeader = true): FailoverConnection {
    return (this.#failoverConnection ??= new FailoverConnection({
      ...this.#dialSettings(needsLeader ? { hasleader: "true" } : {}),
      addresses: this.#addresses,
      firstAddressIndex: 0,
      account: login,
      timeoutMs: this.#timeoutMs,
      isTimeoutElastic: this.#dialer.hasElasticTimeouts,
    }));
  }

  /** Converts a KvError from a call through `getFailoverConnection()` to a RaftKvError, and throws the result. */
  rethrowAsRaftKvError(error: unknown): never {
    if (!(error instanceof KvError)) throw error;
    const { code, message, cause } = error;
    if (code === "unknownOutcome") throw new RaftKvError(code, message, { cause });
    if (cause instanceof KvError) this.rethrowAsRaftKvError(cause);
    const status = cause instanceof Error && "metadata" in cause ? (cause as ServiceError) : null;
    if (status !== null && (code !== "unavailable" || errorStatusOf(status).reason !== null))
      throw this.#explainCallError(status, null, this.#timeoutMs);
    if (code !== "unavailable") throw new RaftKvError("failedPrecondition", message, { cause: error });
    const what = `the cluster at ${this.#addresses.join(", ")} did not answer within ${this.#timeoutMs / 1000} s`;
    throw new RaftKvError(code, `${what}: see "raftkv status"`, { cause: error });
  }

  [Symbol.dispose](): void {
    this.#endpointPicker?.lastChosen?.abandon();
    this.#failoverConnection?.close();
  }

  #explainDialFailures(failures: readonly DialFailure[], path: string | null): RaftKvError {
    const hasTlsFailed = failures.some(({ tlsError }) => tlsError !== null);
    const problems = failures.map((failure) => this.#whyNotConnected(failure, path));
    const cause = failures.map(({ tlsError }) => tlsError).find(isCausedByCertificateRefusal);
    // An alert carries no details, so add what this process knows about its own certificate.
    const own = cause && this.#dialer.tls?.credentials.certificate;
    const text = [...problems, (own && validityPeriodProblem(own)) || []].flat().join("; ");
    if (hasTlsFailed) return new TlsHandshakeError("unavailable", text, { cause });
    const isSilent = failures.some(({ timeoutMs }) => timeoutMs !== null);
    return new (isSilent ? RaftKvError : NotListeningError)("unavailable", text);
  }

  #whyNotConnected({ address, timeoutMs, tlsError }: DialFailure, path: string | null): string {
    const { resolver } = this.#dialer.network;
    const { host } = splitAddress(address);
    if (resolver.cachedAddresses(host).length === 0)
      return `cannot connect to ${address}: ${resolver.lookupErrorFor(host) ?? "its DNS lookup gets no answer in time"}`;
    // A timeout does not mean that nothing listens: a member that is still waiting for its cluster accepts connections,
    // but does not answer.
    if (timeoutMs !== null)
      return `no answer from ${address} within ${timeoutMs / 1000} s: nothing was done; ${diagnosisHint(path)}`;
    if (tlsError !== null) return `cannot connect to ${address} with TLS: ${describeSocketError(tlsError)}`;
    const advice =
      'check --address and that the member or frontend there runs, or start a local cluster with "raftkv --start 3"';
    return `no frontend answers at ${address}: ${advice}`;
  }

  #dialSettings(headers: Readonly<Record<string, string>>): DialSettings {
    const { tls, credentials } = this.#dialer;
    return {
      grpc: grpcJs(),
      dial: (address, round) => {
        this.#lastDialedAddress = address;
        return openChannel(address, tls, round, this.#maxResponseBytes);
      },
      metadataFor: (address) => ({
        ...headers,
        ...Object.fromEntries(credentials(address).map(([name, value]) => [name, String(value)])),
      }),
    };
  }

  /**
   * Converts a gRPC error to an error with a message for the user. `path` names the failed method, and is used to tell
   * whether the call may have changed something. Pass null if it certainly has not.
   */
  #explainCallError(error: ServiceError, path: string | null, timeoutMs: number): RaftKvError {
    const address = this.#lastDialedAddress;
    const ending = errorStatusOf(error);
    const { reason } = ending;
    const details = userFacingErrorText(error.details, reason);
    const explain = (code: ErrorCode, message: string) => new RaftKvError(code, message, { cause: error });
    // "noUser" is etcd's "user name is empty": either the caller is not logged in, or the request names an empty user.
    // The CLI never sends an empty user name, so the login is missing.
    if (reason === "noUser") {
      return explain("permissionDenied", `${address} needs a user: log in with --user NAME`);
    }
    if (reason === "invalidToken") {
      return explain("permissionDenied", `${address} does not accept the login any more: log in again`);
    }
    const changesNothing = path === null || SAFE_TO_RETRY_RPC_PATHS.has(path);
    if (reason === "notProposed" && (changesNothing || !mayHaveApplied(error))) {
      const why =
        details === FAR_BEHIND_ERROR_TEXT
          ? `${address} is far behind the leader`
          : "the cluster has no leader";
      return explain("unavailable", `${why}: nothing was done; see "raftkv status"`);
    }
    if (reason === "noCluster") return explain("unavailable", `${address}: ${details}`);
    const outage = classifyOutage(ending);
    if (outage !== null) {
      const message = {
        timeout: `no answer from ${address} within ${timeoutMs / 1000} s`,
        connection: `the connection to ${address} broke before the answer came`,
        cluster: `the cluster did not answer (${details})`,
      }[outage];
      if (changesNothing) return explain("unavailable", `${message}: ${diagnosisHint(path)}`);
      return mayHaveApplied(error)
        ? explain("unknownOutcome", `${message}: a change may still take effect`)
        : explain("unavailable", `${message}: nothing was done; ${diagnosisHint(path)}`);
    }
    const code = errorCodeOfStatus(ending.status, reason);
    if (isCertificateRefusal(ending) && this.#dialer.tls?.credentials.hasCertificate !== true) {
      const advice = "give your certificate with --tls DIRECTORY, or with --cacert, --cert and --key";
      return explain(code, `${address}: ${details}: ${advice}`);
    }
    if (isUnimplemented(error)) {
      const advice = "give one with --address";
      return explain(code, `${address} is not a frontend, nor a client port of this release: ${advice}`);
    }
    return explain(code, code === "permissionDenied" ? details : `${address}: ${details}`);
  }
}

function diagnosisHint(path: string | null): string {
  return path === RPC.FrontEnd.Status.path ? "see the log of that process" : 'see "raftkv status"';
}

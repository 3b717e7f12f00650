/**
 * Sends calls to a member that can serve them. All calls use one endpoint, until it fails, hangs or loses its leader.
 *
 * Reads are retried until they are answered. A write to RaftKV carries retry ids, which identify it in every attempt,
 * so the cluster applies it once. etcd has no retry ids, so a write to etcd is retried only if it certainly had no
 * effect.
 *
 * Example: member A commits write 7 at revision 40, and crashes before it answers. The client sends write 7 to member
 * B, which recognises it and answers with revision 40. With etcd, the call would reject with "unknownOutcome".
 */
import { requireDefined } from "../../base/assert.ts";
import { backoffMs, type Backoff } from "../../base/backoff.ts";
import type { Rpc } from "../../net/wire/rpc.ts";
import { callWithRetries } from "./call.ts";
import { LoginManager, type Account, type Authenticate } from "./login.ts";
import { RETRY_IDS_HEADER } from "../../net/wire/client-call.ts";
import {
  abortError,
  elasticTimeBudget,
  newTimeBudget,
  timeLeftMs,
  subscribeToAbort,
  sleep,
  raceAgainstDeadline,
  type TimeBudget,
  linkedAbortController,
  type CallOptions,
} from "./budget.ts";
import { isCausedByCertificateRefusal } from "./classify.ts";
import { Endpoint, type DialSettings, type Headers } from "./endpoint.ts";
import { EndpointPicker, PROBE_TIMEOUT_BACKOFF } from "./endpoint-picker.ts";
import { KvError, hasCode } from "./errors.ts";
import { toAttemptFailure, clusterIdMismatchFailure, type AttemptFailure } from "./failure.ts";
import { ClusterReplacementDetector } from "./replacement.ts";
import { RPCS, responseRevision } from "./rpcs.ts";
import { WriteIdAllocator } from "./write-ids.ts";
import { timeNeededForOverloadRetryMs, type CallState, type WriteState } from "./call-state.ts";

const RETRY_BACKOFF: Backoff = { firstMs: 10, maxMs: 250 };

/** The backoff for polling whether the original cluster is back, after another cluster has replaced it. */
const REPLACED_CLUSTER_POLL_BACKOFF: Backoff = { firstMs: 1000, maxMs: 60_000 };
const REPLACED_CLUSTER_POLL_TIMEOUT_MS = 5000;

export interface FailoverSettings extends DialSettings {
  readonly addresses: readonly string[];
  /** The index of the address to try first. The default is random. */
  readonly firstAddressIndex?: number;
  readonly account: Account | null;
  readonly timeoutMs: number;
  /** Whether `timeoutMs` is a default, which grows with the distance to the server. */
  readonly isTimeoutElastic?: boolean;
}

export class FailoverConnection {
  /**
   * One promise for each watch that is still fetching its start revision. New writes wait for these promises, so that a
   * watch cannot miss a write that the program made after creating the watch.
   */
  readonly pendingWatchStarts = new Set<Promise<unknown>>();
  readonly #settings: FailoverSettings;
  /** The dial settings, with the login token added to the headers. */
  readonly #dialSettings: DialSettings;
  readonly #loginManager: LoginManager | null;
  readonly #authenticate: Authenticate = (account) =>
    this.read(RPCS.authenticate, account, this.newTimeBudget());
  readonly #closeController = new AbortController();
  readonly #writeIdAllocator = new WriteIdAllocator();
  readonly #picker: EndpointPicker;
  #inFlightWriteCount = 0;
  #refusesWrites = false;
  #onWritesDrained = (): void => {};
  #lastSeenRevision = 0;
  /**
   * The expected cluster id, taken from the first response. Other clusters are refused, because revisions, leases and
   * locks are not valid there. The exception is a standby that has taken over from this cluster.
   */
  #clusterId: bigint | undefined;
  #endpointWithVerifiedCluster: Endpoint | null = null;
  readonly #replacementDetector: ClusterReplacementDetector;
  #clusterReplacedController = new AbortController();
  #connectionToNextCluster: FailoverConnection | null = null;
  /** The head of a list that is linked by `#connectionToNextCluster`: the original cluster, then each replacement. */
  #connectionToFirstCluster: FailoverConnection = this;
  /**
   * Whether to log in before the next call. A call without a token could succeed as the wrong user: the one in the
   * client certificate, instead of the configured account.
   */
  #needsLogin = false;

  constructor(settings: FailoverSettings) {
    const { account } = settings;
    this.#loginManager =
      account && new LoginManager(async () => [account], { nowMs: () => performance.now() });
    this.#settings = settings;
    this.#replacementDetector = new ClusterReplacementDetector(settings.addresses);
    this.#dialSettings = {
      ...settings,
      metadataFor: (address) => this.#withToken(settings.metadataFor(address)),
    };
    const first = settings.firstAddressIndex ?? Math.floor(Math.random() * settings.addresses.length);
    this.#picker = new EndpointPicker(this.#dialSettings, settings.addresses, first);
  }

  get closed(): AbortSignal {
    return this.#closeController.signal;
  }

  /**
   * Aborts when the client concludes that this connection's cluster has been replaced. If the cluster was only down and
   * answers again, the getter returns a fresh signal, because an aborted signal cannot be reset.
   */
  get clusterReplacedSignal(): AbortSignal {
    return this.#clusterReplacedController.signal;
  }

  /** The connection to the cluster that most recently replaced the original one, or else the original connection. */
  get latestClusterConnection(): FailoverConnection {
    let latest = this.#connectionToFirstCluster;
    while (latest.#connectionToNextCluster !== null) latest = latest.#connectionToNextCluster;
    return latest;
  }

  /** The endpoint that calls use now; null if it has failed. */
  get currentEndpoint(): Endpoint | null {
    return this.#picker.usableEndpoint;
  }

  get roundTripMs(): number {
    return this.#picker.roundTripMs;
  }

  get hasEverConnected(): boolean {
    return this.#picker.lastChosen !== null;
  }

  newTimeBudget(options: CallOptions = {}): TimeBudget {
    const { timeoutMs, isTimeoutElastic = false } = this.#settings;
    const budget = newTimeBudget(options, timeoutMs);
    return isTimeoutElastic && options.timeoutMs === undefined
      ? elasticTimeBudget(budget, this.#picker)
      : budget;
  }

  /** Makes a call that may be repeated freely. Rejects with KvError. */
  read<Request, Response extends object>(
    rpc: Rpc<Request, Response>,
    request: NoInfer<Request>,
    budget: TimeBudget,
  ): Promise<Response> {
    return this.#call(rpc, request, budget, null);
  }

  /** Makes a call that takes effect at most once. Rejects with KvError. */
  async write<Request, Response extends object>(
    rpc: Rpc<Request, Response>,
    request: NoInfer<Request>,
    budget: TimeBudget,
  ): Promise<Response> {
    if (this.#refusesWrites) throw new KvError("closed", "the client is closed");
    this.#inFlightWriteCount += 1;
    if (this.pendingWatchStarts.size > 0)
      await raceAgainstDeadline(Promise.allSettled(this.pendingWatchStarts), budget);
    const write: WriteState = { id: null, mayHaveApplied: false, retryScope: undefined };
    try {
      return await this.#call(rpc, request, budget, write);
    } catch (cause) {
      if (!write.mayHaveApplied) throw cause;
      throw new KvError(
        "unknownOutcome",
        `the write may or may not take effect: ${(cause as Error).message}`,
        { cause },
      );
    } finally {
      write.id?.markWriteFinished();
      if (--this.#inFlightWriteCount === 0) this.#onWritesDrained();
    }
  }

  /** Refuses new writes, and waits for those in flight: `close` would leave their outcome unknown. */
  async drainWrites(budget: TimeBudget): Promise<void> {
    this.#refusesWrites = true;
    if (this.#inFlightWriteCount > 0)
      await raceAgainstDeadline(new Promise<void>((resolve) => (this.#onWritesDrained = resolve)), budget);
  }

  /** Logs in, for all calls of this connection. Also succeeds if authentication is off. */
  async logIn(): Promise<void> {
    await this.#loginManager?.logIn(this.#authenticate);
    this.#needsLogin = false;
  }

  /**
   * Rejects with KvError if the configured addresses belong to more than one RaftKV cluster, because two clients could
   * then use different clusters. Addresses that do not answer promptly are not checked.
   */
  async requireOneCluster(): Promise<void> {
    const { addresses } = this.#settings;
    if (addresses.length === 1) return;
    const isRaftKv = this.#picker.lastChosen?.isRaftKv === true;
    const endpoints = addresses.map(
      (address) => new Endpoint(this.#dialSettings, address, PROBE_TIMEOUT_BACKOFF.firstMs),
    );
    await Promise.allSettled(endpoints.map((each) => this.#identifyCluster(each)));
    if (!isRaftKv) return;
    const byScope = new Map(
      endpoints.flatMap(({ retryScope, address }) =>
        retryScope === undefined ? [] : [[retryScope, address]],
      ),
    );
    if (byScope.size > 1)
      throw new KvError(
        "invalidArgument",
        `${[...byScope.values()].join(" and ")} belong to different clusters`,
      );
    for (const { address, retryScope } of endpoints)
      if (retryScope !== undefined) this.#replacementDetector.recordOwnClusterAnswer(address);
  }

  close(): void {
    this.#closeController.abort(new KvError("closed", "the client is closed"));
    this.#picker.lastChosen?.abandon();
  }

  /**
   * Connects briefly to learn the endpoint's cluster id. RaftKV reports the id as `retryScope` when the endpoint opens.
   * etcd does not, so its id is read from the header of a response.
   */
  async #identifyCluster(endpoint: Endpoint): Promise<void> {
    await endpoint.open(this.closed);
    if (!endpoint.isRaftKv) {
      const attempt = await endpoint.send(
        RPCS.members,
        {},
        newTimeBudget({ signal: this.closed }, PROBE_TIMEOUT_BACKOFF.firstMs),
      );
      if ("response" in attempt && attempt.response.header?.cluster_id === this.#clusterId)
        this.#replacementDetector.recordOwnClusterAnswer(endpoint.address);
    }
    endpoint.abandon();
  }

  async #call<Request, Response extends object>(
    rpc: Rpc<Request, Response>,
    request: Request,
    budget: TimeBudget,
    write: WriteState | null,
  ): Promise<Response> {
    const login = rpc.path === RPCS.authenticate.path ? null : this.#loginManager;
    if (login !== null && this.#needsLogin) await raceAgainstDeadline(this.logIn(), budget);
    const call: CallState = {
      budget,
      loginManager: login,
      attemptCount: 0,
      endpoint: this.currentEndpoint,
      lastAttemptSentAtMs: 0,
      lastError: null,
      minTimeLeftToRetryMs: 0,
      addressesOfOtherClusters: [],
    };
    try {
      return await callWithRetries<Response, AttemptFailure>({
        loginManager: login,
        authenticate: this.#authenticate,
        waitBeforeAttempt: () => {
          const isReady = call.attemptCount === 0 && call.endpoint !== null && !login?.pendingLogin;
          return isReady ? null : this.#awaitEndpoint(call);
        },
        send: async () => {
          this.#throwIfAbortedOrTimedOut(budget, call.lastError);
          call.attemptCount += 1;
          call.lastAttemptSentAtMs = performance.now();
          const outcome = await this.#attempt(
            requireDefined(call.endpoint, "a call has an endpoint"),
            rpc,
            request,
            budget,
            write,
          );
          if ("error" in outcome) call.lastError = outcome.error;
          return outcome;
        },
        awaitLoginUntilDeadline: (renewal) => raceAgainstDeadline(renewal, budget),
        prepareRetry: (failure) => this.#prepareRetry(call, failure, write),
      });
    } catch (error) {
      // An "unauthenticated" error carries no cluster id. If the endpoint's id is still unchecked, the error may come
      // from another cluster. Abandon the endpoint, so that the next call tries another address.
      if (
        hasCode(error, "unauthenticated") &&
        call.endpoint !== null &&
        this.#needsClusterIdCheck(call.endpoint)
      )
        call.endpoint.abandon();
      throw error;
    }
  }

  /** Backs off, and resolves when the call has a token and an endpoint. */
  async #awaitEndpoint(call: CallState): Promise<void> {
    const { budget, loginManager } = call;
    do {
      if (call.attemptCount > 0)
        await sleep(backoffMs(RETRY_BACKOFF, call.attemptCount) * (0.5 + Math.random()), budget);
      if (loginManager?.token === null && loginManager.pendingLogin !== null)
        await raceAgainstDeadline(loginManager.pendingLogin, budget);
      if (call.minTimeLeftToRetryMs > 0 && timeLeftMs(budget) < call.minTimeLeftToRetryMs)
        await this.#failAtDeadline(call);
      this.#throwIfAbortedOrTimedOut(budget, call.lastError);
      if (this.currentEndpoint === null)
        await raceAgainstDeadline(this.#picker.openNextEndpoint(this.closed), budget).catch(
          (error: KvError) => {
            this.#replacementDetector.resetIfErrorMeansNoLeader(error);
            if (call.addressesOfOtherClusters.length > 0) return;
            if (error.code === "unauthenticated") throw error;
            // A refused certificate says more than the failure of an address that is down.
            if (!isCausedByCertificateRefusal(call.lastError)) call.lastError = error;
          },
        );
      call.endpoint = this.currentEndpoint;
      if (call.endpoint === null) call.attemptCount += 1;
    } while (call.endpoint === null);
  }

  /** Fails a rate-limited call that has no time for a retry. Waits for the deadline first, to prevent a tight retry loop. */
  async #failAtDeadline({ budget, lastError }: CallState): Promise<void> {
    const stop = linkedAbortController(budget.signal, this.closed);
    await sleep(timeLeftMs(budget), stop);
    stop.abort();
    this.#throwIfAbortedOrTimedOut({ deadline: 0, signal: budget.signal }, lastError);
  }

  /** Prepares a retry, and abandons the endpoint if it has failed. Throws if the call must not be sent again. */
  #prepareRetry(call: CallState, { error, remedy }: AttemptFailure, write: WriteState | null): void {
    const { budget, addressesOfOtherClusters } = call;
    const endpoint = requireDefined(call.endpoint, "a call has an endpoint");
    if (error.code === "clusterChanged") {
      // Normally the call fails once every address has reported another cluster. But if the cluster is known to have
      // been replaced, some addresses may never respond. So give up when the retries come back to an address that has
      // already reported another cluster.
      if (this.#connectionToNextCluster !== null && addressesOfOtherClusters.includes(endpoint.address))
        throw error;
      addressesOfOtherClusters.push(endpoint.address);
    }
    if (this.#settings.addresses.every((address) => addressesOfOtherClusters.includes(address))) throw error;
    // Throw before the endpoint is abandoned: an expired or aborted call does not show that the member has failed.
    this.#throwIfAbortedOrTimedOut(budget, error);
    if (remedy === "otherMember" && timeLeftMs(budget) > RETRY_BACKOFF.firstMs) endpoint.abandon();
    if (write?.mayHaveApplied === true && write.retryScope === undefined) throw error;
    const tookMs = performance.now() - call.lastAttemptSentAtMs;
    call.minTimeLeftToRetryMs = remedy === "waiting" ? timeNeededForOverloadRetryMs(tookMs) : 0;
  }

  #withToken(headers: Headers): Headers {
    if (this.#loginManager === null) return headers;
    const { token, pendingLogin } = this.#loginManager;
    if (token !== null) return { ...headers, token };
    // The CLI may have put a token of its own into `headers`. Omit it during a login, because it may have expired, and
    // etcd refuses a login that carries an expired token.
    const { token: _, ...others } = headers;
    return pendingLogin === null ? headers : others;
  }

  async #attempt<Request, Response extends object>(
    endpoint: Endpoint,
    rpc: Rpc<Request, Response>,
    request: Request,
    budget: TimeBudget,
    write: WriteState | null,
  ): Promise<{ readonly response: Response } | AttemptFailure> {
    const isPreliminary = rpc.path === RPCS.members.path || rpc.path === RPCS.authenticate.path;
    if (this.#needsClusterIdCheck(endpoint) && !isPreliminary) {
      const check = await this.#attempt(endpoint, RPCS.members, {}, budget, null);
      if (!("response" in check)) return check;
      this.#throwIfAbortedOrTimedOut(budget, null);
    }
    if (!endpoint.isUsable) {
      const error = new KvError("unavailable", `${endpoint.address} has failed`);
      return { error, writeEffect: "none", remedy: "otherMember" };
    }
    if (write !== null && endpoint.retryScope === undefined) {
      const refusal = await this.#awaitRetryScope(write, endpoint, budget);
      if (refusal !== null) return { error: refusal, writeEffect: "none", remedy: "otherMember" };
    }
    const attempt = await endpoint.send(
      rpc,
      request,
      budget,
      write === null ? {} : this.#prepareWrite(write, endpoint),
    );
    if ("response" in attempt && this.#checkIsOwnCluster(attempt.response, endpoint)) {
      this.#picker.recordAnswer();
      this.#lastSeenRevision = responseRevision(attempt.response) || this.#lastSeenRevision;
      return attempt;
    }
    const failure =
      "error" in attempt
        ? toAttemptFailure(attempt.error, endpoint)
        : clusterIdMismatchFailure(endpoint.address);
    this.#replacementDetector.resetIfErrorMeansNoLeader(failure.error);
    if (write !== null && failure.writeEffect !== "none")
      write.mayHaveApplied = failure.writeEffect !== "noneEver";
    return write !== null && failure.writeEffect === "unknownEver" ? { ...failure, remedy: null } : failure;
  }

  #needsClusterIdCheck(endpoint: Endpoint): boolean {
    return this.#clusterId !== undefined && endpoint !== this.#endpointWithVerifiedCluster;
  }

  #checkIsOwnCluster(
    { header }: { readonly header?: { readonly cluster_id: bigint | string } | null },
    endpoint: Endpoint,
  ): boolean {
    // The id is normalised, because CLI commands decode it as a signed decimal string, and the SDK as an unsigned
    // bigint.
    const clusterId = BigInt.asUintN(64, BigInt(header?.cluster_id ?? 0));
    if (clusterId === 0n) return true;
    this.#clusterId ??= clusterId;
    if (
      endpoint !== this.#endpointWithVerifiedCluster &&
      endpoint.standbySourceClusterId === this.#clusterId.toString(16)
    )
      this.#clusterId = clusterId;
    this.#endpointWithVerifiedCluster = clusterId === this.#clusterId ? endpoint : null;
    this.#detectClusterReplacement(endpoint.address, clusterId);
    return this.#endpointWithVerifiedCluster !== null;
  }

  #detectClusterReplacement(address: string, clusterId: bigint): void {
    if (clusterId === this.#clusterId) {
      this.#replacementDetector.recordOwnClusterAnswer(address);
      this.#closeNewClusterConnection();
    } else if (
      this.#connectionToNextCluster === null &&
      this.#replacementDetector.recordOtherClusterAndCheckReplaced(address, performance.now())
    ) {
      const successor = new FailoverConnection({
        ...this.#settings,
        firstAddressIndex: this.#settings.addresses.indexOf(address),
      });
      successor.#clusterId = clusterId;
      successor.#needsLogin = true;
      successor.#connectionToFirstCluster = this.#connectionToFirstCluster;
      for (const each of this.#replacementDetector.knownMemberAddresses)
        successor.#replacementDetector.recordOwnClusterAnswer(each);
      subscribeToAbort(this.closed, () => successor.close());
      this.#connectionToNextCluster = successor;
      this.#clusterReplacedController.abort();
      void this.#pollForReplacedCluster(successor.closed);
    }
  }

  /**
   * Polls a cluster that seems to have been replaced, in case it is only down and an unrelated cluster has taken one of
   * its addresses. Without polling, a program that makes no calls would never notice that its cluster is back.
   */
  async #pollForReplacedCluster(signal: AbortSignal): Promise<void> {
    for (let polls = 1; ; polls++) {
      // Unlike `sleep`, this timer lets the program exit.
      await new Promise((resolve) =>
        setTimeout(resolve, backoffMs(REPLACED_CLUSTER_POLL_BACKOFF, polls)).unref(),
      );
      if (signal.aborted) return;
      await this.read(RPCS.members, {}, newTimeBudget({ signal }, REPLACED_CLUSTER_POLL_TIMEOUT_MS)).catch(
        () => {},
      );
    }
  }

  /** Called when this connection's cluster answers. Closes the connections to any clusters that seemed to have replaced it. */
  #closeNewClusterConnection(): void {
    const successor = this.#connectionToNextCluster;
    if (successor === null) return;
    this.#connectionToNextCluster = null;
    this.#clusterReplacedController = new AbortController();
    successor.#closeNewClusterConnection();
    successor.#clusterReplacedController.abort();
    successor.close();
  }

  /** Fetches the endpoint's `retryScope`. Resolves to an error if the write cannot safely be sent there, or else to null. */
  async #awaitRetryScope(write: WriteState, endpoint: Endpoint, budget: TimeBudget): Promise<KvError | null> {
    await raceAgainstDeadline(endpoint.refreshRetryScope(), budget);
    this.#throwIfAbortedOrTimedOut(budget, null);
    if (!endpoint.isUsable) return new KvError("unavailable", `${endpoint.address} cannot serve writes`);
    if (!write.mayHaveApplied || endpoint.retryScope !== undefined) return null;
    return new KvError("unavailable", `${endpoint.address} would not recognise the write`);
  }

  /** Returns the send options for an attempt of a write. Throws KvError if the attempt could apply the write twice. */
  #prepareWrite(write: WriteState, { address, retryScope, user }: Endpoint): Parameters<Endpoint["send"]>[3] {
    if (write.mayHaveApplied && retryScope !== write.retryScope)
      throw new KvError(
        "clusterChanged",
        `${address} would not recognise the write: it is of another cluster`,
      );
    write.retryScope = retryScope;
    if (retryScope === undefined) return { until: this.closed };
    write.id ??= this.#writeIdAllocator.next(this.#settings.account?.name ?? user, this.#lastSeenRevision);
    return { headers: { [RETRY_IDS_HEADER]: write.id.headerValue(write.mayHaveApplied) } };
  }

  #throwIfAbortedOrTimedOut(budget: TimeBudget, last: KvError | null): void {
    if (budget.signal?.aborted === true) throw abortError(budget.signal);
    this.closed.throwIfAborted();
    if (timeLeftMs(budget) >= 1) return;
    const why = last?.message ?? `no answer from ${this.#settings.addresses.join(", ")}`;
    const code = this.#connectionToNextCluster === null ? "unavailable" : "clusterChanged";
    throw new KvError(hasCode(last, "overloaded", "clusterChanged") ? last.code : code, `timed out: ${why}`, {
      cause: last?.cause,
    });
  }
}

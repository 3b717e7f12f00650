/**
 * Gets a call to a member that can serve it. All calls use one endpoint, until that fails, hangs or loses its leader.
 *
 * A read is sent until it is answered. So is a write to RaftKV, always with the same ids, by which the cluster applies it once. etcd knows no
 * such ids, so there a write is sent again only if it certainly had no effect.
 */
import { backoffMs, type Backoff } from "../base/backoff.ts";
import { CLIENT_CALL } from "../net/wire/client-call.ts";
import { abortError, budgetOf, leftMs, sleep, within, type Budget } from "./budget.ts";
import { Endpoint, type Dialing } from "./endpoint.ts";
import { KvError, hasCode } from "./errors.ts";
import { failureOf, otherCluster, type Failure } from "./failure.ts";
import { RPCS, revisionOf, type Rpc } from "./rpcs.ts";
import type { CallOptions } from "./types.ts";
import { WriteIds, type WriteId } from "./write-ids.ts";

const RETRY: Backoff = { firstMs: 10, maxMs: 250 };
/** Grows with each round of the addresses without an answer, so that a slow link gets through. */
const PROBE: Backoff = { firstMs: 1000, maxMs: 16_000 };
const MAX_LOGINS = 3;

export interface ConnectionSettings extends Dialing {
  /** "host:port" */
  readonly addresses: readonly string[];
  /** The index of the address to try first. Absent: any. */
  readonly first?: number;
  readonly login: { readonly name: string; readonly password: string } | null;
  readonly timeoutMs: number;
}

/** What the attempts at a write have in common. */
interface Write {
  id: WriteId | null;
  /** Whether an attempt may have taken effect. */
  isDoubtful: boolean;
  /** Of the endpoint of the last attempt. */
  retryScope: string | undefined;
}

export class Connection {
  /** Writes wait for these, so that a watch has every write that the client begins after it. */
  readonly startingWatches = new Set<Promise<unknown>>();
  readonly #settings: ConnectionSettings;
  readonly #closing = new AbortController();
  readonly #ids = new WriteIds();
  #endpoint: Endpoint | null = null;
  #opening: Promise<Endpoint> | null = null;
  #openWrites = 0;
  #refusesWrites = false;
  #writesEnded = (): void => {};
  #turn: number;
  /** Endpoints that were tried since the last answer, and did not fail at once. */
  #silences = 0;
  #openedMs = Infinity;
  #token: string | null = null;
  #loggingIn: Promise<void> | null = null;
  /** Of the last answer. */
  #revision = 0;
  /** Of the first answer. Revisions, leases and locks mean nothing in another cluster, so the client stays with this one, or with its standby after a takeover. */
  #clusterId: bigint | undefined;
  /** The endpoint that was last seen to be of that cluster. */
  #verified: Endpoint | null = null;

  constructor(settings: ConnectionSettings) {
    const headersOf: Dialing["headersOf"] = (address) => ({
      ...settings.headersOf(address),
      ...(this.#token !== null && { token: this.#token }),
    });
    this.#settings = { ...settings, headersOf };
    this.#turn = settings.first ?? Math.floor(Math.random() * settings.addresses.length);
  }

  get closed(): AbortSignal {
    return this.#closing.signal;
  }

  /** The endpoint that calls use now; null if it has failed. */
  get endpoint(): Endpoint | null {
    return this.#endpoint?.isUsable === true ? this.#endpoint : null;
  }

  budgetOf(options: CallOptions = {}): Budget {
    return budgetOf(options, this.#settings.timeoutMs);
  }

  /** Makes a call that may be repeated freely. Rejects with KvError. */
  read<Request, Response extends object>(
    rpc: Rpc<Request, Response>,
    request: NoInfer<Request>,
    budget: Budget,
  ): Promise<Response> {
    return this.#call(rpc, request, budget, null);
  }

  /** Makes a call that takes effect at most once. Rejects with KvError. */
  async write<Request, Response extends object>(
    rpc: Rpc<Request, Response>,
    request: NoInfer<Request>,
    budget: Budget,
  ): Promise<Response> {
    if (this.#refusesWrites) throw new KvError("closed", "the client is closed");
    this.#openWrites += 1;
    if (this.startingWatches.size > 0) await within(Promise.allSettled(this.startingWatches), budget);
    const write: Write = { id: null, isDoubtful: false, retryScope: undefined };
    try {
      return await this.#call(rpc, request, budget, write);
    } catch (cause) {
      if (!write.isDoubtful) throw cause;
      throw new KvError(
        "unknownOutcome",
        `the write may or may not take effect: ${(cause as Error).message}`,
        { cause },
      );
    } finally {
      write.id?.finish();
      if (--this.#openWrites === 0) this.#writesEnded();
    }
  }

  /** Refuses new writes, and waits for those in flight: `close` would leave their outcome unknown. */
  async finishWrites(budget: Budget): Promise<void> {
    this.#refusesWrites = true;
    if (this.#openWrites > 0)
      await within(new Promise<void>((resolve) => (this.#writesEnded = resolve)), budget);
  }

  /** Resolves also if the cluster has no authentication. All calls share one login. */
  logIn(): Promise<void> {
    const { login } = this.#settings;
    if (login === null) return Promise.resolve();
    const authenticate = async (): Promise<void> => {
      // etcd refuses a login that comes with an invalid token.
      this.#token = null;
      try {
        this.#token = (await this.read(RPCS.authenticate, login, this.budgetOf())).token;
      } catch (error) {
        if (!hasCode(error, "failedPrecondition")) throw error;
      }
    };
    return (this.#loggingIn ??= authenticate().finally(() => (this.#loggingIn = null)));
  }

  /** Rejects with KvError if addresses that answer at once are of different RaftKV clusters. Two clients could each choose one. */
  async requireOneCluster(): Promise<void> {
    const { addresses } = this.#settings;
    if (addresses.length === 1 || this.#endpoint?.isRaftKv !== true) return;
    const endpoints = addresses.map((address) => new Endpoint(this.#settings, address, PROBE.firstMs));
    await Promise.allSettled(endpoints.map((each) => each.open(this.closed).then(() => each.abandon())));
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
  }

  close(): void {
    this.#closing.abort(new KvError("closed", "the client is closed"));
    this.#endpoint?.abandon();
  }

  async #call<Request, Response extends object>(
    rpc: Rpc<Request, Response>,
    request: Request,
    budget: Budget,
    write: Write | null,
  ): Promise<Response> {
    let last = null as KvError | null;
    /** The addresses at which another cluster has answered. */
    const foreign = new Set<string>();
    const mayLogIn = this.#settings.login !== null && rpc.path !== RPCS.authenticate.path;
    for (let failures = 0, logins = 0; ; failures++) {
      if (failures > 0) await sleep(backoffMs(RETRY, failures) * (0.5 + Math.random()), budget);
      if (mayLogIn && this.#loggingIn !== null) await within(this.#loggingIn, budget);
      this.#requireTime(budget, last);
      if (this.endpoint === null)
        await within(this.#open(), budget).catch(
          (error: KvError) => (last = foreign.size > 0 ? last : error),
        );
      if (last?.code === "unauthenticated" && logins === 0) throw last;
      const { endpoint } = this;
      if (endpoint === null) continue;
      this.#requireTime(budget, last);
      const token = this.#token;
      const outcome = await this.#attempt(endpoint, rpc, request, budget, write);
      if ("response" in outcome) return outcome.response;
      last = outcome.error;
      const isFinal =
        outcome.remedy === null || (outcome.remedy === "login" && (!mayLogIn || ++logins > MAX_LOGINS));
      // A refusal names no cluster. It may come from another one, so the next call tries the next address.
      if (isFinal && last.code === "unauthenticated" && this.#needsCheck(endpoint)) endpoint.abandon();
      if (isFinal) throw last;
      if (last.code === "clusterChanged") foreign.add(endpoint.address);
      if (this.#settings.addresses.every((address) => foreign.has(address))) throw last;
      // A call that its own budget has ended says nothing about the member.
      this.#requireTime(budget, last);
      if (outcome.remedy === "otherMember" && leftMs(budget) > RETRY.firstMs) endpoint.abandon();
      if (write?.isDoubtful === true && write.retryScope === undefined) throw last;
      if (outcome.remedy === "login" && token === this.#token) await within(this.logIn(), budget);
    }
  }

  async #attempt<Request, Response extends object>(
    endpoint: Endpoint,
    rpc: Rpc<Request, Response>,
    request: Request,
    budget: Budget,
    write: Write | null,
  ): Promise<{ readonly response: Response } | Failure> {
    const isPreliminary = rpc.path === RPCS.members.path || rpc.path === RPCS.authenticate.path;
    if (this.#needsCheck(endpoint) && !isPreliminary) {
      const check = await this.#attempt(endpoint, RPCS.members, {}, budget, null);
      if (!("response" in check)) return check;
      this.#requireTime(budget, null);
      if (!endpoint.isUsable)
        return {
          error: new KvError("unavailable", `${endpoint.address} has failed`),
          effect: "none",
          remedy: "otherMember",
        };
    }
    if (write !== null && endpoint.retryScope === undefined) {
      const refusal = await this.#awaitScope(write, endpoint, budget);
      if (refusal !== null) return { error: refusal, effect: "none", remedy: "otherMember" };
    }
    const attempt = await endpoint.send(
      rpc,
      request,
      budget,
      write === null ? {} : this.#prepare(write, endpoint),
    );
    if ("response" in attempt && this.#isOfCluster(attempt.response, endpoint)) {
      [this.#silences, this.#openedMs] = [0, Infinity];
      this.#revision = revisionOf(attempt.response) || this.#revision;
      return attempt;
    }
    const failure = "error" in attempt ? failureOf(attempt.error, endpoint) : otherCluster(endpoint.address);
    if (write !== null && failure.effect !== "none") write.isDoubtful = failure.effect !== "noneEver";
    return write !== null && failure.effect === "unknownEver" ? { ...failure, remedy: null } : failure;
  }

  #needsCheck(endpoint: Endpoint): boolean {
    return this.#clusterId !== undefined && endpoint !== this.#verified;
  }

  #isOfCluster(
    { header }: { readonly header?: { readonly cluster_id: bigint | string } | null },
    endpoint: Endpoint,
  ): boolean {
    // Commands decode the id as a signed decimal, and the calls of this class as an unsigned bigint.
    const clusterId = BigInt.asUintN(64, BigInt(header?.cluster_id ?? 0));
    if (clusterId === 0n) return true;
    this.#clusterId ??= clusterId;
    if (endpoint !== this.#verified && endpoint.continues === this.#clusterId.toString(16))
      this.#clusterId = clusterId;
    this.#verified = clusterId === this.#clusterId ? endpoint : null;
    return this.#verified !== null;
  }

  /** Returns why a write cannot go to an endpoint that has reported no scope, or null if it can. */
  async #awaitScope(write: Write, endpoint: Endpoint, budget: Budget): Promise<KvError | null> {
    await within(endpoint.askForScope(), budget);
    this.#requireTime(budget, null);
    if (!endpoint.isUsable) return new KvError("unavailable", `${endpoint.address} cannot serve writes`);
    if (!write.isDoubtful || endpoint.retryScope !== undefined) return null;
    return new KvError("unavailable", `${endpoint.address} would not recognise the write`);
  }

  /** Returns how to send a write to the endpoint. Throws KvError if that could apply it twice. */
  #prepare(write: Write, { address, retryScope, user }: Endpoint): Parameters<Endpoint["send"]>[3] {
    if (write.isDoubtful && retryScope !== write.retryScope)
      throw new KvError(
        "clusterChanged",
        `${address} would not recognise the write: it is of another cluster`,
      );
    write.retryScope = retryScope;
    if (retryScope === undefined) return { until: this.closed };
    write.id ??= this.#ids.next(this.#settings.login?.name ?? user, this.#revision);
    return { headers: { [CLIENT_CALL]: write.id.header(write.isDoubtful) } };
  }

  #requireTime(budget: Budget, last: KvError | null): void {
    if (budget.signal?.aborted === true) throw abortError(budget.signal);
    this.closed.throwIfAborted();
    if (leftMs(budget) >= 1) return;
    const why = last?.message ?? `no answer from ${this.#settings.addresses.join(", ")}`;
    throw new KvError(
      hasCode(last, "overloaded", "clusterChanged") ? last.code : "unavailable",
      `timed out: ${why}`,
      {
        cause: last?.cause,
      },
    );
  }

  /** Connects to the next address. All calls share one attempt. */
  #open(): Promise<Endpoint> {
    const open = async (): Promise<Endpoint> => {
      const { addresses } = this.#settings;
      this.#endpoint?.abandon();
      const sinceMs = performance.now() - this.#openedMs;
      if (sinceMs >= PROBE.firstMs) this.#silences += 1;
      // Thousands of waiting calls must not connect in turn.
      else if (sinceMs >= 0) await sleep(RETRY.firstMs * 5 - sinceMs, { signal: this.closed });
      this.#openedMs = performance.now();
      const probeMs = backoffMs(PROBE, 1 + Math.floor(this.#silences / addresses.length));
      const endpoint = new Endpoint(
        this.#settings,
        addresses[this.#turn++ % addresses.length] ?? "",
        probeMs,
      );
      await endpoint.open(this.closed);
      if (this.closed.aborted) endpoint.abandon();
      return (this.#endpoint = endpoint);
    };
    return (this.#opening ??= open().finally(() => (this.#opening = null)));
  }
}

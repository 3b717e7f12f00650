/** A program that uses the TypeScript client, as in the README. It checks the guarantees that the client gives it. */
import * as grpc from "@grpc/grpc-js";
import { pause } from "../../../../base/clock.ts";
import { hasCode, KvError, type KvErrorCode } from "../../../../client/core/errors.ts";
import { prefixKeyRange } from "../../../../engine/kv/key-range.ts";
import { NO_LEASE } from "../../../../engine/kv/key-version.ts";
import { connectThrough } from "../../../../client/sdk/connect.ts";
import type { HeldLease } from "../../../../client/sdk/lease.ts";
import type { CallOptions, Client, Entry } from "../../../../client/sdk/types.ts";
import { WatchEventChecker, type ReceivedWatchEvent } from "../../../checks/expected-events.ts";
import { check } from "../../../checks/violation.ts";
import { describeKeyValue, type KeyValue } from "../../../model/key-history.ts";
import type { StoreModel } from "../../../model/store-model.ts";
import type { SimCluster } from "../../cluster.ts";
import type { HostProcess } from "../../os/host-process.ts";
import type { Workload } from "../direct-client.ts";
import type { SimEndpoint } from "../etcd-call.ts";
import { ExpiringKeyUser } from "./expiring-keys.ts";
import { SdkChannel } from "./sdk-channel.ts";

const CALL_TIMEOUT_MS = 3000;
const LEASE_TTL_SECONDS = 3;
const MAX_HOLD_MS = 3000;
const LOCK_NAME = "job";
const WATCHED = { range: prefixKeyRange("k"), wantsPuts: true, wantsDeletions: true, wantsFormer: false };
/** The errors of a cluster that does not serve, or whose authentication is being switched. Other clients cause the remaining ones, for example by compacting. */
const OUTAGE_CODES = new Set<KvErrorCode>(["unknownOutcome", "unavailable", "unauthenticated"]);
const EXPECTED_CODES = new Set<KvErrorCode>([
  "aborted",
  "compacted",
  "conflict",
  "noSpace",
  "overloaded",
  "dataLoss",
  "leaseExpired",
  "lockLost",
]);

export class SimProgram implements Workload {
  isIdle = false;
  readonly name: string;
  readonly usedTokens: Set<string> = new Set();
  readonly #cluster: SimCluster;
  readonly #model: StoreModel;
  readonly #process: HostProcess;
  readonly #endpoints: readonly [SimEndpoint, ...SimEndpoint[]];
  readonly #stop = new AbortController();
  #writeCount = 0;
  /** When the newest grant or renewal that has succeeded was sent. */
  #leaseRequestSentAtMs = -Infinity;

  constructor(
    name: string,
    cluster: SimCluster,
    endpoints: readonly [SimEndpoint, ...SimEndpoint[]],
    maxThinkTimeMs: number,
  ) {
    this.name = name;
    this.#cluster = cluster;
    this.#model = cluster.checks.stateMachineChecker.model;
    this.#endpoints = endpoints;
    this.#process = cluster.network.tcp.startProcess(name.replace(" ", "-"));
    this.#process.run(() => this.#main(maxThinkTimeMs)).catch(cluster.fail);
  }

  stop(): void {
    this.#process.run(() => this.#stop.abort());
  }

  async #main(maxThinkTimeMs: number): Promise<void> {
    const { random, settings } = this.#cluster;
    let client: Client | undefined;
    await this.#repeat(
      100,
      async () => void (client = await this.#connect()),
      () => client !== undefined,
    );
    if (client !== undefined) {
      const kv = client;
      // Tenants revoke the leases of others, and the client cannot know of a lease clock that runs fast.
      const canKeepLeases = settings.tenants === 0 && settings.leaseSpeed === 1;
      const expiringKeys = new ExpiringKeyUser(this.name, kv, this.#model, random);
      await Promise.all([
        this.#repeat(maxThinkTimeMs, () => this.#useKey(kv)),
        this.#repeat(maxThinkTimeMs, () => this.#useKey(kv)),
        this.#repeat(300, () => this.#list(kv)),
        this.#repeat(100, () => (random.chance(0.7) ? this.#watch(kv) : this.#mirror(kv))),
        canKeepLeases && this.#repeat(300, () => this.#holdLease(kv)),
        canKeepLeases && this.#repeat(300, () => this.#holdLock(kv)),
        settings.programsUseTtls && this.#repeat(maxThinkTimeMs, () => expiringKeys.step()),
      ]);
      await kv.close({ timeoutMs: 500 });
    }
    this.#process.kill();
    this.isIdle = true;
  }

  /** Logs in as root if authentication is enabled, or tenants may enable it. Resolves to undefined until that user exists. */
  async #connect(): Promise<Client | undefined> {
    const { isEnabled, passwords, rolesByUser } = this.#model.currentState.authState;
    const password = rolesByUser.get("root")?.has("root") ? passwords.get("root") : undefined;
    const needsLogin = isEnabled || this.#cluster.settings.tenants > 0;
    if (needsLogin && typeof password !== "string") return undefined;
    const onServed = (path: string, sentAtMs: number, metadata: grpc.Metadata): void => {
      for (const token of metadata.get("token")) this.usedTokens.add(String(token));
      if (/Lease(?:Grant|KeepAlive)$/.test(path))
        this.#leaseRequestSentAtMs = Math.max(this.#leaseRequestSentAtMs, sentAtMs);
    };
    return connectThrough(() => ({ grpc, dial: (address) => new SdkChannel(address, onServed) }), {
      endpoints: this.#endpoints.map(({ address }) => address),
      timeoutMs: CALL_TIMEOUT_MS,
      ...(needsLogin && { user: "root", password: password ?? "" }),
    });
  }

  /** Repeats `step` until the program stops, and checks that each of its errors has a cause. */
  async #repeat(maxPauseMs: number, step: () => Promise<void>, isDone = (): boolean => false): Promise<void> {
    const { random, timeline, checks, settings, recordTraceEvent } = this.#cluster;
    while (!isDone()) {
      await pause(this.#process, random.int(1, maxPauseMs));
      if (this.#stop.signal.aborted) return;
      const sentAtUs = timeline.nowUs;
      await step().catch((error: unknown) => {
        if (error === this.#stop.signal.reason) return;
        if (!(error instanceof KvError)) throw error;
        const { code, message } = error;
        recordTraceEvent({ subject: this.name, what: `fails: ${code}`, detail: message });
        // A token is no longer valid once a member's clock has jumped. If it is a write's retry that is refused, the outcome stays unknown.
        const lastCode =
          code === "unknownOutcome" && error.cause instanceof KvError ? error.cause.code : code;
        if (EXPECTED_CODES.has(code) || (lastCode === "unauthenticated" && settings.clockDrift > 0)) return;
        check("No false error", OUTAGE_CODES.has(code), () => `${this.name} gets "${message}"`);
        // With several endpoints, the client must get around any one of them.
        const endpoint = this.#endpoints.length > 1 ? this : this.#endpoints[0];
        checks.availabilityChecker.checkFailure({ endpoint, sentAtUs }, Infinity, false, () => {
          return `${this.name} gets "${message}"`;
        });
      });
    }
  }

  async #useKey(kv: Client): Promise<void> {
    const { random, settings, timeline, history } = this.#cluster;
    const key = `k${random.int(1, settings.keys)}`;
    const invocation = { client: this.name, key, invokedAt: timeline.nowUs };
    if (random.chance(0.5)) {
      const observe = history.beginGet(invocation);
      const value = (await kv.get(key))?.value ?? null;
      return observe({ kind: "ok", completedAt: timeline.nowUs, value });
    }
    const value = random.chance(settings.deleteShare) ? null : `${this.name}-${(this.#writeCount += 1)}`;
    const observe = history.beginPut(invocation, value);
    // Some programs give up early. The outcome is then unknown, unless the client reports that nothing was written.
    const options = random.chance(0.05) ? { signal: AbortSignal.timeout(random.int(1, 50)) } : {};
    const write =
      value === null
        ? kv.delete(key, options)
        : random.chance(0.1)
          ? this.#update(kv, key, value, options)
          : kv.put(key, value, options);
    try {
      await write;
      observe({ kind: "ok", completedAt: timeline.nowUs });
    } catch (error) {
      if (!hasCode(error, "unknownOutcome")) observe({ kind: "failed" });
      if (options.signal?.aborted !== true) throw error;
    }
  }

  /** Checks that `update` loses no write: its callback has last seen the value that it replaces. */
  async #update(kv: Client, key: string, value: string, options: CallOptions): Promise<void> {
    let seen: string | undefined;
    const change = (old: string | undefined): string => {
      seen = old;
      return value;
    };
    const { revision } = await kv.update(key, change, options);
    const replaced = this.#model.history.versionAt(key, revision - 1)?.value;
    check(
      "Linearizability",
      seen === replaced,
      () => `${this.name} updates ${key} from ${seen}, and replaces ${replaced}`,
    );
  }

  /** Checks that a mirror has the keys of the revision that it reports, catches up when it is asked to, and reports each change. */
  async #mirror(kv: Client): Promise<void> {
    const { signal } = this.#stop;
    await using mirror = await kv.mirror({ prefix: "k", signal });
    const replayed = new Map(mirror);
    mirror.onChange((changes) => {
      for (const change of changes)
        if (change.type === "put") replayed.set(change.key, change.value);
        else replayed.delete(change.key);
    });
    for (; !signal.aborted && mirror.error === undefined; await pause(this.#process, 200)) {
      const wanted = this.#model.revision;
      await mirror.reach(wanted, { signal });
      const pairs = this.#model.history.keyValuesInRangeAt(WATCHED.range, mirror.revision);
      const isEqual =
        pairs.length === mirror.size && pairs.every(({ key, value }) => mirror.get(key) === value);
      check("Watches", isEqual && mirror.revision >= wanted, () => {
        return `the mirror of ${this.name} has ${[...mirror].join(" ")} at revision ${mirror.revision}, after waiting for ${wanted}`;
      });
      const isReported =
        replayed.size === pairs.length && pairs.every(({ key, value }) => replayed.get(key) === value);
      check("Watches", isReported, () => {
        return `the mirror of ${this.name} has ${[...mirror].join(" ")}, but has reported ${[...replayed].join(" ")}`;
      });
    }
  }

  /** Checks that a listing, which the client reads in pages, has the keys of one revision. */
  async #list(kv: Client): Promise<void> {
    const oldest = this.#model.revision;
    const listing = kv.list({ prefix: "k" });
    const found = (await Array.fromAsync(listing)).map(keyValueOf).map(describeKeyValue).join();
    const revision = await listing.revision();
    const expected = this.#model.history
      .keyValuesInRangeAt(WATCHED.range, revision)
      .map(describeKeyValue)
      .join();
    check("Revisions", revision >= oldest && found === expected, () => {
      return `${this.name} lists ${found} at revision ${revision}, which has ${expected}. It began at ${oldest}`;
    });
  }

  /** Checks that a watch delivers each change once and in order, whatever fails meanwhile. */
  async #watch(kv: Client): Promise<void> {
    const fromRevision = this.#model.revision;
    const checker = new WatchEventChecker(this.#model, WATCHED, fromRevision);
    const events: ReceivedWatchEvent[] = [];
    for await (const event of kv.watch({ prefix: "k", fromRevision, signal: this.#stop.signal })) {
      const isDeletion = event.type === "delete";
      const deletion = {
        key: event.key,
        value: "",
        createRevision: 0,
        modRevision: event.revision,
        version: 0,
        lease: NO_LEASE,
      };
      events.push({ isDeletion, keyValue: isDeletion ? deletion : keyValueOf(event), prevKv: null });
      if (event.isLastOfRevision) checker.checkEvents(events.splice(0), event.revision);
    }
  }

  /** Checks that the client never relies on a lease for longer than the cluster has promised. */
  async #holdLease(kv: Client): Promise<void> {
    await using lease = (await kv.lease({ ttl: LEASE_TTL_SECONDS })) as HeldLease;
    await this.#holdWhileChecking(lease.signal, () => {
      // The cluster counts the TTL from some moment after the request was sent.
      const promisedMs = this.#leaseRequestSentAtMs + 1000 * LEASE_TTL_SECONDS - performance.now();
      check("Leases", this.#model.leases.has(lease.id) && lease.remainingMs <= promisedMs + 0.01, () => {
        return `${this.name} relies on lease ${lease.id} for ${lease.remainingMs} ms, which has ended or lasts only ${promisedMs} ms for sure`;
      });
    });
  }

  /** Checks mutual exclusion: while a lock's signal is not aborted, its key is the oldest in the queue. */
  async #holdLock(kv: Client): Promise<void> {
    const options = { ttl: LEASE_TTL_SECONDS, signal: this.#stop.signal };
    await using lock = await (this.#cluster.random.chance(0.5)
      ? kv.lock(LOCK_NAME, options)
      : kv.tryLock(LOCK_NAME, options));
    if (lock === undefined) return;
    await this.#holdWhileChecking(lock.signal, () => {
      const queue = this.#model.history.keyValuesInRangeAt(
        prefixKeyRange(`${LOCK_NAME}/`),
        this.#model.revision,
      );
      const oldest = Math.min(...queue.map(({ createRevision }) => createRevision));
      check("Locks", oldest === lock.fencingToken, () => {
        return `${this.name} holds the lock with the key of revision ${lock.fencingToken}, and the oldest is of ${oldest}`;
      });
    });
  }

  async #holdWhileChecking(lost: AbortSignal, checkNow: () => void): Promise<void> {
    const endMs = performance.now() + this.#cluster.random.int(1, MAX_HOLD_MS);
    for (
      ;
      !lost.aborted && !this.#stop.signal.aborted && performance.now() < endMs;
      await pause(this.#process, 50)
    )
      checkNow();
  }
}

function keyValueOf({
  key,
  value,
  createRevision,
  modRevision,
  version,
  lease = NO_LEASE,
}: Entry<string>): KeyValue {
  return { key, value, createRevision, modRevision, version, lease };
}

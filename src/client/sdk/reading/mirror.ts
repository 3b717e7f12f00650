/**
 * A mirror is a local map that always equals the keys under a prefix at some revision. One loop lists the keys and then
 * follows a watch. A second loop polls the store's revision, because an idle watch looks like a dead one. One run of
 * both loops is called a session. If the cluster is restored, a new session lists the keys again. A new, empty cluster
 * is no restore: the mirror then keeps its entries, and reports an error.
 *
 * Example: the map is at revision 40, and a linearizable read begun at 12:00:00 returns revision 45. Once the watch
 * reaches 45, the map has every write acknowledged before 12:00:00. A mirror may lag by five seconds
 * (MAX_STALENESS_MS), so it reports itself as up to date (`isInTouch`) until 12:00:05.
 */
import { backoffMs, type Backoff } from "../../../base/backoff.ts";
import { describeError } from "../../../base/errors.ts";
import {
  parseIntegerArgument,
  parseRangeArgument,
  rejectUnknownOptions,
  requireTypeIfDefined,
  storedKey,
  type Range,
} from "../arguments.ts";
import {
  abortError,
  linkedAbortController,
  timeLeftMs,
  subscribeToAbort,
  sleep,
  raceAgainstDeadline,
  type TimeBudget,
} from "../../core/budget.ts";
import type { FailoverConnection } from "../../core/connection.ts";
import { KvError, hasCode, invalidArgument } from "../../core/errors.ts";
import { RPCS, responseRevision } from "../../core/rpcs.ts";
import type { CallOptions, Mirror, MirrorChange, MirrorOptions } from "../types.ts";
import type { Codec } from "../values.ts";
import { warn } from "../warning.ts";
import { ResumingWatch, clusterChanged, falseIfTransient } from "../watch.ts";
import { FIRST_PAGE_KEY_LIMIT, readPage, type PageRequest } from "./pages.ts";
import { hasOrigin, MirrorEntries } from "./replica.ts";

const FRESHNESS_POLL_MS = 1000;
/**
 * The mirror polls the store's revision to confirm that it is up to date. `isInTouch` stays true for this long after
 * each confirmation, which leaves time for the next poll and a leader election.
 */
const MAX_STALENESS_MS = 5000;
const RETRY_BACKOFF: Backoff = { firstMs: 10, maxMs: 1000 };
const DELAY_BEFORE_RESYNC_MS = 100;
const PROGRESS_REQUEST_BACKOFF: Backoff = { firstMs: 4, maxMs: 250 };
/** How many times `open` tries to list the keys, if a compaction interrupts each attempt. */
const MAX_INITIAL_LIST_ATTEMPTS = 10;
/** A restore or a forced start jumps beyond this revision, whereas a new cluster begins at 1. */
const MIN_REVISION_AFTER_JUMP = 1_000_000;
/** `#advanceRevisionIfKeysUnchanged` makes the server scan all mirrored keys. A pause after each scan limits that load. */
const PAUSE_MS_PER_MS_OF_SCAN = 10;

/**
 * A timestamp from both the monotonic clock and the wall clock. Neither suffices alone: the monotonic clock stops
 * during a suspend, and the wall clock can be set back.
 */
interface DualClockTime {
  readonly monotonicMs: number;
  readonly wallMs: number;
}

const INFINITELY_LONG_AGO: DualClockTime = { monotonicMs: -Infinity, wallMs: -Infinity };

/** The entries from one listing of the keys, plus the changes that a watch has delivered since. */
interface EntriesAtRevision<Value> {
  readonly replica: MirrorEntries<Value>;
  /** `replica` has received all changes up to this revision. Readers see them only after `#publishStagedChanges`. */
  revision: number;
}

type Listener<Value> = (changes: readonly MirrorChange<Value>[]) => unknown;

export class LiveMirror<Value> implements Mirror<Value> {
  #connection: FailoverConnection;
  readonly #range: Range;
  readonly #labelForWarnings: string;
  readonly #codec: Codec<Value, never>;
  readonly #onInvalidValue: MirrorOptions["onInvalid"];
  readonly #stopController: AbortController;
  #syncAbortController: AbortController;
  readonly #callTimeoutMs: number | undefined;
  readonly #listeners = new Set<Listener<Value>>();
  /** Callbacks that wake the pending calls of `reach`. */
  readonly #revisionWaiters = new Set<() => void>();
  #cache: MirrorEntries<Value>;
  #revision = 0;
  #listedRevision = 0;
  /**
   * Normally equal to `#revision`. When the cluster is restored or replaced, its old revisions no longer apply, so this
   * field is 0 until the mirror has loaded the keys again.
   */
  #revisionInCurrentCluster = 0;
  /** The revision at which the mirror has left each cluster, so that it recognises one that returns. */
  readonly #lastRevisionByConnection = new WeakMap<FailoverConnection, number>();
  #error: KvError | undefined;
  #watch: ResumingWatch | null = null;
  /** The mirror is known to have every write that was acknowledged before the time stored here. */
  #lastKnownFreshAt = INFINITELY_LONG_AGO;
  #stalenessTimer: ReturnType<typeof setTimeout> | undefined;
  /** The status that the listeners were last notified of. */
  #lastNotifiedStatus: Pick<Mirror<Value>, "isInTouch" | "error"> = { isInTouch: false, error: undefined };
  #isRequestingWatchProgress = false;
  #nextScanForChangesAtMs = 0;

  private constructor(connection: FailoverConnection, options: MirrorOptions, codec: Codec<Value, never>) {
    this.#connection = connection;
    this.#range = parseRangeArgument(options, codec.keyPrefix);
    this.#labelForWarnings = `a mirror of ${JSON.stringify(storedKey(Buffer.from(options.prefix), codec.keyPrefix).toString())}`;
    this.#codec = codec;
    this.#onInvalidValue = options.onInvalid;
    this.#cache = this.#newCache();
    this.#stopController = linkedAbortController(connection.closed);
    this.#syncAbortController = linkedAbortController(this.#stopController.signal);
    this.#callTimeoutMs = options.timeoutMs;
    subscribeToAbort(this.#stopController.signal, () => {
      clearTimeout(this.#stalenessTimer);
      this.#notifyListeners();
      this.#listeners.clear();
    });
  }

  /** Resolves when the keys are loaded. Rejects with KvError. */
  static async open<Value>(
    connection: FailoverConnection,
    options: MirrorOptions,
    codec: Codec<Value, never>,
  ): Promise<LiveMirror<Value>> {
    rejectUnknownOptions(options, "prefix", "onInvalid");
    requireTypeIfDefined(options.onInvalid, "function", "onInvalid");
    const { signal } = connection.newTimeBudget(options);
    const mirror = new LiveMirror(connection, options, codec);
    const stop = mirror.#stopController;
    const forget = subscribeToAbort(signal, () => {
      // A signal from AbortSignal.timeout() limits only the initial load. If it fires later, the mirror keeps running.
      if (mirror.#revision === 0 || signal?.reason?.name !== "TimeoutError") stop.abort(signal?.reason);
    });
    subscribeToAbort(stop.signal, forget);
    try {
      await mirror.#start();
      return mirror;
    } catch (error) {
      stop.abort();
      throw error;
    }
  }

  get revision(): number {
    return this.#revision;
  }

  /** The revision at which the keys were last listed. The listeners have been told of each later one that changed them. */
  get listedRevision(): number {
    return this.#listedRevision;
  }

  get error(): KvError | undefined {
    return this.#error;
  }

  get isInTouch(): boolean {
    return (
      !this.#syncAbortController.signal.aborted &&
      this.#error === undefined &&
      ageMs(this.#lastKnownFreshAt) < MAX_STALENESS_MS
    );
  }

  get size(): number {
    return this.#cache.entries.size;
  }

  get(key: string): Value | undefined {
    return this.#cache.entries.get(key);
  }

  has(key: string): boolean {
    return this.#cache.entries.has(key);
  }

  keys(): MapIterator<string> {
    return this.#cache.entries.keys();
  }

  values(): MapIterator<Value> {
    return this.#cache.entries.values();
  }

  entries(): MapIterator<[string, Value]> {
    return this.#cache.entries.entries();
  }

  [Symbol.iterator](): MapIterator<[string, Value]> {
    return this.entries();
  }

  forEach(visit: (value: Value, key: string, map: this) => void, thisArg?: unknown): void {
    for (const [key, value] of this) visit.call(thisArg, value, key, this);
  }

  toJSON(): Record<string, Value> {
    return Object.fromEntries(this);
  }

  [Symbol.for("nodejs.util.inspect.custom")](): object {
    return { revision: this.revision, isInTouch: this.isInTouch, entries: this.#cache.entries };
  }

  onChange(listener: Listener<Value>): () => void {
    if (typeof listener !== "function") throw invalidArgument("a listener must be a function");
    const own: Listener<Value> = (changes) => listener(changes);
    this.#listeners.add(own);
    return () => void this.#listeners.delete(own);
  }

  async reach(revision: number, options: CallOptions = {}): Promise<void> {
    rejectUnknownOptions(options);
    if (parseIntegerArgument(revision, "revision") === 0) throw invalidArgument("reach needs a revision");
    const timeoutMs = options.timeoutMs ?? this.#callTimeoutMs;
    await this.#catchUpTo(revision, this.#connection.newTimeBudget({ ...options, timeoutMs }));
  }

  readonly close = async (): Promise<void> =>
    this.#stopController.abort(new KvError("closed", "the mirror is closed"));

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  /** The options of the mirror's own calls. */
  get #callOptions(): CallOptions {
    return { timeoutMs: this.#callTimeoutMs, signal: this.#syncAbortController.signal };
  }

  #isStopped(): boolean {
    return this.#stopController.signal.aborted;
  }

  #newCache(): MirrorEntries<Value> {
    return new MirrorEntries(
      this.#codec,
      (error) => void callAndWarnOnError(() => this.#onInvalidValue?.(error)),
    );
  }

  async #start(): Promise<void> {
    let source: EntriesAtRevision<Value> | undefined;
    for (let lists = 1; source === undefined; lists++)
      source = await this.#loadAllKeys().catch((error: unknown) => {
        if (hasCode(error, "compacted") && lists < MAX_INITIAL_LIST_ATTEMPTS) return undefined;
        throw error;
      });
    if (this.#isStopped()) throw abortError(this.#stopController.signal);
    if (this.#error !== undefined) throw this.#error;
    void this.#syncAcrossClusterReplacements(source);
  }

  async #syncAcrossClusterReplacements(first: EntriesAtRevision<Value>): Promise<void> {
    for (let source: EntriesAtRevision<Value> | null = first; !this.#isStopped(); source = null) {
      const session = this.#syncAbortController;
      const fail = (error: KvError): void => this.#fail(error, session);
      const forget = subscribeToAbort(this.#connection.clusterReplacedSignal, () => session.abort());
      if (source === null) await this.#waitForRelatedCluster().catch(fail);
      await Promise.all([this.#runWatchLoop(source).catch(fail), this.#pollStoreRevision().catch(fail)]);
      forget();
      if (!this.#isStopped()) await this.#resetForNewCluster();
    }
  }

  async #resetForNewCluster(): Promise<void> {
    if (this.#revisionInCurrentCluster > 0)
      this.#lastRevisionByConnection.set(this.#connection, this.#revisionInCurrentCluster);
    this.#syncAbortController = linkedAbortController(this.#stopController.signal);
    this.#watch = null;
    this.#revisionInCurrentCluster = 0;
    this.#lastKnownFreshAt = INFINITELY_LONG_AGO;
    this.#notifyListeners();
    await sleep(DELAY_BEFORE_RESYNC_MS * (0.5 + Math.random()), this.#callOptions);
    this.#connection = this.#connection.latestClusterConnection;
  }

  /**
   * Resolves when the session ends, or the cluster may replace the mirror's entries. That holds if the mirror is empty,
   * or the cluster has jumped, or has the mirror's oldest key, or is one that the mirror has followed before and has not
   * gone back. Any other cluster may be a member that has lost its disk and begun anew. A mirror whose keys all have
   * leases follows even that one, because their owners register them there again.
   */
  async #waitForRelatedCluster(): Promise<void> {
    const oldest = this.#cache.oldestKey();
    const key = oldest === undefined ? this.#range.key : Buffer.from(oldest.storedKey, "latin1");
    while (!this.#syncAbortController.signal.aborted) {
      const budget = this.#connection.newTimeBudget(this.#callOptions);
      const response = await this.#connection.read(RPCS.range, { key }, budget).catch(falseIfTransient);
      if (response !== false) {
        const revision = responseRevision(response);
        // etcd keeps its cluster id when it begins anew, so only the revision tells. That evidence must not expire.
        if (revision < (this.#lastRevisionByConnection.get(this.#connection) ?? 0))
          this.#lastRevisionByConnection.delete(this.#connection);
        const isRelated =
          oldest === undefined ||
          this.#cache.hasOnlyKeysWithLeases ||
          revision >= MIN_REVISION_AFTER_JUMP ||
          hasOrigin(response.kvs[0], oldest) ||
          this.#lastRevisionByConnection.has(this.#connection);
        if (isRelated)
          return warn(
            `${this.#labelForWarnings} starts over, because a restored or different cluster has answered`,
          );
        this.#reportUnrelatedCluster();
      }
      await sleep(FRESHNESS_POLL_MS, this.#callOptions);
    }
  }

  #reportUnrelatedCluster(): void {
    if (this.#error?.code === "clusterChanged") return;
    const why =
      "a new cluster without the mirror's keys has answered. If it is meant to replace yours, connect again";
    this.#setError(new KvError("clusterChanged", why));
    this.#notifyListeners();
  }

  /** Lists the keys into a new map. Readers keep the old one meanwhile. */
  async #loadAllKeys(): Promise<EntriesAtRevision<Value>> {
    const began = readBothClocks();
    const source = { replica: this.#newCache(), revision: 0 };
    const least = this.#revisionInCurrentCluster;
    let request: PageRequest | null = { ...this.#range, limit: FIRST_PAGE_KEY_LIMIT, revision: 0 };
    while (request !== null) {
      const page = await readPage(this.#connection, request, this.#callOptions);
      if (page.revision < least) throw clusterChanged();
      await source.replica.stage(page.kvs);
      source.replica.applyStagedChanges();
      source.revision = page.revision;
      request = page.nextPageRequest;
    }
    this.#publishStagedChanges(source);
    if (this.#error === undefined) this.#markFreshAt(began);
    return source;
  }

  async #runWatchLoop(source: EntriesAtRevision<Value> | null): Promise<void> {
    for (let failures = 0; !this.#syncAbortController.signal.aborted; failures++) {
      try {
        source ??= await this.#loadAllKeys();
        this.#watch = new ResumingWatch(this.#connection, this.#range, {
          ...this.#callOptions,
          after: source.revision,
        });
        for await (const { revision, events } of this.#watch.eventsByRevision()) {
          await source.replica.stage(events.map(({ kv }) => kv));
          source.revision = revision;
          this.#publishStagedChanges(source);
          failures = 0;
        }
      } catch (error) {
        if (hasCode(error, "compacted")) source = null;
        else falseIfTransient(error);
      }
      this.#watch = null;
      await sleep(backoffMs(RETRY_BACKOFF, failures + 1) * (0.5 + Math.random()), this.#callOptions);
    }
  }

  /**
   * Makes the staged changes visible to readers. If a value is invalid and there is no `onInvalid` handler, readers
   * keep seeing the last fully valid revision.
   */
  #publishStagedChanges({ replica, revision }: EntriesAtRevision<Value>): void {
    // Never go back to an older revision. Example: a key is created at revision 41 and deleted at 42.
    // `#advanceRevisionIfKeysUnchanged` sees no difference, and moves the mirror from 40 to 42. The watch may deliver
    // revision 41 only afterwards.
    if (this.#syncAbortController.signal.aborted || revision < this.#revisionInCurrentCluster) return;
    this.#setError(
      this.#onInvalidValue === undefined ? replica.decodingErrorsByKey.values().next().value : undefined,
    );
    if (this.#error !== undefined) return this.#notifyListeners();
    const applied = replica.applyStagedChanges();
    const isReload = replica !== this.#cache;
    const changes = isReload && this.#listeners.size > 0 ? this.#cache.differencesTo(replica) : applied;
    if (isReload) this.#listedRevision = revision;
    this.#cache = replica;
    this.#revisionInCurrentCluster = revision;
    this.#revision = revision;
    this.#notifyListeners(changes, isReload);
  }

  async #pollStoreRevision(): Promise<void> {
    const request = { key: this.#range.key, count_only: true };
    for (let began = this.#lastKnownFreshAt; !this.#syncAbortController.signal.aborted;) {
      await sleep(FRESHNESS_POLL_MS - ageMs(began), this.#callOptions);
      began = readBothClocks();
      const least = this.#revisionInCurrentCluster;
      const budget = this.#connection.newTimeBudget(this.#callOptions);
      const response = await this.#connection.read(RPCS.range, request, budget).catch(falseIfTransient);
      if (response === false) continue;
      if (responseRevision(response) < least) throw clusterChanged();
      await this.#catchUpTo(responseRevision(response), { deadline: Infinity });
      this.#markFreshAt(began);
    }
  }

  #markFreshAt(moment: DualClockTime): void {
    if (moment.monotonicMs > this.#lastKnownFreshAt.monotonicMs) this.#lastKnownFreshAt = moment;
    this.#resetStalenessTimer();
  }

  #resetStalenessTimer(): void {
    clearTimeout(this.#stalenessTimer);
    const remainingMs = MAX_STALENESS_MS - ageMs(this.#lastKnownFreshAt);
    if (remainingMs > 0 && !this.#syncAbortController.signal.aborted)
      this.#stalenessTimer = setTimeout(() => this.#resetStalenessTimer(), remainingMs + 1);
    this.#notifyListeners();
  }

  async #catchUpTo(revision: number, budget: TimeBudget): Promise<void> {
    const session = this.#syncAbortController;
    let movedMs = performance.now();
    for (
      let waits = 1;
      this.#revisionInCurrentCluster < revision || session !== this.#syncAbortController;
      waits++
    ) {
      if (budget.signal?.aborted === true) throw abortError(budget.signal);
      if (this.#isStopped()) throw this.#error ?? abortError(this.#stopController.signal);
      if (session.signal.aborted)
        throw new KvError(
          "clusterChanged",
          `the cluster was restored or replaced before the mirror had revision ${revision}`,
        );
      if (timeLeftMs(budget) === 0)
        throw (
          this.#error ??
          new KvError("unavailable", `timed out: the mirror has revision ${this.#revision}, not ${revision}`)
        );
      const before = this.#revisionInCurrentCluster;
      if (waits > 1) void this.#requestWatchProgress(performance.now() - movedMs > FRESHNESS_POLL_MS);
      const deadline = Math.min(
        budget.deadline,
        performance.now() + backoffMs(PROGRESS_REQUEST_BACKOFF, waits),
      );
      await this.#waitForRevision(revision, { ...budget, deadline });
      if (this.#revisionInCurrentCluster > before) movedMs = performance.now();
    }
  }

  /** Resolves when the mirror reaches `revision`, the deadline passes, or the signal or `#syncAbortController` aborts. */
  async #waitForRevision(revision: number, budget: TimeBudget): Promise<void> {
    const { promise: woken, resolve: wake } = Promise.withResolvers<void>();
    const waiter = (): void => {
      if (this.#revisionInCurrentCluster >= revision || this.#syncAbortController.signal.aborted) wake();
    };
    this.#revisionWaiters.add(waiter);
    await raceAgainstDeadline(woken, budget);
    this.#revisionWaiters.delete(waiter);
  }

  /**
   * Asks the watch for a progress notification, because writes outside the prefix raise the store's revision without
   * sending an event. etcd's proxy does not answer such requests, so a range read is the fallback when the answer is
   * overdue.
   */
  async #requestWatchProgress(isOverdue: boolean): Promise<void> {
    if (this.#isRequestingWatchProgress || this.#watch === null || this.#error !== undefined) return;
    const session = this.#syncAbortController;
    this.#isRequestingWatchProgress = true;
    try {
      const isAsked = await this.#watch.tryRequestProgress();
      const needsScan = this.#connection.currentEndpoint?.isRaftKv === false && (!isAsked || isOverdue);
      if (needsScan && performance.now() >= this.#nextScanForChangesAtMs)
        await this.#advanceRevisionIfKeysUnchanged().catch(falseIfTransient);
      await sleep(PROGRESS_REQUEST_BACKOFF.firstMs, this.#callOptions);
    } catch (error) {
      this.#fail(error as KvError, session);
    }
    this.#isRequestingWatchProgress = false;
  }

  /**
   * Checks with a range read whether any mirrored key was changed or deleted. If none was, advances the mirror to the
   * store's revision, instead of waiting for the watch to report that revision.
   */
  async #advanceRevisionIfKeysUnchanged(): Promise<void> {
    const before = this.#revisionInCurrentCluster;
    const startMs = performance.now();
    const request = { ...this.#range, min_mod_revision: before + 1, keys_only: true, limit: 1 };
    const response = await this.#connection.read(
      RPCS.range,
      request,
      this.#connection.newTimeBudget(this.#callOptions),
    );
    const pauseMs = (performance.now() - startMs) * PAUSE_MS_PER_MS_OF_SCAN;
    // Cap the delay before the next scan. This scan may have been slow only because the cluster was unreachable.
    this.#nextScanForChangesAtMs = performance.now() + Math.min(MAX_STALENESS_MS, pauseMs);
    const isUnchanged =
      response.kvs.length === 0 && Number(response.count) === this.#cache.keyCountIncludingInvalid;
    if (
      !isUnchanged ||
      this.#revisionInCurrentCluster !== before ||
      this.#error !== undefined ||
      this.#watch === null
    )
      return;
    this.#revisionInCurrentCluster = Math.max(before, responseRevision(response));
    this.#revision = this.#revisionInCurrentCluster;
    this.#notifyListeners();
  }

  #fail(error: KvError, session: AbortController): void {
    if (hasCode(error, "clusterChanged")) session.abort();
    if (session.signal.aborted) return;
    this.#setError(error);
    this.#stopController.abort();
  }

  /** Sets `error`, and emits a warning, so that stale values are noticed even if the program never reads `error`. */
  #setError(error: KvError | undefined): void {
    const isNew = error?.code !== this.#error?.code || error?.key !== this.#error?.key;
    if (error !== undefined && isNew && this.#revision > 0)
      warn(`${this.#labelForWarnings} stays at revision ${this.#revision}: ${error.message}`);
    this.#error = error;
  }

  #notifyListeners(changes: readonly MirrorChange<Value>[] = [], isReload: boolean = false): void {
    for (const waiter of this.#revisionWaiters) waiter();
    const { isInTouch, error } = this;
    if (
      changes.length === 0 &&
      !isReload &&
      isInTouch === this.#lastNotifiedStatus.isInTouch &&
      error === this.#lastNotifiedStatus.error
    )
      return;
    this.#lastNotifiedStatus = { isInTouch, error };
    // The set is copied, because a listener may add and remove listeners.
    for (const listener of Array.from(this.#listeners))
      if (this.#listeners.has(listener)) void callAndWarnOnError(() => listener(changes));
  }
}

function readBothClocks(): DualClockTime {
  return { monotonicMs: performance.now(), wallMs: Date.now() };
}

function ageMs({ monotonicMs, wallMs }: DualClockTime): number {
  return Math.max(performance.now() - monotonicMs, Date.now() - wallMs);
}

/** Runs a user callback, and turns its failure into a warning, so that it stops neither the mirror nor other listeners. */
async function callAndWarnOnError(callback: () => unknown): Promise<void> {
  try {
    await callback();
  } catch (error) {
    warn(`a callback of a mirror has failed: ${describeError(error)}`);
  }
}

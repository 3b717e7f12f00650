/**
 * A cache for a value that is read from Kubernetes objects. Watches on those objects invalidate it. The content of
 * watch events is never used, so a watch that lags or repeats events cannot bring an older state back.
 *
 * The cache is bypassed while a watch is not open. A watch may never open, for example if the pod's RBAC Role does
 * not allow watches.
 */
import type { Backoff } from "../../base/backoff.ts";
import { nullIfRaftKvError } from "../../base/errors.ts";
import type { KubernetesApi, Resource } from "./api.ts";
import { RetryPacer } from "./pacing.ts";

/**
 * The backoff after a failed read from the Kubernetes API. It must stay below 20 s, which is how long the surplus pods
 * keep running after a scale-down. The leader must read the new size in time to remove their members before they stop.
 */
const READ_BACKOFF: Backoff = { firstMs: 1000, maxMs: 10_000 };
const WATCH_BACKOFF: Backoff = { firstMs: 2000, maxMs: 60_000 };
/** A watch that ends sooner than this counts as a failure, and is reopened with backoff. */
const MIN_HEALTHY_WATCH_DURATION_MS = 30_000;

export class WatchedObjectsCache<T> {
  readonly #readUncached: () => Promise<T>;
  readonly #watches: readonly ObjectWatch[];
  readonly #retryPacer = new RetryPacer(READ_BACKOFF);
  /** The most recently started read; null if a watched Kubernetes object may have changed since it started. */
  #cachedRead: { readonly value: Promise<T>; readonly atMs: number } | null = null;
  #lastReadError: unknown = null;

  /** `read` must depend only on `objects`, because only their changes invalidate its cached result. */
  constructor(api: KubernetesApi, objects: readonly (readonly [Resource, string])[], read: () => Promise<T>) {
    this.#readUncached = read;
    this.#watches = objects.map(
      ([resource, name]) => new ObjectWatch(api, resource, name, () => this.invalidate()),
    );
  }

  async readFresh(): Promise<T> {
    this.#cachedRead = { value: this.#readUncached(), atMs: performance.now() };
    try {
      const value = await this.#cachedRead.value;
      this.#retryPacer.recordSuccess();
      return value;
    } catch (error) {
      this.#lastReadError = error;
      this.#retryPacer.recordFailure();
      this.invalidate();
      // After a failed read, the watches' connections may also be dead. They are closed, so that a later poll reopens
      // them.
      for (const watch of this.#watches) watch.close();
      throw error;
    }
  }

  /**
   * Like `read`, but returns the cached value if it is younger than `maxAgeMs` and no watch has reported a change.
   * During the backoff after a failed read, rethrows that read's error.
   */
  async readUnlessCached(maxAgeMs: number): Promise<T> {
    if (!this.#retryPacer.isDue) throw this.#lastReadError;
    const latest = this.#watches.every(({ isOpen }) => isOpen) ? this.#cachedRead : null;
    if (latest !== null && performance.now() - latest.atMs < maxAgeMs) return latest.value;
    const value = await this.readFresh();
    if (maxAgeMs > 0) for (const watch of this.#watches) void watch.runUnlessActiveOrBackingOff();
    return value;
  }

  invalidate(): void {
    this.#cachedRead = null;
  }
}

class ObjectWatch {
  isOpen = false;
  readonly #watchUntilStreamEnds: (signal: AbortSignal) => Promise<void>;
  readonly #retryPacer = new RetryPacer(WATCH_BACKOFF);
  #activeWatchAbort: AbortController | null = null;

  constructor(api: KubernetesApi, resource: Resource, name: string, onChange: () => void) {
    this.#watchUntilStreamEnds = (signal) =>
      api.watch(resource, name, signal, () => {
        this.isOpen = true;
        onChange();
      });
  }

  /** Runs the watch, unless it is already running or backing off. */
  async runUnlessActiveOrBackingOff(): Promise<void> {
    if (this.#activeWatchAbort !== null || !this.#retryPacer.isDue) return;
    this.#activeWatchAbort = new AbortController();
    const startMs = performance.now();
    await this.#watchUntilStreamEnds(this.#activeWatchAbort.signal).catch(nullIfRaftKvError);
    this.isOpen = false;
    this.#activeWatchAbort = null;
    if (performance.now() - startMs < MIN_HEALTHY_WATCH_DURATION_MS) this.#retryPacer.recordFailure();
    else this.#retryPacer.recordSuccess();
  }

  close(): void {
    this.#activeWatchAbort?.abort();
  }
}

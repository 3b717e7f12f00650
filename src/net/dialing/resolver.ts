/**
 * The process-wide DNS cache (rule N1 in RULES.md). Each name has at most one lookup in flight. The last answer is kept
 * while lookups fail. Even NXDOMAIN counts as a failed lookup, because a name server also returns it while starting or
 * while a pod is not ready.
 */
import type { Clock } from "../../base/clock.ts";

/** One or more IP addresses, or an error message. */
export type IpsOrErrorMessage = readonly string[] | string;

export interface NameLookupBackend {
  /** Returns whether a host needs no lookup. */
  needsNoLookup(host: string): boolean;
  /** Resolves a host name. Never rejects, and enforces its own deadline. */
  lookUp(name: string): Promise<IpsOrErrorMessage>;
}

/**
 * How long a lookup result is cached. The TTLs of DNS records are ignored, so that a changed address is noticed
 * quickly. Lookups are still rare, because only new connections cause them.
 */
const CACHE_TTL_MS = 500;
/** How long to wait for a DNS lookup before falling back to the cached addresses. */
const WAIT_BEFORE_USING_CACHED_IPS_MS = 200;
/** `lookupErrorFor` reports a DNS lookup as unanswered once it has taken this long. */
const SLOW_LOOKUP_THRESHOLD_MS = 2000;

interface CacheEntry {
  addresses: readonly string[];
  /** The error of the last lookup, or null if it succeeded. */
  lastLookupError: string | null;
  lastLookupAtMs: number;
  pendingLookup: { readonly beganAtMs: number; readonly waiters: Set<() => void> } | null;
}

export class Resolver {
  readonly #lookupBackend: NameLookupBackend;
  readonly #clock: Clock;
  readonly #cacheByHost = new Map<string, CacheEntry>();

  constructor(source: NameLookupBackend, clock: Clock) {
    this.#lookupBackend = source;
    this.#clock = clock;
  }

  needsNoLookup(host: string): boolean {
    return this.#lookupBackend.needsNoLookup(host);
  }

  /** Returns the host's IP addresses from its last successful lookup, however old they are. */
  cachedAddresses(host: string): readonly string[] {
    return this.needsNoLookup(host) ? [host] : this.#getOrCreateEntry(host).addresses;
  }

  /** Returns a description of the host's failed or slow DNS lookup, or null if lookups work. */
  lookupErrorFor(host: string): string | null {
    const { lastLookupError = null, pendingLookup = null } = this.#cacheByHost.get(host) ?? {};
    const isSlow =
      pendingLookup !== null && this.#clock.nowMs() - pendingLookup.beganAtMs >= SLOW_LOOKUP_THRESHOLD_MS;
    return lastLookupError ?? (isSlow ? `the DNS lookup of ${host} gets no answer` : null);
  }

  /** Seeds the cache with an address saved before a restart, to be used until a lookup succeeds. */
  seedCache(host: string, address: string): void {
    if (this.cachedAddresses(host).length === 0) this.#getOrCreateEntry(host).addresses = [address];
  }

  /**
   * Starts a DNS lookup, and calls `onEnd` when it finishes. Returns a function that unsubscribes `onEnd`, or null if
   * no lookup is needed.
   */
  refresh(host: string, onEnd: () => void): (() => void) | null {
    if (this.needsNoLookup(host)) return null;
    const name = this.#getOrCreateEntry(host);
    if (this.#clock.nowMs() - name.lastLookupAtMs < CACHE_TTL_MS) return null;
    const { waiters } = (name.pendingLookup ??= this.#startLookup(host, name));
    waiters.add(onEnd);
    return () => void waiters.delete(onEnd);
  }

  /**
   * Returns how much longer to wait for the lookup in flight before using the cached addresses. Returns Infinity if no
   * addresses are cached.
   */
  remainingLookupWaitMs(host: string): number {
    const name = this.#cacheByHost.get(host);
    if (!name?.pendingLookup) return 0;
    if (name.addresses.length === 0) return Infinity;
    return Math.max(0, name.pendingLookup.beganAtMs + WAIT_BEFORE_USING_CACHED_IPS_MS - this.#clock.nowMs());
  }

  /**
   * Looks up a host's IP addresses. Falls back to the cached addresses if the lookup fails or is slow. If the result is
   * empty, `lookupErrorFor` gives the reason.
   */
  resolve(host: string): Promise<readonly string[]> {
    return new Promise((resolve) => {
      const settle = (): void => {
        leave?.();
        resolve(this.cachedAddresses(host));
      };
      const leave = this.refresh(host, settle);
      const waitMs = this.remainingLookupWaitMs(host);
      if (waitMs === 0) settle();
      else if (waitMs < Infinity) this.#clock.setTimer(waitMs, settle);
    });
  }

  /**
   * Waits for a DNS lookup of `host`. If the lookup fails, returns an empty list instead of the cached addresses. Use
   * it where an outdated address, which may now belong to another machine, would be unsafe.
   */
  async resolveFresh(host: string): Promise<readonly string[]> {
    await new Promise<void>((resolve) => void (this.refresh(host, resolve) ?? resolve()));
    return this.lookupErrorFor(host) === null ? this.cachedAddresses(host) : [];
  }

  #getOrCreateEntry(host: string): CacheEntry {
    const name = this.#cacheByHost.get(host) ?? {
      addresses: [],
      lastLookupError: null,
      lastLookupAtMs: -Infinity,
      pendingLookup: null,
    };
    this.#cacheByHost.set(host, name);
    return name;
  }

  #startLookup(host: string, name: CacheEntry): NonNullable<CacheEntry["pendingLookup"]> {
    const waiters = new Set<() => void>();
    const ended = (result: IpsOrErrorMessage): void => {
      name.lastLookupError = typeof result === "string" ? `the DNS lookup of ${host} fails: ${result}` : null;
      if (typeof result !== "string") name.addresses = result;
      name.lastLookupAtMs = this.#clock.nowMs();
      name.pendingLookup = null;
      for (const waiter of waiters) waiter();
    };
    void this.#lookupBackend.lookUp(host).then(ended);
    return { beganAtMs: this.#clock.nowMs(), waiters };
  }
}

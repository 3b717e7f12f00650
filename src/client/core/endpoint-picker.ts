/**
 * Chooses the address that a client connects to, and keeps the resulting Endpoint. Concurrent calls share one
 * connection attempt.
 *
 * There are two ways to connect, which differ in how long they wait. If none of three addresses responds:
 *
 * - `openNextEndpoint` waits 1 s for each address in the first round, 2 s in the second, and so on up to 16 s.
 * - `connectToFirstReachable` with a timeout of 6 s waits 2 s for each address, and then reports three failures.
 */
import { backoffMs, type Backoff } from "../../base/backoff.ts";
import { sleep } from "./budget.ts";
import { Endpoint, type DialSettings } from "./endpoint.ts";

/**
 * The timeout of the probe that checks whether a server is alive. It grows each time that all addresses have been tried
 * without an answer, so that a client on a slow link eventually connects.
 */
export const PROBE_TIMEOUT_BACKOFF: Backoff = { firstMs: 1000, maxMs: 16_000 };
/** Without this pause, thousands of waiting calls would each dial as soon as the previous dial has failed. */
const MIN_DIAL_INTERVAL_MS = 50;

/** Why an address has not accepted a connection. */
export interface DialFailure {
  readonly address: string;
  /** The timeout that expired, or null if the connection failed without timing out. */
  readonly timeoutMs: number | null;
  readonly tlsError: Error | null;
}

export class EndpointPicker {
  readonly #dialSettings: DialSettings;
  readonly #addresses: readonly string[];
  readonly #firstAddressIndex: number;
  #endpoint: Endpoint | null = null;
  #lastDialed: Endpoint | null = null;
  #pendingDial: Promise<Endpoint> | null = null;
  #dialCount = 0;
  /** How many dials have timed out since the cluster last answered. The probe timeout grows with this count. */
  #unansweredDialCount = 0;
  #lastDialAtMs = Infinity;

  constructor(dialing: DialSettings, addresses: readonly string[], firstIndex: number) {
    this.#dialSettings = dialing;
    this.#addresses = addresses;
    this.#firstAddressIndex = firstIndex;
  }

  /** The endpoint that was chosen last, even if it has failed since. */
  get lastChosen(): Endpoint | null {
    return this.#endpoint;
  }

  /** The endpoint that calls use now; null if it has failed. */
  get usableEndpoint(): Endpoint | null {
    return this.#endpoint?.isUsable === true ? this.#endpoint : null;
  }

  /** The round trip that the latest dial has shown so far, or 0. */
  get roundTripMs(): number {
    return this.#lastDialed?.roundTripMs ?? 0;
  }

  /** Resets the backoff, because the cluster has answered a call. */
  recordAnswer(): void {
    this.#unansweredDialCount = 0;
    this.#lastDialAtMs = Infinity;
  }

  /** Connects to the next address in turn, for a call that retries until its deadline. Rejects with KvError. */
  openNextEndpoint(closed: AbortSignal): Promise<Endpoint> {
    return this.#joinOrStartDial(async () => {
      this.#endpoint?.abandon();
      const sinceMs = performance.now() - this.#lastDialAtMs;
      if (sinceMs >= PROBE_TIMEOUT_BACKOFF.firstMs) this.#unansweredDialCount += 1;
      else if (sinceMs >= 0) await sleep(MIN_DIAL_INTERVAL_MS - sinceMs, { signal: closed });
      this.#lastDialAtMs = performance.now();
      const silentRounds = Math.floor(this.#unansweredDialCount / this.#addresses.length);
      const endpoint = this.#dial(this.#dialCount++, backoffMs(PROBE_TIMEOUT_BACKOFF, 1 + silentRounds));
      await endpoint.open(closed);
      if (closed.aborted) endpoint.abandon();
      return (this.#endpoint = endpoint);
    });
  }

  /**
   * Tries each address once, and resolves to the first endpoint that connects. Calls that are never retried use this.
   * If all addresses fail, rejects with the error that `errorOf` builds.
   */
  connectToFirstReachable(
    timeoutMs: number,
    errorOf: (failures: readonly DialFailure[]) => Error,
  ): Promise<Endpoint> {
    return this.#joinOrStartDial(async () => {
      const failures: DialFailure[] = [];
      const shareMs = Math.ceil(timeoutMs / this.#addresses.length);
      for (const position of this.#addresses.keys()) {
        this.#endpoint?.abandon();
        this.#endpoint = this.#dial(position, shareMs);
        const outcome = await this.#endpoint.connect({ deadline: performance.now() + shareMs });
        if (outcome === "connected") return this.#endpoint;
        const { address, tlsError } = this.#endpoint;
        failures.push({ address, tlsError, timeoutMs: outcome === "silent" ? shareMs : null });
      }
      throw errorOf(failures);
    });
  }

  #dial(position: number, probeMs: number): Endpoint {
    const { length } = this.#addresses;
    const address = this.#addresses[(this.#firstAddressIndex + position) % length] ?? "";
    this.#lastDialed = new Endpoint(this.#dialSettings, address, probeMs, Math.floor(position / length));
    return this.#lastDialed;
  }

  #joinOrStartDial(attempt: () => Promise<Endpoint>): Promise<Endpoint> {
    return (this.#pendingDial ??= attempt().finally(() => (this.#pendingDial = null)));
  }
}

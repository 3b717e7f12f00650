/**
 * Lets renewals that no caller waits for leave together, so that they share one write to the leader or one round of heartbeats.
 * Clients send most renewals in the background, long before their leases end.
 *
 * A caller does wait for the first renewal of a stream, and for those that it sends one after the other.
 */
import { pause, type Clock } from "../../../engine/node/clock.ts";

/** The least time between two gatherings. */
const GATHER_MS = 25;

/** A renewal that follows the last answer within this time has waited for it. */
const CHAINED_MS = 100;

type Renew = (request: Buffer) => Promise<Buffer>;

export class RenewalGathering {
  readonly #clock: Clock;
  #gathered: Promise<void> | null = null;
  #nextMs = 0;

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  /** Returns a function that calls `renew` for the renewals of one stream, in their order. */
  of(renew: Renew): Renew {
    const clock = this.#clock;
    let inFlight = 0;
    let hasOverlapped = false;
    let chainedUntilMs = Infinity;
    const answered = (response: Buffer): Buffer => {
      inFlight -= 1;
      chainedUntilMs = clock.nowMs() + CHAINED_MS;
      return response;
    };
    return (request) => {
      hasOverlapped ||= inFlight > 0;
      inFlight += 1;
      const isAwaited = !hasOverlapped && clock.nowMs() < chainedUntilMs;
      return (isAwaited ? renew(request) : this.#gather().then(() => renew(request))).then(answered);
    };
  }

  #gather(): Promise<void> {
    const clock = this.#clock;
    return (this.#gathered ??= pause(clock, this.#nextMs - clock.nowMs()).finally(() => {
      this.#nextMs = clock.nowMs() + GATHER_MS;
      this.#gathered = null;
    }));
  }
}

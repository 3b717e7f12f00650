import type { RelayedStream } from "./stream-relay.ts";

/**
 * Tracks a LeaseKeepAlive stream. Responses come in request order, and unanswered renewals are safe to resend to a new
 * leader.
 */
export class RelayedRenewals implements RelayedStream {
  readonly #unanswered: Buffer[] = [];

  requested(request: Buffer): void {
    this.#unanswered.push(request);
  }

  resume(): readonly Buffer[] {
    return this.#unanswered;
  }

  responded(response: Buffer): Buffer {
    this.#unanswered.shift();
    return response;
  }
}

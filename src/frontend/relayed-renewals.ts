import type { RelayedStream } from "./stream-relay.ts";

/**
 * Tracks a LeaseKeepAlive stream. Responses come in request order, and unanswered renewals are safe to resend to a new
 * leader.
 */
export class RelayedRenewals implements RelayedStream {
  readonly #unansweredRequests: Buffer[] = [];

  trackClientRequest(request: Buffer): void {
    this.#unansweredRequests.push(request);
  }

  requestsForResume(): readonly Buffer[] {
    return this.#unansweredRequests;
  }

  filterServerResponse(response: Buffer): Buffer {
    this.#unansweredRequests.shift();
    return response;
  }
}

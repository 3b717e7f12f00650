import type { ResumableStreamState } from "./stream-relay.ts";

/**
 * Tracks a LeaseKeepAlive stream. Responses come in request order, and unanswered renewals are safe to resend to a new
 * leader.
 */
export class RelayedLeaseKeepAlives implements ResumableStreamState {
  readonly #unansweredRequests: Buffer[] = [];

  trackClientRequest(request: Buffer): Buffer {
    this.#unansweredRequests.push(request);
    return request;
  }

  prepareRequestsForResume(): readonly Buffer[] {
    return this.#unansweredRequests;
  }

  trackAndFilterResponse(response: Buffer): Buffer {
    this.#unansweredRequests.shift();
    return response;
  }
}

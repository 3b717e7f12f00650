/** Per-call data that the steps of api/calls/pipeline.ts and the metrics share. A timestamp of 0 means "not yet". */
export class CallRecord {
  /** The request of a single-request call. It is kept from its arrival until `ServerCall.onEnded` has returned. */
  request: Buffer | null = null;
  /** The decoded form of `request`, or null if it has not been decoded yet. It is kept as long as `request`. */
  decodedRequest: unknown = null;
  /** The error code of a failure that is reported in the response body rather than in the gRPC status. */
  replyError: string | null = null;
  /** Message bytes in each direction, including prefixes. A message counts as sent once it is queued. */
  receivedBytes = 0;
  sentBytes = 0;
  /**
   * Called with each change of `sentBytes`. The change is negative if the client cancels the call before a long message
   * has been sent completely.
   */
  onBytesSent: ((bytes: number) => void) | null = null;
  /** How many times this call's work has yielded to other calls. */
  timesYieldedToOtherCalls = 0;
  /** The period for which a rate limit delayed the call, or null if none did. */
  rateLimitedPeriod: { readonly beganMs: number; endedMs: number | null } | null = null;
  /** The start and end of the handler's wait for other servers. */
  raftWaitBeganAtMs = 0;
  raftWaitEndedAtMs = 0;

  countSent(bytes: number): void {
    this.sentBytes += bytes;
    this.onBytesSent?.(bytes);
  }
}

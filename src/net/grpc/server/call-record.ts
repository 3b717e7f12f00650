/** What the stages that serve one call note for each other, and for the observer of its end. Times are 0 until they happen. */
export class CallRecord {
  /** The one request of a call that has no others, from its arrival until `ServerCall.onEnded` has returned. */
  request: Buffer | null = null;
  /** The request, once a stage has decoded it. It is kept as long as `request`. */
  decoded: unknown = null;
  /** The code of a failure that the reply reports, and not the status. */
  replyError: string | null = null;
  /** These two count messages with their prefixes. A message is sent when it is handed over, however slowly the client reads. */
  receivedBytes = 0;
  sentBytes = 0;
  /** Gets what `sentBytes` grows by. When a client gives up a long message, it gets the unsent rest as a negative number. */
  onAnswer: ((bytes: number) => void) | null = null;
  /** How often long work for this call has paused for other calls. */
  steps = 0;
  /** When a rate limit has held the call back; null: none has. */
  delay: { readonly beganMs: number; endedMs: number | null } | null = null;
  /** When the handler has waited for other servers. */
  waitBeganMs = 0;
  waitEndedMs = 0;

  countSent(bytes: number): void {
    this.sentBytes += bytes;
    this.onAnswer?.(bytes);
  }
}

/**
 * When a member delays a forwarded call because of a rate limit, it notifies the frontend. The frontend tracks these
 * calls here. It releases the memory that it has reserved for them, so that other calls can proceed.
 */
import { declarePendingWork } from "../base/process/pending-work.ts";
import { notifyClientOfRateLimitDelay, TOO_MANY_DELAYED_CALLS_HEADER } from "../api/limits/delay-notice.ts";
import type { ReplyFromFrontend } from "../routing/calls/frontend-reply.ts";
import type { ServerCall } from "../net/grpc/server/server-call.ts";
import { reasonOf } from "../net/wire/error-codes.ts";
import type { Metadata } from "../net/grpc/metadata.ts";

export type RateLimitedCall = Pick<ServerCall, "memory" | "sendHeaders">;

/** A rate-limited call is not retried if its client has less time left than this. */
const MIN_REMAINING_MS_FOR_RETRY = 1000;

export class DelayedCalls {
  readonly #maxCalls: number;
  readonly #maxBytes: number;
  /** The delayed calls, each with the size of its request. */
  readonly #requestBytesByCall = new Map<RateLimitedCall, number>();
  #totalRequestBytes = 0;

  /**
   * While a member's rate limit delays a call, the call still occupies one of the frontend's slots for in-flight calls.
   * `maxCalls` and `maxBytes` limit the number and total size of these calls. At either limit, the frontend asks
   * members to reject calls instead of delaying them.
   */
  constructor(maxCalls: number, maxBytes: number) {
    this.#maxCalls = maxCalls;
    this.#maxBytes = maxBytes;
    declarePendingWork("delayed calls", () => this.#requestBytesByCall.size);
    declarePendingWork("bytes of delayed calls", () => this.#totalRequestBytes);
  }

  /** Returns `metadata`, with `TOO_MANY_DELAYED_CALLS_HEADER` added if too many calls are waiting for rate limits. */
  withHeaderIfTooManyDelayed(metadata: Metadata): Metadata {
    const isCrowded =
      this.#requestBytesByCall.size >= this.#maxCalls || this.#totalRequestBytes >= this.#maxBytes;
    return isCrowded ? [...metadata, [TOO_MANY_DELAYED_CALLS_HEADER, "1"]] : metadata;
  }

  add(caller: RateLimitedCall, bytes: number): void {
    if (this.#requestBytesByCall.has(caller)) return;
    this.#requestBytesByCall.set(caller, bytes);
    this.#totalRequestBytes += bytes;

    // Releasing a call's reservation lets another call in, although the delayed request is still in memory. To bound
    // memory use, stop releasing at 1.5 times `#maxCalls` or `#maxBytes`. That many delayed calls pile up only if
    // members ignore TOO_MANY_DELAYED_CALLS_HEADER.
    if (
      this.#requestBytesByCall.size > 1.5 * this.#maxCalls ||
      this.#totalRequestBytes > 1.5 * this.#maxBytes
    )
      return;
    caller.memory.releaseHandlerMemory();
    notifyClientOfRateLimitDelay(caller);
  }

  /** Stops tracking a call, and returns whether it had been delayed. */
  remove(caller: RateLimitedCall): boolean {
    const bytes = this.#requestBytesByCall.size === 0 ? undefined : this.#requestBytesByCall.get(caller);
    if (bytes === undefined) return false;
    this.#totalRequestBytes -= bytes;
    return this.#requestBytesByCall.delete(caller);
  }
}

/**
 * Returns whether to resend a rate-limited call. The frontend sets a timeout for each attempt. The member delays the
 * call until that timeout is nearly over, and then rejects it. The client's deadline may be later, and leave time for
 * another attempt.
 */
export function shouldRetryRateLimited(
  { isOver, remainingMs }: Pick<ServerCall, "isOver" | "remainingMs">,
  { status }: ReplyFromFrontend,
): boolean {
  const isRefused = status !== undefined && reasonOf(status) === "overloaded";
  return isRefused && !isOver && (remainingMs ?? Infinity) > MIN_REMAINING_MS_FOR_RETRY;
}

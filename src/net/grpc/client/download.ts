import { MAX_TIMER_MS } from "../../../base/time.ts";
import type { Metadata } from "../metadata.ts";
import type { GrpcError } from "../status.ts";
import type { CallEnd, ClientCall, ResponseHandler } from "./client-call.ts";
import type { GrpcClient } from "./client.ts";

export interface DownloadOptions {
  readonly metadata: Metadata;
  /** How many bytes the server may send ahead of the reader. That is also the most that arrives in one round trip. */
  readonly windowBytes: number;
  /** Returns the error that `next` rejects with. */
  readonly toCallerError: (status: GrpcError, isUnprocessed: boolean) => Error;
}

/**
 * A call with one request and a long stream of responses. The window reopens with each message that is read, so the
 * server sends without a pause for as long as the reader keeps up.
 */
export class Download implements ResponseHandler, Disposable {
  readonly #call: ClientCall;
  readonly #options: DownloadOptions;
  readonly #unreadMessages: Buffer[] = [];
  #unreadBytes = 0;
  #end: CallEnd | null = null;
  #silentSinceMs = 0;
  #wakeReader = (): void => {};

  /** `request` must already have gRPC's length prefix. */
  constructor(client: GrpcClient, path: string, request: Buffer, options: DownloadOptions) {
    this.#options = options;
    this.#call = client.call(path, { timeoutMs: Infinity, metadata: options.metadata }, this);
    this.#call.send(request, true);
  }

  /** Resolves to the next message, or to null after the last one. The call fails if no byte arrives for `silenceMs`. */
  async next(silenceMs: number): Promise<Buffer | null> {
    this.#silentSinceMs = performance.now();
    while (this.#unreadMessages.length === 0 && this.#end === null) await this.#waitForServer(silenceMs);
    const message = this.#unreadMessages.shift();
    if (message !== undefined) {
      this.#unreadBytes -= message.length;
      this.#call.growWindowTo(this.#options.windowBytes - this.#unreadBytes);
      return message;
    }
    if (this.#end?.error) throw this.#options.toCallerError(this.#end.error, this.#end.isUnprocessed);
    return null;
  }

  async #waitForServer(silenceMs: number): Promise<void> {
    const leftMs = this.#silentSinceMs + silenceMs - performance.now();
    if (leftMs <= 0) return this.#call.timeOut();
    const woken = Promise.withResolvers<void>();
    this.#wakeReader = woken.resolve;
    const timer = setTimeout(woken.resolve, Math.min(Math.ceil(leftMs), MAX_TIMER_MS));
    await woken.promise;
    clearTimeout(timer);
  }

  /** Is called whenever a part of a message has arrived. */
  isReadyForMessage(): boolean {
    this.#silentSinceMs = performance.now();
    return true;
  }

  onMessage(message: Buffer): void {
    this.#unreadMessages.push(message);
    this.#unreadBytes += message.length;
    this.#wakeReader();
  }

  onCallEnded(end: CallEnd): void {
    this.#end = end;
    this.#wakeReader();
  }

  onDrained(): void {}

  [Symbol.dispose](): void {
    if (!this.#call.isOver) this.#call.cancel();
  }
}

import { GrpcError } from "../status.ts";
import type { CallHandler, GrpcMethodImplementation, ServerCall } from "./server-call.ts";

/** Buffers a call's messages until its handler is known. The flow-control window is not replenished meanwhile. */
export class DeferredCall implements CallHandler {
  readonly #call: ServerCall;
  readonly #onCancelled: () => void;
  readonly #messages: Buffer[] = [];
  #hasClientHalfClosed = false;
  /** The real method's handler, or null until `dispatchTo` is called. */
  #handler: CallHandler | null = null;

  /** `onCancelled` is called if the client gives up before `dispatchTo`. */
  constructor(call: ServerCall, onCancelled: () => void) {
    this.#call = call;
    this.#onCancelled = onCancelled;
  }

  get isUnary(): boolean {
    return this.#handler?.isUnary === true;
  }

  /** Serves the call with `method`, which may throw GrpcError. */
  dispatchTo(method: GrpcMethodImplementation): void {
    const call = this.#call;
    const messages = this.#messages.splice(0);
    if (call.isOver) return;
    for (const { length } of messages) call.chargeMemory(-length);
    try {
      this.#handler = method(call);
      for (const message of messages) if (!call.isOver) this.#handler.onMessage(message);
      if (this.#hasClientHalfClosed && !call.isOver) this.#handler.onClientHalfClosed();
    } catch (error) {
      if (!(error instanceof GrpcError)) throw error;
      call.fail(error);
      this.#handler?.onCancelled();
    }
  }

  onMessage(message: Buffer): void {
    if (this.#handler !== null) return this.#handler.onMessage(message);
    this.#messages.push(message);
    this.#call.chargeMemory(message.length);
  }

  onClientHalfClosed(): void {
    this.#hasClientHalfClosed = true;
    this.#handler?.onClientHalfClosed();
  }

  onCancelled(): void {
    if (this.#handler === null) this.#onCancelled();
    else this.#handler.onCancelled();
  }

  onDrained(): void {
    this.#handler?.onDrained();
  }
}

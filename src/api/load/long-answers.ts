/** Tells when the last piece of a long answer has left. Its values are read while it is sent, which is after its call has ended. */
import type { LongMessage, ServerCall } from "../../net/grpc/server/server-call.ts";

/** The calls whose long answer is being sent, each with its listener. */
const sending = new WeakMap<ServerCall, (() => void) | null>();

/** Returns the message that `call` must send in place of `message`. */
export function followed(call: ServerCall, message: LongMessage): LongMessage {
  sending.set(call, null);
  const release = (): void => {
    const listener = sending.get(call);
    sending.delete(call);
    message.release?.();
    listener?.();
  };
  return { ...message, release };
}

export function isSending(call: ServerCall): boolean {
  return sending.has(call);
}

/** Calls `listener` when the answer has left, or the client has given up. Only while `isSending`. */
export function whenSent(call: ServerCall, listener: () => void): void {
  sending.set(call, listener);
}

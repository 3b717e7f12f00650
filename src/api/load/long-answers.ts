/**
 * Reports when the last chunk of a long response has been sent. Its values are read during sending, after the handler
 * has ended the call.
 */
import type { ChunkedMessage, ServerCall } from "../../net/grpc/server/server-call.ts";

/** The calls whose long answer is being sent, each with its listener. */
const sendCompletionListeners = new WeakMap<ServerCall, (() => void) | null>();

/** Wraps `message` so that its completion is tracked. The call must send the returned message. */
export function trackSending(call: ServerCall, message: ChunkedMessage): ChunkedMessage {
  sendCompletionListeners.set(call, null);
  const release = (): void => {
    const listener = sendCompletionListeners.get(call);
    sendCompletionListeners.delete(call);
    message.release?.();
    listener?.();
  };
  return { ...message, release };
}

export function isSending(call: ServerCall): boolean {
  return sendCompletionListeners.has(call);
}

/** Calls `listener` when the response has been sent or the client has cancelled. Valid only while `isSending` is true. */
export function whenSent(call: ServerCall, listener: () => void): void {
  sendCompletionListeners.set(call, listener);
}

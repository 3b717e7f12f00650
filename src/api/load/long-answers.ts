/**
 * Reports when the last chunk of a large response has been sent, so that the call's full duration can be measured. Much
 * of the work happens after the handler has returned, because the values are read from the store during sending.
 */
import type { ChunkedMessage, ServerCall } from "../../net/grpc/server/server-call.ts";

/** Maps each call that is still sending a large response to its `setResponseSentListener` listener, or to null if it has none yet. */
const sendCompletionListeners = new WeakMap<ServerCall, (() => void) | null>();

/** Wraps `message` so that its completion is tracked. The call must send the returned message. */
export function trackSendCompletion(call: ServerCall, message: ChunkedMessage): ChunkedMessage {
  sendCompletionListeners.set(call, null);
  const release = (): void => {
    const listener = sendCompletionListeners.get(call);
    sendCompletionListeners.delete(call);
    message.release?.();
    listener?.();
  };
  return { ...message, release };
}

export function isSendingLargeResponse(call: ServerCall): boolean {
  return sendCompletionListeners.has(call);
}

/** Calls `listener` when the response has been sent or the client has cancelled. Valid only while `isSendingLargeResponse` is true. */
export function setResponseSentListener(call: ServerCall, listener: () => void): void {
  sendCompletionListeners.set(call, listener);
}

/**
 * Decides whether a call may join its queue again after another call with the same lease has removed its key. The client
 * may have made that other call because it gave up on this connection. This call would then take the lock for nobody.
 */
import type { ServerCall } from "../../../net/grpc/server/server-call.ts";
import { STATUS, type GrpcError } from "../../../net/grpc/status.ts";
import { grpcErrorWithReason } from "../../../net/wire/etcd-errors.ts";

/** HTTP/1 has no PING. A JSON request is proof of a living client only while it is this young. */
const JSON_REQUEST_IS_FRESH_MS = 1000;

/** Ends a call whose client this process cannot reach with a PING. A frontend asks its own client, and repeats the call. */
export const KEY_REMOVED_ERROR: GrpcError = grpcErrorWithReason(
  "lockKeyRemoved",
  STATUS.unavailable,
  "etcdserver: the key of this waiting call was removed, but its lease lives: call again",
);

/** A call that waits in a queue. */
export interface WaitingCall {
  readonly call: ServerCall;
  /** Aborted when the call will not be answered with the lock. The reason is the GrpcError that its client gets. */
  readonly signal: AbortSignal;
  /** Returns the time since the request arrived. */
  readonly ageMs: () => number;
}

/**
 * Resolves when the client has answered a PING, or when `signal` is aborted. A cancellation that the client has sent
 * earlier has then arrived, too. Rejects with KEY_REMOVED_ERROR if the client cannot be asked.
 */
export async function waitForSignOfLife({ call, signal, ageMs }: WaitingCall): Promise<void> {
  if (signal.aborted) return;
  if (call.connection.isInProcess === true && ageMs() > JSON_REQUEST_IS_FRESH_MS) throw KEY_REMOVED_ERROR;
  const { promise, resolve } = Promise.withResolvers<unknown>();
  signal.addEventListener("abort", resolve);
  call.pingClient(() => resolve(null));
  await promise;
  signal.removeEventListener("abort", resolve);
}

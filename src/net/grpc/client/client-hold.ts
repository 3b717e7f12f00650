/** An idle connection to a server, which is kept open only to detect when the server's process exits. */
import { Http2Connection } from "../http2/connection.ts";
import { MemoryBudget } from "../http2/memory-budget.ts";
import { isConnectionRefusedError } from "../socket-problem.ts";
import type { ByteStream } from "../tcp-socket.ts";

/**
 * Why an idle connection ended, or why it could not be opened.
 * - "closed": it ended after the server had responded.
 * - "refused": nothing listens on the port, or the connection closed before any response. A proxy closes connections
 *   without a response when its backend is down.
 * - "failed": any other reason, such as a timeout or a bad certificate.
 */
export type IdleConnectionEndReason = "closed" | "refused" | "failed";

const HANDSHAKE_TIMEOUT_MS = 4000;
/** PINGs at this interval keep proxies and NAT from dropping the connection. */
const KEEPALIVE_INTERVAL_MS = 10_000;
const STREAM_WINDOW_BYTES = 65_535;

/**
 * Keeps an HTTP/2 connection open on `socket`, and calls `onEnd` once when it ends. Returns a function that closes the
 * connection without calling `onEnd`.
 */
export function monitorIdleConnection(
  socket: ByteStream,
  onEnd: (end: IdleConnectionEndReason) => void,
): () => void {
  let end: IdleConnectionEndReason | null = null;
  let isCancelled = false;
  // `onClose` below reads `end`, so these listeners must run first. Add them before creating the Http2Connection.
  socket.on("error", (error: Error) => (end ??= isConnectionRefusedError(error) ? "refused" : "failed"));
  for (const event of ["end", "close"]) socket.on(event, () => (end ??= "refused"));
  const connection = new Http2Connection(socket, {
    role: "client",
    memory: new MemoryBudget(Infinity),
    streamWindowBytes: STREAM_WINDOW_BYTES,
    maxStreams: 0,
    handshakeTimeoutMs: HANDSHAKE_TIMEOUT_MS,
    keepaliveIntervalMs: KEEPALIVE_INTERVAL_MS,
    onReady: () => (end = "closed"),
    onClose: () => {
      if (!isCancelled) onEnd(end ?? "failed");
    },
  });
  return () => {
    isCancelled = true;
    connection.close("the connection is not needed any more");
  };
}

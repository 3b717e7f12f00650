/**
 * Limits what Linux holds for a connection. It would let each buffer of a socket grow to several megabytes, and cgroup v2
 * counts them against the memory limit. With these limits, the bytes wait at the client, or where the budget counts them.
 */
import { loadLibc } from "../../../base/process/libc.ts";
import { DEFAULT_BUDGET_BYTES, type MemoryBudget } from "../http2/memory-budget.ts";
import type { ByteStream } from "../tcp-socket.ts";

type SocketOption = readonly [level: number, name: number];
type KernelSocket = Pick<ByteStream, "descriptor">;

/** Limits the bytes that wait to be sent. Those on their way do not count, so a distant client is not slowed down. */
const TCP_NOTSENT_LOWAT: SocketOption = [6, 25];

/** Says which buffers keep their size. It exists from Linux 5.14 on. */
const SO_BUF_LOCK: SocketOption = [1, 72];
const LOCKED_BUFFERS = { none: 0, receive: 2 };

const SO_RCVLOWAT: SocketOption = [1, 18];

const SO_RCVBUF: SocketOption = [1, 8];
const TCP_WINDOW_CLAMP: SocketOption = [6, 10];
const MAX_TCP_WINDOW_BYTES = 2 ** 30;

/** The receive buffer of a new connection within a small budget. */
export const SMALL_RECEIVE_BUFFER_BYTES = 32 * 1024;
/** Linux's default. About half of a buffer is for its bookkeeping. */
export const USUAL_RECEIVE_BUFFER_BYTES = 128 * 1024;

export function hasFixedReceiveBuffers(budget: MemoryBudget): boolean {
  return budget.maxBytes < DEFAULT_BUDGET_BYTES;
}

/**
 * Makes the connections of a listening socket begin with a small receive buffer. HTTP/1 has no flow control, so each
 * client with a large request fills its buffer, even before its connection is accepted, and after it was refused.
 */
export function beginWithSmallReceiveBuffers(listener: KernelSocket, budget: MemoryBudget): void {
  // Without SO_BUF_LOCK, the buffers could never grow again.
  if (!hasFixedReceiveBuffers(budget) || !set(listener, SO_BUF_LOCK, LOCKED_BUFFERS.none)) return;
  // Linux doubles the value.
  set(listener, SO_RCVBUF, SMALL_RECEIVE_BUFFER_BYTES / 2);
  // The handshake would otherwise choose a window scale that limits the connection to 64 KiB for good.
  set(listener, SO_BUF_LOCK, LOCKED_BUFFERS.none);
  set(listener, TCP_WINDOW_CLAMP, MAX_TCP_WINDOW_BYTES);
}

/**
 * Call this before the first read, which enlarges the receive buffer. Shrinking it afterwards would drop packets that
 * TCP's window has already allowed. A fixed buffer slows down distant clients, so only a small budget has it.
 */
export function limitSocketBuffers(socket: ByteStream, budget: MemoryBudget): void {
  set(socket, TCP_NOTSENT_LOWAT, budget.maxUnsentBytesPerSocket);
  if (hasFixedReceiveBuffers(budget)) fixReceiveBuffer(socket);
}

export function fixReceiveBuffer(socket: ByteStream): void {
  set(socket, SO_BUF_LOCK, LOCKED_BUFFERS.receive);
}

/**
 * Gives the receive buffer at least its usual size, and lets it grow. Call this if something else limits what arrives:
 * HTTP/2's flow control, or the memory reserved for a body.
 */
export function letReceiveBufferGrow(socket: ByteStream): void {
  set(socket, SO_BUF_LOCK, LOCKED_BUFFERS.none);
  growReceiveBufferTo(socket, USUAL_RECEIVE_BUFFER_BYTES / 2);
}

/**
 * Enlarges the receive buffer of an HTTP/2 connection at once, within the system's limit. Linux would do that only over
 * several round trips, and the sender's congestion control can take the wait for the capacity of the link.
 */
export function growReceiveBufferTo(socket: ByteStream, bytes: number): void {
  // The buffer grows to hold the low-water mark, and stays so. SO_RCVBUF has a much lower limit, and ends all growth.
  set(socket, SO_RCVLOWAT, bytes);
  set(socket, SO_RCVLOWAT, 1);
}

/**
 * Returns whether the option was set. A socket works without it. The call fails if the socket is closed, or is a Unix
 * socket, whose buffers do not grow.
 */
function set({ descriptor }: KernelSocket, option: SocketOption, value: number): boolean {
  if (descriptor === undefined) return false;
  // The JIT build cannot call C without executable memory. Only the aot build promises to stay within its limit.
  return loadLibc("socketOptions")?.setsockopt(descriptor, ...option, Int32Array.of(value), 4) === 0;
}

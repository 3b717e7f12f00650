/**
 * Limits what Linux holds for a connection. It would let each buffer of a socket grow to several megabytes, and cgroup v2
 * counts them against the memory limit. With these limits, the bytes wait at the client, or where the budget counts them.
 */
import { dlopen } from "bun:ffi";
import { DEFAULT_BUDGET_BYTES, type MemoryBudget } from "../http2/memory-budget.ts";
import type { ByteStream } from "../tcp-socket.ts";

type SocketOption = readonly [level: number, name: number];
type SetOption = (descriptor: number, option: SocketOption, value: number) => void;

/** Limits the bytes that wait to be sent. Those on their way do not count, so a distant client is not slowed down. */
const TCP_NOTSENT_LOWAT: SocketOption = [6, 25];

/** Says which buffers keep their size. It exists from Linux 5.14 on. */
const SO_BUF_LOCK: SocketOption = [1, 72];
const LOCKED_BUFFERS = { none: 0, receive: 2 };

const SO_RCVLOWAT: SocketOption = [1, 18];

let setOption: SetOption | null = null;

/**
 * Call this before the first read, which enlarges the receive buffer. Shrinking it afterwards would drop packets that
 * TCP's window has already allowed. A fixed buffer slows down distant clients, so only a small budget has it.
 */
export function limitSocketBuffers(socket: ByteStream, budget: MemoryBudget): void {
  set(socket, TCP_NOTSENT_LOWAT, budget.maxUnsentBytesPerSocket);
  if (budget.maxBytes < DEFAULT_BUDGET_BYTES) set(socket, SO_BUF_LOCK, LOCKED_BUFFERS.receive);
}

/** Call this if something else limits what arrives: HTTP/2's flow control, or the memory reserved for a body. */
export function letReceiveBufferGrow(socket: ByteStream): void {
  set(socket, SO_BUF_LOCK, LOCKED_BUFFERS.none);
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

function set({ descriptor }: ByteStream, option: SocketOption, value: number): void {
  if (descriptor === undefined || process.platform !== "linux") return;
  setOption ??= loadSetOption();
  setOption(descriptor, option, value);
}

function loadSetOption(): SetOption {
  try {
    // musl answers to this name too.
    const { setsockopt } = dlopen("libc.so.6", {
      setsockopt: { args: ["i32", "i32", "i32", "ptr", "u32"], returns: "i32" },
    }).symbols;
    // A socket works without the option. The call fails if the socket is closed, or is a Unix socket, whose buffers do not grow.
    return (descriptor, option, value) => void setsockopt(descriptor, ...option, Int32Array.of(value), 4);
  } catch {
    // The JIT build cannot call C without executable memory. Only the aot build promises to stay within its limit.
    return () => {};
  }
}

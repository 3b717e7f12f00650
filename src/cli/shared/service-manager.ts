/** Tells systemd how far the start of a service of Type=notify is. Bun has no datagram sockets of this kind, so this calls the C library. */
import { dlopen } from "bun:ffi";
import { RaftKvError } from "../../base/errors.ts";

/** As on Linux. */
const AF_UNIX = 1;
const SOCK_DGRAM = 2;
const MSG_DONTWAIT = 0x40;
const MAX_PATH_BYTES = 108;

/** The queue of the socket can be full while a machine boots. */
const MAX_ATTEMPTS = 50;
const PAUSE_MS = 100;

const EXTEND_INTERVAL_MS = 5000;
/** systemd's default of TimeoutStartSec. A longer setting stays in effect. */
const EXTENSION = "EXTEND_TIMEOUT_USEC=90000000";

/** Returns the socket of the service manager, if any. Processes that this one starts must not speak for it, so they do not get it. */
export function takeNotifySocket(): string | null {
  const socket = process.env["NOTIFY_SOCKET"] || null;
  delete process.env["NOTIFY_SOCKET"];
  return process.platform === "linux" ? socket : null;
}

/** `socket` is a path, or "@" and an abstract name. Rejects if the message cannot be sent. */
export function notifyReady(socket: string): Promise<void> {
  return notify(socket, "READY=1");
}

/**
 * Postpones the unit's start timeout until the result is disposed of. A conversion, restore or recovery of much data takes
 * longer than the 90 s of etcd's units, and would be stopped and begun again for ever.
 */
export function extendStartTimeout(
  socket: string | null,
  intervalMs: number = EXTEND_INTERVAL_MS,
): Disposable | null {
  if (socket === null) return null;
  // `notifyReady` reports a socket that does not work.
  const timer = setInterval(() => void notify(socket, EXTENSION).catch(() => {}), intervalMs);
  return { [Symbol.dispose]: () => clearInterval(timer) };
}

async function notify(socket: string, text: string): Promise<void> {
  const path = Buffer.from(socket.replace(/^@/, "\0"));
  if (path.length > MAX_PATH_BYTES)
    throw new RaftKvError("invalidArgument", "the path of the socket is too long");
  // Both supported architectures are little-endian. An abstract name ends with the address, not with a zero.
  const address = Buffer.concat([Buffer.from([AF_UNIX, 0]), path]);
  const message = Buffer.from(text);
  // The loader of musl answers to this name, too.
  const { symbols: libc } = dlopen("libc.so.6", {
    socket: { args: ["i32", "i32", "i32"], returns: "i32" },
    sendto: { args: ["i32", "ptr", "u64", "i32", "ptr", "u32"], returns: "i64" },
    close: { args: ["i32"], returns: "i32" },
  });
  for (let attempts = 0; attempts < MAX_ATTEMPTS; attempts++) {
    const descriptor = libc.socket(AF_UNIX, SOCK_DGRAM, 0);
    const sent = libc.sendto(descriptor, message, message.length, MSG_DONTWAIT, address, address.length);
    libc.close(descriptor);
    if (Number(sent) === message.length) return;
    await Bun.sleep(PAUSE_MS);
  }
  throw new RaftKvError("io", "the socket does not exist, is forbidden, or takes no messages");
}

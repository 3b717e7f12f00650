/** Tells systemd how far the start of a service of Type=notify is. Bun has no datagram sockets of this kind, so this calls the C library. */
import { dlopen } from "bun:ffi";
import { RaftKvError } from "../../base/errors.ts";
import { onLongWork } from "../../base/long-work.ts";
import { senderWithoutJit, type Send } from "./notify-without-jit.ts";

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

/** Returns whether this process may not create executable memory, so that JavaScript is only interpreted. */
export function lacksJit(): boolean {
  if (process.platform !== "linux") return false;
  try {
    loadLibc();
    return false;
  } catch (error) {
    return String(error).includes("JIT");
  }
}

/**
 * Returns how to send to the service manager, if there is one. Processes that this one starts must not speak for it, so they do not
 * get its socket. Without a JIT, this may start the program again.
 */
export function takeNotifySocket(): Send | null {
  const socket = process.env["NOTIFY_SOCKET"] || null;
  delete process.env["NOTIFY_SOCKET"];
  if (socket === null || process.platform !== "linux") return null;
  return lacksJit() ? senderWithoutJit(socket) : senderTo(socket);
}

/** Rejects if the message cannot be sent. */
export function notifyReady(send: Send): Promise<void> {
  return notify(send, "READY=1");
}

/**
 * Postpones the unit's start timeout until the result is disposed of. A conversion, restore or recovery of much data takes
 * longer than the 90 s of etcd's units, and would be stopped and begun again for ever.
 */
export function extendStartTimeout(
  send: Send | null,
  intervalMs: number = EXTEND_INTERVAL_MS,
): Disposable | null {
  if (send === null) return null;
  let dueAtMs = performance.now() + intervalMs;
  const extend = (): void => {
    dueAtMs = performance.now() + intervalMs;
    // The first attempt is made before this returns. `notifyReady` reports a socket that does not work.
    notify(send, EXTENSION).catch(() => {});
  };
  const timer = setInterval(extend, intervalMs);
  const listening = onLongWork(() => {
    if (performance.now() >= dueAtMs) extend();
  });
  return {
    [Symbol.dispose]() {
      clearInterval(timer);
      listening[Symbol.dispose]();
    },
  };
}

/** `socket` is a path, or "@" and an abstract name. */
export function senderTo(socket: string): Send {
  const path = Buffer.from(socket.replace(/^@/, "\0"));
  // Both supported architectures are little-endian. An abstract name ends with the address, not with a zero.
  const address = Buffer.concat([Buffer.from([AF_UNIX, 0]), path]);
  return (text) => {
    if (path.length > MAX_PATH_BYTES)
      throw new RaftKvError("invalidArgument", "the path of the socket is too long");
    const [libc, message] = [loadLibc(), Buffer.from(text)];
    const descriptor = libc.socket(AF_UNIX, SOCK_DGRAM, 0);
    const sent = libc.sendto(descriptor, message, message.length, MSG_DONTWAIT, address, address.length);
    libc.close(descriptor);
    return Number(sent) === message.length;
  };
}

function loadLibc() {
  // The loader of musl answers to this name, too.
  return dlopen("libc.so.6", {
    socket: { args: ["i32", "i32", "i32"], returns: "i32" },
    sendto: { args: ["i32", "ptr", "u64", "i32", "ptr", "u32"], returns: "i64" },
    close: { args: ["i32"], returns: "i32" },
  }).symbols;
}

async function notify(send: Send, text: string): Promise<void> {
  for (let attempts = 0; attempts < MAX_ATTEMPTS; attempts++) {
    if (send(text)) return;
    await Bun.sleep(PAUSE_MS);
  }
  throw new RaftKvError("io", "the socket does not exist, is forbidden, or takes no messages");
}

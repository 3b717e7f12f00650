/** Tells systemd that a service of Type=notify is ready. Bun has no datagram sockets of this kind, so this calls the C library. */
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

/** Returns the socket of the service manager, if any. Processes that this one starts must not speak for it, so they do not get it. */
export function takeNotifySocket(): string | null {
  const socket = process.env["NOTIFY_SOCKET"] || null;
  delete process.env["NOTIFY_SOCKET"];
  return process.platform === "linux" ? socket : null;
}

/** `socket` is a path, or "@" and an abstract name. Rejects if the message cannot be sent. */
export async function notifyReady(socket: string): Promise<void> {
  const path = Buffer.from(socket.replace(/^@/, "\0"));
  if (path.length > MAX_PATH_BYTES)
    throw new RaftKvError("invalidArgument", "the path of the socket is too long");
  // Both supported architectures are little-endian. An abstract name ends with the address, not with a zero.
  const address = Buffer.concat([Buffer.from([AF_UNIX, 0]), path]);
  const message = Buffer.from("READY=1");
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

/** Reports startup progress to systemd (Type=notify). It calls the C library, because Bun has no Unix datagram sockets. */
import { RaftKvError } from "../../base/errors.ts";
import { onBlockingWorkProgress } from "../../base/long-work.ts";
import { lacksJit, loadLibc } from "../../base/process/libc.ts";
import { UsageError } from "./result.ts";

/** Sends one notification to systemd, and returns whether the send succeeded. */
type SendSystemdNotification = (text: string) => boolean;

/** Linux's socket constants. */
const AF_UNIX = 1;
const SOCK_DGRAM = 2;
const MSG_DONTWAIT = 0x40;
const MAX_SOCKET_PATH_BYTES = 108;

/** Sends are retried, because the socket's queue can be full while a machine boots. */
const MAX_SD_NOTIFY_ATTEMPTS = 50;
const RETRY_DELAY_MS = 100;

const EXTEND_SYSTEMD_TIMEOUT_EVERY_MS = 5000;
/**
 * Asks systemd to give the service another 90 s to start. 90 s is the default TimeoutStartSec. The message never
 * shortens a longer configured timeout.
 */
const EXTEND_TIMEOUT_MESSAGE = "EXTEND_TIMEOUT_USEC=90000000";

/**
 * Returns a function that sends messages to systemd's NOTIFY_SOCKET, or null if that variable is not set or the
 * platform is not Linux. Unsets the variable, so that child processes cannot notify systemd.
 *
 * Throws UsageError if the C library cannot be called, because systemd would wait for READY=1 for ever.
 */
export function takeSystemdNotifierFromEnv(): SendSystemdNotification | null {
  const socket = process.env["NOTIFY_SOCKET"] || null;
  delete process.env["NOTIFY_SOCKET"];
  if (socket === null || process.platform !== "linux") return null;
  if (lacksJit()) {
    throw new UsageError(
      "cannot notify systemd, because the JIT build needs executable memory: remove MemoryDenyWriteExecute=yes from the unit, or use the aot build",
    );
  }
  return unixDatagramSender(socket);
}

/** Tells systemd that the service is ready. Rejects if the message cannot be sent. */
export function notifyReady(send: SendSystemdNotification): Promise<void> {
  return notify(send, "READY=1");
}

/**
 * Keeps extending systemd's start timeout until the result is disposed of. Converting, restoring or recovering a large
 * store can exceed the 90 s that etcd's unit files allow, and systemd would then kill and restart the member forever.
 */
export function extendStartTimeout(
  send: SendSystemdNotification | null,
  intervalMs: number = EXTEND_SYSTEMD_TIMEOUT_EVERY_MS,
): Disposable | null {
  if (send === null) return null;
  let dueAtMs = performance.now() + intervalMs;
  const extend = (): void => {
    dueAtMs = performance.now() + intervalMs;
    // `notify` makes its first attempt synchronously, so this works even while the event loop is blocked. Errors are
    // ignored, because `notifyReady` later reports a broken socket.
    notify(send, EXTEND_TIMEOUT_MESSAGE).catch(() => {});
  };
  const timer = setInterval(extend, intervalMs);
  const listening = onBlockingWorkProgress(() => {
    if (performance.now() >= dueAtMs) extend();
  });
  return {
    [Symbol.dispose]() {
      clearInterval(timer);
      listening[Symbol.dispose]();
    },
  };
}

/** Returns a function that sends datagrams to a Unix socket. `socket` is a path, or "@" followed by an abstract name. */
export function unixDatagramSender(socket: string): SendSystemdNotification {
  const path = Buffer.from(socket.replace(/^@/, "\0"));
  // Build a sockaddr_un. Both supported architectures are little-endian. No zero byte is appended, because it would
  // become part of an abstract socket name.
  const address = Buffer.concat([Buffer.from([AF_UNIX, 0]), path]);
  return (text) => {
    if (path.length > MAX_SOCKET_PATH_BYTES)
      throw new RaftKvError("invalidArgument", "the path of the socket is too long");
    const [libc, message] = [loadLibc("process"), Buffer.from(text)];
    if (libc === null) throw new RaftKvError("io", "the C library cannot be loaded");
    const descriptor = libc.socket(AF_UNIX, SOCK_DGRAM, 0);
    const sent = libc.sendto(descriptor, message, message.length, MSG_DONTWAIT, address, address.length);
    libc.close(descriptor);
    return Number(sent) === message.length;
  };
}

async function notify(send: SendSystemdNotification, text: string): Promise<void> {
  for (let attempts = 0; attempts < MAX_SD_NOTIFY_ATTEMPTS; attempts++) {
    if (send(text)) return;
    await Bun.sleep(RETRY_DELAY_MS);
  }
  throw new RaftKvError("io", "the socket does not exist, is forbidden, or takes no messages");
}

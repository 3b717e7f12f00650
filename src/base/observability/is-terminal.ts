import { isatty } from "node:tty";

/**
 * Use this instead of `isTTY`. Reading process.stdout or process.stderr makes a pipe non-blocking, also for other programs that write
 * to it. They then fail with EAGAIN when it is full.
 */
export function isTerminal(stream: "stdout" | "stderr"): boolean {
  return isatty(stream === "stdout" ? 1 : 2);
}

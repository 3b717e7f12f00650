import { isatty } from "node:tty";

/**
 * Returns whether the stream is a terminal. Use this instead of `process.stdout.isTTY`: merely accessing
 * `process.stdout` or `process.stderr` makes a pipe non-blocking. Other programs that share the pipe then get EAGAIN
 * when it is full.
 */
export function isTerminal(stream: "stdout" | "stderr"): boolean {
  return isatty(stream === "stdout" ? 1 : 2);
}

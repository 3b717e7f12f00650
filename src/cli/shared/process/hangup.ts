import { existsSync, readFileSync } from "node:fs";
import { constants } from "node:os";

/** Returns whether SIGHUP is ignored, as under nohup. Installing a handler would undo that. */
export function isHangupIgnored(): boolean {
  if (!existsSync("/proc/self/status")) return false;
  const mask = /^SigIgn:\s*(\w+)$/m.exec(readFileSync("/proc/self/status", "utf8"))?.[1] ?? "0";
  return ((BigInt(`0x${mask}`) >> BigInt(constants.signals.SIGHUP - 1)) & 1n) === 1n;
}

/** Notes how long a limit has delayed a call. Calls that were not delayed cost nothing. */
import type { ServerCall } from "../../net/grpc/server/server-call.ts";

const delays = new WeakMap<ServerCall, { readonly beganMs: number; endedMs: number | null }>();

export function beginDelay(call: ServerCall, nowMs: number): void {
  delays.set(call, { beganMs: nowMs, endedMs: null });
}

export function endDelay(call: ServerCall, nowMs: number): void {
  const delay = delays.get(call);
  if (delay !== undefined) delay.endedMs = nowMs;
}

/** A call that was refused or given up has waited until `nowMs`. */
export function delayMsOf(call: ServerCall, nowMs: number): number {
  const delay = delays.get(call);
  return delay === undefined ? 0 : (delay.endedMs ?? nowMs) - delay.beganMs;
}

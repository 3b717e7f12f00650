/** The clock, timers and random numbers of a real server. Everything else in server/ takes them from here. */
import { randomBytes, randomUUID } from "node:crypto";
import type { Clock } from "../engine/node/clock.ts";
import { flushConnections } from "../net/grpc/http2/outbox.ts";

/** About 25 days. The event loop runs a timer with a longer delay at once. */
const MAX_DELAY_MS = 2 ** 31 - 1;

export const systemClock: Clock = {
  nowMs: () => performance.now(),
  setTimer(delayMs, action) {
    // The event loop ignores fractions of a millisecond. Without rounding up, a tick's timer would fire a little early, and
    // be set and fire again.
    const timer = setTimeout(action, Math.min(Math.max(0, Math.ceil(delayMs)), MAX_DELAY_MS));
    return { cancel: () => clearTimeout(timer) };
  },
  defer(action) {
    setImmediate(action);
    // What the action and its promises have sent would otherwise wait until all sockets have been read again.
    setImmediate(flushConnections);
  },
};

/** Returns a random integer from `min` to `max`, both included. */
export function randomInt(min: number, max: number): number {
  return min + Math.floor(Math.random() * (max - min + 1));
}

export function randomId(): string {
  return randomUUID();
}

/** Returns a text that nobody can guess. */
export function newSecret(): string {
  return randomBytes(32).toString("base64url");
}

/** Returns the time of day in milliseconds. It can go back. */
export function timeOfDay(): number {
  return Date.now();
}

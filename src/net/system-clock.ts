import type { Clock } from "../base/clock.ts";
import { MAX_TIMER_MS } from "../base/time.ts";
import { scheduleFlushOfAllConnections } from "./grpc/http2/flush-queue.ts";

export const systemClock: Clock = {
  nowMs: () => performance.now(),
  setTimer(delayMs, action) {
    // Round up, because the event loop drops fractions of a millisecond. Otherwise the timer for a Raft tick would fire
    // just before the tick is due, and would have to be set a second time.
    const timer = setTimeout(action, Math.min(Math.max(0, Math.ceil(delayMs)), MAX_TIMER_MS));
    return { cancel: () => clearTimeout(timer) };
  },
  defer(action) {
    setImmediate(action);
    // Flush the connections right after the action. Otherwise its messages would stay buffered until the event loop has
    // read all sockets again.
    scheduleFlushOfAllConnections();
  },
};

import type { JournalEventKindOverride, Logger } from "./logger.ts";

const MIN_LOG_INTERVAL_MS = 1000;

/**
 * Returns a function that logs a warning about a connection, at most once a second. Without the limit, any program on
 * the network could flood the log.
 */
export function throttledConnectionLogger(
  log: Logger,
  message: string,
  event?: JournalEventKindOverride,
): (address: string, reason: string) => void {
  let nextAtMs = 0;
  return (address, reason) => {
    const nowMs = performance.now();
    if (nowMs < nextAtMs) return;
    nextAtMs = nowMs + MIN_LOG_INTERVAL_MS;
    log.warn(message, { address, reason }, event);
  };
}

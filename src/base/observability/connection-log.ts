import type { JournalEventKindOverride, Logger } from "./logger.ts";

const MIN_LOG_INTERVAL_MS = 1000;

/** A reason counts as new again after this time. */
const REASON_MEMORY_MS = 60_000;
const MAX_REMEMBERED_REASONS = 100;
/** Reasons are similar if they differ only in certificates' names and in numbers, which a client can vary at will. */
const MAX_SIMILAR_REASONS = 10;
const VARIABLE_PARTS = /certificate of (?:"(?:\\.|[^"\\])*"|[^ )]+)|\w*\d\w*/g;

/**
 * Returns a function that logs a warning about a connection, at most once a second. Without the limit, any program on
 * the network could flood the log. A bounded number of new reasons is exempt, so that a client that is refused all the
 * time does not hide the refusal of another.
 */
export function throttledConnectionLogger(
  log: Pick<Logger, "warn">,
  message: string,
  event?: JournalEventKindOverride,
): (address: string, reason: string) => void {
  let nextAtMs = 0;
  let forgetAtMs = 0;
  /** Each remembered reason, and its text without the variable parts. */
  const patternByReason = new Map<string, string>();
  const rememberIfNew = (reason: string): boolean => {
    if (patternByReason.has(reason) || patternByReason.size === MAX_REMEMBERED_REASONS) return false;
    const pattern = reason.replaceAll(VARIABLE_PARTS, "");
    if ([...patternByReason.values()].filter((each) => each === pattern).length === MAX_SIMILAR_REASONS)
      return false;
    patternByReason.set(reason, pattern);
    return true;
  };
  return (address, reason) => {
    const nowMs = performance.now();
    if (nowMs >= forgetAtMs) {
      patternByReason.clear();
      forgetAtMs = nowMs + REASON_MEMORY_MS;
    }
    if (!rememberIfNew(reason) && nowMs < nextAtMs) return;
    nextAtMs = nowMs + MIN_LOG_INTERVAL_MS;
    log.warn(message, { address, reason }, event);
  };
}

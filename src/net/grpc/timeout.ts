/** The header `grpc-timeout`: at most 8 digits and a unit, as in "100m" for 100 ms. */
import { MAX_TIMER_MS } from "../../base/time.ts";

export const TIMEOUT_UNIT_MS: Readonly<Record<string, number>> = {
  H: 3_600_000,
  M: 60_000,
  S: 1000,
  m: 1,
  u: 1e-3,
  n: 1e-6,
};

/** Parses a grpc-timeout header to milliseconds, capped at `MAX_TIMER_MS`. Returns null if the text is malformed. */
export function parseGrpcTimeoutToMs(text: string): number | null {
  const digits = text.length - 1;
  const unitMs = TIMEOUT_UNIT_MS[text.charAt(digits)];
  if (unitMs === undefined || digits < 1 || digits > 8) return null;
  let value = 0;
  // Parse the digits by hand. Most calls carry this header, and a regular expression is several times slower.
  for (let at = 0; at < digits; at++) {
    const digit = text.charCodeAt(at) - 0x30;
    if (digit < 0 || digit > 9) return null;
    value = 10 * value + digit;
  }
  return Math.min(value * unitMs, MAX_TIMER_MS);
}

/** Formats `ms` as a value of the grpc-timeout header, rounded up to at least 1 ms. */
export function formatTimeout(ms: number): string {
  const wholeMs = Math.max(1, Math.ceil(ms));
  return wholeMs < 1e8 ? `${wholeMs}m` : `${Math.min(99_999_999, Math.ceil(ms / 1000))}S`;
}

/** Exponential backoff: the delay doubles with each failure, up to a limit. The caller counts the failures, and waits on its own clock. */
export interface Backoff {
  readonly firstMs: number;
  readonly maxMs?: number;
}

/** Returns the delay after `failures` consecutive failures, or 0 if there were none. */
export function backoffMs({ firstMs, maxMs = Infinity }: Backoff, failures: number): number {
  return failures === 0 ? 0 : Math.min(maxMs, firstMs * 2 ** (failures - 1));
}

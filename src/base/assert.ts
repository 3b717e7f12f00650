/** Signals a bug in this program. It is never recovered from, and ends the process. */
export class AssertionError extends Error {
  override readonly name = "AssertionError";
}

/**
 * Checks an internal invariant. Do not use it to validate external input.
 *
 * The caller builds `message` even if the check passes. To avoid that cost, hot paths throw AssertionError directly.
 */
export function assert(condition: boolean, message: string): asserts condition {
  if (!condition) throw new AssertionError(message);
}

/** Ends a `switch` over a closed union: a new member of the union becomes a type error here. */
export function unreachable(value: never): never {
  throw new AssertionError(`unreachable: ${JSON.stringify(value)}`);
}

/** Asserts that `value` is neither null nor undefined, and returns it. */
export function requireDefined<T>(value: T, message: string): NonNullable<T> {
  assert(value !== undefined && value !== null, message);
  return value;
}

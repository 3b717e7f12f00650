/** A bug in this program. Nothing catches it to continue: it ends the process. */
export class AssertionError extends Error {
  override readonly name = "AssertionError";
}

/** Checks an invariant, never external input. Hot paths throw AssertionError directly, to avoid building the message. */
export function assert(condition: boolean, message: string): asserts condition {
  if (!condition) throw new AssertionError(message);
}

/** Ends a `switch` over a closed union: a new member of the union becomes a type error here. */
export function unreachable(value: never): never {
  throw new AssertionError(`unreachable: ${JSON.stringify(value)}`);
}

/** Returns the value, whose absence would be a bug. */
export function defined<T>(value: T, message: string): NonNullable<T> {
  assert(value !== undefined && value !== null, message);
  return value;
}

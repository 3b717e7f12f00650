/** Validates values received from clients and peers. */
import { RaftKvError } from "./errors.ts";

export function invalidArgumentError(message: string): RaftKvError {
  return new RaftKvError("invalidArgument", message);
}

/** Checks that a received term, index, id or size is a non-negative safe integer. Throws RaftKvError "invalidArgument" if not. */
export function requireUnsignedInteger(name: string, value: number): number {
  if (Number.isSafeInteger(value) && value >= 0) return value;
  throw invalidArgumentError(`${name} is ${value}; it must be a whole number from 0 to 2^53 - 1`);
}

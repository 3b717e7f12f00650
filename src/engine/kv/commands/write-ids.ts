/** Validates the ids by which retries of a write are recognised. The functions throw RaftKvError "invalidArgument". */
import { invalidArgumentError } from "../../../base/received.ts";
import type { ClientAssignedRequestId, RetryIds } from "./command.ts";
import { isClientSession } from "../log-rules.ts";

interface RetryIdFields {
  readonly routerId: number;
  readonly routerCall: number;
  readonly routerPending: number;
}

/** Validates a client's request id. Returns null if both numbers are 0, because proto3 cannot tell 0 from an absent field. */
export function validateRequestId({
  clientId,
  requestId,
}: ClientAssignedRequestId): ClientAssignedRequestId | null {
  requireSafeInteger("clientId", clientId);
  requireSafeInteger("requestId", requestId);
  return clientId === 0 && requestId === 0 ? null : { clientId, requestId };
}

/** Validates the ids that a frontend has given to a write. Returns null if the write did not come from a frontend. */
export function validateRetryIds({
  routerId,
  routerCall,
  routerPending: pending,
}: RetryIdFields): RetryIds | null {
  requireSafeInteger("routerId", routerId);
  requireSafeInteger("routerCall", routerCall);
  requireSafeInteger("routerPending", pending);
  if (routerId === 0) return null;
  if (pending < 1 || pending > routerCall) {
    throw invalidArgumentError(
      `routerPending is ${pending}; it must be from 1 to routerCall, which is ${routerCall}`,
    );
  }
  return { routerId, routerCall, pending };
}

/**
 * Like `validateRetryIds`, but also rejects a `routerId` in the range of client sessions. Otherwise a caller could use
 * another client's session without knowing that session's secret.
 */
export function validateFrontendRetryIds(fields: RetryIdFields): RetryIds | null {
  if (isClientSession(fields.routerId))
    throw invalidArgumentError("a routerId from 2^51 to 2^52 is reserved");
  return validateRetryIds(fields);
}

/** Throws unless `value` is a safe integer. 64-bit fields are decoded as doubles, which are exact only up to 2^53. */
function requireSafeInteger(name: string, value: number): void {
  if (!Number.isSafeInteger(value))
    throw invalidArgumentError(`${name} must be from -(2^53 - 1) to 2^53 - 1`);
}

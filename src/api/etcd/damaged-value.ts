/** Lets calls wait while a damaged value is repaired from another member. A call fails if the repair fails or takes too long. */
import { DamagedValueError } from "../../engine/kv/damaged-values.ts";
import type { Clock } from "../../base/clock.ts";
import type { ServerCall } from "../../net/grpc/server/server-call.ts";
import { GrpcError, STATUS } from "../../net/grpc/status.ts";

const MAX_REPAIR_WAIT_MS = 7000;
/**
 * A call stops waiting for a repair this long before its deadline, so that the client gets an error about the damaged
 * value instead of a timeout.
 */
const STOP_WAITING_BEFORE_DEADLINE_MS = 200;

/** A streamed response yields this empty chunk to pause sending while a damaged value is being repaired. */
export const EMPTY_CHUNK_WHILE_REPAIRING: Uint8Array = new Uint8Array(0);

/**
 * Returns EMPTY_CHUNK_WHILE_REPAIRING if `error` reports a damaged value that is still being fetched from another member.
 * Throws otherwise, and also once the fetch is overdue, which takes a few seconds. A longer wait would be costly,
 * because a paused response is polled in every event loop turn.
 */
export function emptyChunkIfRepairingElseThrow(error: unknown): Uint8Array {
  if (error instanceof DamagedValueError && error.intactCopySearchState === "sought")
    return EMPTY_CHUNK_WHILE_REPAIRING;
  throw toGrpcErrorIfDamagedValue(error);
}

/** Converts a DamagedValueError to a gRPC error. Returns other errors unchanged. */
export function toGrpcErrorIfDamagedValue(error: DamagedValueError): GrpcError;
export function toGrpcErrorIfDamagedValue(error: unknown): unknown;
export function toGrpcErrorIfDamagedValue(error: unknown): unknown {
  if (!(error instanceof DamagedValueError)) return error;
  return new GrpcError(
    error.intactCopySearchState === "lost" ? STATUS.dataLoss : STATUS.unavailable,
    error.clientMessage,
  );
}

/** Resolves to true when the value should be read again, and to false when the call cannot wait any longer. */
export function waitForValueRepair(
  clock: Pick<Clock, "setTimer">,
  call: Partial<Pick<ServerCall, "remainingMs">> | null,
  damaged: DamagedValueError,
): Promise<boolean> {
  if (damaged.isRepairedOrCompacted || !damaged.isRepairStillPossible) return Promise.resolve(true);
  return new Promise((resolve) => {
    const waitMs = Math.max(
      0,
      Math.min(MAX_REPAIR_WAIT_MS, (call?.remainingMs ?? Infinity) - STOP_WAITING_BEFORE_DEADLINE_MS),
    );
    const timer = clock.setTimer(waitMs, () => {
      cancel();
      resolve(false);
    });
    const cancel = damaged.onceRepairStateChanges(() => {
      timer.cancel();
      resolve(true);
    });
  });
}

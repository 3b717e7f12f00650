/** How calls wait for a damaged value, and how they end without it (G6). */
import { DamagedValue } from "../../engine/kv/damaged-values.ts";
import type { Clock } from "../../base/clock.ts";
import type { ServerCall } from "../../net/grpc/server/server-call.ts";
import { GrpcError, STATUS } from "../../net/grpc/status.ts";

const MAX_WAIT_MS = 7000;
/** The explanation must arrive before the client gives up. */
const ANSWER_MS = 200;

/** A PAUSE among the pieces of a message, which waits for a damaged value. */
export const WAIT: Uint8Array = new Uint8Array(0);

/** For `catch` in the pieces of a message. Their sender asks again in every turn, so they wait only for a few seconds. */
export function waitOrThrow(error: unknown): Uint8Array {
  if (error instanceof DamagedValue && error.search === "sought") return WAIT;
  throw explained(error);
}

/** Returns what a call ends with. Any other error than a damaged value stays as it is. */
export function explained(error: DamagedValue): GrpcError;
export function explained(error: unknown): unknown;
export function explained(error: unknown): unknown {
  if (!(error instanceof DamagedValue)) return error;
  return new GrpcError(error.search === "lost" ? STATUS.dataLoss : STATUS.unavailable, error.explanation);
}

/** Resolves to true when the value should be read again, and to false when the call cannot wait any longer. */
export function untilChanged(
  clock: Pick<Clock, "setTimer">,
  call: Partial<Pick<ServerCall, "remainingMs">> | null,
  damaged: DamagedValue,
): Promise<boolean> {
  if (damaged.isGone || !damaged.mayArrive) return Promise.resolve(true);
  return new Promise((resolve) => {
    const waitMs = Math.max(0, Math.min(MAX_WAIT_MS, (call?.remainingMs ?? Infinity) - ANSWER_MS));
    const timer = clock.setTimer(waitMs, () => {
      cancel();
      resolve(false);
    });
    const cancel = damaged.onChange(() => {
      timer.cancel();
      resolve(true);
    });
  });
}

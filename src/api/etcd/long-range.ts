/** Runs large reads in short steps, so that they do not block the event loop. */
import { DamagedValueError } from "../../engine/kv/damaged-values.ts";
import type { Steps } from "../../engine/kv/steps.ts";
import { ColdValueError } from "../../engine/kv/cold-values.ts";
import type { ExpiringRevisionPin } from "../../engine/watch/client-pin.ts";
import type { ChunkedMessage, ServerCall } from "../../net/grpc/server/server-call.ts";
import { GrpcError, STATUS } from "../../net/grpc/status.ts";
import type { FairScheduler } from "../../net/grpc/server/turn-queue.ts";
import { toGrpcErrorIfDamagedValue, waitForValueRepair } from "./damaged-value.ts";

const CANCELLED_ERROR = new GrpcError(STATUS.cancelled, "context canceled");

/** Runs a generator like `runStepsOnQueue`, but the first step also waits for its turn. So `pin` must already be held. */
export async function runPinnedSteps<R>(
  queue: FairScheduler,
  call: ServerCall,
  steps: Steps<R>,
  pin: ExpiringRevisionPin | null = null,
): Promise<R> {
  const next = (): IteratorResult<unknown, R> => runNextStep(call, steps, pin);
  for (;;) {
    const step = queue.canRunNow ? next() : await queue.run(next, call.connection);
    if (step.done === true) return step.value;
    if (step.value instanceof DamagedValueError)
      await waitForValueRepairOrAbortSteps(queue, call, steps, step.value);
    else if (step.value instanceof ColdValueError) await waitForColdValue(call, step.value);
    else call.record.timesYieldedToOtherCalls += 1;
  }
}

/**
 * Runs a generator to completion, sharing the event loop with other calls. The first step runs at once. Rejects with
 * GrpcError if `pin` expires or `call` ends.
 *
 * If the memory that the steps hold depends on the store, the call must first enter the gate (see the slots in net/methods.ts).
 */
export async function runStepsOnQueue<R>(
  queue: FairScheduler,
  call: (Pick<ServerCall, "isOver" | "connection"> & CallWithOptionalDeadline) | null,
  steps: Generator<unknown, R, void>,
  pin: ExpiringRevisionPin | null = null,
): Promise<R> {
  const next = (): IteratorResult<unknown, R> => runNextStep(call, steps, pin);
  let step = next();
  while (step.done !== true) {
    if (step.value instanceof DamagedValueError)
      await waitForValueRepairOrAbortSteps(queue, call, steps, step.value);
    else if (step.value instanceof ColdValueError) await waitForColdValue(call, step.value);
    step = await queue.run(next, call?.connection);
  }
  return step.value;
}

export function waitForColdValue(
  call: Pick<ServerCall, "isOver"> | null,
  value: ColdValueError,
): Promise<void> {
  return new Promise((resolve) => value.startFetch(() => call?.isOver !== true, resolve));
}

type CallWithOptionalDeadline = Partial<Pick<ServerCall, "remainingMs">>;

/** Waits until a damaged value can be read again. If the call's deadline comes first, aborts `steps` with a gRPC error. */
async function waitForValueRepairOrAbortSteps(
  { clock }: FairScheduler,
  call: CallWithOptionalDeadline | null,
  steps: Generator<unknown, unknown, void>,
  damaged: DamagedValueError,
): Promise<void> {
  if (!(await waitForValueRepair(clock, call, damaged))) steps.throw(toGrpcErrorIfDamagedValue(damaged));
}

function runNextStep<T, R>(
  call: Pick<ServerCall, "isOver"> | null,
  steps: Generator<T, R, void>,
  pin: ExpiringRevisionPin | null,
): IteratorResult<T, R> {
  // Stop working for a call that has been cancelled.
  if (call?.isOver === true) return steps.throw(CANCELLED_ERROR);
  pin?.recordProgress();
  try {
    return pin?.isHeld === false ? steps.throw(SLOW_READER_ERROR) : steps.next();
  } catch (error) {
    throw toGrpcErrorIfDamagedValue(error);
  }
}

const SLOW_READER_ERROR = new GrpcError(
  STATUS.unavailable,
  "the response was read too slowly: its revision has been compacted",
);

/** Wraps a streamed message so that it fails if a chunk is requested after the pin has expired. */
export function failChunksOncePinExpires(
  { byteLength, chunks }: ChunkedMessage,
  pin: ExpiringRevisionPin,
): ChunkedMessage {
  function* checked(): Generator<Uint8Array> {
    if (!pin.isHeld) throw SLOW_READER_ERROR;
    for (const chunk of chunks) {
      pin.recordProgress();
      yield chunk;
      if (!pin.isHeld) throw SLOW_READER_ERROR;
    }
  }
  return { byteLength, chunks: checked() };
}

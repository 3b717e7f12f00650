/** Lets a server do other things while it answers a range of many keys. */
import type { ServerCall } from "../../net/grpc/server-call.ts";
import { GrpcError, STATUS } from "../../net/grpc/status.ts";
import type { TurnQueue } from "../../net/grpc/turn-queue.ts";

/** The least that work of several steps claims. So a connection has four at a time, and its others wait without growing. */
const LONG_WORK_BYTES = 1024 * 1024;

/** What a version counts while it waits for the client: the reference to it. */
const REFERENCE_BYTES = 8;

const CANCELLED = new GrpcError(STATUS.cancelled, "context canceled");

/**
 * Takes all steps, but not more in one turn of the event loop than other calls leave time for. They may yield how many versions
 * they keep, which counts as memory of the call.
 */
export async function inTurns<R>(
  queue: TurnQueue,
  call: ServerCall,
  steps: Generator<number | void, R, void>,
): Promise<R> {
  // A client that has given up must not cost more.
  const next = (): IteratorResult<number | void, R> => (call.isOver ? steps.throw(CANCELLED) : steps.next());
  for (let kept = 0; ;) {
    const step = queue.hasTime ? next() : await queue.run(next, call.connection);
    if (step.done === true) return step.value;
    const keeps = step.value ?? Math.max(1, kept);
    call.hold((keeps - kept) * REFERENCE_BYTES);
    kept = keeps;
    if (kept > 0) await call.roomForAnswer(Math.max(LONG_WORK_BYTES, kept * REFERENCE_BYTES));
  }
}

/** Lets a server do other things while it answers a range of many keys. */
import type { ServerCall } from "../../net/grpc/server-call.ts";
import { GrpcError, STATUS } from "../../net/grpc/status.ts";
import type { TurnQueue } from "../../net/grpc/turn-queue.ts";
import type { LiveVersion } from "../../engine/kv/key-version.ts";
import { encodeResult } from "../../engine/kv/result-codec.ts";
import type { RangeResult } from "../../engine/kv/transaction.ts";
import type { LongResponse } from "./method.ts";

/** The keys and values of a piece. It takes about a millisecond to encode. */
const PIECE_KEYS = 1024;
const PIECE_BYTES = 1024 * 1024;

/** What a version counts while it waits for the client: the reference to it. */
const REFERENCE_BYTES = 8;

const CANCELLED = new GrpcError(STATUS.cancelled, "context canceled");

/**
 * Takes all steps, but not more in one turn of the event loop than other calls leave time for. They yield how many versions
 * they keep, which counts as memory of the call.
 *
 * The first step waits for its turn, too. One heartbeat confirms thousands of reads, and their answers would all be encoded before
 * the memory budget can close a connection.
 */
export async function inTurns<R>(
  queue: TurnQueue,
  call: ServerCall,
  steps: Generator<number, R, void>,
): Promise<R> {
  // A client that has given up must not cost more.
  const next = (): IteratorResult<number, R> => (call.isOver ? steps.throw(CANCELLED) : steps.next());
  for (let kept = 0; ;) {
    const step = queue.hasTime ? next() : await queue.run(next, call.connection);
    if (step.done === true) return step.value;
    call.hold((step.value - kept) * REFERENCE_BYTES);
    kept = step.value;
  }
}

/** Like `inTurns`, for a single step. */
export async function inTurn<R>(queue: TurnQueue, call: ServerCall, step: () => R): Promise<R> {
  const next = (): R => {
    if (call.isOver) throw CANCELLED;
    return step();
  };
  return queue.hasTime ? next() : queue.run(next, call.connection);
}

/** Returns a RangeResponse, for `inTurns`. The pieces of a long one are encoded twice, because its size is sent first. */
export function* encodeRange(
  header: Buffer,
  result: RangeResult,
): Generator<number, Buffer | LongResponse, void> {
  const { versions } = result;
  const pieces = [() => header];
  let byteLength = header.length;
  for (let from = 0; ;) {
    const [start, end] = [from, endOfPiece(versions, from)];
    const rest = end === versions.length ? {} : { count: 0, more: false };
    const piece = (): Buffer => encodeResult({ ...result, ...rest, versions: versions.slice(start, end) });
    const encoded = piece();
    if (end - start === versions.length) return Buffer.concat([header, encoded]);
    pieces.push(piece);
    byteLength += encoded.length;
    if (end === versions.length) return { byteLength, pieces };
    from = end;
    yield versions.length;
  }
}

function endOfPiece(versions: readonly LiveVersion[], from: number): number {
  let [end, bytes] = [from, 0];
  for (; end < versions.length && end - from < PIECE_KEYS && bytes < PIECE_BYTES; end += 1) {
    bytes += versions[end]?.value.length ?? 0;
  }
  return end;
}

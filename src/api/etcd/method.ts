/** What the services of etcd have in common: each method turns the bytes of a request into those of its response. */
import { RaftKvError } from "../../base/errors.ts";
import { integerTag, type MessageCursor } from "../../base/message-cursor.ts";
import { frameMessage, prefixOf } from "../../net/grpc/message.ts";
import type { Method, ServerCall } from "../../net/grpc/server-call.ts";
import { GrpcError, STATUS } from "../../net/grpc/status.ts";
import type { ServerStream } from "../../net/grpc/streaming-method.ts";
import type { TurnQueue } from "../../net/grpc/turn-queue.ts";
import { unary } from "../../net/grpc/unary-method.ts";
import type { KvStateMachine } from "../../engine/kv/state-machine.ts";
import type { LeaseClock } from "../../engine/lease/lease-clock.ts";
import type { WatchHub } from "../../engine/watch/watch-hub.ts";
import type { Rights } from "../../auth/rights.ts";
import { argumentError } from "../../net/wire/etcd-errors.ts";
import type { ResponseHeaders } from "./header.ts";
import { checkLeader, type LeaderContext } from "./leader-requirement.ts";
import { requestCursor } from "./request-cursor.ts";
import type { StoreAccess } from "./store-access.ts";

export interface EtcdContext extends LeaderContext {
  /** Returns a random text that nobody can guess. */
  readonly newSecret: () => string;
  /** For reading only. */
  readonly machine: KvStateMachine;
  readonly access: StoreAccess;
  readonly rights: Rights;
  readonly headers: ResponseHeaders;
  readonly hub: WatchHub;
  readonly leaseClock: LeaseClock;
  /** Clients' calls wait here for their turn, so that they delay no heartbeat. */
  readonly queue: TurnQueue;
}

/** `path` is "/package.Service/Method". */
export type EtcdMethod = readonly [path: string, method: Method];

/** Resolves to the response. May reject with GrpcError. */
export type Serve = (
  context: EtcdContext,
  request: Buffer,
  call: ServerCall,
) => Promise<Buffer | LongResponse>;

/** A response that would take too long to encode at once. */
export interface LongResponse {
  readonly byteLength: number;
  /** Each returns the next piece. It is called when the client has room for the piece. */
  readonly pieces: readonly (() => Buffer)[];
}

export function method(context: EtcdContext, serve: Serve): Method {
  return unary((request, call) => {
    checkLeader(context, call);
    void answer(call, serve(context, request, call));
  }, context.queue);
}

/**
 * Longer responses leave in pieces, of which only the present one counts as held for the client. A server closes connections
 * that make it hold more than 128 MiB, and that of a frontend carries the calls of all its clients.
 */
const MAX_HELD_BYTES = 64 * 1024 * 1024;
const PIECE_BYTES = 1024 * 1024;

/** The largest message that clients can allow. */
const MAX_RESPONSE_BYTES = 2 ** 31 - 1;

/** Answers a call that expects one response. An error that is no GrpcError is a bug, and ends the process. */
export async function answer(call: ServerCall, response: Promise<Buffer | LongResponse>): Promise<void> {
  try {
    const message = await response;
    if (message.byteLength > MAX_RESPONSE_BYTES) {
      const what = `a response of ${message.byteLength} bytes, the limit is ${MAX_RESPONSE_BYTES}: set "limit"`;
      throw new GrpcError(STATUS.resourceExhausted, what);
    }
    if ("pieces" in message) sendPieces(call, message);
    else if (message.length > MAX_HELD_BYTES) sendPieces(call, inPieces(message));
    else call.send(frameMessage(message));
    call.end();
  } catch (error) {
    if (!(error instanceof GrpcError)) throw error;
    call.fail(error);
  }
}

function sendPieces(call: ServerCall, { byteLength, pieces }: LongResponse): void {
  call.send(prefixOf(byteLength));
  for (const piece of pieces) call.send(piece);
}

function inPieces(message: Buffer): LongResponse {
  const pieces = Array.from({ length: Math.ceil(message.length / PIECE_BYTES) }, (_, at) => {
    return () => message.subarray(at * PIECE_BYTES, (at + 1) * PIECE_BYTES);
  });
  return { byteLength: message.length, pieces };
}

/** How many messages of one stream are served at a time. */
const MAX_IN_FLIGHT = 1000;

/** Serves each message of a stream as if it were a call of its own, and answers in order. Rejects with GrpcError. */
export function answerInOrder(
  stream: ServerStream,
  serve: (request: Buffer) => Promise<Buffer>,
): Promise<void> {
  const failed = Promise.withResolvers<never>();
  const answerAll = async (): Promise<void> => {
    let answered = Promise.resolve();
    let count = 0;
    for await (const request of stream) {
      answered = Promise.all([serve(request), answered]).then(([response]) => {
        return stream.send(frameMessage(response));
      });
      answered.catch(failed.reject);
      count += 1;
      if (count % MAX_IN_FLIGHT === 0) await answered;
    }
    await answered;
  };
  return Promise.race([answerAll(), failed.promise]);
}

/** Throws GrpcError if the request is malformed or contradicts itself. */
export function decoded<R>(request: Buffer, decode: (cursor: MessageCursor) => R): R {
  try {
    return decode(requestCursor(request));
  } catch (error) {
    if (error instanceof RaftKvError) throw argumentError(error.message);
    throw error;
  }
}

/** Returns field 1 of a message, which many requests have alone. */
export function firstInteger(cursor: MessageCursor): number {
  return cursor.find(integerTag(1)) ? cursor.integer() : 0;
}

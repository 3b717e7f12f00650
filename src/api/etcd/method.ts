/** What the services of etcd have in common: each method turns the bytes of a request into those of its response. */
import { followed } from "../load/long-answers.ts";
import { RaftKvError } from "../../base/errors.ts";
import type { MessageCursor } from "../../base/protobuf/message-cursor.ts";
import type { LongMessage, Method, ServerCall } from "../../net/grpc/server/server-call.ts";
import { callErrorOf, GrpcError, STATUS } from "../../net/grpc/status.ts";
import type { TurnQueue } from "../../net/grpc/server/turn-queue.ts";
import { unary, type AnswerSize } from "../../net/grpc/server/unary-method.ts";
import type { StateReader } from "../../engine/kv/state-reader.ts";
import type { LeaseClock } from "../../engine/lease/lease-clock.ts";
import type { WatchHub } from "../../engine/watch/watch-hub.ts";
import type { Rights } from "../../auth/rights.ts";
import { argumentError } from "../../net/wire/etcd-errors.ts";
import type { StreamSteps } from "../load/finished-calls.ts";
import type { ResponseHeaders } from "./header.ts";
import { checkLeader, type LeaderContext } from "./leader-requirement.ts";
import { requestCursor } from "./request-cursor.ts";
import type { RequestLimits } from "./request-limits.ts";
import type { StoreAccess } from "./store-access.ts";

export interface EtcdContext extends LeaderContext {
  /** Returns a random text that nobody can guess. */
  readonly newSecret: () => string;
  /** For reading only. */
  readonly machine: StateReader;
  readonly access: StoreAccess;
  readonly rights: Rights;
  readonly headers: ResponseHeaders;
  readonly finished?: StreamSteps | undefined;
  readonly hub: WatchHub;
  readonly leaseClock: LeaseClock;
  /** Of writes and transactions. */
  readonly requestLimits: RequestLimits;
  /** Clients' calls wait here for their turn, so that they delay no heartbeat. */
  readonly queue: TurnQueue;
}

/** `path` is "/package.Service/Method". */
export type EtcdMethod = readonly [path: string, method: Method];

/** Resolves to the response, or to null if it has replied itself. May throw GrpcError, or reject with it. */
export type Serve = (
  context: EtcdContext,
  request: Buffer,
  call: ServerCall,
) => Promise<Buffer | LongMessage | null>;

export function method(context: EtcdContext, serve: Serve, answerSize: AnswerSize | null = null): Method {
  return unary(
    (request, call) => {
      checkLeader(context, call);
      void answer(call, serve(context, request, call));
    },
    context.queue,
    answerSize,
  );
}

/** Longer responses do not count as held: one alone could fill the memory budget, and would never be delivered. */
const MAX_HELD_BYTES = 64 * 1024 * 1024;
const PIECE_BYTES = 256 * 1024;

/** The largest message that clients can allow. */
export const MAX_RESPONSE_BYTES = 2 ** 31 - 1;

/** Answers a call that expects one response. An error other than GrpcError or a damaged file is a bug, and ends the process. */
export function answer(call: ServerCall, response: ReturnType<Serve>): Promise<void> {
  return response.then(
    (message) => (message === null ? undefined : succeed(call, message)),
    (error: unknown) => {
      const known = callErrorOf(error);
      if (known === null) throw error;
      call.fail(known);
    },
  );
}

function succeed(call: ServerCall, message: Buffer | LongMessage): void {
  const isWhole = message instanceof Uint8Array;
  if (isWhole && message.length <= MAX_HELD_BYTES) return call.reply(message);
  if (message.byteLength > MAX_RESPONSE_BYTES) {
    if (!isWhole) message.release?.();
    const what = `a response of ${message.byteLength} bytes, the limit is ${MAX_RESPONSE_BYTES}: set "limit"`;
    return call.fail(new GrpcError(STATUS.resourceExhausted, what));
  }
  call.sendLong(
    followed(call, isWhole ? { byteLength: message.length, pieces: piecesOf(message) } : message),
  );
  call.end();
}

function* piecesOf(message: Buffer): Generator<Buffer> {
  for (let at = 0; at < message.length; at += PIECE_BYTES) yield message.subarray(at, at + PIECE_BYTES);
}

/** Throws GrpcError if the request is malformed or contradicts itself. */
export function decoded<R>(request: Buffer, decode: (cursor: MessageCursor) => R, limits?: RequestLimits): R {
  try {
    return decode(requestCursor(request, limits));
  } catch (error) {
    if (error instanceof RaftKvError) throw argumentError(error);
    throw error;
  }
}

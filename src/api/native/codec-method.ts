import { RaftKvError } from "../../base/errors.ts";
import type { ServerCall } from "../../net/grpc/server/server-call.ts";
import type { AnswerSize } from "../../net/grpc/server/unary-method.ts";
import { GrpcError, STATUS } from "../../net/grpc/status.ts";
import { ERRORS } from "../../net/wire/error-codes.ts";
import type { RpcCodec } from "../../net/wire/rpc-codec.ts";
import { method, type EtcdContext, type EtcdMethod } from "../etcd/method.ts";

/** Returns a method of raft.proto that fails with gRPC statuses, like those of etcd. `answer` may also reject with RaftKvError. */
export function codecMethod<Request, Answer>(
  context: EtcdContext,
  rpc: RpcCodec<Request, Answer>,
  answer: (request: Request, call: ServerCall) => Promise<Answer>,
  answerSize: AnswerSize | null = null,
): EtcdMethod {
  const serve = async (_: EtcdContext, request: Buffer, call: ServerCall): Promise<Buffer> => {
    try {
      return rpc.encodeAnswer(await answer(rpc.decodeRequest(request), call));
    } catch (error) {
      if (!(error instanceof RaftKvError) || error.code === "corruption") throw error;
      throw new GrpcError(STATUS[ERRORS[error.code].status], error.message);
    }
  };
  return [rpc.path, method(context, serve, answerSize)];
}

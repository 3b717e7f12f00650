/** Calls the service Limits of raft.proto, at a frontend or a member. */
import { RaftKvError } from "../base/errors.ts";
import type { Dialer } from "../net/dialer.ts";
import type { LimitRpc } from "../net/wire/limit-codec.ts";
import { FrontendConnection, isUnknownCall } from "./frontend-connection.ts";

/** Rejects with RaftKvError. */
export async function callLimits<Request extends object, Answer extends object>(
  {
    address,
    timeout,
    dialer,
  }: { readonly address: string; readonly timeout: number; readonly dialer: Dialer },
  { path, encodeRequest, decodeAnswer }: LimitRpc<Request, Answer>,
  request: Request,
): Promise<Answer> {
  using connection = new FrontendConnection(address, timeout, dialer);
  try {
    const definition = { path, requestSerialize: encodeRequest, responseDeserialize: decodeAnswer };
    return (await connection.call(definition, request)) as Answer;
  } catch (error) {
    if (!isUnknownCall(error)) throw error;
    const why = `the cluster at ${address} is too old for limits: upgrade its members and frontends`;
    throw new RaftKvError("failedPrecondition", why, { cause: (error as Error).cause });
  }
}

/** Calls the service Limits of raft.proto, at a frontend or a member. */
import type { Dialer } from "../../net/dialer.ts";
import type { Rpc } from "../../net/wire/rpc.ts";
import { FrontendConnection } from "./frontend-connection.ts";

/** Makes one call on a new connection. Rejects with RaftKvError. */
export async function callLimitsService<Request extends object, Answer extends object>(
  {
    address,
    timeout,
    dialer,
  }: { readonly address: string; readonly timeout: number; readonly dialer: Dialer },
  rpc: Rpc<Request, Answer>,
  request: Request,
): Promise<Answer> {
  using connection = new FrontendConnection(address, timeout, dialer);
  return await connection.call(rpc, request);
}

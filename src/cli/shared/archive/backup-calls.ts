/** Lets CLI commands call the Backup service (raft.proto) of a frontend or a member. */
import type { Dialer } from "../../../net/dialer.ts";
import { type RequestOf, type ResponseOf, nativeRpcDescriptor } from "../../../net/rpc-client.ts";
import { FrontendConnection } from "../../../client/commands/frontend-connection.ts";

export interface BackupConnectionSettings {
  readonly address: string;
  readonly timeout: number;
  readonly dialer: Dialer;
}

/** Makes one call to the Backup service on a new connection. Rejects with RaftKvError. */
export async function callBackupService<M extends "ForgetArchive" | "ReadLineage">(
  { address, timeout, dialer }: BackupConnectionSettings,
  method: M,
  request: RequestOf<"Backup", M>,
): Promise<ResponseOf<"Backup", M>> {
  using connection = new FrontendConnection(address, timeout, dialer);
  return await connection.call(nativeRpcDescriptor("Backup", method), request);
}

/**
 * Gets snapshots from members of release 0.8, which serve one chunk for each call. All calls must reach the same member.
 */
import type { RequestOf, ResponseOf, RpcClient } from "../../net/rpc-client.ts";
import type { BaseReply, SnapshotReply, TakeSnapshotArgs } from "../../net/wire/wire.ts";
import { chunksByOffset, type SnapshotTransfer } from "./snapshot-download.ts";

interface BaseSource {
  readonly call: <M extends "TakeBase" | "ReadBase">(
    method: M,
    request: RequestOf<"Backup", M>,
    timeoutMs: number,
  ) => Promise<ResponseOf<"Backup", M>>;
}

export async function takeSnapshotInChunks(
  server: RpcClient<"KeyValueStore">,
  request: TakeSnapshotArgs,
  timeoutMs: number,
): Promise<SnapshotTransfer<SnapshotReply>> {
  const head = await server.call("TakeSnapshot", request, timeoutMs);
  const chunks = chunksByOffset(
    head.totalBytes,
    async (offset) => (await server.call("ReadSnapshot", { ...head, offset }, timeoutMs)).data,
  );
  return { head, chunks, [Symbol.dispose]: () => {} };
}

export async function takeBaseInChunks(
  { call }: BaseSource,
  clusterId: string,
  takingMs: number,
  silenceMs: number,
): Promise<SnapshotTransfer<BaseReply>> {
  const head = await call("TakeBase", { clusterId }, takingMs);
  const chunks = chunksByOffset(
    head.totalBytes,
    async (offset) => (await call("ReadBase", { ...head, clusterId, offset }, silenceMs)).data,
  );
  return { head, chunks, [Symbol.dispose]: () => {} };
}

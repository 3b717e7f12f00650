/** Serves this member's data files to a member that is rebuilding its own damaged files (storage/rebuild/). */
import { RaftKvError } from "../../base/errors.ts";
import type { FileSystem } from "../../engine/storage/fs/file-system.ts";
import {
  LAST_LOG_POSITION_PSEUDO_FILE,
  localFileChunkReader,
  type FileChunkReader,
} from "../../engine/storage/rebuild/file-source.ts";
import type { ServerPaths } from "../../engine/storage/server-files.ts";
import type { Handlers } from "../rpc-server.ts";
import { IntactValueFinder } from "../../engine/storage/rebuild/spare-copies.ts";
import { lookUpRequestedValues } from "../../engine/node/repair/value-repair.ts";
import type { Dialer } from "../../net/dialer.ts";
import { RpcClient } from "../../net/rpc-client.ts";
import { checkRecipient } from "./peer-service.ts";
import { withReadAhead } from "./read-ahead.ts";
import type { LogPosition } from "../../engine/raft/snapshot-position.ts";
import { encodeTextRecord } from "../../engine/storage/text-record.ts";

const READ_TIMEOUT_MS = 10_000;

export function createReadFileRpcHandler(
  fs: FileSystem,
  files: ServerPaths,
  ownClusterId: string,
  copyEnd: () => LogPosition | null = () => null,
): Handlers<"KeyValueStore">["ReadFile"] {
  const source = localFileChunkReader(fs, files);
  return async ({ clusterId, name, offset }) => {
    if (clusterId !== ownClusterId)
      throw new RaftKvError("failedPrecondition", `this server does not belong to cluster ${clusterId}`);
    if (!Number.isSafeInteger(offset) || offset < 0)
      throw new RaftKvError("invalidArgument", `${offset} is no offset in a file`);
    if (name === LAST_LOG_POSITION_PSEUDO_FILE)
      return { data: encodeTextRecord(JSON.stringify(copyEnd())).subarray(offset) };
    return { data: await source(name, offset) };
  };
}

/** Returns the FetchValues handler that a member uses while it waits to be rebuilt. It reads values directly from the files. */
export function fetchValuesHandler(
  fs: FileSystem,
  files: ServerPaths,
  ownClusterId: string,
): Handlers<"KeyValueStore">["FetchValues"] {
  const spares = new IntactValueFinder(fs, files, true);
  return async (args) => {
    checkRecipient({ clusterId: ownClusterId, serverId: files.serverId }, args);
    const names = args.values.map((name) => ({ ...name, key: name.key.toString("latin1") }));
    return lookUpRequestedValues(names, (name) => spares.getCachedOrStartSearch(name));
  };
}

/** Returns a reader that fetches the data files of the member at `address` over gRPC. */
export function remoteFileChunkReader(
  dialer: Dialer,
  address: string,
  clusterId: string,
  timeoutMs: number = READ_TIMEOUT_MS,
): { readonly source: FileChunkReader } & Disposable {
  const client = new RpcClient("KeyValueStore", address, dialer);
  return {
    source: withReadAhead(
      dialer.network.clock,
      async (name, offset) => (await client.call("ReadFile", { clusterId, name, offset }, timeoutMs)).data,
    ),
    [Symbol.dispose]: () => client.close(),
  };
}

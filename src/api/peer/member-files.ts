/** Lets a member whose files are damaged read those of this one (storage/rebuild/). */
import { RaftKvError } from "../../base/errors.ts";
import type { FileSystem } from "../../engine/storage/fs/file-system.ts";
import { localSource } from "../../engine/storage/rebuild/file-source.ts";
import type { ServerFiles } from "../../engine/storage/server-files.ts";
import type { Handlers } from "../rpc-server.ts";

export function readFileHandler(
  fs: FileSystem,
  files: ServerFiles,
  ownClusterId: string,
): Handlers<"KeyValueStore">["ReadFile"] {
  const source = localSource(fs, files);
  return async ({ clusterId, name, offset }) => {
    if (clusterId !== ownClusterId)
      throw new RaftKvError("failedPrecondition", `this server does not belong to cluster ${clusterId}`);
    if (!Number.isSafeInteger(offset) || offset < 0)
      throw new RaftKvError("invalidArgument", `${offset} is no offset in a file`);
    return { data: await source(name, offset) };
  };
}

/** An empty file that keeps a server from starting after its state has differed from that of the majority (D3). */
import { RaftKvError } from "../../../base/errors.ts";
import type { ServerId } from "../../raft/entry.ts";
import type { FileSystem } from "../fs/file-system.ts";
import { CORRUPT_MARK, type ServerFiles } from "../server-files.ts";

export class CorruptStateError extends RaftKvError {
  constructor(id: ServerId) {
    super(
      "corruption",
      `alarm CORRUPT: the data of server ${id} differs from that of the majority, so it does not serve. ` +
        `Run "raftkv replace ${id}", or move its files away and start it with --rejoin. With etcd's tools: "etcdctl member remove", ` +
        `"etcdctl member add", then start it with an empty --data-dir and --initial-cluster-state existing`,
    );
  }
}

export async function markCorrupt(fs: FileSystem, { directory }: ServerFiles): Promise<void> {
  await fs.writeFile(`${directory}/${CORRUPT_MARK}`, new Uint8Array());
  await fs.syncDirectory(directory);
}

/** Throws CorruptStateError if the server's files are marked. */
export function refuseCorrupt(fs: FileSystem, { directory }: ServerFiles, id: ServerId): void {
  if (fs.exists(`${directory}/${CORRUPT_MARK}`)) throw new CorruptStateError(id);
}

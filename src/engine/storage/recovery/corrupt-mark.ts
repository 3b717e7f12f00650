/** Marker files that keep a server from starting after its state or history has diverged from the majority's (rules D3, D5). */
import { RaftKvError } from "../../../base/errors.ts";
import type { MemberId } from "../../raft/entry.ts";
import type { FileSystem } from "../fs/file-system.ts";
import { CORRUPT_MARKER_FILE, DIVERGED_MARKER_FILE, type ServerPaths } from "../server-files.ts";

export class CorruptStateError extends RaftKvError {
  constructor(id: MemberId) {
    super(
      "corruption",
      `alarm CORRUPT: the data of server ${id} differs from that of the majority, so it does not serve`,
    );
  }
}

/**
 * The server has applied different log entries than the majority. Its files are intact, so CLI commands and
 * --force-new-cluster may still use them.
 */
export class DivergedHistoryError extends RaftKvError {
  constructor(id: MemberId) {
    super(
      "corruption",
      `alarm CORRUPT: server ${id} has another history than the majority, so it does not serve. Disks were rolled back to older copies, ` +
        `and its files may have the only copy of acknowledged writes. See "Disks that were rolled back" in the manual`,
    );
  }
}

export async function markCorrupt(
  fs: FileSystem,
  { directory }: ServerPaths,
  failure?: RaftKvError,
): Promise<void> {
  const mark = failure instanceof DivergedHistoryError ? DIVERGED_MARKER_FILE : CORRUPT_MARKER_FILE;
  await fs.writeFile(`${directory}/${mark}`, new Uint8Array());
  await fs.syncDirectory(directory);
}

export function throwIfMarkedCorrupt(fs: FileSystem, { directory }: ServerPaths, id: MemberId): void {
  if (fs.exists(`${directory}/${CORRUPT_MARKER_FILE}`)) throw new CorruptStateError(id);
}

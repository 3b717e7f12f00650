/** Reads a server's checkpoint and its segments, in the state in which the server would find them after a power loss. */
import type { KvState } from "../../engine/kv/state/kv-state.ts";
import type { MemberId } from "../../engine/raft/entry.ts";
import { loadCheckpoint } from "../../engine/storage/snapshot/checkpoint-loading.ts";
import type { FileSystem } from "../../engine/storage/fs/file-system.ts";
import type { ServerPaths } from "../../engine/storage/server-files.ts";
import { readSnapshotFile } from "../../engine/storage/snapshot/snapshot-file.ts";
import { decodeStateFile } from "../../engine/storage/state-file.ts";
import { Violation } from "./violation.ts";

/** Resolves to the state in the checkpoint; null if the server has none. Rejects with a Violation if it is incomplete (rule G1). */
export async function readCheckpoint(
  fs: FileSystem,
  { stateFile, directory }: ServerPaths,
  id: MemberId,
): Promise<KvState | null> {
  try {
    const bytes = Buffer.from((await fs.readFile(stateFile)) ?? []);
    const { snapshot, segments } = decodeStateFile(stateFile, bytes);
    if (snapshot === null || segments === undefined) return null;
    const content = await readSnapshotFile(fs, `${directory}/${snapshot}`);
    await loadCheckpoint(fs, directory, content, segments, Infinity);
    return content.state;
  } catch (error) {
    throw new Violation("Recovery", `if server ${id} lost power now: ${String(error)}`);
  }
}

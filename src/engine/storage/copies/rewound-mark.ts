/**
 * The marker file of a member that may lack writes that it has acknowledged, until it has caught up with a leader
 * (node/checks/given-up-writes.ts). The file is empty while the history of a copy is not kept yet.
 */
import { nullIfRaftKvError, type RaftKvError, raftKvErrorOrRethrow } from "../../../base/errors.ts";
import type { FileSystem } from "../fs/file-system.ts";
import { removeFile } from "../fs/removal.ts";
import { keepHistory } from "../rebuild/kept-history.ts";
import { deleteSetAsideDirectory } from "../rebuild/set-aside.ts";
import { readRequiredFile } from "../recovery/log-recovery.ts";
import { REWOUND_MARKER_FILE, type ServerPaths } from "../server-files.ts";
import { decodeStateFile } from "../state-file.ts";
import { encodeTextRecord } from "../text-record.ts";

interface RewoundMark {
  /** Whether this start has found the copy. The other voters may then be intact. */
  readonly isNewCopy: boolean;
  /** Removes the mark. Without a jump, the store still has the history, so the files that keep it are deleted too. */
  readonly remove: (hasJumped: boolean) => Promise<void>;
}

/** Marks the files durably. Only a copy needs its history kept: etcdutl leaves the snapshot that it has restored. */
export async function writeRewoundMark(
  fs: FileSystem,
  files: ServerPaths,
  origin: "copy" | "etcdutl",
): Promise<void> {
  await fs.writeFile(
    pathOfMark(files),
    origin === "copy" ? new Uint8Array() : encodeTextRecord(JSON.stringify({ origin })),
  );
  await fs.syncFile(pathOfMark(files));
  await fs.syncDirectory(files.directory);
}

export async function removeRewoundMark(fs: FileSystem, files: ServerPaths): Promise<void> {
  if (!fs.exists(pathOfMark(files))) return;
  await removeFile(fs, pathOfMark(files), "noData");
  await fs.syncDirectory(files.directory);
}

/** Resolves to whether this start has found a copy. Call it before `openRewoundMark`. */
export async function isMarkedAsNewCopy(fs: FileSystem, files: ServerPaths): Promise<boolean> {
  return fs.exists(pathOfMark(files)) && (await fs.readFile(pathOfMark(files)))?.length === 0;
}

/**
 * Resolves to the mark, or to undefined if there is none. Keeps the history of a new copy, so call it when the storage
 * is open, and before the node starts. `onHistoryNotKept` gets the reason if that fails, as on a full disk.
 */
export async function openRewoundMark(
  fs: FileSystem,
  files: ServerPaths,
  onHistoryNotKept: (error: RaftKvError) => void,
): Promise<RewoundMark | undefined> {
  const content = await fs.readFile(pathOfMark(files));
  if (content === null) return undefined;
  const isNewCopy = content.length === 0;
  let history: ServerPaths | null = null;
  if (isNewCopy) {
    try {
      const state = decodeStateFile(files.stateFile, await readRequiredFile(fs, files.stateFile));
      history = await keepHistory(fs, files, state, "logContinues");
      await fs.writeFile(pathOfMark(files), encodeTextRecord(JSON.stringify({ origin: "copy" })));
    } catch (error) {
      onHistoryNotKept(raftKvErrorOrRethrow(error));
    }
  }
  const remove = async (hasJumped: boolean): Promise<void> => {
    await removeRewoundMark(fs, files);
    if (!hasJumped && history !== null) await deleteSetAsideDirectory(fs, history, "covered");
  };
  // A mark that stays costs at most a needless jump after the next start.
  return { isNewCopy, remove: async (hasJumped) => void (await remove(hasJumped).catch(nullIfRaftKvError)) };
}

function pathOfMark({ directory }: ServerPaths): string {
  return `${directory}/${REWOUND_MARKER_FILE}`;
}

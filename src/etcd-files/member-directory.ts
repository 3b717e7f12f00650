/**
 * Makes "member" stand for the files of a server, which are beside it. Scripts for etcd test for that directory, and runbooks
 * delete, move or replace it.
 *
 *   member/snap/db           the stand-in: a text with a random id. etcd ends on it, and would otherwise serve an empty store
 *   raftkv-id                the same id, written after the stand-in. Empty from the creation of the files until then
 *   raftkv-set-aside-<id>/   the files that a stand-in stood for before it was taken away
 *
 * What a start finds:
 *   raftkv-id, and no stand-in          set the files aside: the directory is empty, or has etcd's files
 *   a stand-in of files set aside       set the present files aside, and bring those back
 *   a stand-in of other files           refuse: it is a copy, which has no data
 *   neither                             nothing: release 0.1 refuses "member", so there is none at cluster version 1
 *
 * raftkv-id leaves last and returns first, so the next start finishes a move that was interrupted.
 */
import { dirname } from "node:path";
import { makeDirectoryDurably, replaceFile } from "../engine/storage/fs/durable-files.ts";
import type { FileSystem, Lock } from "../engine/storage/fs/file-system.ts";
import { unusable } from "../engine/storage/refusal.ts";
import { serverFiles, listServers } from "../engine/storage/server-files.ts";
import { takeLock } from "../engine/storage/server-storage.ts";
import { readIdentities } from "../engine/storage/state-file.ts";
import { removeFile, renameOver } from "../engine/storage/fs/removal.ts";

export const ETCD_FILES = "member";

const STAND_IN = `${ETCD_FILES}/snap/db`;
const ID_FILE = "raftkv-id";
const SET_ASIDE = "raftkv-set-aside-";
const OWN_FILES = /^(?:server_[0-9]+(?:\.json|\.json\.tmp|\.forced)?|users_[0-9]+\.jsonl|secret)$/;

const STAND_IN_TEXT = `This is no database and no backup. RaftKV has its data beside "${ETCD_FILES}", and this file keeps etcd from
starting here with an empty store. For a backup, or to go back to etcd, use "etcdctl snapshot save".
If "${ETCD_FILES}" is deleted or replaced, the next start sets the data aside.
id: `;
/** Less than any database of etcd. */
const MAX_STAND_IN_BYTES = 1024;

/** Directories with the files of a server; null: none was moved. */
export interface Moves {
  readonly setAside: string | null;
  readonly broughtBack: string | null;
}

/** Neither a stand-in counts, nor the plain file that a conversion leaves (conversion-files.ts), nor empty directories. */
export async function hasEtcdFiles(fs: FileSystem, directory: string): Promise<boolean> {
  if (!(await hasMemberDirectory(fs, directory)) || (await placeholderId(fs, directory))) return false;
  const [snap, wal] = await Promise.all(
    ["snap", "wal"].map((name) => fs.listDirectory(`${directory}/${ETCD_FILES}/${name}`)),
  );
  return [...(snap ?? []), ...(wal ?? [])].some((name) => name !== "db.tmp");
}

/** Records that new files are to get a stand-in. */
export async function planPlaceholderDb(fs: FileSystem, directory: string): Promise<void> {
  const path = `${directory}/${ID_FILE}`;
  if (!fs.exists(path)) await replaceFile(fs, path, new Uint8Array());
}

/**
 * Writes the stand-in, with `newId` unless the files have an id. The caller holds the lock of the server. Files of release 0.1 get
 * none, unless the operator has made "member": that program must go on naming their format as its reason to refuse them.
 */
export async function writePlaceholderDb(fs: FileSystem, directory: string, newId: string): Promise<void> {
  const names = (await fs.listDirectory(directory)) ?? [];
  if (!names.includes(ID_FILE) && !names.includes(ETCD_FILES)) return;
  if (await hasEtcdFiles(fs, directory)) return;
  const [own, shown] = [await ownId(fs, directory), await placeholderId(fs, directory)];
  // The next start decides what became of a stand-in.
  if (own !== null) return;
  if (!shown) {
    if (!(await hasMemberDirectory(fs, directory)))
      await removeFile(fs, `${directory}/${ETCD_FILES}`, "noData");
    await makeDirectoryDurably(fs, dirname(`${directory}/${STAND_IN}`));
    await replaceFile(fs, `${directory}/${STAND_IN}`, Buffer.from(`${STAND_IN_TEXT}${newId}\n`));
  }
  await replaceFile(fs, `${directory}/${ID_FILE}`, Buffer.from(`${shown || newId}\n`));
}

/**
 * Does to the files of the server what was done to "member". `newId` is for files without an id. `needsData`: the
 * start is meant for the data that is here, so it must not begin without. Rejects with RaftKvError
 * "failedPrecondition" for a stand-in of other files and while the server runs; "io"; "diskFull".
 */
export async function followPlaceholderDb(
  fs: FileSystem,
  directory: string,
  newId: string,
  needsData = false,
): Promise<Moves> {
  const [own, shown] = [await ownId(fs, directory), await placeholderId(fs, directory)];
  const former = `${directory}/${SET_ASIDE}${shown}`;
  const formerNames = shown ? await fs.listDirectory(former) : null;
  if (formerNames !== null) {
    if (own !== shown) await refuseOlderCopy(fs, directory, former);
    const setAside = own === shown ? null : await setFilesAside(fs, directory, own ?? newId);
    const idFirst = formerNames.toSorted((a, b) => Number(b === ID_FILE) - Number(a === ID_FILE));
    await move(fs, idFirst, former, directory);
    await fs.removeDirectory(former);
    await fs.syncDirectory(directory);
    return { setAside, broughtBack: former };
  }
  if (shown === null && own !== null && needsData && !(await hasEtcdFiles(fs, directory))) {
    const how = `To go on with the data that is here, delete "${ETCD_FILES}" and "${ID_FILE}"`;
    throw unusable(`${directory}/${STAND_IN}`, `it is missing, so the data would be set aside. ${how}`);
  }
  if (shown === null)
    return { setAside: own === null ? null : await setFilesAside(fs, directory, own), broughtBack: null };
  const isOfOtherFiles =
    own === null ? shown !== "" && (await listServers(fs, directory)).length === 0 : own !== shown;
  if (!isOfOtherFiles) return { setAside: null, broughtBack: null };
  const why = "it is damaged, or stands for files of RaftKV that are not here, and has no data itself";
  const how = `Copy the whole data directory, or use a snapshot. To go on with what is here, delete "${ETCD_FILES}" and "${ID_FILE}"`;
  throw unusable(`${directory}/${STAND_IN}`, `${why}. ${how}`);
}

/** A server that has run with other files since has acknowledged writes and votes that the former ones lack. */
async function refuseOlderCopy(fs: FileSystem, directory: string, former: string): Promise<void> {
  const [present, older] = [await readIdentities(fs, directory), await readIdentities(fs, former)];
  const isSame = older.some(({ clusterId, serverId }) =>
    present.some((each) => each.clusterId === clusterId && each.serverId === serverId),
  );
  if (!isSame) return;
  const why =
    "it stands for older files of the member that has run here since, and writes could be lost with them";
  const how = `To go on with the present files, delete "${ETCD_FILES}" and "${ID_FILE}"`;
  throw unusable(`${directory}/${STAND_IN}`, `${why}. ${how}`);
}

/** Resolves to where the files are then; null if there are none. */
async function setFilesAside(fs: FileSystem, directory: string, id: string): Promise<string | null> {
  const present = (await fs.listDirectory(directory)) ?? [];
  const names = [
    ...present.filter((name) => OWN_FILES.test(name)),
    ...present.filter((name) => name === ID_FILE),
  ];
  if (names.length === 0) return null;
  const aside = `${directory}/${SET_ASIDE}${id}`;
  const locks: Lock[] = [];
  try {
    for (const serverId of await listServers(fs, directory)) {
      const files = serverFiles(directory, serverId);
      if ((await fs.listDirectory(files.directory)) !== null) locks.push(await takeLock(fs, files, serverId));
    }
    await makeDirectoryDurably(fs, aside);
    await move(fs, names, directory, aside);
  } finally {
    await Promise.all(locks.map((lock) => lock.release()));
  }
  return aside;
}

async function move(fs: FileSystem, names: readonly string[], from: string, to: string): Promise<void> {
  for (const name of names) {
    await renameOver(fs, `${from}/${name}`, `${to}/${name}`, "requested");
    // The new name becomes durable before the old one goes.
    await fs.syncDirectory(to);
    await fs.syncDirectory(from);
  }
}

async function hasMemberDirectory(fs: FileSystem, directory: string): Promise<boolean> {
  if (!((await fs.listDirectory(directory)) ?? []).includes(ETCD_FILES)) return false;
  return (await fs.readFile(`${directory}/${ETCD_FILES}`).catch(() => null)) === null;
}

/** Resolves to the id of the server's files; null if they have had no stand-in. */
export async function ownId(fs: FileSystem, directory: string): Promise<string | null> {
  const bytes = await fs.readFile(`${directory}/${ID_FILE}`);
  return (
    Buffer.from(bytes ?? [])
      .toString("latin1")
      .replaceAll(/\W/g, "") || null
  );
}

/** Resolves to null if there is no stand-in, and to "" for a file that is neither one nor a database. */
async function placeholderId(fs: FileSystem, directory: string): Promise<string | null> {
  const file = (await hasMemberDirectory(fs, directory))
    ? await fs.openRead(`${directory}/${STAND_IN}`)
    : null;
  if (file === null) return null;
  const bytes = await file.read(0, MAX_STAND_IN_BYTES).finally(() => file.close());
  if (file.size > MAX_STAND_IN_BYTES) return null;
  return /^id: (\w+)\n/m.exec(Buffer.from(bytes).toString("latin1"))?.[1] ?? "";
}

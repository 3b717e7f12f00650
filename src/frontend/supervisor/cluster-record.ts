/**
 * The frontend's record of its cluster, `<state directory>/cluster.json`:
 *
 *   {
 *     "format": 1,
 *     "state": "started",
 *     "clusterId": "…",
 *     "members": [{ "id": 0, "address": "", "voter": true }, { "id": 4, "address": "10.0.0.5:9001", "voter": false }]
 *   }
 *
 * Members are sorted by id. An empty address means the address in config.ini. The record only tells a restarted
 * frontend where to look for the leader. The authoritative membership is in the Raft log.
 *
 * The file is replaced as a whole. The StartRaft RPC, which creates a cluster, writes the state "starting" before it
 * erases the old cluster. It writes "started" once the new cluster has a leader. If the frontend dies in between, there
 * is no cluster, and the next StartRaft removes the leftover files.
 */
import { parseJsonOrNull } from "../../base/json-bytes.ts";
import { nullIfRaftKvError, RaftKvError } from "../../base/errors.ts";
import type { Configuration } from "../../engine/raft/configuration.ts";
import { temporaryPath } from "../../engine/storage/fs/durable-files.ts";
import type { FileSystem } from "../../engine/storage/fs/file-system.ts";
import { expandServerCountToMembers } from "../../engine/storage/legacy/format1-cluster-record.ts";
import { wrongFormatError } from "../../engine/storage/refusal.ts";
import { removeFile, renameOver } from "../../engine/storage/fs/removal.ts";
import { lazyZodSchema, zod } from "../../base/shapes/lazy-shape.ts";

export interface SupervisedClusterRecord {
  readonly state: "starting" | "started";
  readonly clusterId: string;
  readonly members: Configuration;
}

const FORMAT_VERSION = 1;

const membersShape = lazyZodSchema((z) =>
  z
    .array(z.strictObject({ id: z.int().min(0), address: z.string(), voter: z.boolean() }))
    .min(1)
    .refine((members) => members.every(({ id }, at) => at === 0 || id > (members[at - 1]?.id ?? id)), {
      message: "the ids do not ascend",
    }),
);

const clusterRecordShape = lazyZodSchema((z) =>
  z.strictObject({
    format: z.literal(FORMAT_VERSION),
    state: z.enum(["starting", "started"]),
    clusterId: z.string().min(1),
    members: membersShape(),
  }),
);

export function clusterRecordPath(stateDirectory: string): string {
  return `${stateDirectory}/cluster.json`;
}

/**
 * Reads cluster.json, and returns null if it is missing. Throws RaftKvError "corruption" for an invalid file, because
 * treating it as missing could let a new cluster erase the existing one. Throws "failedPrecondition" for a newer
 * format.
 */
export async function readClusterRecord(
  fs: FileSystem,
  stateDirectory: string,
): Promise<SupervisedClusterRecord | null> {
  const path = clusterRecordPath(stateDirectory);
  const bytes = await fs.readFile(path);
  if (bytes === null) return null;
  const record = parseJsonOrNull(Buffer.from(bytes).toString("utf8"));
  const format = zod().object({ format: zod().int() }).safeParse(record).data?.format ?? FORMAT_VERSION;
  if (format > FORMAT_VERSION) throw wrongFormatError(path, format, FORMAT_VERSION);
  const parsed = clusterRecordShape().safeParse(expandServerCountToMembers(record));
  if (parsed.success) {
    const { state, clusterId, members } = parsed.data;
    return { state, clusterId, members };
  }
  const [issue] = parsed.error.issues;
  const where = issue === undefined ? "" : ` (${[...issue.path, issue.message].join(": ")})`;
  const advice = "restore it, or remove it to find the cluster by the servers' state files";
  throw new RaftKvError("corruption", `${path} is not a record of a cluster${where}: ${advice}`);
}

/** Resolves to whether the record says that the creation of a cluster has not finished. An unreadable record does not. */
export async function isClusterStarting(fs: FileSystem, stateDirectory: string): Promise<boolean> {
  return (await readClusterRecord(fs, stateDirectory).catch(nullIfRaftKvError))?.state === "starting";
}

/** Replaces the record. The new one is durable when this resolves. */
export async function writeClusterRecord(
  fs: FileSystem,
  stateDirectory: string,
  record: SupervisedClusterRecord,
): Promise<void> {
  const commit = await writeClusterRecordToTempFile(fs, stateDirectory, record);
  await commit();
}

/**
 * Writes a new cluster.json to a temporary file, and resolves to a function that renames it into place. This split lets
 * the caller detect a full disk before it stops the old cluster's servers.
 */
export async function writeClusterRecordToTempFile(
  fs: FileSystem,
  stateDirectory: string,
  { state, clusterId, members }: SupervisedClusterRecord,
): Promise<() => Promise<void>> {
  const path = clusterRecordPath(stateDirectory);
  const temporary = temporaryPath(path);
  const fields = members.map(({ id, address, voter }) => ({ id, address, voter }));
  const text = JSON.stringify({ format: FORMAT_VERSION, state, clusterId, members: fields }, null, 2);
  try {
    await fs.writeFile(temporary, Buffer.from(`${text}\n`));
    await fs.syncFile(temporary);
  } catch (error) {
    await removeFile(fs, temporary, "noData").catch(() => {});
    throw error;
  }
  return async () => {
    await renameOver(fs, temporary, path, "noData");
    await fs.syncDirectory(stateDirectory);
  };
}

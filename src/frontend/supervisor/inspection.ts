import { describeError, RaftKvError } from "../../base/errors.ts";
import type { MemberId } from "../../engine/raft/entry.ts";
import type { FileSystem } from "../../engine/storage/fs/file-system.ts";
import {
  UnusableFileReason,
  toUnusableFileReason,
  inspectServer,
  isUndamagedAndStartable,
  type ServerInspection,
} from "../../backup/inspection.ts";
import { listServerIdsOnDisk } from "../../engine/storage/server-files.ts";
import { readClusterRecord, type SupervisedClusterRecord } from "./cluster-record.ts";

/** What a state directory holds: the frontend's record of the cluster, and the files of servers. */
export interface DirectoryInspection {
  readonly stateDir: string;
  /** The contents of cluster.json, or null if it is missing or unreadable. */
  readonly cluster: SupervisedClusterRecord | null;
  /** The faults that concern the whole directory, such as an unreadable cluster.json. */
  readonly faults: readonly UnusableFileReason[];
  readonly servers: readonly ServerInspection[];
  /** Whether nothing is damaged, and every server would start. */
  readonly sound: boolean;
}

/**
 * Checks every file and changes nothing. `running` are the servers whose processes are running. Rejects with RaftKvError
 * "failedPrecondition" when the directory has no files of a cluster, and "io" when it cannot be read.
 */
export async function inspectStateDirectory(
  fs: FileSystem,
  stateDir: string,
  running: ReadonlySet<MemberId>,
): Promise<DirectoryInspection> {
  const record = await readClusterRecord(fs, stateDir).catch(toUnusableFileReason);
  const cluster = record instanceof UnusableFileReason ? null : record;
  const ids = new Set([...expectedLocalServerIds(cluster), ...(await listServerIdsOnDisk(fs, stateDir))]);
  if (ids.size === 0 && record === null) {
    const advice = "name a state directory, such as raft_state, or a snapshot file";
    throw new RaftKvError(
      "failedPrecondition",
      `${stateDir}: there are no files of a cluster here: ${advice}`,
    );
  }
  const servers: ServerInspection[] = [];
  for (const id of [...ids].toSorted((left, right) => left - right)) {
    servers.push(await inspectServer(fs, stateDir, id, running.has(id)));
  }
  const faults = [
    ...(record instanceof UnusableFileReason
      ? [new UnusableFileReason(describeError(record.message), record.code)]
      : []),
    ...clusterMismatches(servers, cluster),
  ];
  return {
    stateDir,
    cluster,
    faults,
    servers,
    sound: faults.length === 0 && servers.every(isUndamagedAndStartable),
  };
}

/**
 * Returns the ids of servers that must have files in this directory. A member with an explicit address is left out,
 * because it may run on another machine.
 */
function expectedLocalServerIds(cluster: SupervisedClusterRecord | null): readonly MemberId[] {
  if (cluster?.state !== "started") return [];
  return cluster.members.filter(({ address }) => address === "").map(({ id }) => id);
}

/**
 * Reports servers whose cluster id differs from the one in cluster.json. Without that file, the first server's cluster
 * id is expected.
 */
function clusterMismatches(
  servers: readonly ServerInspection[],
  cluster: SupervisedClusterRecord | null,
): readonly UnusableFileReason[] {
  const stateFiles = servers.flatMap(({ files }) =>
    files.flatMap(({ path, content }) =>
      content?.kind === "state" ? [{ path, clusterId: content.state.identity.clusterId }] : [],
    ),
  );
  const expected = cluster?.clusterId ?? stateFiles[0]?.clusterId;
  return stateFiles
    .filter(({ clusterId }) => clusterId !== expected)
    .map(
      ({ path, clusterId }) =>
        new UnusableFileReason(`${path}: belongs to cluster ${clusterId}, not to ${expected}`),
    );
}

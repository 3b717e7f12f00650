/**
 * Begins a cluster on a platform (M8). One member creates pending files with a new cluster id, swaps the record, and only then runs.
 * So the record never names a cluster that had no files, and of two founders only one ever serves.
 */
import { RaftKvError } from "../../../base/errors.ts";
import { NO_CLUSTER } from "../model/order.ts";
import type { Identity } from "../../../engine/storage/identity.ts";
import { listServers } from "../../../engine/storage/server-files.ts";
import type { Beginning } from "../../../engine/storage/server-storage.ts";
import { NEW_CLUSTER } from "../../../engine/storage/storage.ts";
import { createOrLeaveNothing } from "./bootstrap.ts";
import type { NewServer } from "./new-server.ts";
import { markFiles, ownFiles, putAway, type Mark, type Place } from "../facts/own-files.ts";
import type { PeerName, Platform, PlatformView } from "../model/platform.ts";

/** Creates the pending files of a cluster of one, which is to replace cluster `replaces`, if any. Present files are put away. */
export async function foundAlone(
  server: NewServer,
  { address }: PeerName,
  replaces: string | null,
  beginningOf: (identity: Identity) => Beginning = () => ({}),
): Promise<void> {
  const { fs, stateDirectory, id, system } = server;
  if ((await listServers(fs, stateDirectory)).length > 0) await putAway(server, await ownFiles(server));
  const identity: Identity = {
    clusterId: system.randomId(),
    serverId: id,
    members: [{ id, address, voter: true }],
    ...NEW_CLUSTER,
    ...(replaces === null ? {} : { formerClusters: [replaces] }),
  };
  await markFiles(server, { clusterId: identity.clusterId, id, standing: "pending", replaces });
  await createOrLeaveNothing(server, identity, beginningOf(identity));
}

/** Lets the record name the cluster of pending files. Rejects with RaftKvError if it has changed, or the outcome is unknown. */
export async function recordCluster(
  place: Place,
  platform: Platform,
  { record, order }: PlatformView,
  { clusterId, id, replaces }: Mark,
): Promise<void> {
  const former = replaces ?? (order === `${NO_CLUSTER}:restore` ? NO_CLUSTER : null);
  const replaced = [...(record?.replaced ?? []), ...(former ? [former] : [])];
  if (record?.clusterId !== clusterId && !(await platform.swap(record, { clusterId, replaced })))
    throw new RaftKvError("unavailable", "the record of the cluster has just changed");
  await markFiles(place, { clusterId, id, standing: "new" });
}

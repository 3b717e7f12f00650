/**
 * Rebuilds etcd's membership as etcd does at startup: it takes the members of the last Raft snapshot, and applies the
 * committed entries after that snapshot.
 *
 * The database's "members" bucket cannot be trusted. etcd 3.5.1 to 3.5.19 never update a member there, so the bucket
 * lacks names, promotions and new URLs, even after an upgrade. After a restore by etcd 3.4, the bucket lists the
 * members of the old cluster.
 */
import type { MemberAttributes } from "../engine/kv/cluster-info.ts";
import type { BoltReader } from "./bbolt/reader.ts";
import type { HexMemberOrClusterId } from "./items.ts";
import type { WalMemberChange } from "./logged-change.ts";
import { parseMember } from "./member-json.ts";
import type { RaftSnapshot } from "./raft-snapshot.ts";
import { BUCKETS } from "./schema.ts";
import type { EtcdLog } from "./wal.ts";

/** Returns the current members by id. Throws RaftKvError if the files are corrupt or unreadable. */
export function importMembers(
  bolt: BoltReader,
  log: EtcdLog,
  snapshot: RaftSnapshot,
): ReadonlyMap<HexMemberOrClusterId, MemberAttributes> {
  const members = new Map<HexMemberOrClusterId, MemberAttributes>();
  for (const [id, isLearner] of snapshot.learnerFlagsByMemberId)
    members.set(id, { ...findMemberNameAndUrls(bolt, log, snapshot, id), isLearner });
  const removed = new Set(snapshot.removedMemberIds);
  for (const change of log.changes) {
    if (change.index <= snapshot.index || change.index > log.commitIndex) continue;
    if (change.kind !== "member" && change.kind !== "published") continue;
    const { id } = change;
    const member = members.get(id);
    if (change.kind === "published") {
      if (member) members.set(id, { ...member, name: change.name, clientUrls: change.clientUrls });
    } else if (change.changeType === "remove") {
      if (members.delete(id)) removed.add(id);
    } else if (change.changeType === "promote") {
      if (member) members.set(id, { ...member, isLearner: false });
    } else if (change.changeType === "update") {
      if (member && hasNoPeerUrlConflict(change, members))
        members.set(id, { ...member, peerUrls: change.member.peerUrls });
    } else if (!member && !removed.has(id) && wasMemberAddAccepted(bolt, change, members)) {
      members.set(id, { ...change.member, isLearner: change.changeType === "addLearner" });
    }
  }
  const lacking = [...members].find(([, { peerUrls }]) => peerUrls.length === 0);
  if (lacking !== undefined) throw bolt.corruptionError(null, `member ${lacking[0]} is missing or damaged`);
  return members;
}

/** Returns whether the database lists `id` as a current or removed member. */
export function isMemberIdInDatabase(bolt: BoltReader, id: HexMemberOrClusterId): boolean {
  return [BUCKETS.members, BUCKETS.removedMembers].some((bucket) => bolt.get(bucket, id) !== null);
}

/**
 * Returns the name and URLs of a member that etcd's Raft snapshot (the .snap file) lists. A .snap file that was written
 * by `etcdutl snapshot restore` has no member names. In that case the name is read from the database or, for etcd 3.4,
 * from the WAL.
 */
function findMemberNameAndUrls(
  bolt: BoltReader,
  { changes }: EtcdLog,
  snapshot: RaftSnapshot,
  id: HexMemberOrClusterId,
): Omit<MemberAttributes, "isLearner"> {
  const sources = [
    snapshot.members.get(id),
    parseMember(bolt.get(BUCKETS.members, id)?.value.toString() ?? ""),
    changes.flatMap((change) => (change.kind === "member" && change.id === id ? [change.member] : []))[0],
  ].flatMap((source) => source ?? []);
  const { name = "", clientUrls = [] } = sources.find((source) => source.name !== "") ?? {};
  return { name, clientUrls, peerUrls: sources[0]?.peerUrls ?? [] };
}

/**
 * Returns whether etcd accepted a MemberAdd that is in its WAL. etcd refuses a learner beyond its configured limit, but
 * the files do not record that limit. A second learner therefore counts as accepted only if etcd's database lists it.
 */
function wasMemberAddAccepted(
  bolt: BoltReader,
  change: WalMemberChange,
  members: ReadonlyMap<HexMemberOrClusterId, MemberAttributes>,
): boolean {
  const mayExceedLimit =
    change.changeType === "addLearner" && members.values().some(({ isLearner }) => isLearner);
  return isMemberIdInDatabase(bolt, change.id) || (hasNoPeerUrlConflict(change, members) && !mayExceedLimit);
}

function hasNoPeerUrlConflict(
  { id, member }: WalMemberChange,
  members: ReadonlyMap<HexMemberOrClusterId, MemberAttributes>,
): boolean {
  return [...members].every(
    ([otherId, other]) => otherId === id || !other.peerUrls.some((url) => member.peerUrls.includes(url)),
  );
}

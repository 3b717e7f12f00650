/** Derives a RaftKV cluster from an etcd data directory. Every member derives the same cluster, regardless of its flags. */
import { createHash } from "node:crypto";
import { formatAddress, parseUrl } from "../base/config/peers.ts";
import { AuthState } from "../engine/kv/auth/auth-state.ts";
import { clusterInfoAfter, type MemberAttributes } from "../engine/kv/cluster-info.ts";
import type { KvState } from "../engine/kv/state/kv-state.ts";
import { RetryWindow } from "../engine/kv/retries/retry-window.ts";
import { IncrementalStateHash } from "../engine/kv/state/state-hash.ts";
import { FrozenStore } from "../engine/kv/store/frozen-store.ts";
import { MAX_MEMBERS, type Configuration } from "../engine/raft/configuration.ts";
import type { MemberId } from "../engine/raft/entry.ts";
import { restoredInitialState } from "../engine/storage/recovery/restored-state.ts";
import type { InitialServerState } from "../engine/storage/server-storage.ts";
import { cannotConvertDirectoryError, type EtcdDirectory } from "./data-directory.ts";
import type { InheritedEtcdIds } from "../engine/storage/member-ids.ts";
import { NO_LINEAGE } from "../engine/kv/state/lineage.ts";
import type { ServerIdentity } from "../engine/storage/identity.ts";

/**
 * The log position at which all members of a converted cluster start. etcd's index cannot be used, because etcd members
 * with equal data can stop at different indexes.
 */
export const LOG_POSITION_AFTER_CONVERSION = { index: 1, term: 1 } as const;

export interface ConvertedMembers {
  readonly serverId: MemberId;
  readonly members: Configuration;
  readonly attributes: ReadonlyMap<MemberId, MemberAttributes>;
  /** The ids that etcd gave the cluster and its members. */
  readonly longIds: InheritedEtcdIds;
}

export interface ConvertedCluster {
  /** Describes the etcd data that was converted: its revision, state hash, cluster id and member addresses. */
  readonly sourceDescription: string;
  readonly identity: ServerIdentity;
  /** The imported state. Its password hashes may differ between members, because in etcd 3.4 each member chose its own salts. */
  readonly state: KvState;
}

/**
 * Maps etcd's members to RaftKV members. With `isAlone`, keeps only the local member. Throws RaftKvError
 * "failedPrecondition".
 */
export function convertedMembers(etcd: EtcdDirectory, isAlone: boolean): ConvertedMembers {
  const kept = [...etcd.members].filter(([id]) => !isAlone || id === etcd.memberId);
  if (kept.length > MAX_MEMBERS)
    throw cannotConvertDirectoryError(etcd.path, `a cluster has at most ${MAX_MEMBERS} members`);
  const sorted = kept
    .map(([etcdId, attributes]) => {
      const url = parseUrl(attributes.peerUrls[0] ?? "");
      if (url === null)
        throw cannotConvertDirectoryError(
          etcd.path,
          `the peer URL of member ${etcdId} is not http(s)://HOST:PORT`,
        );
      const isLearner = attributes.isLearner && !isAlone;
      return { etcdId, address: formatAddress(url), attributes: { ...attributes, isLearner } };
    })
    .toSorted((a, b) => (a.address < b.address ? -1 : 1));
  const shared = sorted.find(({ address }, at) => address === sorted[at + 1]?.address)?.address;
  if (shared !== undefined) {
    const how = 'etcd still starts on its files: correct that with "etcdctl member update"';
    throw cannotConvertDirectoryError(etcd.path, `two members have the peer address ${shared}`, how);
  }
  // An etcd member gets its name when it first starts. A voter without a name is therefore assumed to have no data, and
  // becomes a non-voter until it has caught up. This loses no committed write, provided that every majority includes a
  // named voter. If the unnamed voters alone form a majority, they stay voters.
  const voters = sorted.filter(({ attributes }) => !attributes.isLearner);
  const needsUnnamed = 2 * voters.filter(({ attributes }) => attributes.name === "").length > voters.length;
  const isVoter = ({ name, isLearner }: MemberAttributes): boolean =>
    !isLearner && (name !== "" || needsUnnamed);
  if (voters.length === 0) throw cannotConvertDirectoryError(etcd.path, "its cluster has no voter");
  return {
    serverId: sorted.findIndex(({ etcdId }) => etcdId === etcd.memberId),
    members: sorted.map(({ address, attributes }, id) => ({ id, address, voter: isVoter(attributes) })),
    attributes: new Map(sorted.map(({ attributes }, id) => [id, attributes])),
    longIds: { keptCluster: etcd.clusterId, keptMembers: sorted.map(({ etcdId }, id) => ({ id, etcdId })) },
  };
}

/**
 * Builds the converted cluster. Its id is a hash of etcd's data and membership, so repeating an interrupted conversion
 * gives the same id.
 */
export function convertedCluster(
  etcd: EtcdDirectory,
  { serverId, members, attributes, longIds }: ConvertedMembers,
  imported: KvState,
  onHashStep: () => void = () => {},
): ConvertedCluster {
  // Give each lease its full TTL again, because the remaining TTL in etcd's database may predate a renewal that this
  // member missed. Otherwise the members could start with different remaining TTLs and not notice, because the state
  // hash omits them.
  const { leases } = imported.store;
  for (const { id } of leases.all()) leases.setRemainingSeconds(id, null);
  const state = {
    ...imported,
    appliedIndex: LOG_POSITION_AFTER_CONVERSION.index,
    lineage: NO_LINEAGE,
    clusterInfo: clusterInfoAfter("conversion", imported.clusterInfo, { members: attributes }),
    retryWindow: new RetryWindow(imported.retryWindow.maxRememberedRequests),
  };
  const addresses = members.map(({ address, voter }) => (voter ? address : `${address} (no vote)`));
  // The hash omits the cluster version. Name it, so that a release which begins at another one takes no part.
  const origin = `revision ${state.store.revision}, hash ${hashStateIgnoringPasswords(state, onHashStep)}, cluster ${etcd.clusterId} of ${addresses.join(", ")}, at cluster version ${state.clusterInfo.version}`;
  const clusterId = createHash("sha256").update(origin).digest("hex").slice(0, 32);
  return { sourceDescription: origin, identity: { clusterId, serverId, members, longIds }, state };
}

/** Returns the initial hard state and snapshot. `auth` holds the users and roles that all members start with. */
export function convertedInitialState(
  { identity, state }: ConvertedCluster,
  auth: AuthState,
): InitialServerState {
  const { hardState, snapshot } = restoredInitialState(
    { info: { position: LOG_POSITION_AFTER_CONVERSION }, state: { ...state, auth } },
    identity,
  );
  return {
    hardState,
    snapshot: { ...snapshot, state: { ...snapshot.state, clusterInfo: state.clusterInfo } },
  };
}

/**
 * Hashes the state without the password hashes. In etcd 3.4, each member chose its own salts, so password hashes can
 * differ between members.
 */
function hashStateIgnoringPasswords(
  { store, auth: own, clusterInfo, retryWindow }: KvState,
  onStep: () => void,
): string {
  const users = new Map(
    Array.from(own.users, ([name, user]) => [name, { ...user, passwordHash: user.passwordHash && "some" }]),
  );
  const auth = new AuthState({
    revision: own.revision,
    roles: own.roles,
    users,
    revocations: own.revocations,
    tokenKey: own.tokenKey && "some",
  });
  const hash = new IncrementalStateHash({
    store: new FrozenStore(store, "keys"),
    auth,
    clusterInfo,
    ...retryWindow.frozenCopy(),
  });
  return hash.finish(onStep);
}

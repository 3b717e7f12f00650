/**
 * Creates the files of a server that is to be added to a running cluster (dissertation §4.2.1).
 *
 * An old member with the same id may have been removed, and have lost its disk. If the new server simply started empty,
 * the id could vote twice in one term. It could also help elect a leader that lacks entries which the old member
 * acknowledged (rule P9). These steps prevent that:
 *   1. Listen on the server's port. This proves that the old process has ended, and keeps any other from starting.
 *   2. Send ReadIndex to the leader. The leader confirms its leadership with a majority, and returns a commit index J.
 *      Next, ask the leader for its term T and its configuration. Its commit index must be at least J. The
 *      configuration must not contain this id, except as a non-voter that has never started (api/members.ts).
 *   3. Create the files with an empty member list, currentTerm = T and votedFor = this id. The new server abstains until its log
 *      reaches J (HardState). Its incarnation is J, which is at least that of any old member with this id (rule P18).
 *
 * Why this is safe: the new server grants no vote up to term T. In later terms, there are two kinds of candidates:
 * - A candidate whose log reaches J knows that the old member was removed. It counts a vote from this id only after the
 *   id has been added again, so it cannot mistake the new server for the old member.
 * - A candidate whose log ends before J, such as another removed server, may still count the old member as a voter. It
 *   gets no vote: the new server abstains until its own log reaches J, and afterwards refuses shorter logs (Raft
 *   §5.4.1).
 */
import { RaftKvError } from "../../../base/errors.ts";
import { clusterVersionOrDefault, programTooOldError } from "../../../engine/kv/cluster-version.ts";
import { pause } from "../../../base/clock.ts";
import { findMemberById, incarnationField } from "../../../engine/raft/configuration.ts";
import type { LogIndex, MemberId } from "../../../engine/raft/entry.ts";
import { hardStateOfJoiner } from "../../../engine/raft/hard-state.ts";
import type { Authenticator } from "../../../auth/identity.ts";
import { clusterWideIdentityFields } from "../../../engine/storage/storage.ts";
import { RpcClient } from "../../../net/rpc-client.ts";
import type { ServerStatus, WireMember } from "../../../net/wire/wire.ts";
import { PEER_AUTH_HINT } from "../../../api/peer/peer-check.ts";
import { createServerStorage } from "../../../engine/storage/server-storage.ts";
import { OLD_RELEASE_ADVICE, whyReleaseIsTooOld } from "../../../net/old-release.ts";
import { fetchServerStatuses } from "../../../net/probe.ts";
import { keepStatusesOfIntendedCluster } from "../../../net/target-cluster.ts";
import { copyUsersFromPeer } from "./first-users.ts";
import { whileHoldingPort, type MemberSetupContext } from "./new-server.ts";
import { fetchSecret } from "../../shared-secret.ts";
import { NoDataFilesError } from "../../../engine/storage/refusal.ts";

/** How long a joining server searches for the leader. This is long enough for a running majority to elect one. */
const FIND_LEADER_TIMEOUT_MS = 10_000;
const PEER_ANSWER_TIMEOUT_MS = 1000;
const FIND_LEADER_RETRY_DELAY_MS = 50;

interface ConfirmedLeader {
  readonly address: string;
  readonly status: ServerStatus;
  /** The index that the leader returned for ReadIndex. It was committed by the time `status` was read. */
  readonly readIndex: LogIndex;
}

/**
 * Creates the files of a server that joins a running cluster. `contacts` are addresses of the cluster's servers. If
 * `knownId` is set, servers with another cluster id are ignored.
 *
 * Rejects with RaftKvError:
 * - "failedPrecondition" if no leader is found before the timeout or `stop`, if the member id is taken, or if files
 *   exist
 * - "io" if the port is in use or a file cannot be written
 * - "diskFull"
 */
export async function join(
  server: MemberSetupContext,
  contacts: readonly string[],
  stop: AbortSignal,
  knownId: string | null = null,
): Promise<void> {
  const { fs, stateDirectory, id } = server;
  await whileHoldingPort(server, async () => {
    const { address, status, readIndex } = await findLeader(server, contacts, stop, knownId);
    const { clusterId, members, unstarted, term } = status;
    if (findMemberById(members, id) !== null && findMemberById(unstarted, id) === null) {
      throw new NoDataFilesError(
        `server ${id} cannot join: cluster ${clusterId} has a member of this id, but its files are not here. A new member needs another --id`,
      );
    }
    await copyUsersFromPeer(server, clusterId, address);
    const identity = {
      clusterId,
      serverId: id,
      members: [],
      ...incarnationField(readIndex),
      ...clusterWideIdentityFields(status),
    };
    const hardState = hardStateOfJoiner(term, id, readIndex);
    await createServerStorage(fs, stateDirectory, identity, { hardState });
  });
}

async function findLeader(
  server: MemberSetupContext,
  contacts: readonly string[],
  stop: AbortSignal,
  knownId: string | null,
): Promise<ConfirmedLeader> {
  const giveUpAtMs = server.system.clock.nowMs() + FIND_LEADER_TIMEOUT_MS;
  for (;;) {
    const found = await tryFindLeader(server, contacts, knownId);
    if (typeof found !== "string") return found;
    if (stop.aborted || server.system.clock.nowMs() > giveUpAtMs) throw cannotJoinError(server.id, found);
    await pause(server.system.clock, FIND_LEADER_RETRY_DELAY_MS);
  }
}

/** Makes one attempt to find and confirm the leader. Resolves to the reason if it fails. */
async function tryFindLeader(
  server: MemberSetupContext,
  contacts: readonly string[],
  knownId: string | null,
): Promise<ConfirmedLeader | string> {
  const { id, addresses } = server;
  const statuses = await fetchServerStatuses(server.authenticator.dialer, contacts, PEER_ANSWER_TIMEOUT_MS);
  const running = statuses.filter(
    (each) => each.members.length > 0 && (knownId === null || each.clusterId === knownId),
  );
  const meant = keepStatusesOfIntendedCluster(running, contacts);
  if (meant === null) return `the servers at ${contacts.join(", ")} belong to different clusters`;
  // Prefer contacts that know a leader: a removed server knows none, but may have a later term than the cluster.
  const [latest] = meant.toSorted(
    (a, b) => Number(leaderOf(b) !== null) - Number(leaderOf(a) !== null) || b.term - a.term,
  );
  if (latest === undefined) return `no server of a cluster responds at ${contacts.join(", ")}: start one`;
  const { clusterId } = latest;
  const unsupported = programTooOldError(clusterVersionOrDefault(latest.clusterVersion));
  if (unsupported !== null) throw cannotJoinError(id, unsupported.message);
  const tooOld = whyReleaseIsTooOld(latest.version);
  if (tooOld !== null)
    throw cannotJoinError(id, `server ${latest.id} is too old: ${tooOld}. ${OLD_RELEASE_ADVICE}`);
  const leader = leaderOf(latest);
  if (leader === null) return `cluster ${clusterId} has no leader: start a majority of its servers`;
  await fetchSecret(server, addresses.addressToDial(leader));
  return confirmLeadershipAndReadStatus(
    server.authenticator,
    clusterId,
    leader.id,
    addresses.addressToDial(leader),
  );
}

function leaderOf({ members, leaderId }: ServerStatus): WireMember | null {
  return members.find((member) => member.id === leaderId) ?? null;
}

/**
 * Confirms a leader with ReadIndex, and then reads its status, which therefore has an up-to-date configuration.
 * Resolves to an error message on failure.
 *
 * A new leader counts as unconfirmed until it has committed up to its read index. Until then, the removal of a member
 * could still be undone, so a joining server must not reuse that member's id.
 */
export async function confirmLeadershipAndReadStatus(
  authenticator: Authenticator,
  clusterId: string,
  leaderId: MemberId,
  address: string,
): Promise<ConfirmedLeader | string> {
  const client = new RpcClient("KeyValueStore", address, authenticator.privilegedDialer);
  const leader = `the leader, server ${leaderId} at ${address},`;
  try {
    const { code, index: readIndex } = await client.call("ReadIndex", { clusterId }, PEER_ANSWER_TIMEOUT_MS);
    const status = await client.call("Status", {}, PEER_ANSWER_TIMEOUT_MS);
    if (code !== "OK" || status.id !== leaderId || status.role !== "leader") {
      return `${leader} cannot confirm that it leads`;
    }
    if (status.commitIndex < readIndex) return `${leader} has committed nothing in its term yet`;
    if (status.unstarted.length > 0 && status.lastApplied < readIndex) return `${leader} is applying its log`;
    if (status.configurationIndex > readIndex) return "another membership change is in progress";
    return { address, status, readIndex };
  } catch (error) {
    if (!(error instanceof RaftKvError)) throw error;
    if (error.code === "permissionDenied")
      return `${leader} does not recognise this server: ${PEER_AUTH_HINT}`;
    return `${leader} does not respond`;
  } finally {
    client.close();
  }
}

function cannotJoinError(id: MemberId, why: string): RaftKvError {
  return new RaftKvError("failedPrecondition", `server ${id} cannot join: ${why}`);
}

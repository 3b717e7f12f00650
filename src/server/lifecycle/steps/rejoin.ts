/**
 * Replaces a member that has lost its disk, or whose files are damaged, with an empty server of the same id (rule P9).
 *
 * The member has forgotten its votes and the entries that it acknowledged. An ordinary empty server could therefore
 * vote twice in a term, or elect a leader that lacks those entries. These steps prevent that:
 *   1. Listen on the member's port. This proves that the old process has ended, and keeps a second one from starting.
 *   2. Ask the leader to commit a configuration entry J that gives the member a new incarnation. A process with the old
 *      files refuses all requests from servers that have J (node/messenger.ts), so it cannot help to commit J.
 *   3. Create the files with that incarnation and the leader's term. The member abstains until its log has J.
 *
 * Why this is safe: J is committed, so every later leader has J (Raft §5.4.1). A process with the old files never
 * receives J, and never votes for a candidate that has J (rule P18). So it cannot help to elect a leader, even if it
 * comes back. Once the new log has J, it has every entry that the member helped to commit before.
 *
 * For example, a cluster has three servers, and server 2 loses its disk. Servers 0 and 1 commit entry 500, which gives
 * server 2 incarnation 500. Server 2 starts empty, and votes again once it has entry 500. The leader does not change,
 * so writes continue meanwhile.
 *
 * Step 3 creates the state file last, and atomically. An earlier crash may leave a log without a state file, which the
 * next start treats as damage (rebuilding.ts).
 */
import { askIfPeerAuthWouldSucceed } from "../../../api/peer/peer-check.ts";
import { askAll, successfulAnswers } from "../../../base/ask-all.ts";
import { RaftKvError } from "../../../base/errors.ts";
import { clusterVersionOrDefault, programTooOldError } from "../../../engine/kv/cluster-version.ts";
import { findMemberById, type Configuration } from "../../../engine/raft/configuration.ts";
import type { Member, MemberId } from "../../../engine/raft/entry.ts";
import { hardStateAfterRejoin } from "../../../engine/raft/hard-state.ts";
import type { StateFileContent } from "../../../engine/storage/state-file.ts";
import { clusterWideIdentityFields } from "../../../engine/storage/storage.ts";
import { createServerStorage } from "../../../engine/storage/server-storage.ts";
import { probeMember, callMemberOnce } from "../../../net/probe.ts";
import { copyUsersFromPeer } from "./first-users.ts";
import {
  addressesOfOthers,
  whileHoldingPort,
  type MemberSetupContext,
  checkDiskIsWritable,
} from "./new-server.ts";
import { fetchSecret } from "../../shared-secret.ts";
import { majority } from "../../../engine/raft/quorum.ts";
import { pause } from "../../../base/clock.ts";
import { DuplicateMemberError } from "../../membership/own-address.ts";
import { fetchValuesHandler } from "../../../api/peer/member-files.ts";
import { serverPaths } from "../../../engine/storage/server-files.ts";
import { NoDataFilesError } from "../../../engine/storage/refusal.ts";
import { MIN_VOTERS_FOR_REJOIN } from "../../../health/advice.ts";
import type { ServerStatus } from "../../../../proto/raft.ts";

const PEER_ANSWER_TIMEOUT_MS = 5000;
/** How long a rejoining member searches for the leader. This is long enough for a running majority to elect one. */
const FIND_LEADER_TIMEOUT_MS = 10_000;
const FIND_LEADER_RETRY_MS = 100;

type RejoinedServerState = Pick<StateFileContent, "identity" | "hardState">;

/** A voter that has responded. */
interface RespondingVoter extends ServerStatus {
  readonly address: string;
}

/** A cluster that has lost the disk of one of its members. */
export interface ClusterToRejoin {
  readonly clusterId: string;
  /** All voters, including the member that has lost its disk. */
  readonly members: Configuration;
  /**
   * The ids of the clusters that this cluster has replaced. A member of one of those clusters stops when it contacts
   * this server.
   */
  readonly formerClusters?: readonly string[];
}

/**
 * Creates the server's files. Rejects with RaftKvError:
 * - "failedPrecondition" if the server already has files or is running elsewhere, if the cluster has fewer than three
 *   voters, or if no majority commits the server's new incarnation.
 * - "io" if the server's port is in use, or a file cannot be written.
 * - "diskFull".
 *
 * `makeRoom` runs once the cluster has accepted the member, just before the files are created.
 */
export async function rejoin(
  server: MemberSetupContext,
  cluster: ClusterToRejoin,
  makeRoom?: () => Promise<void>,
): Promise<void> {
  if (!joinsAsLearner(server, cluster.members))
    requireEnoughVotersToRejoin(server.id, cluster.members.length);
  const { fs, stateDirectory, id } = server;
  const create = async (): Promise<void> => {
    const { identity, hardState } = await planRejoin(server, cluster);
    const { formerClusters = [] } = cluster;
    await makeRoom?.();
    await createServerStorage(
      fs,
      stateDirectory,
      { ...identity, ...(formerClusters.length > 0 && { formerClusters }) },
      { hardState },
    );
  };
  // Until a member says otherwise, authentication counts as enabled, because set-aside files may have values.
  const knownState = { isAuthEnabled: true, members: cluster.members };
  void reportsAuthEnabled(server, cluster.members).then(
    (isEnabled) => (knownState.isAuthEnabled = isEnabled),
  );
  // Answer FetchValues during the rejoin, to avoid a deadlock. The rejoin waits for the leader to commit and to send a
  // checkpoint. A leader with a damaged value may first have to repair it, and the repair waits for every member to
  // answer FetchValues.
  await whileHoldingPort({ ...server, knownState }, create, {
    FetchValues: fetchValuesHandler(fs, serverPaths(stateDirectory, id), cluster.clusterId),
  });
}

/**
 * Gets a new incarnation from the leader, and resolves to the content of the new state file. The caller must already be
 * listening on the server's port. Rejects with the same errors as `rejoin`.
 */
export async function planRejoin(
  server: MemberSetupContext,
  cluster: ClusterToRejoin,
  findLeaderMs: number = FIND_LEADER_TIMEOUT_MS,
): Promise<RejoinedServerState> {
  const {
    id,
    system: { clock },
  } = server;
  if (!joinsAsLearner(server, cluster.members)) requireEnoughVotersToRejoin(id, cluster.members.length);
  for (const giveUpAtMs = clock.nowMs() + findLeaderMs; ; await pause(clock, FIND_LEADER_RETRY_MS)) {
    const { voters, absent } = await askOtherVotersForStatus(server, cluster);
    const version = Math.max(...voters.map((status) => clusterVersionOrDefault(status.clusterVersion)));
    const unsupported = programTooOldError(version);
    if (unsupported !== null) throw cannotRejoinError(id, unsupported.message);
    if (voters.length < majority(cluster.members.length))
      throw tooFewVotersError(
        id,
        `${absent.join("; ")}; a majority of the voters must be running without this server`,
      );
    const [leader] = voters.filter(({ role }) => role === "leader").toSorted((a, b) => b.term - a.term);
    const state =
      leader === undefined ? "the other members have no leader" : await requestNewIncarnation(server, leader);
    if (typeof state !== "string") return state;
    if (clock.nowMs() <= giveUpAtMs) continue;
    if (joinsAsLearner(server, cluster.members)) throw cannotRejoinError(id, state);
    for (const { members } of voters) checkVotersAllowRejoin(id, members, cluster.members);
    throw cannotRejoinError(id, state);
  }
}

/**
 * Asks the other voters for their status. Resolves to their answers in `voters`, and an error message for each missing
 * voter in `absent`.
 */
async function askOtherVotersForStatus(
  { id, addresses, authenticator }: MemberSetupContext,
  { clusterId, members }: ClusterToRejoin,
): Promise<{ readonly voters: readonly RespondingVoter[]; readonly absent: readonly string[] }> {
  const ask = async (member: Member): Promise<RespondingVoter | string> => {
    const address = addresses.addressToDial(member);
    const found = await probeMember(
      authenticator.dialer,
      address,
      member.id,
      clusterId,
      PEER_ANSWER_TIMEOUT_MS,
    );
    if (found.kind === "answered") return { ...found.status, address };
    if (found.kind === "silent") return `server ${member.id} does not respond at ${address}`;
    return `${found.server} runs at ${address}, not server ${member.id} of cluster ${clusterId}`;
  };
  const others = members.filter((member) => member.id !== id);
  const answers = await Promise.all(others.map(ask));
  const voters = answers.filter((answer) => typeof answer !== "string");
  // Check that this member is not already running at its listed address. Binding the local port does not rule that out
  // if the address belongs to another machine.
  const listed = findMemberById(voters[0]?.members ?? [], id);
  const original = listed === null ? "" : await ask(listed);
  if (typeof original !== "string") throw new DuplicateMemberError(id, original.address);
  return { voters, absent: answers.filter((answer) => typeof answer === "string") };
}

/** Asks the leader to commit a new incarnation. Resolves to the new state, or to the reason for a refusal. */
async function requestNewIncarnation(
  server: MemberSetupContext,
  leader: RespondingVoter,
): Promise<RejoinedServerState | string> {
  const { id, authenticator } = server;
  const { clusterId, address } = leader;
  if (!joinsAsLearner(server, leader.members)) checkVotersAllowRejoin(id, leader.members, leader.members);
  await checkDiskIsWritable(server);
  await fetchSecret(server, address);
  await copyUsersFromPeer(server, clusterId, address);
  try {
    const { index, term, members } = await callMemberOnce(
      authenticator.privilegedDialer,
      address,
      "Reincarnate",
      { clusterId, id },
      PEER_ANSWER_TIMEOUT_MS,
    );
    const identity = {
      clusterId,
      serverId: id,
      incarnation: index,
      members,
      membersFrom: index,
      ...clusterWideIdentityFields(leader),
    };
    return { identity, hardState: hardStateAfterRejoin({ index, term }, id) };
  } catch (error) {
    if (error instanceof RaftKvError) return error.message;
    throw error;
  }
}

/**
 * Returns whether this server is a learner with --auto-join, which uses `rejoin` even for its first start. For a
 * learner, `rejoin` skips its check for at least three voters, because a learner never counts toward a majority.
 */
function joinsAsLearner({ id, options }: MemberSetupContext, members: Configuration): boolean {
  return options?.intent.kind === "automatic" && findMemberById(members, id)?.voter !== true;
}

/**
 * Throws unless all of these hold:
 * - `named`, the list from --peers, includes every voter of `configuration`.
 * - This server is still a member.
 * - There are at least three voters.
 */
function checkVotersAllowRejoin(id: MemberId, configuration: Configuration, named: Configuration): void {
  const voters = configuration.filter(({ voter }) => voter);
  const missing = voters.find((voter) => findMemberById(named, voter.id) === null);
  if (missing !== undefined)
    throw cannotRejoinError(id, `server ${missing.id} is a voter, too: add it to --peers`);
  if (findMemberById(configuration, id) === null) {
    throw cannotRejoinError(
      id,
      `it is not a member: start it with --join, then add it (raftkv member add ${id})`,
    );
  }
  requireEnoughVotersToRejoin(id, voters.length);
}

function requireEnoughVotersToRejoin(id: MemberId, voters: number): void {
  if (voters >= MIN_VOTERS_FOR_REJOIN) return;
  throw tooFewVotersError(
    id,
    `with ${voters} voters, the other servers may lack committed entries; three are needed`,
  );
}

/**
 * Returns the error for a rejoin without enough voters. It is a NoDataFilesError, so that next-step.ts adds advice on
 * other ways to recover.
 */
function tooFewVotersError(id: MemberId, why: string): RaftKvError {
  return new NoDataFilesError(cannotRejoinError(id, why).message);
}

function cannotRejoinError(id: MemberId, why: string): RaftKvError {
  return new RaftKvError("failedPrecondition", `server ${id} cannot rejoin: ${why}`);
}

/** Resolves to false only if a member responds, and none reports that authentication is enabled. */
async function reportsAuthEnabled(server: MemberSetupContext, members: Configuration): Promise<boolean> {
  const checks = successfulAnswers(
    await askAll(addressesOfOthers(server, members), (address) =>
      askIfPeerAuthWouldSucceed(server.authenticator, address),
    ),
  );
  return checks.length === 0 || checks.some(({ authEnabled }) => authEnabled);
}

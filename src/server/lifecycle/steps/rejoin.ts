/**
 * Replaces a member that has lost its disk, or whose files are damaged, by an empty server of the same id (rule P9).
 *
 * The old server's votes are forgotten, and so are entries that it acknowledged. An ordinary empty server could vote a
 * second time in a term, or elect a leader that lacks those entries. So:
 *   1. Listen on the server's port: its old process has ended, and no other one can start.
 *   2. Ask the leader to commit a configuration entry J that gives the member a new incarnation. Files of an earlier one refuse every
 *      request from a server that has J (node/messenger.ts), so the majority that commits it consists of other members.
 *   3. Create the files with that incarnation and the leader's term. The server abstains until its log has J (HardState).
 *
 * Why this is safe: every majority includes one of the members that have committed J, and that one denies its vote to a log without J
 * (Raft §5.4.1). So every later leader has J. The old files never get J, and never vote for a candidate that has it (rule P18). So their votes
 * elect no further leader, also if they come back. With J, the new files have every entry that the old ones have helped to commit.
 *
 * For example, server 2 of three loses its disk. Servers 0 and 1 commit entry 500, which gives it incarnation 500. It
 * starts empty, and votes again once it has entry 500. The leader stays, so writes go on meanwhile.
 *
 * Creating the state file is the last action of step 3, and atomic. A crash before it may leave a log without a state
 * file. The next start treats that as damage (rebuilding.ts).
 */
import { successfulAnswers, askAll } from "../../../base/ask-all.ts";
import { RaftKvError, nullIfExpected } from "../../../base/errors.ts";
import { reportedVersion, tooOldError, INCARNATIONS_VERSION } from "../../../engine/kv/cluster-version.ts";
import { memberOf, type Configuration } from "../../../engine/raft/configuration.ts";
import type { Member, MemberId } from "../../../engine/raft/entry.ts";
import { hardStateOfIncarnation } from "../../../engine/raft/hard-state.ts";
import type { ServerState } from "../../../engine/storage/state-file.ts";
import { sharedIdentity } from "../../../engine/storage/storage.ts";
import { createServerStorage } from "../../../engine/storage/server-storage.ts";
import { probe, callMemberOnce } from "../../../net/probe.ts";
import { fetchUsers } from "./first-users.ts";
import { whileHoldingPort, type NewServer, checkDisk } from "./new-server.ts";
import { fetchSecret } from "../../shared-secret.ts";
import { majority } from "../../../engine/raft/quorum.ts";
import { pause } from "../../../base/clock.ts";
import { rejoinByTerm } from "../../legacy/rejoin-by-term.ts";
import { DuplicateMemberError } from "../../membership/own-address.ts";
import { fetchValuesHandler } from "../../../api/peer/member-files.ts";
import { serverFiles } from "../../../engine/storage/server-files.ts";
import { NoFilesError } from "../../../engine/storage/refusal.ts";
import { MIN_VOTERS_FOR_REJOIN } from "../../../health/advice.ts";
import type { ServerStatus } from "../../../../proto/raft.ts";

const ANSWER_TIMEOUT_MS = 5000;
/** How long to look for the leader. It allows for an election, if a majority is running. */
const FIND_LEADER_TIMEOUT_MS = 10_000;
const RETRY_MS = 100;

type NewState = Pick<ServerState, "identity" | "hardState">;

/** A voter that has responded. */
interface Voter extends ServerStatus {
  readonly address: string;
}

/** A cluster that has lost the disk of one of its members. */
export interface ClusterToRejoin {
  readonly clusterId: string;
  /** All voters, the lost server among them. */
  readonly members: Configuration;
  /** The clusters that this one has replaced. Their members stop when they reach this server. */
  readonly formerClusters?: readonly string[];
}

/**
 * Creates the server's files. Rejects with RaftKvError: "failedPrecondition" when the cluster has fewer than three
 * voters, no majority commits its new incarnation, the member is running elsewhere,
 * or the server has files; "io" when its port is in use or a file cannot be written; "diskFull".
 */
export async function rejoin(server: NewServer, cluster: ClusterToRejoin): Promise<void> {
  if (!joinsAsLearner(server, cluster.members)) checkVoterCount(server.id, cluster.members.length);
  const { fs, stateDirectory, id } = server;
  const create = async (): Promise<void> => {
    const { identity, hardState } = await planRejoin(server, cluster);
    const { formerClusters = [] } = cluster;
    await createServerStorage(
      fs,
      stateDirectory,
      { ...identity, ...(formerClusters.length > 0 && { formerClusters }) },
      { hardState },
    );
  };
  // Answer FetchValues meanwhile: a leader with a damaged value may send no checkpoint and commit nothing until every
  // member has answered.
  await whileHoldingPort(server, create, {
    FetchValues: fetchValuesHandler(fs, serverFiles(stateDirectory, id), cluster.clusterId),
  });
}

/**
 * Gets a new incarnation from the leader, and resolves to the content of the new state file. The caller holds the
 * server's port. Rejects like `rejoin`.
 */
export async function planRejoin(
  server: NewServer,
  cluster: ClusterToRejoin,
  findLeaderMs: number = FIND_LEADER_TIMEOUT_MS,
): Promise<NewState> {
  const {
    id,
    system: { clock },
  } = server;
  if (!joinsAsLearner(server, cluster.members)) checkVoterCount(id, cluster.members.length);
  for (const giveUpAtMs = clock.nowMs() + findLeaderMs; ; await pause(clock, RETRY_MS)) {
    const { voters, absent } = await askVoters(server, cluster);
    const version = Math.max(...voters.map((status) => reportedVersion(status.clusterVersion)));
    const unsupported = tooOldError(version);
    if (unsupported !== null) throw cannotRejoinError(id, unsupported.message);
    if (voters.length > 0 && version < INCARNATIONS_VERSION) {
      if (absent.length > 0)
        throw cannotRejoinError(id, `${absent.join("; ")}; all other members must be running`);
      return planLegacyRejoin(server, cluster, voters);
    }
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
    for (const { members } of voters) checkVoters(id, members, cluster.members);
    throw cannotRejoinError(id, state);
  }
}

/** Resolves to the other voters that respond, and to what is wrong with each of the rest. */
async function askVoters(
  { id, addresses, authenticator }: NewServer,
  { clusterId, members }: ClusterToRejoin,
): Promise<{ readonly voters: readonly Voter[]; readonly absent: readonly string[] }> {
  const ask = async (member: Member): Promise<Voter | string> => {
    const address = addresses.dialAddress(member);
    const found = await probe(authenticator.dialer, address, member.id, clusterId, ANSWER_TIMEOUT_MS);
    if (found.kind === "answered") return { ...found.status, address };
    if (found.kind === "silent") return `server ${member.id} does not respond at ${address}`;
    return `${found.server} runs at ${address}, not server ${member.id} of cluster ${clusterId}`;
  };
  const others = members.filter((member) => member.id !== id);
  const answers = successfulAnswers(await askAll(others, ask));
  const voters = answers.filter((answer) => typeof answer !== "string");
  // Check that this member is not already running at its listed address. Binding the local port does not rule that out
  // if the address belongs to another machine.
  const listed = memberOf(voters[0]?.members ?? [], id);
  const original = listed === null ? "" : await ask(listed);
  if (typeof original !== "string") throw new DuplicateMemberError(id, original.address);
  return { voters, absent: answers.filter((answer) => typeof answer === "string") };
}

/** Asks the leader to commit a new incarnation. Resolves to the new state, or to the reason for a refusal. */
async function requestNewIncarnation(server: NewServer, leader: Voter): Promise<NewState | string> {
  const { id, authenticator } = server;
  const { clusterId, address } = leader;
  if (!joinsAsLearner(server, leader.members)) checkVoters(id, leader.members, leader.members);
  await checkDisk(server);
  await fetchSecret(server, address);
  await fetchUsers(server, clusterId, address);
  try {
    const { index, term, members } = await callMemberOnce(
      authenticator.privilegedDialer,
      address,
      "Reincarnate",
      { clusterId, id },
      ANSWER_TIMEOUT_MS,
    );
    const identity = {
      clusterId,
      serverId: id,
      incarnation: index,
      members,
      membersFrom: index,
      ...sharedIdentity(leader),
    };
    return { identity, hardState: hardStateOfIncarnation({ index, term }, id) };
  } catch (error) {
    if (error instanceof RaftKvError) return error.message;
    throw error;
  }
}

/** Plans a rejoin at a cluster version without incarnations (legacy/rejoin-by-term.ts). */
async function planLegacyRejoin(
  server: NewServer,
  { clusterId, members: named }: ClusterToRejoin,
  voters: readonly Voter[],
): Promise<NewState> {
  const { id, addresses, authenticator } = server;
  const plan = rejoinByTerm(id, voters);
  if (typeof plan === "string") throw cannotRejoinError(id, plan);
  const latest = voters.reduce((a, b) => (b.lastApplied > a.lastApplied ? b : a));
  const members = latest.members.map((member) => ({ ...member, address: addresses.storedAddress(member) }));
  checkVoters(id, members, named);
  for (const { address } of voters) await fetchSecret(server, address);
  await fetchUsers(server, clusterId, latest.address);
  // Transfer leadership to reach the next term at once. The rejoining member's term would otherwise depose the leader,
  // and stop writes for an election timeout.
  const [leader, successor] = [true, false].map((leads) =>
    voters.find(({ role }) => (role === "leader") === leads),
  );
  if (leader !== undefined && successor !== undefined)
    await callMemberOnce(
      authenticator.privilegedDialer,
      leader.address,
      "TransferLeadership",
      { to: successor.id },
      ANSWER_TIMEOUT_MS,
    ).catch(nullIfExpected);
  const { hardState, membersFrom } = plan;
  const since = membersFrom === 0 ? {} : { membersFrom };
  return { identity: { clusterId, serverId: id, members, ...since, ...sharedIdentity(latest) }, hardState };
}

/**
 * Returns whether this is an --auto-join learner, which also gets its first files by a rejoin. It needs no minimum of
 * voters, because no majority has relied on it.
 */
function joinsAsLearner({ id, options }: NewServer, members: Configuration): boolean {
  return options?.intent.kind === "automatic" && memberOf(members, id)?.voter !== true;
}

/**
 * Throws unless the voters given by --peers (`named`) include all actual voters, this server is still a member, and
 * there are at least three voters.
 */
function checkVoters(id: MemberId, configuration: Configuration, named: Configuration): void {
  const voters = configuration.filter(({ voter }) => voter);
  const missing = voters.find((voter) => memberOf(named, voter.id) === null);
  if (missing !== undefined)
    throw cannotRejoinError(id, `server ${missing.id} is a voter, too: add it to --peers`);
  if (memberOf(configuration, id) === null) {
    throw cannotRejoinError(
      id,
      `it is not a member: start it with --join, then add it (raftkv member add ${id})`,
    );
  }
  checkVoterCount(id, voters.length);
}

function checkVoterCount(id: MemberId, voters: number): void {
  if (voters >= MIN_VOTERS_FOR_REJOIN) return;
  throw tooFewVotersError(
    id,
    `with ${voters} voters, the other servers may lack committed entries; three are needed`,
  );
}

/**
 * Returns the error for a rejoin without enough voters. It is a NoFilesError, so that next-step.ts appends advice on
 * other ways to recover.
 */
function tooFewVotersError(id: MemberId, why: string): RaftKvError {
  return new NoFilesError(cannotRejoinError(id, why).message);
}

function cannotRejoinError(id: MemberId, why: string): RaftKvError {
  return new RaftKvError("failedPrecondition", `server ${id} cannot rejoin: ${why}`);
}

/**
 * Replaces a member that has lost its disk, or whose files are damaged, by an empty server of the same id (P9).
 *
 * The old server's votes are forgotten, and so are entries that it acknowledged. An ordinary empty server could vote a
 * second time in a term, or elect a leader that lacks those entries. So:
 *   1. Listen on the server's port: its old process has ended, and no other one can start.
 *   2. Ask every other member for its currentTerm and its configuration. All must answer and must be voting, and their
 *      configurations must be equal. M is the highest term.
 *   3. Create the files with that configuration, currentTerm = M + 1 and votedFor = itself. The server abstains until
 *      its log has an entry of term M + 1 or later (HardState).
 *
 * Why this is safe: a candidate saves its term before it asks for votes, so the old server neither gave nor received
 * a vote in a term after M. The new server does not vote either before it has an entry of such a term. So the leader of
 * that term is elected by other members alone. Together they have every committed entry, and therefore the leader has
 * them all (Raft §5.4.1) and sends them to the new server. The election comes soon: the present leader steps down when
 * the new server answers it with term M + 1.
 *
 * One member at a time: if another one were still catching up, a majority could consist of servers that have forgotten
 * entries. And with two of three members abstaining, no leader could be elected at all.
 *
 * Creating the state file is the last action of step 3, and atomic. A crash before it may leave a log without a state
 * file. The next start treats that as damage (rebuilding.ts).
 */
import { defined } from "../../base/assert.ts";
import { RaftKvError } from "../../base/errors.ts";
import { reportedVersion, tooOld } from "../../engine/kv/cluster-version.ts";
import { isSameConfiguration, memberOf, type Configuration } from "../../engine/raft/configuration.ts";
import type { Member, ServerId } from "../../engine/raft/entry.ts";
import { hardStateAfterLoss } from "../../engine/raft/hard-state.ts";
import type { ServerState } from "../../engine/storage/state-file.ts";
import { sharedIdentity } from "../../engine/storage/storage.ts";
import type { ServerStatus } from "../../net/wire/wire.ts";
import { createServerStorage } from "../../engine/storage/server-storage.ts";
import { probe } from "../../net/probe.ts";
import { fetchUsers } from "./first-users.ts";
import { holdingPort, type NewServer } from "./new-server.ts";
import { fetchSecret } from "../shared-secret.ts";

/** With fewer voters, the others may not have every committed entry. */
export const MIN_VOTERS = 3;
const ANSWER_TIMEOUT_MS = 5000;

/** A cluster that has lost the disk of one of its members. */
export interface DamagedCluster {
  readonly clusterId: string;
  /** All voters, the lost server among them. */
  readonly members: Configuration;
}

/**
 * Creates the server's files. Rejects with RaftKvError: "failedPrecondition" when the cluster has fewer than three
 * voters, another member does not respond, is catching up itself or belongs to another cluster, a membership change is
 * in progress, or the server has files; "io" when its port is in use or a file cannot be written; "diskFull".
 */
export async function rejoin(server: NewServer, cluster: DamagedCluster): Promise<void> {
  checkVoterCount(server.id, cluster.members.length);
  await holdingPort(server, async () => {
    const { identity, hardState } = await planRejoin(server, cluster);
    await createServerStorage(server.fs, server.stateDirectory, identity, { hardState });
  });
}

/** Does step 2, and resolves to what the new state file must have. The caller holds the server's port. Rejects as `rejoin`. */
export async function planRejoin(
  server: NewServer,
  { clusterId, members }: DamagedCluster,
): Promise<Pick<ServerState, "identity" | "hardState">> {
  const { id } = server;
  checkVoterCount(id, members.length);
  const others = members.filter((member) => member.id !== id);
  const statuses = await Promise.all(others.map((member) => ask(server, clusterId, member)));
  const unsupported = tooOld(Math.max(...statuses.map((status) => reportedVersion(status.clusterVersion))));
  if (unsupported !== null) throw refusal(id, unsupported.message);
  const configuration = commonConfiguration(server, statuses);
  checkVoters(id, configuration, members);
  for (const member of others) await fetchSecret(server, server.addresses.reached(member));
  const latest = statuses.reduce((a, b) => (b.lastApplied > a.lastApplied ? b : a));
  const source = defined(memberOf(others, latest.id), "only members were asked");
  await fetchUsers(server, clusterId, server.addresses.reached(source));
  const hardState = hardStateAfterLoss(Math.max(...statuses.map(({ term }) => term)), id);
  const membersFrom = Math.max(...statuses.map(({ configurationIndex }) => configurationIndex));
  const since = membersFrom === 0 ? {} : { membersFrom };
  const identity = { clusterId, serverId: id, members: configuration, ...since, ...sharedIdentity(latest) };
  return { identity, hardState };
}

async function ask(
  { id, addresses, trust }: NewServer,
  clusterId: string,
  member: Member,
): Promise<ServerStatus> {
  const address = addresses.reached(member);
  const found = await probe(trust.dialer, address, member.id, clusterId, ANSWER_TIMEOUT_MS);
  switch (found.kind) {
    case "answered":
      if (!found.status.abstains) return found.status;
      throw refusal(id, `server ${member.id} was replaced and is still catching up: try again later`);
    case "other":
      throw refusal(
        id,
        `${found.server} runs at ${address}, not server ${member.id} of cluster ${clusterId}`,
      );
    case "silent": {
      const why = `server ${member.id} does not respond at ${address}; all other members must be running`;
      throw refusal(id, why, found.error);
    }
  }
}

/**
 * Returns the configuration that all other members use. It cannot be undone, because every other voter has it in its
 * log or was created with it. Older ones in the log do not matter: the server abstains until it has caught up.
 */
function commonConfiguration({ id, addresses }: NewServer, statuses: readonly ServerStatus[]): Configuration {
  const [configuration = [], ...others] = statuses.map(({ members }) => members);
  if (others.every((other) => isSameConfiguration(configuration, other))) {
    return configuration.map((member) => {
      return { id: member.id, address: addresses.written(member), voter: member.voter };
    });
  }
  throw refusal(id, "a membership change is in progress: try again");
}

/** Checks that every voter was asked, and that the server is still a member. */
function checkVoters(id: ServerId, configuration: Configuration, named: Configuration): void {
  const voters = configuration.filter(({ voter }) => voter);
  const missing = voters.find((voter) => memberOf(named, voter.id) === null);
  if (missing !== undefined) throw refusal(id, `server ${missing.id} is a voter, too: add it to --peers`);
  if (memberOf(configuration, id) === null) {
    throw refusal(id, `it is not a member: start it with --join, then add it (raftkv member add ${id})`);
  }
  checkVoterCount(id, voters.length);
}

function checkVoterCount(id: ServerId, voters: number): void {
  if (voters >= MIN_VOTERS) return;
  throw refusal(id, `with ${voters} voters, the other servers may lack committed entries; three are needed`);
}

function refusal(id: ServerId, why: string, cause?: unknown): RaftKvError {
  return new RaftKvError("failedPrecondition", `server ${id} cannot rejoin: ${why}`, { cause });
}

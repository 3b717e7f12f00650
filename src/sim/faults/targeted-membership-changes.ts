/**
 * Tests one leadership transfer or membership change at a time in a healthy cluster (the codes name rules in src/RULES.md):
 *
 * - Leadership is transferred to a follower. The follower must lead before its election timeout (dissertation §3.10).
 * - Leadership is transferred to a dead server. The leader must stay in its term and accept writes.
 * - The leader gets SIGTERM. Another server must lead without waiting for an election timeout.
 * - A follower is removed while it is cut off. It must disturb no leader afterwards (M4), and can be added again (M5).
 * - The leader appends a member's removal, but is cut off before it can replicate the entry. The removal must be undone
 *   everywhere (M3), and stay undone after a restart.
 * - The leader is removed. Another server must lead (M4), and the removed server can be added again.
 * - A removal would leave no quorum. The leader must refuse it.
 * - A new server is added. It must soon vote (M5).
 */
import type { ConfigurationChangeOutcome } from "../../engine/node/pending-proposals.ts";
import { findMemberById, votersOf, type ConfigurationChange } from "../../engine/raft/configuration.ts";
import { majority } from "../../engine/raft/quorum.ts";
import { check } from "../checks/violation.ts";
import type { SimServer } from "../world/server.ts";
import {
  CONVERGENCE_TIMEOUT_US,
  leadsTerm,
  putEndKey,
  type HealedCluster,
  type ServerWithNode,
} from "./healed-cluster.ts";

/** How long to wait for the effects of a change: several election timeouts. */
const SETTLE_TIME_US = 1_200_000;
/** Enough time for a few heartbeats. */
const HEARTBEAT_WAIT_US = 300_000;
/** The probability that a run tests any given scenario. Skipping the rest keeps runs short. */
const CHANCE_OF_RUNNING_EACH_SCENARIO = 0.5;
/** With a slow network and slow disks, the first attempts may time out. */
const MAX_REQUEST_ATTEMPTS = 5;

/** Runs a random subset of the transfer and membership scenarios. Throws a Violation if one has the wrong result. */
export function makeTargetedMembershipChanges(healed: HealedCluster): void {
  const changes = [
    transferLeadership,
    transferLeadershipToDeadServer,
    stopLeader,
    removeFollower,
    rollBackUncommittedRemoval,
    removeLeader,
    addSpareServer,
  ];
  // Wait for a few heartbeats, so that the leader hears from any server that was silent while its disk was full.
  healed.runFor(HEARTBEAT_WAIT_US);
  for (const change of healed.cluster.random.subset(changes, CHANCE_OF_RUNNING_EACH_SCENARIO)) change(healed);
}

function transferLeadership(healed: HealedCluster): void {
  const { leader, runningFollowers } = healed;
  const [follower] = healed.cluster.random.shuffle(runningFollowers);
  if (leader === null || follower === undefined) return;
  const { currentTerm } = leader.node.status();
  const [from, to] = [leader.server.id, follower.server.id];
  healed.beginPhase(`server ${from} transfers leadership to server ${to}`);
  let candidacies = 0;
  let outcome: string | null = null;
  for (let attempt = 0; attempt < MAX_REQUEST_ATTEMPTS && outcome !== "done"; attempt += 1) {
    // Count only the elections during the last attempt, because a failed attempt can cause extra ones. If an attempt
    // times out just after sending TimeoutNow, the leader accepts writes again. The target then campaigns with an
    // outdated log, and may lose.
    candidacies = follower.server.termsOfElectionTimeouts.length;
    outcome =
      healed.runUntilSettled(
        "a leadership transfer",
        leader.node.transferLeadership(to),
        "Leadership transfer",
      )?.kind ?? null;
  }
  const isLeader = follower.node.status().role === "leader";
  check("Leadership transfer", outcome === "done" && isLeader, () => {
    return `server ${from} led term ${currentTerm}; the transfer to server ${to}: ${outcome}: ${healed.describe()}`;
  });
  // The target's election timer must not have begun the election. The other servers' timers may fire while they wait for the target,
  // which on a slow disk may have to finish writing a snapshot before it saves its vote.
  // The target's own timer may fire in the term that it then wins, if a voter's disk is slow to save the vote.
  const timeouts = follower.server.termsOfElectionTimeouts.slice(candidacies);
  check(
    "Leadership transfer",
    timeouts.every((term) => term === follower.node.currentTerm),
    () => {
      return `an election timeout passed during the transfer from server ${from}: ${healed.describe()}`;
    },
  );
  healed.runUntilConverged("after a leadership transfer");
}

function transferLeadershipToDeadServer(healed: HealedCluster): void {
  const picked = healed.pickLeaderAndSpareFollower();
  if (picked === null) return;
  const { leader, follower } = picked;
  const { currentTerm } = leader.node.status();
  const [from, to] = [leader.server.id, follower.server.id];
  healed.beginPhase(`server ${from} tries to transfer leadership to server ${to}, which is dead`);
  follower.server.kill();
  const transfer = healed.runUntilSettled(
    "a transfer to a server that is away",
    leader.node.transferLeadership(to),
    "Leadership transfer",
  );
  const put = healed.runUntilSettled(
    "a put after a failed transfer",
    putEndKey(leader.node, "transferred"),
    "Leadership transfer",
  );
  const stillLeads = leadsTerm(leader.node, currentTerm);
  check("Leadership transfer", transfer?.kind === "failed" && stillLeads && put?.kind === "done", () => {
    return `server ${from} led term ${currentTerm}; the transfer to dead server ${to}: ${transfer?.kind}, a write after it: ${put?.kind}: ${healed.describe()}`;
  });
  follower.server.start();
  healed.runUntilConverged("after a failed leadership transfer");
}

function stopLeader(healed: HealedCluster): void {
  const { leader, runningVoters } = healed;
  if (leader === null || runningVoters.length < 2) return;
  const { id } = leader.server;
  const { currentTerm } = leader.node.status();
  const candidacies = countElectionsStarted(healed);
  healed.beginPhase(`server ${id}, the leader, is stopped: it must transfer leadership first`);
  leader.server.stop();
  const others = runningVoters.filter(({ server }) => server !== leader.server);
  let isTransferred = false;
  const hasNewLeader = (): boolean => {
    const isElected = others.some(({ node }) => node.status().role === "leader");
    // The transfer, and not an election timer, must begin the election. Timers that fire later are allowed, because a
    // server with a slow disk may have to finish writing a snapshot before it saves a vote.
    const hasBegun = isElected || leader.node.status().currentTerm > currentTerm;
    isTransferred ||= hasBegun && countElectionsStarted(healed) === candidacies;
    return isElected;
  };
  const describeStop = (): string =>
    `server ${id} led term ${currentTerm} and stopped without a leadership transfer: ${healed.describe()}`;
  healed.runUntil("Leadership transfer", CONVERGENCE_TIMEOUT_US, hasNewLeader, describeStop);
  check("Leadership transfer", isTransferred, describeStop);
  healed.runUntilConverged("after the leader stopped");
}

function removeFollower(healed: HealedCluster): void {
  const picked = healed.pickLeaderAndSpareFollower();
  if (picked === null) return;
  const { leader, follower } = picked;
  const { currentTerm } = leader.node.status();
  healed.isolate(follower.server);
  changeMembershipOrFail(healed, leader, { kind: "remove", id: follower.server.id });
  healed.runFor(SETTLE_TIME_US);
  healed.cluster.network.heal();
  healed.runFor(SETTLE_TIME_US);
  check("Stable leader", leadsTerm(leader.node, currentTerm), () => {
    return `server ${follower.server.id} was removed while it was cut off; server ${leader.server.id} led term ${currentTerm}: ${healed.describe()}`;
  });
  addServer(healed, leader, follower.server);
}

/**
 * Asks the leader to remove a member, and isolates the leader before it can replicate that entry. The next leader must
 * overwrite the entry. Before the old leader reconnects, it compacts its log or is stopped. Afterwards it is killed and
 * restarted.
 */
function rollBackUncommittedRemoval(healed: HealedCluster): void {
  const picked = healed.pickLeaderAndSpareFollower();
  if (picked === null) return;
  const { server, node } = picked.leader;
  const { id } = picked.follower.server;
  const { checks, network, random, fail } = healed.cluster;
  healed.beginPhase(`server ${server.id} is cut off before it can replicate the removal of server ${id}`);
  // The leader may be asked for a snapshot below. Write an entry, so that the snapshot has something new to include.
  healed.runUntilSettled("a put", putEndKey(node, "undone"));
  checks.membershipResponseChecker.requestChange(server, { kind: "remove", id }).catch(fail);
  healed.isolate(server);
  const isReplaced = (): boolean => node.status().role !== "leader" && healed.leader !== null;
  healed.runUntil("Convergence", CONVERGENCE_TIMEOUT_US, isReplaced, () => {
    return `server ${server.id} is cut off, and no other server leads: ${healed.describe()}`;
  });
  if (random.chance(0.5)) {
    healed.runUntilSettled("a request for a snapshot", node.maintenance.takeSnapshot());
  } else {
    server.stop();
    healed.runUntil(
      "Convergence",
      CONVERGENCE_TIMEOUT_US,
      () => server.node === null,
      () => `server ${server.id} was asked to stop, and runs on`,
    );
  }
  network.heal();
  healed.runUntilConverged("after a removal was undone");
  check("Membership", findMemberById(healed.configuration, id) !== null, () => {
    return `server ${id} was removed by a change that only server ${server.id} had: ${healed.describe()}`;
  });
  server.kill();
  server.start();
  healed.runUntilConverged(`after server ${server.id} was killed`);
}

/** Kills one of three voters. The leader must then refuse to remove itself, because that would leave no quorum. */
export function tryRemovalThatBreaksQuorum(healed: HealedCluster): void {
  const picked = healed.pickLeaderAndSpareFollower();
  if (picked === null || votersOf(healed.configuration).length !== 3) return;
  const { leader, follower } = picked;
  const { id } = leader.server;
  healed.beginPhase(`server ${follower.server.id} is dead: server ${id} must refuse to remove itself`);
  follower.server.kill();
  healed.runFor(SETTLE_TIME_US);
  const outcome = healed.changeMembership(leader, { kind: "remove", id });
  check("Membership", outcome?.kind === "refused", () => {
    return `a removal that leaves no quorum ends as ${JSON.stringify(outcome)}: ${healed.describe()}`;
  });
  follower.server.start();
  healed.runUntilConverged("after a removal was refused");
}

function removeLeader(healed: HealedCluster): void {
  const { leader, runningVoters } = healed;
  const votersLeft = votersOf(healed.configuration).length - 1;
  if (leader === null || votersLeft === 0 || runningVoters.length - 1 < majority(votersLeft)) return;
  changeMembershipOrFail(healed, leader, { kind: "remove", id: leader.server.id });
  const newLeader = (): ServerWithNode | null => {
    const next = healed.leader;
    return next?.server === leader.server ? null : next;
  };
  healed.runUntil(
    "Membership",
    CONVERGENCE_TIMEOUT_US,
    () => newLeader() !== null,
    () => {
      return `server ${leader.server.id} was removed, and no other server leads: ${healed.describe()}`;
    },
  );
  healed.runUntilConverged("after the leader was removed");
  const next = newLeader();
  if (next !== null) addServer(healed, next, leader.server);
}

function addSpareServer(healed: HealedCluster): void {
  const { leader } = healed;
  const outside = healed.cluster.servers.filter(({ id, state }) => {
    return findMemberById(healed.configuration, id) === null && state.kind !== "refused";
  });
  const [server] = healed.cluster.random.shuffle(outside);
  if (leader !== null && server !== undefined) addServer(healed, leader, server);
}

/** Adds a server, with its old files or with new ones, and makes it a voter. */
function addServer(healed: HealedCluster, leader: ServerWithNode, server: SimServer): void {
  const { id } = server;
  if (server.state.kind === "empty" || healed.cluster.random.chance(0.5)) {
    server.removeFiles();
    const hasJoined = healed.runUntilSettled("a new server's join", server.join(), "Membership") === true;
    check("Membership", hasJoined, () => `server ${id} cannot join: ${healed.describe()}`);
  } else {
    server.start();
  }
  changeMembershipOrFail(healed, leader, { kind: "add", id, address: server.address });
  healed.runUntilConverged(`after server ${id} was added`);
  // Look up the leader again. If the added server has kept files from an earlier membership, its term may have been
  // higher than the leader's, which forces an election.
  changeMembershipOrFail(healed, healed.leader ?? leader, { kind: "promote", id });
  healed.runUntilConverged(`after server ${id} was promoted`);
}

function changeMembershipOrFail(
  healed: HealedCluster,
  leader: ServerWithNode,
  wanted: ConfigurationChange,
): void {
  const { id } = leader.server;
  healed.beginPhase(`server ${id} must ${wanted.kind} server ${wanted.id}`);
  let outcome: ConfigurationChangeOutcome | null = null;
  let wasUnknown = false;
  for (let attempt = 0; attempt < MAX_REQUEST_ATTEMPTS && outcome?.kind !== "done"; attempt += 1) {
    // Wait before a retry: the followers may not know the commit index yet, and a new server may not have caught up.
    if (attempt > 0) healed.runFor(SETTLE_TIME_US);
    outcome = healed.changeMembership(leader, wanted);
    wasUnknown ||= outcome?.kind === "unknown";
  }
  // Accept an unknown outcome of "add" if the change was committed. This happens if the added server has a higher term:
  // it deposes the leader, and the next leader may then commit the change.
  const { committedConfiguration } = healed.cluster.checks.configurationTracker;
  const isAdded =
    wasUnknown && wanted.kind === "add" && findMemberById(committedConfiguration, wanted.id) !== null;
  check("Membership", outcome?.kind === "done" || isAdded, () => {
    return `server ${id} does not ${wanted.kind} server ${wanted.id}: ${JSON.stringify(outcome)}: ${healed.describe()}`;
  });
}

/** Returns how often members have started an election. */
function countElectionsStarted(healed: HealedCluster): number {
  return healed.runningMembers.reduce((sum, { server }) => sum + server.termsOfElectionTimeouts.length, 0);
}

/**
 * One fault at a time in a healthy cluster. Each must be handled as promised:
 *
 *   a follower is cut off, cut off from the leader, or paused   the leader stays (E7, E9, E11)
 *   a follower falls behind the leader's log                    it gets a snapshot, follows the leader while it is sent
 *                                                               (S6), and catches up although clients write. Then the leader
 *                                                               sends it as many messages at once as before (R7)
 *   a follower loses the end of its log                         the leader sends it again (R5)
 *   there is no disk space for a snapshot                       nothing of it is left (see idle-servers.ts)
 *   the leader's disk fills up                                  a server with free space takes over; if none can, the
 *                                                               leader still serves reads (P6)
 *   a follower loses its disk, or its latest state file,        it is rebuilt or rejoins, and votes again (P9)
 *     or the end of its log is damaged
 *   two leaders are cut off, one after the other, each with     the first one's entry replaces the later one (Raft figure 8)
 *     an entry that no other server has
 *   the leader is killed                                        another server is elected soon (E10)
 *   or it is paused while clients write                         it reports no write as done that the next leader has replaced
 *                                                               (C2)
 *
 *   the leader cannot be called, or its entries are lost        it gives way (E13)
 *   the links of the leader are narrow                          it commits a large put, and keeps its term (R12)
 *   reads from the leader's disk are slow                       it answers a long read, and keeps its term (E14)
 *   leadership is transferred, and members change               see targeted-membership-changes.ts
 *   the only voter restarts with a slow disk                    it leads, although it takes longer to save its vote than an
 *                                                               election timeout
 *   a frontend repeats calls that the servers have forgotten    they do not take effect again (C1)
 *   clients wait for leases and locks                           see waiting-clients.ts
 *   keys are compacted while a server reads them slowly         see slow-readers.ts
 *   nothing                                                     see idle-servers.ts
 */
import { votersOf } from "../../engine/raft/configuration.ts";
import { majority } from "../../engine/raft/quorum.ts";
import { check } from "../checks/violation.ts";
import { MIN_SERVERS_TO_REPLACE_ONE, UNLIMITED_RETRY_WINDOW } from "../settings.ts";
import { range } from "../world/cluster.ts";
import type { SimServer } from "../world/server.ts";
import { flipBitAtLogEnd, loseDisk, loseLogEnd, restoreOldState } from "./file-damage.ts";
import { fillQuota } from "./full-quota.ts";
import { CONVERGENCE_US, type HealedCluster, type NodeOfServer } from "./healed-cluster.ts";
import { checkIdleServers } from "./idle-servers.ts";
import { narrowLinks } from "./narrow-links.ts";
import { slowDownReads } from "./slow-disk.ts";
import { compactUnderReaders } from "./slow-readers.ts";
import { damageMajority } from "./damage/rebuilds.ts";
import { rotFiles } from "./damage/rotting-files.ts";
import { stallDisk } from "./stalled-disk.ts";
import { makeTargetedMembershipChanges } from "./targeted-membership-changes.ts";
import { disableLeader } from "./useless-leader.ts";
import { serveWaitingClients } from "./waiting-clients.ts";
import { LOG_PATIENCE } from "../../engine/raft/reachability.ts";
import { ELECTION_TIMEOUT_US } from "../checks/raft/timeouts.ts";
import { pipelinesOnlyFullBatches } from "../world/node-options.ts";

/** Several election timeouts: how long a fault lasts, and how long it may show an effect afterwards. */
const FAULT_US = 1_200_000;
/** The time between two operations of a client while a log must grow. */
const BUSY_THINK_TIME_US = 2000;
/** The size of the data in a snapshot, in chunks. */
const SNAPSHOT_CHUNKS = 10;
/**
 * How many snapshots a follower may need to catch up. More mean that it never will while clients write. One is in vain if
 * its transfer began while the follower was unreachable: the leader keeps no log for it then.
 */
const MAX_SNAPSHOTS = 3;
/** A few turns of the event loop. */
const TURNS_US = 100;
/** After messages in the wrong order, a leader sends one at a time until it knows again what the follower has. */
const WINDOW_ATTEMPTS = 3;
/** How long it may take until the leader discards the entries that a missing follower needs. */
const COMPACTION_US = 60_000_000;
/**
 * Long enough for an election, and for the next leader to send its entries to the paused server twice: only the second message
 * says that they are committed.
 */
const LEADER_PAUSE_US = 1_800_000;
/**
 * The time between two operations of a client meanwhile. Most clients write before the election, and the next leader does not
 * write so much that it must send a snapshot instead of entries.
 */
const PAUSED_THINK_TIME_US = 40_000;
/** No other frontend has them. */
const LAST_ROUTER_IDS = [1_000_001, 1_000_002] as const;
/** The time of one disk operation. A vote takes four of them. */
const SLOW_DISK_US = 100_000;
/** The share of the runs in which a follower loses its disk or files. It may take long to send it everything. */
const LOST_DISKS = 0.2;
const STALLED_DISKS = 0.1;
const USELESS_LEADERS = 0.15;
const DAMAGED_MAJORITIES = 0.3;
const NARROW_LINKS = 0.1;
const SLOW_READS = 0.15;
/** The share of the runs in which the files of all running members are damaged. */
const ROTTING_FILES = 0.2;
/** The share of the runs in which a follower that is behind has a full disk. */
const FULL_FOLLOWERS = 0.3;
/** The share of the runs in which clients fill the quota. */
const FULL_QUOTAS = 0.3;
/** The share of the runs in which two leaders are lost. */
const TWO_LOST_LEADERS = 0.5;
/** The share of the runs in which the leader is paused and not killed. A pause takes longer. */
const LEADER_PAUSES = 0.3;

/** A fault of one follower that must not affect the others. */
interface FollowerFault {
  readonly what: string;
  readonly begin: (follower: SimServer, leader: SimServer) => void;
  readonly end: (follower: SimServer) => void;
  /** Afterwards the follower may ask for pre-votes, which the others deny. */
  readonly mayAskForVotes: boolean;
}

/** Runs all of them. Throws a Violation when one is not handled as promised. */
export function injectTargetedFaults(healed: HealedCluster): void {
  for (const fault of followerFaults(healed)) disturbFollower(healed, fault);
  leaveFollowerBehind(healed);
  cutFollowersLog(healed);
  takeSnapshotOnFullDisk(healed);
  fillLeadersDisk(healed);
  makeTargetedMembershipChanges(healed);
  if (healed.cluster.random.chance(LOST_DISKS)) loseFollowersDisk(healed);
  if (healed.cluster.random.chance(TWO_LOST_LEADERS)) loseTwoLeaders(healed);
  if (healed.cluster.random.chance(LEADER_PAUSES)) pauseLeader(healed);
  else killLeader(healed);
  restartOnSlowDisk(healed);
  repeatForgottenCalls(healed);
  serveWaitingClients(healed);
  compactUnderReaders(healed);
  checkIdleServers(healed);
  if (healed.cluster.random.chance(FULL_QUOTAS)) fillQuota(healed);
  if (healed.cluster.random.chance(USELESS_LEADERS)) disableLeader(healed);
  if (healed.cluster.random.chance(STALLED_DISKS)) stallDisk(healed);
  if (healed.cluster.random.chance(NARROW_LINKS)) narrowLinks(healed);
  if (healed.cluster.random.chance(ROTTING_FILES)) rotFiles(healed);
  if (healed.cluster.random.chance(SLOW_READS)) slowDownReads(healed);
  if (healed.cluster.random.chance(DAMAGED_MAJORITIES)) damageMajority(healed);
}

function followerFaults(healed: HealedCluster): readonly FollowerFault[] {
  const { network } = healed.cluster;
  return [
    {
      what: "is cut off",
      begin: (follower) => healed.isolate(follower),
      end: () => network.heal(),
      mayAskForVotes: true,
    },
    {
      what: "is cut off from the leader",
      begin: (follower, leader) => network.separate(follower, [leader]),
      end: () => network.heal(),
      mayAskForVotes: true,
    },
    {
      what: "is paused",
      begin: (follower) => follower.pause(),
      end: (follower) => follower.resume(),
      mayAskForVotes: false,
    },
  ];
}

function disturbFollower(healed: HealedCluster, { what, begin, end, mayAskForVotes }: FollowerFault): void {
  const picked = healed.pickFollower();
  if (picked === null) return;
  const { server: leader } = picked.leader;
  const { server: follower } = picked.follower;
  const term = leader.node?.status().currentTerm;
  healed.beginPhase(`server ${follower.id} ${what} for a while: the leader must stay`);
  begin(follower, leader);
  healed.run(FAULT_US);
  end(follower);
  const askedForVotes = healed.runUntil(
    FAULT_US,
    () => !mayAskForVotes && follower.node?.status().role !== "follower",
  );
  const now = leader.node?.status();
  check("Stable leader", !askedForVotes && now?.role === "leader" && now.currentTerm === term, () => {
    return `server ${follower.id} ${what} for ${FAULT_US / 1e6} s; server ${leader.id} led term ${term}: ${healed.describe()}`;
  });
  // The leader may still wait for the reply to a lost message, and send the entries again only after its timeout.
  healed.converge(`after server ${follower.id} ${what}`);
}

/** All other servers have the whole log, so a follower may lose acknowledged entries. */
function cutFollowersLog(healed: HealedCluster): void {
  const { random, checks } = healed.cluster;
  const picked = healed.pickFollower();
  if (picked === null) return;
  const { server } = picked.follower;
  if (checks.configurations.dependOnLog(server.id)) return;
  healed.beginPhase(`server ${server.id} loses the end of its log: the leader must send it again`);
  server.kill();
  if (loseLogEnd({ disk: server.disk, serverId: server.id, random }) !== null) {
    checks.diskOf(server.id).lostLogEnd();
    server.isDamaged = true;
  }
  server.start();
  healed.converge(`after server ${server.id} lost the end of its log`);
  healed.replaceRefused();
}

const FORGOTTEN_FOLLOWERS = 0.6;

/** Cuts off a follower until the leader has discarded entries that it needs, and reconnects it while clients work. */
function leaveFollowerBehind(healed: HealedCluster): void {
  const { clients, cluster } = healed;
  const { settings, network, timeline, checks, random } = cluster;
  const picked = healed.pickFollower();
  if (picked === null || settings.snapshot.everyEntries === 0 || clients.length === 0) return;
  const { server: leader } = picked.leader;
  const { server: follower } = picked.follower;
  const term = leader.node?.status().currentTerm;
  const { installs } = follower;
  const lastIndex = follower.node?.status().lastLogIndex ?? 0;
  healed.beginPhase(`server ${follower.id} falls behind: it must get a snapshot, or old entries`);
  const value = "-".repeat(SNAPSHOT_CHUNKS * settings.snapshot.maxChunkBytes);
  void leader.node?.execute({ kind: "put", key: "large", value, request: null, routed: null });
  healed.isolate(follower);
  for (const client of clients) client.resume(BUSY_THINK_TIME_US);
  const discards = (): boolean =>
    healed.runUntil(COMPACTION_US, () => (leader.node?.status().firstLogIndex ?? 0) > lastIndex + 1);
  // A single client loses seconds at the follower, and may not have written enough for a snapshot.
  const isShort = (): boolean =>
    (leader.node?.status().lastLogIndex ?? 0) < lastIndex + settings.snapshot.everyEntries;
  const isBehind = discards() || (isShort() && discards());
  check("Bounded log", isBehind, () => {
    return `server ${leader.id} still has entry ${lastIndex + 1} in its log after ${COMPACTION_US / 1e6} s: ${healed.describe()}`;
  });
  // Let the messages that were sent before arrive, which means that they are lost.
  healed.run(settings.network.latencyMaxUs);
  // A leader keeps entries on its disk for a while. Only then is a checkpoint certain.
  if (random.chance(FORGOTTEN_FOLLOWERS)) {
    for (const client of clients) client.stop();
    healed.run((LOG_PATIENCE + 1) * ELECTION_TIMEOUT_US);
  }
  network.heal();
  // The follower must catch up while clients write, though not faster than a follower can store one entry after the other.
  // Every other operation is a write, which a compaction of the history can follow.
  for (const client of clients) client.resume(clients.length * healed.replicationUs);
  if (random.chance(FULL_FOLLOWERS)) refuseSnapshot(healed, follower);
  const allowedUs = CONVERGENCE_US + healed.catchUpUs;
  const healedUs = timeline.nowUs;
  let follows = false;
  const hasCaughtUp = healed.runUntil(allowedUs, () => {
    const isFollower = follower.node?.status().role === "follower";
    check("Stable leader", !follows || isFollower, () => {
      return `server ${follower.id} loses contact to the leader while it gets a snapshot: ${healed.describe()}`;
    });
    follows ||= isFollower && checks.timeouts.lastContactUs(follower.id) > healedUs;
    const leaderIndex = leader.node?.status().lastLogIndex;
    return follower.node?.status().durableIndex === leaderIndex;
  });
  for (const client of clients) client.stop();
  const snapshots = follower.installs - installs;
  check("Convergence", hasCaughtUp && snapshots <= MAX_SNAPSHOTS, () => {
    return `server ${follower.id} got ${snapshots} snapshots and ${hasCaughtUp ? "then caught up" : "did not catch up"} ${((timeline.nowUs - healedUs) / 1e6).toFixed(1)} s after it was reconnected: ${healed.describe()}`;
  });
  healed.converge("after a follower has caught up");
  const now = leader.node?.status();
  check("Stable leader", now?.role === "leader" && now.currentTerm === term, () => {
    return `server ${leader.id} led term ${term} and sent a snapshot to server ${follower.id}: ${healed.describe()}`;
  });
  fillWindow(healed, picked.leader, follower);
}

/**
 * The leader has lost messages to the follower. If they still counted as in flight, it could send fewer others, and in the end
 * none.
 */
function fillWindow(healed: HealedCluster, leader: NodeOfServer, follower: SimServer): void {
  const { network, settings } = healed.cluster;
  const maxInflight = pipelinesOnlyFullBatches(settings) ? 1 : settings.maxInflight;
  const networkSettings = network.settings;
  // No reply arrives before the last message is sent, and no message overtakes another.
  network.settings = { ...networkSettings, latencyMinUs: networkSettings.latencyMaxUs };
  let inFlight = 0;
  for (let attempt = 0; attempt < WINDOW_ATTEMPTS && inFlight < maxInflight; attempt += 1) {
    inFlight = sendAtOnce(healed, leader, follower, `message ${attempt}`);
    healed.converge("after a follower got many messages at once");
  }
  network.settings = networkSettings;
  check("Convergence", inFlight >= maxInflight, () => {
    return `server ${leader.server.id} sends server ${follower.id} only ${inFlight} messages at once, not ${maxInflight}: ${healed.describe()}`;
  });
}

/** Writes as many entries as the window has places, in a turn each. Returns how many messages to the follower were in flight. */
function sendAtOnce(
  healed: HealedCluster,
  { server: leader, node }: NodeOfServer,
  follower: SimServer,
  what: string,
): number {
  const { timeline, settings } = healed.cluster;
  const { currentTerm } = node.status();
  for (const message of range(settings.maxInflight)) {
    const value = `${what}.${message}`;
    timeline.schedule(message * TURNS_US, () => {
      void node.execute({ kind: "put", key: "end", value, request: null, routed: null });
    });
  }
  let inFlight = 0;
  healed.runUntil(2 * settings.network.latencyMaxUs, () => {
    inFlight = Math.max(inFlight, leader.entriesInFlight(follower.id, currentTerm));
    return inFlight >= settings.maxInflight;
  });
  return inFlight;
}

/** At first, a follower has no space for the leader's snapshot. */
function refuseSnapshot(healed: HealedCluster, follower: SimServer): void {
  follower.disk.fill(0);
  healed.run(FAULT_US);
  follower.disk.freeSpace();
  healed.runUntil(CONVERGENCE_US, () => follower.receivesSnapshot);
}

function takeSnapshotOnFullDisk(healed: HealedCluster): void {
  const { random } = healed.cluster;
  const { leader } = healed;
  if (leader === null) return;
  const { server, node } = leader;
  healed.beginPhase(`the disk of server ${server.id} has little space for a snapshot`);
  // Without a new entry, the last snapshot would do.
  healed.outcomeOf(node.execute({ kind: "put", key: "end", value: "snapshot", request: null, routed: null }));
  server.disk.fill(random.skewed(0, server.disk.usedBytes));
  healed.outcomeOf(Promise.allSettled([node.takeSnapshot()]));
  server.disk.freeSpace();
  healed.converge("after a snapshot on a full disk");
}

function fillLeadersDisk(healed: HealedCluster): void {
  const leader = healed.leader?.server;
  if (leader === undefined || healed.clients.length === 0) return;
  const others = healed.voters.filter(({ server }) => server !== leader);
  const { state } = leader;
  healed.beginPhase(`the disk of server ${leader.id}, the leader, is full`);
  leader.disk.fill(0);
  // Only a write shows that the disk is full, and a single client may wait for seconds at a removed server.
  void leader.node?.execute({ kind: "put", key: "end", value: "full", request: null, routed: null });
  for (const client of healed.clients) client.resume(BUSY_THINK_TIME_US);
  if (others.length >= majority(votersOf(healed.configuration).length)) {
    const hasNewLeader = (): boolean => {
      // Log compaction frees space. The leader could then stay.
      leader.disk.refill();
      return others.some(isConfirmedLeader);
    };
    check("Full disk", healed.runUntil(CONVERGENCE_US, hasNewLeader), () => {
      return `server ${leader.id} still leads with a full disk, although others have free space: ${healed.describe()}`;
    });
  } else {
    healed.run(FAULT_US);
    const read = healed.outcomeOf(leader.node?.read());
    check("Full disk", read?.kind === "ready", () => {
      return `server ${leader.id} serves no reads while its disk is full: ${healed.describe()}`;
    });
  }
  check("Full disk", leader.state === state, () => `server ${leader.id} ended because its disk was full`);
  leader.disk.freeSpace();
  for (const client of healed.clients) client.stop();
  healed.converge("after the disk had free space again");
}

/** The members may have changed just before. The new server gets these changes once more, unless a snapshot has replaced them. */
function loseFollowersDisk(healed: HealedCluster): void {
  const picked = healed.pickFollower();
  if (picked === null || votersOf(healed.configuration).length < MIN_SERVERS_TO_REPLACE_ONE) return;
  const { server } = picked.follower;
  healed.beginPhase(`server ${server.id} loses its disk, or has damaged files: it must be replaced`);
  server.kill();
  const { random } = healed.cluster;
  const parts = { disk: server.disk, serverId: server.id, random };
  if (random.pick([loseDisk, restoreOldState, flipBitAtLogEnd])(parts) === null) loseDisk(parts);
  server.isDamaged = true;
  server.start();
  healed.converge(`after server ${server.id} lost its disk`);
  healed.replaceRefused();
}

/**
 * Raft figure 8: a leader is cut off with an entry that no other server has, and so is the next one. With three or four voters,
 * only the first one can be elected then. Its entry is older than the one that it replaces.
 */
function loseTwoLeaders(healed: HealedCluster): void {
  const picked = healed.pickFollower();
  if (picked === null) return;
  const { network } = healed.cluster;
  const { server: first, node } = picked.leader;
  healed.beginPhase(`server ${first.id}, the leader, is cut off, and then the next leader`);
  healed.isolate(first);
  void node.execute({ kind: "put", key: "end", value: "older", request: null, routed: null });
  const second = leaderAfter(healed, first);
  network.heal();
  healed.isolate(second);
  leaderAfter(healed, second);
  const { lastLogIndex } = second.node?.status() ?? { lastLogIndex: 0 };
  const term = second.node?.termAt(lastLogIndex);
  network.heal();
  // While it removes its entry from the log, the disk is full.
  healed.runUntil(FAULT_US, () => second.node?.termAt(lastLogIndex) !== term);
  second.disk.fill(0);
  healed.run(FAULT_US);
  second.disk.freeSpace();
  healed.converge("after two leaders were cut off");
}

/** Runs the simulation until another server than `former` leads. Throws a Violation if that takes too long. */
function leaderAfter(healed: HealedCluster, former: SimServer): SimServer {
  healed.runUntil(CONVERGENCE_US, () => healed.leader !== null && healed.leader.server !== former);
  const leader = healed.leader?.server ?? former;
  check("Convergence", leader !== former, () => {
    return `server ${former.id} is cut off, and no other server leads: ${healed.describe()}`;
  });
  return leader;
}

/** Pauses the leader. Writes wait in its sockets, and it accepts them before it reads that another server leads. */
function pauseLeader(healed: HealedCluster): void {
  const picked = healed.pickFollower();
  const { clients } = healed;
  if (picked === null) return;
  const { server: leader } = picked.leader;
  healed.beginPhase(`server ${leader.id}, the leader, is paused while clients write`);
  leader.pause();
  for (const client of clients) client.resume(PAUSED_THINK_TIME_US);
  healed.run(LEADER_PAUSE_US);
  leader.resume();
  for (const client of clients) client.stop();
  healed.converge(`after server ${leader.id} was paused`);
}

/**
 * Kills the leader. All messages and disks get the same latency first, so that only randomised timeouts can separate two
 * candidates (E10).
 */
function killLeader(healed: HealedCluster): void {
  const picked = healed.pickFollower();
  if (picked === null) return;
  const { server: leader } = picked.leader;
  const others = healed.voters.filter(({ server }) => server !== leader);
  const { network, servers, settings } = healed.cluster;
  healed.beginPhase(`server ${leader.id}, the leader, is killed: another one must be elected`);
  network.settings = { ...network.settings, latencyMaxUs: settings.network.latencyMinUs };
  for (const { disk } of servers) {
    disk.settings = { ...disk.settings, latencyMaxUs: settings.disk.latencyMinUs };
  }
  leader.kill();
  const hasNewLeader = (): boolean => others.some(({ node }) => node.status().role === "leader");
  check("Convergence", healed.runUntil(CONVERGENCE_US, hasNewLeader), () => {
    return `no leader ${CONVERGENCE_US / 1e6} s after server ${leader.id} was killed: ${healed.describe()}`;
  });
  leader.start();
  healed.converge(`after server ${leader.id} was killed`);
}

/** With several voters, those with a slow disk lose elections against the others. */
function restartOnSlowDisk(healed: HealedCluster): void {
  const [voter] = healed.voters;
  if (voter === undefined || votersOf(healed.configuration).length > 1) return;
  const { server } = voter;
  healed.beginPhase(`server ${server.id}, the only voter, restarts with a slow disk: it must lead`);
  server.kill();
  server.start();
  healed.runUntil(CONVERGENCE_US, () => server.node !== null);
  const { settings } = server.disk;
  server.disk.settings = { ...settings, latencyMinUs: SLOW_DISK_US, latencyMaxUs: SLOW_DISK_US };
  const leads = healed.runUntil(CONVERGENCE_US, () => healed.leader !== null);
  check("Convergence", leads, () => `server ${server.id} has a slow disk: ${healed.describe()}`);
  server.disk.settings = settings;
  healed.converge(`after server ${server.id} was restarted`);
}

/**
 * Two calls reach the leader in the wrong order, and are repeated after others have taken their place in the retry window.
 * They are repeated once more after a new call of their frontend, which changes its session.
 * The model in checks/applied-once.ts knows what must come of each.
 */
function repeatForgottenCalls(healed: HealedCluster): void {
  const { leader, cluster } = healed;
  const { retryWindow } = cluster.settings;
  if (leader === null || retryWindow === UNLIMITED_RETRY_WINDOW) return;
  healed.beginPhase("a frontend repeats calls that the servers have forgotten");
  const put = (routerId: number, routerCall: number): void => {
    const value = `call ${routerId}/${routerCall}`;
    const routed = { routerId, routerCall, pending: 1 };
    void leader.node.execute({ kind: "put", key: "call", value, request: null, routed });
  };
  const [frontend, other] = LAST_ROUTER_IDS;
  for (const call of [2, 1]) put(frontend, call);
  for (const call of range(retryWindow)) put(other, call + 1);
  for (const call of [2, 1, 3, 2, 1]) put(frontend, call);
  healed.converge("after calls were repeated");
}

/** Returns whether the server leads and has applied everything that was committed before. */
function isConfirmedLeader({ node }: NodeOfServer): boolean {
  const { noopIndex } = node.status();
  return noopIndex !== null && node.appliedIndex >= noopIndex;
}

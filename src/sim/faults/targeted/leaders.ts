/** Leaders are cut off, paused, killed and restarted. */
import { votersOf } from "../../../engine/raft/configuration.ts";
import { check } from "../../checks/violation.ts";
import type { SimServer } from "../../world/server.ts";
import { CONVERGENCE_TIMEOUT_US, putEndKey, type HealedCluster } from "../healed-cluster.ts";
import { FAULT_DURATION_US } from "./durations.ts";

/**
 * How long the leader is paused. In this time, a new leader is elected, sends its entries to the paused server, gets no
 * reply, and sends them again. The second message matters because, unlike the first, it says that the entries are
 * committed.
 */
const LEADER_PAUSE_US = 1_800_000;
/**
 * How long clients wait between operations while the leader is paused. With a much longer wait, few clients would write
 * before the election. With a much shorter wait, they would write so many entries that the old leader would need a
 * snapshot to catch up.
 */
const THINK_TIME_WHILE_LEADER_PAUSED_US = 40_000;
/** The latency of one operation on the slow disk. Persisting a vote takes four operations. */
const SLOW_DISK_LATENCY_US = 100_000;

/**
 * Reproduces Raft figure 8, in which an entry from an older term overwrites an entry from a newer term:
 * 1. Leader A is isolated before it can replicate its last entry.
 * 2. B is elected, and is also isolated before it can replicate its last entry. A is reconnected.
 * 3. With three or four voters, the next leader needs A's vote. A has the longest log of the connected servers, so only
 *    A can win.
 * 4. B is reconnected, and A's entry overwrites B's.
 */
export function isolateTwoSuccessiveLeaders(healed: HealedCluster): void {
  const picked = healed.pickLeaderAndSpareFollower();
  if (picked === null) return;
  const { network } = healed.cluster;
  const { server: first, node } = picked.leader;
  healed.beginPhase(`server ${first.id}, the leader, is cut off, and then the next leader`);
  healed.isolate(first);
  void putEndKey(node, "older");
  const second = awaitNextLeader(healed, first);
  network.heal();
  healed.isolate(second);
  awaitNextLeader(healed, second);
  const { lastLogIndex } = second.node?.status() ?? { lastLogIndex: 0 };
  const term = second.node?.termAt(lastLogIndex);
  network.heal();
  // Fill the second leader's disk just as it truncates its uncommitted entry.
  healed.runAtMost(
    FAULT_DURATION_US,
    () => second.node?.termAt(lastLogIndex) !== term,
    "the entry has survived, or is replaced after the disk has filled",
  );
  second.disk.limitFreeSpaceTo(0);
  healed.runFor(FAULT_DURATION_US);
  second.disk.removeCapacityLimit();
  healed.runUntilConverged("after two leaders were cut off");
}

/** Runs the simulation until another server than `former` leads. Throws a Violation if that takes too long. */
function awaitNextLeader(healed: HealedCluster, former: SimServer): SimServer {
  healed.runUntil(
    "Convergence",
    CONVERGENCE_TIMEOUT_US,
    () => healed.leader !== null && healed.leader.server !== former,
    () => `server ${former.id} is cut off, and no other server leads: ${healed.describe()}`,
  );
  return healed.leader?.server ?? former;
}

/**
 * Pauses the leader while clients write. When the old leader resumes, it accepts the writes queued in its sockets
 * before it learns that it has been deposed.
 */
export function pauseLeader(healed: HealedCluster): void {
  const picked = healed.pickLeaderAndSpareFollower();
  const { clients } = healed;
  if (picked === null) return;
  const { server: leader } = picked.leader;
  healed.beginPhase(`server ${leader.id}, the leader, is paused while clients write`);
  leader.pause();
  for (const client of clients) client.resume(THINK_TIME_WHILE_LEADER_PAUSED_US);
  healed.runFor(LEADER_PAUSE_US);
  leader.resume();
  for (const client of clients) client.stop();
  healed.runUntilConverged(`after server ${leader.id} was paused`);
}

/**
 * Checks that overwritten proposals are not acknowledged (rule C2). The leader is paused with an unreplicated
 * membership change and an unreplicated put. When it resumes, one message deposes it and overwrites both entries with
 * committed ones.
 *
 * The proposals are ordered so that each is overwritten by a similar entry, which a bug could mistake for it. The next
 * leader's no-op overwrites the membership change (neither has a command), and another put overwrites the put.
 */
export function deposeLeaderWithPendingProposals(healed: HealedCluster): void {
  const picked = healed.pickLeaderAndSpareFollower();
  if (picked === null) return;
  const { network, settings } = healed.cluster;
  const { server, node } = picked.leader;
  healed.beginPhase(`server ${server.id}, the leader, is paused with entries that the next leader replaces`);
  healed.isolate(server);
  const change = node.changeConfiguration({ kind: "remove", id: picked.follower.server.id });
  const write = putEndKey(node, "replaced");
  healed.runFor(settings.network.latencyMaxUs);
  server.pause();
  healed.runUntilSettled(
    "a put at the next leader",
    putEndKey(awaitNextLeader(healed, server).node, "replacing"),
  );
  network.heal();
  healed.runFor(LEADER_PAUSE_US);
  server.resume();
  for (const [what, proposal] of Object.entries({ write, change })) {
    const kind = healed.runUntilSettled(
      `a replaced ${what}`,
      proposal?.then((outcome) => outcome.kind),
    );
    check("Committed before acknowledged", kind !== "done", () => {
      return `server ${server.id} reports a replaced ${what} as done`;
    });
  }
  healed.runUntilConverged(`after the entries of server ${server.id} were replaced`);
}

/**
 * Kills the leader, and checks that another is elected. Network and disk latencies are made constant first, so that
 * only the randomised election timeouts can resolve a split vote (rule E10).
 */
export function killLeader(healed: HealedCluster): void {
  const picked = healed.pickLeaderAndSpareFollower();
  if (picked === null) return;
  const { server: leader } = picked.leader;
  const others = healed.runningFollowers;
  const { network, servers, settings } = healed.cluster;
  healed.beginPhase(`server ${leader.id}, the leader, is killed: another one must be elected`);
  network.settings = { ...network.settings, latencyMaxUs: settings.network.latencyMinUs };
  for (const { disk } of servers) {
    disk.settings = { ...disk.settings, latencyMaxUs: settings.disk.latencyMinUs };
  }
  leader.kill();
  const hasNewLeader = (): boolean => others.some(({ node }) => node.status().role === "leader");
  healed.runUntil("Convergence", CONVERGENCE_TIMEOUT_US, hasNewLeader, () => {
    return `no leader ${CONVERGENCE_TIMEOUT_US / 1e6} s after server ${leader.id} was killed: ${healed.describe()}`;
  });
  leader.start();
  healed.runUntilConverged(`after server ${leader.id} was killed`);
}

/**
 * Restarts the only voter on a slow disk, and checks that it still wins its election. Does nothing if there are several
 * voters, because a faster one could win instead.
 */
export function restartOnSlowDisk(healed: HealedCluster): void {
  const [voter] = healed.runningVoters;
  if (voter === undefined || votersOf(healed.configuration).length > 1) return;
  const { server } = voter;
  healed.beginPhase(`server ${server.id}, the only voter, restarts with a slow disk: it must lead`);
  server.kill();
  server.start();
  healed.runUntil(
    "Convergence",
    CONVERGENCE_TIMEOUT_US + healed.maxCatchUpUs,
    () => server.node !== null,
    () => `server ${server.id} does not start: ${healed.describe()}`,
  );
  const { settings } = server.disk;
  server.disk.settings = {
    ...settings,
    latencyMinUs: SLOW_DISK_LATENCY_US,
    latencyMaxUs: SLOW_DISK_LATENCY_US,
  };
  healed.runUntil(
    "Convergence",
    CONVERGENCE_TIMEOUT_US,
    () => healed.leader !== null,
    () => `server ${server.id} has a slow disk: ${healed.describe()}`,
  );
  server.disk.settings = settings;
  healed.runUntilConverged(`after server ${server.id} was restarted`);
}

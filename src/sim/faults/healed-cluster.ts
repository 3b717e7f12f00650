/**
 * Every timeout has a meaning. `runUntil` and `runUntilSettled` violate a property when their time is up, and name what
 * they waited for. `runAtMost` is for what a correct cluster need not do, such as reaching the best moment for a fault.
 * Its caller says what a timeout means, and the trace shows that. In lifecycle runs, `requireEventually` fails the run,
 * and `tests/sim/checks/pending-work.test.ts` forbids dropping the result of `pollUntil`.
 */
import type { CommandContent } from "../../engine/kv/commands/command.ts";
import type { Node } from "../../engine/node/node.ts";
import type { ConfigurationChangeOutcome, CommandOutcome } from "../../engine/node/pending-proposals.ts";
import { votersOf, type Configuration, type ConfigurationChange } from "../../engine/raft/configuration.ts";
import type { Term } from "../../engine/raft/entry.ts";
import { majority } from "../../engine/raft/quorum.ts";
import { describeConfiguration } from "../checks/raft/configurations.ts";
import { QUIET_TIMEOUT_MS, QuietAudit } from "../checks/quiet/quiet-audit.ts";
import { check, type CheckedProperty } from "../checks/violation.ts";
import { NOSPACE_ALARM } from "../model/store-model.ts";
import { MIN_CLUSTER_SIZE_TO_REPLACE_SERVER, type DiskSettings, type NetworkSettings } from "../settings.ts";
import { PHASE_EVENT_SUBJECT } from "../trace.ts";
import { MAX_ATTEMPT_TIMEOUT_US, type SimClient } from "../world/clients/client.ts";
import type { SimCluster } from "../world/cluster.ts";
import type { Workload } from "../world/clients/direct-client.ts";
import { MAX_LEASE_TTL_US } from "../world/clients/leases/leaseholder.ts";
import type { SimServer } from "../world/server.ts";
import type { SimWatcher } from "../world/clients/watcher.ts";
import type { RandomFaults } from "./random-faults.ts";

/** The time within which a healthy cluster must converge: twenty election timeouts. */
export const CONVERGENCE_TIMEOUT_US = 20 * 300_000;
/** The longest wait for a repair that need not succeed. Longer waits could exceed the simulator's limit on events per run. */
const BEST_EFFORT_REPAIR_TIMEOUT_US = 120_000_000;
/** The number of sequential disk operations that `DiskLog` needs to start a new log file. */
const DISK_OPS_TO_START_LOG_FILE = 9;
/** The number of disk operations needed to sync, send, receive and load one segment. */
const DISK_OPS_TO_TRANSFER_SEGMENT = 24;
/** The mean size of an entry in the log. */
const MEAN_ENTRY_BYTES = 300;

export interface HealedClusterDependencies {
  readonly cluster: SimCluster;
  readonly clients: readonly SimClient[];
  readonly directClients: readonly Workload[];
  readonly watchers: readonly SimWatcher[];
  readonly randomFaults: RandomFaults;
  /** Runs the simulation until `isDone` returns true, for at most `durationUs`. Returns false on timeout. */
  readonly runUntil: (durationUs: number, isDone: () => boolean) => boolean;
}

/** A running server and its node. */
export interface ServerWithNode {
  readonly server: SimServer;
  readonly node: Node;
}

/**
 * Drives the cluster after the random faults have ended. Checks that the cluster converges in time, both at that point
 * and after each targeted fault.
 */
export class HealedCluster {
  readonly #dependencies: HealedClusterDependencies;

  constructor(parts: HealedClusterDependencies) {
    this.#dependencies = parts;
  }

  get cluster(): SimCluster {
    return this.#dependencies.cluster;
  }
  get clients(): readonly SimClient[] {
    return this.#dependencies.clients;
  }

  endFaults(): void {
    const { cluster, clients, directClients, randomFaults } = this.#dependencies;
    const { network, servers, settings } = cluster;
    this.beginPhase("all faults end: the servers must agree soon");
    const noFaults = { loss: 0, duplication: 0, delay: 0, holdBack: 0, lateCalls: 0 };
    network.settings = { ...settings.network, ...noFaults };
    for (const { disk } of servers) disk.settings = { ...settings.disk, fsyncError: 0, slow: 0 };
    for (const client of [...clients, ...directClients]) client.stop();
    randomFaults.stopAndHeal();
  }

  /** Repairs what the faults broke. Throws a Violation if the servers do not converge to the same state before the timeout. */
  convergeAndRepairMembers(): void {
    this.runUntilConverged("after healing");
    this.clearNoSpaceAlarms();
    this.awaitLeaseExpiry();
    this.repairDamagedMembers();
    this.#removeMembersWithoutFiles();
  }

  /** Clears all NOSPACE alarms. A simulated administrator may have stopped before clearing the one that it raised. */
  clearNoSpaceAlarms(): void {
    for (const member of this.cluster.checks.stateMachineChecker.model.noSpaceAlarmMembers) {
      const change = { kind: "alarm", alarm: { member, type: NOSPACE_ALARM }, isActive: false } as const;
      this.runUntilExecuted({ kind: "clusterInfo", change });
      this.runUntilConverged("after the alarm has ended");
    }
  }

  /** Checks that all leases expire, now that no client renews them. */
  awaitLeaseExpiry(): void {
    const leases = (): number =>
      Math.max(...this.runningMemberServers.map(({ machine }) => machine?.store.leases.size ?? 0));
    if (leases() === 0) return;
    this.runUntil(
      "Leases",
      MAX_LEASE_TTL_US + CONVERGENCE_TIMEOUT_US + this.maxCatchUpUs,
      () => leases() === 0,
      () => `${leases()} leases do not end: ${this.describe()}`,
    );
    this.runUntilConverged("after the leases have ended");
  }

  /**
   * Repairs each member that has refused to start because its files are damaged. The member either rebuilds its files
   * or rejoins. Success is required only if all other voters are running.
   */
  repairDamagedMembers(): void {
    for (const { id } of this.configuration) {
      const server = this.cluster.servers[id];
      if (server?.state.kind !== "refused") continue;
      const voters = votersOf(this.configuration);
      const mustSucceed =
        voters.length >= MIN_CLUSTER_SIZE_TO_REPLACE_SERVER &&
        this.runningVoters.length === voters.filter((voter) => voter !== id).length;
      server.repair();
      // Allow time for one full snapshot transfer per running member, because a rebuild may try each member's snapshot.
      const allowedUs = CONVERGENCE_TIMEOUT_US + this.runningMembers.length * this.maxCatchUpUs;
      this.runAtMost(
        mustSucceed ? allowedUs + this.maxLogFetchUs : Math.min(allowedUs, BEST_EFFORT_REPAIR_TIMEOUT_US),
        () => !server.isGettingFiles,
        "the server has no files yet",
      );
      check("Damage is repaired", !mustSucceed || server.state.kind !== "refused", () => {
        return `server ${id} neither rebuilds its files nor rejoins: ${this.describe()}`;
      });
      if (server.isGettingFiles) server.kill();
      this.runUntilConverged(`after server ${id} was replaced`);
    }
  }

  /**
   * A fault can delete a server's files while the server is being added to the cluster. The cluster then has a member
   * that cannot start. This method removes those members from the configuration.
   */
  #removeMembersWithoutFiles(): void {
    for (const server of this.cluster.servers) {
      const isMember = this.configuration.some(({ id }) => id === server.id);
      if (server.state.kind !== "empty" || !isMember) continue;
      const removed = this.changeMembership(this.leader, { kind: "remove", id: server.id });
      check("Membership", removed?.kind === "done", () => {
        return `server ${server.id} cannot be removed: ${JSON.stringify(removed)}: ${this.describe()}`;
      });
      this.runUntilConverged(`after server ${server.id} was removed`);
    }
  }

  /** Adds the beginning of a phase to the trace. */
  beginPhase(what: string): void {
    this.cluster.recordTraceEvent({ subject: PHASE_EVENT_SUBJECT, what });
  }

  /** Runs the simulation for some time. */
  runFor(durationUs: number): void {
    this.#dependencies.runUntil(durationUs, () => false);
  }

  /** Runs the simulation until `isDone` returns true. If it does not within `durationUs`, `property` is violated. */
  runUntil(
    property: CheckedProperty,
    durationUs: number,
    isDone: () => boolean,
    message: () => string,
  ): void {
    check(property, this.#dependencies.runUntil(durationUs, isDone), message);
  }

  /**
   * Waits for something that a correct cluster need not do, such as the best moment for a fault. Returns false on
   * timeout, and adds `meaningOfTimeout` to the trace.
   */
  runAtMost(durationUs: number, isDone: () => boolean, meaningOfTimeout: string): boolean {
    if (this.#dependencies.runUntil(durationUs, isDone)) return true;
    this.cluster.recordTraceEvent({ subject: "simulator", what: `stops waiting: ${meaningOfTimeout}` });
    return false;
  }

  /**
   * Runs the simulation until `call` settles, and returns its value. Throws a Violation on timeout. `call` is undefined
   * if there was no node to call, and the result is then null.
   */
  runUntilSettled<T>(
    what: string,
    call: Promise<T> | undefined,
    property: CheckedProperty = "Pending requests are answered",
  ): T | null {
    if (call === undefined) {
      this.runAtMost(
        CONVERGENCE_TIMEOUT_US,
        () => this.leader !== null,
        `no server leads, so ${what} is left out`,
      );
      return null;
    }
    const outcomes: { readonly value: T }[] = [];
    call.then((value) => outcomes.push({ value }), this.cluster.fail);
    this.runUntil(
      property,
      CONVERGENCE_TIMEOUT_US,
      () => outcomes.length > 0,
      () => `${what} gets no answer: ${this.describe()}`,
    );
    return outcomes[0]?.value ?? null;
  }

  /** Closes the watchers' streams for a moment, and checks that no process holds anything for a call. */
  auditQuietCluster(when: string): void {
    const { watchers, cluster } = this.#dependencies;
    for (const watcher of watchers) watcher.disconnect();
    const audit = new QuietAudit(cluster.network.tcp);
    if (!audit.hasPassed())
      this.runUntil(
        "Quiet means empty",
        QUIET_TIMEOUT_MS * 1000,
        () => audit.hasPassed(),
        () => audit.describe(when),
      );
    for (const watcher of watchers) watcher.connect();
    this.runUntilConverged(when);
  }

  /** Runs the simulation until `leader` answers a command. Returns null if there is no leader. */
  runUntilExecuted(
    content: CommandContent,
    leader: ServerWithNode | null = this.leader,
  ): CommandOutcome | null {
    return this.runUntilSettled(
      `a command of the kind "${content.kind}"`,
      executeAt(leader?.node, content),
      "Convergence",
    );
  }

  /** Asks a server for a membership change. Returns null if there is none to ask. */
  changeMembership(
    asked: ServerWithNode | null,
    change: ConfigurationChange,
  ): ConfigurationChangeOutcome | null {
    if (asked === null) return null;
    return this.runUntilSettled(
      "a membership change",
      this.cluster.checks.membershipResponseChecker.requestChange(asked.server, change),
      "Membership",
    );
  }

  /** The leader of the highest term, or null. */
  get leader(): ServerWithNode | null {
    let leader: ServerWithNode | null = null;
    let term = 0;
    for (const server of this.cluster.servers) {
      const { node } = server;
      if (node === null) continue;
      const { role, currentTerm } = node.status();
      if (role !== "leader" || currentTerm <= term) continue;
      leader = { server, node };
      term = currentTerm;
    }
    return leader;
  }

  /** The leader's configuration, or the committed configuration if there is no leader. */
  get configuration(): Configuration {
    return (
      this.leader?.node.status().configuration ??
      this.cluster.checks.configurationTracker.committedConfiguration
    );
  }

  /** The running voters. */
  get runningVoters(): readonly ServerWithNode[] {
    const voters = votersOf(this.configuration);
    return this.#runningServers.filter(({ server }) => voters.includes(server.id));
  }

  /** The running members. */
  get runningMembers(): readonly ServerWithNode[] {
    const ids = new Set(this.configuration.map(({ id }) => id));
    return this.#runningServers.filter(({ server }) => ids.has(server.id));
  }

  /** The servers of the running members. */
  get runningMemberServers(): readonly SimServer[] {
    return this.runningMembers.map(({ server }) => server);
  }

  /** The running voters other than the leader. */
  get runningFollowers(): readonly ServerWithNode[] {
    const { leader } = this;
    return this.runningVoters.filter(({ server }) => server !== leader?.server);
  }

  get #runningServers(): readonly ServerWithNode[] {
    return this.cluster.servers.flatMap((server) =>
      server.node === null ? [] : [{ server, node: server.node }],
    );
  }

  /**
   * Picks a random follower that can fail without breaking the quorum. Returns null if there is none, or if there is no
   * leader.
   */
  pickLeaderAndSpareFollower(): {
    readonly leader: ServerWithNode;
    readonly follower: ServerWithNode;
  } | null {
    const { leader, runningVoters } = this;
    const [follower] = this.cluster.random.shuffle(this.runningFollowers);
    const canSpareOne =
      runningVoters.length - 1 >= majority(Math.max(1, votersOf(this.configuration).length));
    return leader === null || follower === undefined || !canSpareOne ? null : { leader, follower };
  }

  /** Cuts all links of a server. */
  isolate(server: SimServer): void {
    this.cluster.network.cutBothWays(server, this.cluster.servers);
  }

  /**
   * Runs the simulation until the servers agree and each watcher has received every change. Throws a Violation on
   * timeout, with `what` in its message.
   */
  runUntilConverged(what: string): void {
    this.#awaitConvergence(what);
    const { watchers } = this.#dependencies;
    const areComplete = (): boolean => watchers.every((watcher) => watcher.hasReceivedAllEvents);
    if (areComplete()) return;
    const allowedUs = CONVERGENCE_TIMEOUT_US + this.maxCatchUpUs;
    const servers = this.runningMemberServers;
    for (const watcher of watchers) watcher.serversToCatchUpFrom = servers;
    this.runUntil("Watches", allowedUs, areComplete, () => {
      return `a watch misses changes ${(allowedUs / 1e6).toFixed(1)} s after all servers have agreed`;
    });
    for (const watcher of watchers) watcher.serversToCatchUpFrom = null;
    this.#awaitConvergence(what);
  }

  #awaitConvergence(what: string): void {
    const allowedUs = CONVERGENCE_TIMEOUT_US + this.maxCatchUpUs;
    const agreeWithin = (durationUs: number): boolean =>
      this.#dependencies.runUntil(durationUs, () => this.hasConverged);
    check(
      "Convergence",
      // Wait longer if a client is still busy. It may be calling only removed servers, and then has to wait for its
      // last attempt to time out.
      agreeWithin(allowedUs) ||
        (this.clients.some(({ isIdle }) => !isIdle) && agreeWithin(MAX_ATTEMPT_TIMEOUT_US)),
      () => {
        return `the servers do not agree ${(allowedUs / 1e6).toFixed(1)} s ${what}: ${this.describe()}`;
      },
    );
  }

  /** The longest time that an empty server may need to catch up, if messages and segments are sent one at a time. */
  get maxCatchUpUs(): number {
    const { servers, settings } = this.cluster;
    const { network, disk, snapshot, maxBatchEntries, maxInflight, maxSegmentBytes } = settings;
    const bytes = Math.max(...servers.map(({ snapshotBytes }) => snapshotBytes));
    const entries = Math.max(...servers.map(({ node }) => node?.status().lastLogIndex ?? 0));
    // Entries that the leader must read from disk are not pipelined: each batch takes a round trip, whatever
    // `maxInflight` is.
    const onDisk = Math.max(0, (this.leader?.node.status().firstCachedIndex ?? 0) - 1);
    const roundTrips = (onDisk + (entries - onDisk) / maxInflight) / maxBatchEntries;
    const messages = bytes / snapshot.maxChunkBytes + roundTrips;
    const segments = Math.max(...servers.map(({ disk }) => disk.usedBytes)) / maxSegmentBytes;
    const valueSegments = Math.max(
      ...servers.map(({ machine }) => machine?.store.segments.all().length ?? 0),
    );
    return (
      messages * (network.latencyMaxUs + disk.latencyMaxUs) +
      (segments * DISK_OPS_TO_START_LOG_FILE + valueSegments * DISK_OPS_TO_TRANSFER_SEGMENT) *
        disk.latencyMaxUs
    );
  }

  /** The longest time that a rebuild may need to fetch the other members' logs. Each log file takes two round trips. */
  get maxLogFetchUs(): number {
    const { servers, settings, checks } = this.cluster;
    const files = servers.map(({ id, disk }) =>
      Math.min(checks.expectedDiskOf(id).lastIndex, disk.usedBytes / settings.maxSegmentBytes),
    );
    return Math.max(...files) * 4 * settings.network.latencyMaxUs;
  }

  /** About how long it takes to send one entry to a follower, to write it there, and to reply. */
  get meanReplicationLatencyUs(): number {
    const { network, disk, maxSegmentBytes } = this.cluster.settings;
    const operations = 1 + (DISK_OPS_TO_START_LOG_FILE * MEAN_ENTRY_BYTES) / maxSegmentBytes;
    return 2 * meanLatencyUs(network) + operations * meanLatencyUs(disk);
  }

  /**
   * Whether the cluster has settled. All running members must follow one leader, and must have synced and applied its
   * whole log. No member may be abstaining or have a full disk. No delayed message, client call or operator request may
   * be outstanding.
   */
  get hasConverged(): boolean {
    const { clients, directClients, randomFaults, cluster } = this.#dependencies;
    if (randomFaults.isOperatorBusy || cluster.network.hasDelayedMessages) return false;
    if (!clients.every((client) => client.isIdle) || !directClients.every((client) => client.isIdle))
      return false;
    const { leader } = this;
    if (leader === null) return false;
    const { configuration, currentTerm, lastLogIndex } = leader.node.status();
    return configuration.every(({ id }) => {
      const { state, node, isStopping } = cluster.servers[id] ?? {};
      if (state?.kind === "refused" || state?.kind === "empty") return true;
      if (node === null || node === undefined || isStopping) return false;
      const status = node.status();
      return (
        status.currentTerm === currentTerm &&
        !cluster.checks.electionChecker.abstains(id) &&
        !status.diskFull &&
        node.hasCaughtUpAfterRestart &&
        status.lastLogIndex === lastLogIndex &&
        // Wait for durability too: a server whose disk was full may still be flushing its backlog, and answers no
        // heartbeats meanwhile.
        status.durableIndex === lastLogIndex &&
        node.appliedIndex === lastLogIndex &&
        (status.role === "leader" || status.role === "follower")
      );
    });
  }

  /** Returns the state of every server in a few words. */
  describe(): string {
    const { clients, cluster } = this.#dependencies;
    const servers = cluster.servers.map(({ id, state, node }) => {
      if (node === null) return `server ${id} ${state.kind}`;
      const { role, currentTerm, commitIndex, firstLogIndex, lastLogIndex, snapshotIndex } = node.status();
      const waits = node.hasCaughtUpAfterRestart ? "" : " (has not resumed)";
      return `server ${id} ${role} term ${currentTerm} commit ${commitIndex} log ${firstLogIndex}..${lastLogIndex} snapshot ${snapshotIndex}${waits}`;
    });
    const isIdle = clients.every((client) => client.isIdle);
    return [
      `members ${describeConfiguration(this.configuration)}`,
      ...servers,
      ...(isIdle ? [] : ["a client waits for an answer"]),
      ...(this.#dependencies.randomFaults.isOperatorBusy ? ["the operator waits for an answer"] : []),
    ].join("; ");
  }
}

/** Submits a command without retry ids directly to a node. Returns undefined if there is no node. */
export function executeAt(
  node: Node | null | undefined,
  content: CommandContent,
): Promise<CommandOutcome> | undefined {
  return node?.execute({ ...content, request: null, routed: null });
}

/** Puts `value` under the key "end", for a fault that needs one more entry in the log. */
export function putEndKey(node: Node | null | undefined, value: string): Promise<CommandOutcome> | undefined {
  return executeAt(node, { kind: "put", key: "end", value });
}

/** Returns whether a node runs and leads `term`. */
export function leadsTerm(node: Node | null, term: Term | undefined): boolean {
  const status = node?.status();
  return status?.role === "leader" && status.currentTerm === term;
}

/** Returns the mean of latencies that are drawn from this range with `Random.intSkewedToMin`. */
function meanLatencyUs({ latencyMinUs, latencyMaxUs }: DiskSettings | NetworkSettings): number {
  return latencyMinUs + (latencyMaxUs - latencyMinUs) / 5;
}

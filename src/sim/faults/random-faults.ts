/** Injects faults into servers and links at random times, while clients work. */
import { votersOf } from "../../engine/raft/configuration.ts";
import { hasMajority } from "../../engine/raft/quorum.ts";
import type { SimCluster } from "../world/cluster.ts";
import type { SimServer } from "../world/server.ts";
import { CRASH_POINTS, type CrashPoint } from "./crash-points.ts";
import type { RandomFault } from "./fault-kinds.ts";
import {
  DamagedServers,
  damageSegment,
  flipBit,
  loseDisk,
  loseFile,
  loseLogTail,
  restoreOldStateFile,
  truncateFile,
  type DamageInjector,
} from "./file-damage.ts";
import { OperatorActions } from "./operator-actions.ts";

/** How long a fault lasts. */
const MIN_FAULT_DURATION_US = 50_000;
const MAX_FAULT_DURATION_US = 3_000_000;
/** The window within which simultaneous faults begin. Most faults last longer, so they overlap. */
const FAULT_START_SPREAD_US = 200_000;
/** A server crashes at most this long after it reaches an armed crash point. */
const MAX_DELAY_AFTER_CRASH_POINT_US = 50_000;
/** A full disk has at most this much free space left. */
const MAX_BYTES_LEFT_AFTER_FILLING_DISK = 2000;
/** The probability that a "diskFull" fault hits all servers at once, as if they shared one disk. */
const ALL_DISKS_FULL_CHANCE = 0.2;

export class RandomFaults {
  readonly #cluster: SimCluster;
  readonly #damagedServers = new DamagedServers();
  readonly #operatorActions: OperatorActions;
  /** The next server that reaches one of these points crashes there. */
  readonly #armedCrashPoints = new Set<CrashPoint>();
  #isStopped = false;

  constructor(cluster: SimCluster) {
    this.#cluster = cluster;
    this.#operatorActions = new OperatorActions(cluster, this.#damagedServers, (server) => {
      this.#damageFiles(server, loseDisk);
    });
    this.#scheduleNextFault();
  }

  /** Injects no more faults, and repairs everything but damaged files. */
  stopAndHeal(): void {
    this.#isStopped = true;
    this.#operatorActions.stop();
    this.#cluster.network.heal();
    for (const frontend of this.#cluster.frontends) frontend.start();
    for (const server of this.#cluster.servers) {
      // Abort running repairs, because they can change the membership. `HealedCluster` restarts them later.
      if (server.isGettingFiles) server.kill();
      server.disk.removeCapacityLimit();
      server.resume();
      server.start();
    }
  }

  /** Whether an operator waits for an answer. */
  get isOperatorBusy(): boolean {
    return this.#operatorActions.hasPendingCall;
  }

  onFilesReplaced(server: SimServer): void {
    this.#operatorActions.onFilesReplaced(server);
  }

  /** Called when a server refuses to start because its files are damaged. Retries the repair until it succeeds. */
  onServerRefusedToStart(server: SimServer): void {
    this.#afterRandomDelay(() => {
      if (server.state.kind !== "refused") return;
      server.repair();
      this.onServerRefusedToStart(server);
    });
  }

  /** Called when a server whose files were replaced has caught up with the cluster. */
  onCaughtUp({ id, isDamaged }: SimServer): void {
    if (!isDamaged) this.#damagedServers.delete(id);
  }

  /** Called when a server reaches a crash point. If that point is armed, crashes the server shortly or fills its disk. */
  onCrashPoint(server: SimServer, point: CrashPoint): void {
    const { timeline, random, faultCounter, settings } = this.#cluster;
    if (this.#isStopped || !this.#armedCrashPoints.delete(point)) return;
    faultCounter.increment("crashPoint");
    if (settings.faults.includes("diskFull") && random.chance(0.5)) {
      this.#fillDisk(server, 0);
      return;
    }
    timeline.schedule(random.intSkewedToMin(0, MAX_DELAY_AFTER_CRASH_POINT_US), () => this.#crash(server));
    // Sometimes crash the server again soon after its restart, perhaps before it has done anything.
    if (random.chance(0.5))
      timeline.schedule(random.int(MAX_DELAY_AFTER_CRASH_POINT_US, 10 * MAX_DELAY_AFTER_CRASH_POINT_US), () =>
        this.#crash(server),
      );
  }

  #crash(server: SimServer): void {
    if (this.#isStopped) return;
    if (this.#cluster.random.chance(0.3)) server.kill();
    else server.losePower();
    if (this.#cluster.random.chance(0.5)) server.start();
    else this.#afterRandomDelay(() => server.start());
  }

  #scheduleNextFault(): void {
    const { timeline, random, settings, servers } = this.#cluster;
    const [first, ...others] = settings.faults;
    if (first === undefined) return;
    timeline.schedule(random.int(1, 2 * settings.faultEveryUs), () => {
      if (this.#isStopped) return;
      const target = random.pick(servers);
      this.#injectAndCountFault(random.pick([first, ...others]), target);
      for (let i = 1; i < settings.faultsAtOnce; i += 1) {
        // Half of the extra faults hit the same server as the first fault. For example, a server can be killed in the
        // middle of a graceful shutdown.
        const server = random.chance(0.5) ? target : random.pick(servers);
        const kind = random.pick([first, ...others]);
        timeline.schedule(random.intSkewedToMin(0, FAULT_START_SPREAD_US), () =>
          this.#injectAndCountFault(kind, server),
        );
      }
      this.#scheduleNextFault();
    });
  }

  #injectAndCountFault(kind: RandomFault, server: SimServer): void {
    if (!this.#isStopped && this.#inject(kind, server)) this.#cluster.faultCounter.increment(kind);
  }

  /**
   * Injects a fault, and returns whether to count it now. Crash points and full disks are counted later, when they have
   * an effect.
   */
  #inject(kind: RandomFault, server: SimServer): boolean {
    const { random, servers, checks } = this.#cluster;
    switch (kind) {
      case "partition":
        return servers.length > 1 && this.#partition();
      case "oneWayPartition":
        return servers.length > 1 && this.#partitionOneWay(server);
      case "partialPartition":
        return servers.length > 1 && this.#cutLinkBetweenTwoServers();
      case "stop":
        if (server.node === null || server.isPaused) return false;
        server.stop();
        return true;
      case "kill":
        server.kill();
        this.#afterRandomDelay(() => server.start());
        return true;
      case "powerLoss":
        server.losePower();
        this.#afterRandomDelay(() => server.start());
        return true;
      case "totalPowerLoss":
        for (const each of servers) {
          each.losePower();
          this.#afterRandomDelay(() => each.start());
        }
        return true;
      case "pause":
        server.pause();
        this.#afterRandomDelay(() => server.resume());
        return true;
      case "crashPoint":
        this.#armedCrashPoints.add(random.pick(CRASH_POINTS));
        return false;
      case "bitFlip":
        return this.#damageFiles(server, flipBit);
      case "segmentDamage":
        return server.node !== null && this.#damageFiles(server, damageSegment, { whileRunning: true });
      case "truncation":
        return this.#damageFiles(server, truncateFile);
      case "logEndLost": {
        const isLost = this.#canSafelyLoseLogEntries(server) && this.#damageFiles(server, loseLogTail);
        if (isLost) checks.expectedDiskOf(server.id).onLogTailLost();
        return isLost;
      }
      case "diskLost":
        return this.#damageFiles(server, random.pick([loseFile, loseDisk, restoreOldStateFile]));
      case "diskFull":
        for (const each of random.chance(ALL_DISKS_FULL_CHANCE) ? servers : [server])
          this.#fillDisk(each, random.intSkewedToMin(0, MAX_BYTES_LEFT_AFTER_FILLING_DISK));
        return false;
      case "membership":
        this.#operatorActions.changeMembership();
        return true;
      case "transfer":
        this.#operatorActions.transferLeadership();
        return true;
      case "backup":
        return this.#operatorActions.requestSnapshot(server);
    }
  }

  /** Splits the servers into two groups. */
  #partition(): true {
    const { random, servers, network } = this.#cluster;
    const shuffled = random.shuffle(servers);
    const size = random.int(1, servers.length - 1);
    const [left, right] = [shuffled.slice(0, size), shuffled.slice(size)];
    for (const server of left) network.cutBothWays(server, right);
    return this.#logPartitionAndScheduleHealing(
      `servers [${left.map(({ id }) => id).join(" ")}] are cut off from the others`,
    );
  }

  #partitionOneWay(server: SimServer): true {
    const { random, servers, network } = this.#cluster;
    const receivesNothing = random.chance(0.5);
    for (const other of servers) {
      if (receivesNothing) network.cut(other.id, server.id);
      else network.cut(server.id, other.id);
    }
    return this.#logPartitionAndScheduleHealing(
      `server ${server.id} ${receivesNothing ? "receives nothing" : "reaches no other server"}`,
    );
  }

  /** Cuts the link between two random servers in both directions. Their links to all other servers are unaffected. */
  #cutLinkBetweenTwoServers(): boolean {
    const { random, servers, network } = this.#cluster;
    const [a, b] = random.shuffle(servers);
    if (a === undefined || b === undefined) return false;
    network.cutBothWays(a, [b]);
    return this.#logPartitionAndScheduleHealing(`server ${a.id} is cut off from server ${b.id}`);
  }

  #logPartitionAndScheduleHealing(what: string): true {
    const { recordTraceEvent, network } = this.#cluster;
    recordTraceEvent({ subject: "network", what });
    this.#afterRandomDelay(() => {
      recordTraceEvent({ subject: "network", what: "all links work again" });
      network.heal();
    });
    return true;
  }

  #fillDisk(server: SimServer, freeBytes: number): void {
    const { recordTraceEvent } = this.#cluster;
    if (server.disk.hasCapacityLimit) return;
    const subject = `server ${server.id}`;
    server.disk.limitFreeSpaceTo(freeBytes);
    recordTraceEvent({ subject, what: "has a full disk", detail: { freeBytes } });
    this.#afterRandomDelay(() => {
      server.disk.removeCapacityLimit();
      recordTraceEvent({ subject, what: "has free disk space again" });
    });
  }

  /**
   * Returns whether enough other voters have this server's whole log on intact disks. They must be a majority of all
   * voters: with three voters, both others are needed. Only then is it safe for the server to lose entries and still
   * vote.
   */
  #canSafelyLoseLogEntries({ id }: SimServer): boolean {
    const { checks } = this.#cluster;
    if (checks.configurationTracker.isLatestConfigurationStillInLog(id)) return false;
    const { lastIndex, lastTerm } = checks.expectedDiskOf(id);
    return checks.configurationTracker.activeOrCommittableConfigurations.every((configuration) => {
      const voters = votersOf(configuration);
      const others = voters.filter((voter) => voter !== id && !this.#damagedServers.has(voter));
      const holders = others.filter((other) =>
        checks.expectedDiskOf(other).hasDurableEntry(lastIndex, lastTerm),
      );
      return voters.length === 0 || hasMajority(voters, new Set(holders));
    });
  }

  /**
   * Kills the server, damages its files and starts it again. Returns false if too many servers are damaged already, or if
   * there was nothing to damage.
   */
  #damageFiles(server: SimServer, damage: DamageInjector, { whileRunning = false } = {}): boolean {
    const { random, recordTraceEvent, checks } = this.#cluster;
    const { id } = server;
    if (server.state.kind === "empty") return false;
    const isAllowed = checks.configurationTracker.activeOrCommittableConfigurations.every((each) =>
      this.#damagedServers.hasIntactMajority(each, id),
    );
    if (!isAllowed) return false;
    if (!whileRunning) server.kill();
    const what = damage({ disk: server.disk, serverId: id, random });
    this.#afterRandomDelay(() => server.start());
    if (what === null) return false;
    this.#damagedServers.add(id);
    server.isDamaged = true;
    recordTraceEvent({ subject: `server ${id}`, what });
    return true;
  }

  /** Runs `action` after a random time, unless the random faults are over by then. */
  #afterRandomDelay(action: () => void): void {
    const { timeline, random } = this.#cluster;
    timeline.schedule(random.intSkewedToMin(MIN_FAULT_DURATION_US, MAX_FAULT_DURATION_US), () => {
      if (!this.#isStopped) action();
    });
  }
}

/**
 * Clients work at full speed in a healthy cluster, while one member or frontend after another fails. Clients that have
 * not called the failed process must notice nothing but a pause (checks/availability.ts).
 *
 * The process stops, crashes, pauses or is cut off. Only this phase of a run checks these two properties:
 *
 * - No false error. Every call with 2.5 s is served, unless it went to the process that failed. Runs whose members
 *   cannot recognise a retry check this only between failures.
 * - No queue key without a living call or holder. A key may stay only if the called process has crashed, or if the key
 *   was first before the client's departure could take effect.
 */
import { SimClient } from "../../world/clients/client.ts";
import { runLockContender } from "../../world/clients/contender.ts";
import { startWorkload, type Workload } from "../../world/clients/direct-client.ts";
import { SimProgram } from "../../world/clients/programs/program.ts";
import { runBulkWorkload, runRangeWorkload } from "../../world/clients/range-client.ts";
import { SimWatcher } from "../../world/clients/watcher.ts";
import { range } from "../../world/cluster.ts";
import { CONVERGENCE_TIMEOUT_US, type HealedCluster } from "../healed-cluster.ts";
import { CLIENT_STOP_TIMEOUT_US } from "./durations.ts";
import { NEVER_EVICTING_RETRY_WINDOW_SIZE } from "../../settings.ts";
import type { SimServer } from "../../world/server.ts";
import { runMonitor } from "../../world/clients/monitor.ts";
import { runSingleLoginUser } from "../../world/clients/tenants/single-login.ts";

/** The phase goes on until the history has this many operations. */
const MIN_HISTORY_LENGTH = 520;
const FAILURES_PER_RUN = 2;
/** How long a process stays away. A killed leader is replaced much sooner. */
const ABSENCE_US = 700_000;
/** The time after a process has returned in which calls to it may still fail. */
const RECOVERY_US = 400_000;
const WATCHES_PER_STREAM = 3;
const NARROW_BUFFER_BYTES = 300;
const THINK_TIME_US = 25_000;
/** Latencies at which no load of this phase delays a call for long. */
const FAST_LATENCIES = { latencyMinUs: 50, latencyMaxUs: 500 };
/** The clients of this phase are numbered from here on, apart from those of the random faults. */
const FIRST_CLIENT_ID = 1000;

export function serveThroughFailovers(healed: HealedCluster): void {
  const { cluster } = healed;
  const { random, network, frontends, history, checks, settings } = cluster;
  if (healed.leader === null) return;
  healed.beginPhase("members and frontends fail one at a time: clients must get no false errors");
  const [networkSettings, diskSettings] = [network.settings, cluster.servers[0].disk.settings];
  network.settings = { ...networkSettings, ...FAST_LATENCIES };
  for (const { disk } of cluster.servers) disk.settings = { ...diskSettings, ...FAST_LATENCIES };
  for (const server of cluster.servers) server.checksPowerLoss = false;
  // A connection to a machine that has lost power fails at its next use.
  cluster.sharedConnections.clear();
  // A starting frontend waits a second for a silent machine, also for one that is no member.
  network.poweredOffHosts.clear();
  const endpoints = [...healed.runningMemberServers, ...frontends];
  const programs = [
    new SimProgram("program a", cluster, [random.pick(frontends)], 150),
    new SimProgram("program b", cluster, [healed.leader.server, ...random.subset(endpoints, 0.7)], 150),
  ];
  const clients = range(2).map(
    (id) => new SimClient(FIRST_CLIENT_ID + id, cluster, endpoints, THINK_TIME_US),
  );
  const watchers = range(2).map(
    (id) => new SimWatcher(FIRST_CLIENT_ID + id, cluster, frontends, WATCHES_PER_STREAM),
  );
  const workloads: readonly Workload[] = [
    ...programs,
    ...clients,
    ...range(3).map((id) => startWorkload(`contender ${id}`, cluster, runLockContender, endpoints)),
    startWorkload("range client", cluster, runRangeWorkload, endpoints),
    startWorkload("user", cluster, (client) => runSingleLoginUser(client, programs), frontends),
    startWorkload("monitor", cluster, runMonitor, endpoints),
    startWorkload("bulk client", cluster, runBulkWorkload, endpoints),
  ];
  const recogniseRetries = settings.retryWindow >= NEVER_EVICTING_RETRY_WINDOW_SIZE;
  checks.availabilityChecker.promise([...endpoints, ...programs], recogniseRetries);
  for (let left = FAILURES_PER_RUN; left > 0; left--) {
    healed.runFor(random.int(50_000, 300_000));
    failOneProcess(healed);
  }
  for (const client of clients) client.resume(1);
  healed.runAtMost(
    CONVERGENCE_TIMEOUT_US,
    () => history.operations.length >= MIN_HISTORY_LENGTH,
    "the history stays shorter, because the clients are slow",
  );
  for (const each of [...workloads, ...watchers]) each.stop();
  healed.runUntil(
    "Pending requests are answered",
    CLIENT_STOP_TIMEOUT_US,
    () => workloads.every(({ isIdle }) => isIdle),
    () => `a client still waits after the failovers: ${healed.describe()}`,
  );
  checks.availabilityChecker.promise([]);
  healed.runUntilConverged("after the failovers");
  healed.awaitLeaseExpiry();
  for (const server of cluster.servers) server.checksPowerLoss = true;
  network.settings = networkSettings;
  for (const { disk } of cluster.servers) disk.settings = diskSettings;
}

/** Takes away a frontend, or a member that the cluster can spare, and runs until it is back. */
export function failOneProcess(healed: HealedCluster): void {
  const { random, network, frontends, timeline, checks } = healed.cluster;
  const picked = healed.pickLeaderAndSpareFollower();
  const server = picked && (random.chance(0.7) ? picked.leader : picked.follower).server;
  const target = server === null || random.chance(0.15) ? random.pick(frontends) : server;
  if (target === server) runUntilWithinResponse(healed, server);
  const how = random.pick<"stop" | "kill" | "losePower" | "pause" | "cut">(
    target === server ? ["stop", "stop", "kill", "kill", "losePower", "pause", "cut"] : ["stop", "kill"],
  );
  const isCrash = how === "kill" || how === "losePower";
  checks.availabilityChecker.recordDisturbance({ target, isCrash, untilUs: Infinity });
  if (how === "stop" || how === "kill") target[how]();
  else if (server !== null && how === "cut") healed.isolate(server);
  else if (how !== "cut") server?.[how]();
  healed.runFor(ABSENCE_US);
  network.heal();
  server?.resume();
  healed.runUntil(
    "Recovery",
    CONVERGENCE_TIMEOUT_US + healed.maxCatchUpUs,
    () => {
      target.start();
      // A restart may find damage that the random faults have left.
      return target.isServing || (target === server && server.state.kind === "refused");
    },
    () => `${target.name} does not serve again: ${healed.describe()}`,
  );
  healed.cluster.sharedConnections.delete(target);
  checks.availabilityChecker.recordRecovery(timeline.nowUs + RECOVERY_US);
  healed.runFor(RECOVERY_US);
}

/** Narrows the server's connections to the frontends, and waits until one is in the middle of a response. A failure does the most harm there. */
function runUntilWithinResponse(healed: HealedCluster, server: SimServer): void {
  const { random, frontends } = healed.cluster;
  const toFrontends = [...server.process.sockets].filter(({ peer }) =>
    frontends.some(({ host }) => host === peer.process.host),
  );
  for (const socket of toFrontends) socket.bufferBytes = NARROW_BUFFER_BYTES;
  const minBytes = random.int(1, 5 * NARROW_BUFFER_BYTES);
  healed.runAtMost(
    500_000,
    () => toFrontends.some(({ refusedBytes }) => refusedBytes >= minBytes),
    "the server fails between two responses",
  );
}

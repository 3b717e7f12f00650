/**
 * Simulates continuous backup. Each round injects faults into archives, backup agents, clocks and the cluster, then
 * undoes them. `raftkv check` must then pass again.
 *
 * The seeds 10, 26, 42 and so on add the real agent, its proofs, restores and the verdict of `check` to the machines of
 * a lifecycle run. The archive is in memory. These faults take the place of those of a lifecycle run:
 *
 * - archives: objects that are damaged, missing, unreadable or undeletable; emptied, full, unmounted or flaky; rolled
 *   back with the cluster
 * - agents: stopped or killed; another key; two agents, also with different keys; a second archive, which is given up
 * - clocks: one or all of members and agents, five years ahead or in 1970, and corrected
 * - clusters: power cuts; partitions; older copies at most or all members; a single member that returns empty; a
 *   restored snapshot; a forced cluster
 *
 * At the end, the agent stops for good, and the cluster writes on. Restores also read copies of the archive in which an
 * object is damaged, missing or of another history. The run records the keys of every revision that a member applies,
 * and checks six properties:
 *
 * - Restores are true. A restore gives keys that the cluster had at that revision or time, or refuses. For a time whose
 *   writes were rolled back, it may give an earlier state of the same history, because no agent may have read them. The
 *   entries that an archive shares with the cluster, according to `ReadLineage`, are in the cluster's past.
 * - Histories stay apart. An index and its waypoint identify a state. A revision that differs between histories is not
 *   restored without a choice.
 * - Green means proven. If `check` passes, all members serve keys of one history, each archive has an agent, and a
 *   restore has all writes up to the stated lag. Harm to objects counts from the next proof on. An upload with another
 *   key counts from the first proof after the next listing. An agent that stops without an error has archived every
 *   write.
 * - Gaps are reported. After the remedies, `check` names the latest gap in the kept period, and reports none if there
 *   is none. It never reports one unless objects or entries were lost.
 * - Log is kept for archives. No member deletes a log file that an archive needs, however long its agent is away.
 * - Check passes again within 90 s of the remedies.
 *
 * Clients only put keys. Backup runs do not cover the code of S3, directories and encryption, the length of the kept
 * period, `undo`, or a member that starts from an archive.
 */
import { WAIT_FOR_MORE_SPACE_MS } from "../../backup/agent/space-guard.ts";
import { nullIfRaftKvError } from "../../base/errors.ts";
import { RpcClient } from "../../net/rpc-client.ts";
import { createEngine } from "../../server/engine.ts";
import { check, Violation } from "../checks/violation.ts";
import type { BackupFault } from "../faults/fault-kinds.ts";
import { WorkloadClients, type OutcomeCounts } from "../lifecycle/clients.ts";
import {
  mountEmptyVolume,
  runForceNewClusterScenario,
  restoreSiteFromBackup,
} from "../lifecycle/disasters.ts";
import type { UndoFaultCallback } from "../lifecycle/fault.ts";
import { copyVolumes, restoreVolumes, restartMajorityOnStaleVolumes } from "../lifecycle/rollback.ts";
import type { ClusterSite } from "../lifecycle/site.ts";
import { etcdRequest } from "../world/clients/etcd-messages.ts";
import { wallTimeWithoutDriftMs } from "../world/os/host-process.ts";
import { RestoreAuditor } from "./auditor.ts";
import { runBackupForgetForLostClusters, runCheckCommandAndVerifyVerdict } from "./check-command.ts";
import { checkArchiveGapsAreReported } from "./gap-report.ts";
import { SimArchive } from "./sim-archive.ts";

/** The number of keys that `#writeRandomKeys` overwrites. `WorkloadClients` uses other keys, and writes each only once. */
const HOT_KEY_COUNT = 24;
/** Several times the size of a base in these runs. */
const ROOM_FOR_BASE_BYTES = 40_000;
const LONG_KEY_BYTES = 2000;
/** Long enough for `raftkv check` to count the archive as behind. */
const OUTAGE_BEFORE_CATCHING_UP_MS = 11_000;
const WRONG_ENCRYPTION_KEY_ID = -1;
const FIVE_YEARS_MS = 5 * 365 * 86_400_000;
/** Faults that are injected three times as often as the others, because they exercise most of the archive's safeguards. */
const FREQUENT_FAULTS = ["allRolledBack", "archivesMixed", "clockJump"] as const;

export class BackupRounds {
  readonly #site: ClusterSite;
  readonly #outcomeCounts: OutcomeCounts;
  readonly #clients: WorkloadClients;
  readonly #auditor: RestoreAuditor;
  readonly #archives: [SimArchive, ...SimArchive[]];
  /** How far each host's wall clock is from the true time. */
  readonly #clockOffsetMsByHost = new Map<string, number>();
  #lastUniqueSuffix = 0;
  /** After a partition, TCP may wait as long as that has lasted before it sends again what was lost. */
  #retransmittedByMs = 0;

  constructor(site: ClusterSite, outcomes: OutcomeCounts) {
    [this.#site, this.#outcomeCounts, this.#auditor] = [site, outcomes, new RestoreAuditor(site)];
    this.#clients = new WorkloadClients(site, outcomes);
    this.#archives = [this.#newArchive()];
    for (const machine of site.machines) {
      machine.serverDependencyOverrides = {
        nowEpochMs: () => this.#wallClockMsAt(machine.host),
        createEngine: (parts) =>
          createEngine({
            ...parts,
            machine: this.#auditor.observedStates.createRecordingStateMachine(site.environment),
            onEvent: (event) => {
              // These runs stay far below the budget for held files, and their disks have room.
              if (event.kind === "holdDropped" && event.holder.startsWith("archive"))
                site.environment.fail(
                  new Violation(
                    "Log is kept for archives",
                    `${machine.host} deletes log files that the ${event.holder} needs`,
                  ),
                );
              parts.onEvent?.(event);
            },
          }),
      };
    }
  }

  /** Runs the rounds. Rejects with Violation if a check fails. */
  async run(kinds: readonly BackupFault[], rounds: number): Promise<void> {
    const site = this.#site;
    const { random, faultCounter } = site.environment;
    const frequent = FREQUENT_FAULTS.filter((kind) => kinds.includes(kind));
    const weighted = [...kinds, ...frequent, ...frequent];
    await site.bootstrap();
    this.#archives[0].startAgent();
    await this.#writeRandomKeys();
    for (let round = 0; round < rounds; round++) {
      const remedies: UndoFaultCallback[] = [];
      for (const kind of new Set(random.shuffle(weighted).slice(0, random.int(1, 3)))) {
        site.traceOperatorAction(kind);
        faultCounter.increment(kind);
        remedies.push((await this.#faultInjectors[kind](this.#archives[0])) ?? (() => {}));
        if (random.chance(0.7)) await this.#writeRandomKeys();
        await site.sleep(random.pick([0, 1000, 7000]));
        await this.#runHealthCheck();
      }
      await this.#auditor.checkRestores(random.pick(this.#archives));
      site.traceOperatorAction("applies the remedies");
      for (const remedy of random.shuffle(remedies)) await remedy();
      if (random.chance(0.7)) await this.#writeRandomKeys();
      await this.#requireHealthCheckPasses();
      await checkArchiveGapsAreReported(site, this.#auditor, this.#archives[0]);
      await this.#auditor.checkRestores(this.#archives[0]);
      faultCounter.increment("recovered");
    }
    if (kinds.includes("archiveFull")) await this.#outgrowArchive(this.#archives[0]);
    await this.#auditor.checkRestoreToIdlePeriod(this.#archives[0]);
    await this.#stopAgentAndCheckRestoring(this.#archives[0]);
  }

  /**
   * Leaves the archive room for a base, but not for its backlog. `raftkv check` must pass again although no space is
   * freed (rule K10). This is no fault of a round, because those are undone before the check.
   */
  async #outgrowArchive(archive: SimArchive): Promise<void> {
    const [site, { store }] = [this.#site, archive];
    const { random } = site.environment;
    site.traceOperatorAction("writes a backlog for which the archive has no room");
    const restartsAgent = random.chance(0.5);
    if (restartsAgent) await archive.stopAgents("SIGKILL");
    store.isFull = true;
    archive.mayHaveGap = true;
    for (let bytes = 0; bytes < 2 * ROOM_FOR_BASE_BYTES; bytes += LONG_KEY_BYTES) {
      // Deleting a missing key enlarges the log, but not the base. A random key does not compress.
      const key = String.fromCharCode(...Array.from({ length: LONG_KEY_BYTES }, () => random.int(0, 255)));
      await site.callEtcdApi(random.pick(site.machines), etcdRequest("KV/DeleteRange", [1, key]));
    }
    await this.#writeRandomKeys();
    await site.sleep(OUTAGE_BEFORE_CATCHING_UP_MS);
    [store.isFull, store.capacityBytes] = [false, store.usedBytes + ROOM_FOR_BASE_BYTES];
    if (restartsAgent) archive.startAgent();
    await site.sleep(WAIT_FOR_MORE_SPACE_MS);
    await this.#requireHealthCheckPasses();
    await checkArchiveGapsAreReported(site, this.#auditor, archive);
    await this.#auditor.checkRestores(archive);
    store.capacityBytes = Infinity;
  }

  /** Stops the backup agent permanently, perhaps while it cannot upload or read. Then writes more and checks restores. */
  async #stopAgentAndCheckRestoring(archive: SimArchive): Promise<void> {
    const [site, auditor] = [this.#site, this.#auditor];
    const { random } = site.environment;
    await this.#writeRandomKeys();
    const obstacle = random.pick(["none", "none", "full", "cutOff"]);
    site.traceOperatorAction(`ends the agent for good, with the obstacle ${obstacle}`);
    archive.store.isFull = obstacle === "full";
    if (obstacle === "cutOff") site.isolatedHosts.add("agent");
    await this.#writeRandomKeys();
    await this.#clients.put(site.machines[0]);
    const present = await auditor.readServedState(site.machines[0]);
    if ((await archive.stopAgents("SIGTERM")) && present !== null)
      check(
        "Green means proven",
        await auditor.archiveHasAllWritesBefore(archive.openCopy(), present, Infinity),
        () => {
          return `the agent stops without an error, but the archive lacks revision ${present.revision}`;
        },
      );
    await this.#writeRandomKeys();
    await auditor.checkRestores(archive);
    await auditor.checkRestoringFromDamagedArchive(archive);
  }

  #runHealthCheck(): Promise<readonly string[]> {
    return runCheckCommandAndVerifyVerdict(this.#site, this.#auditor, this.#archives);
  }

  async #requireHealthCheckPasses(): Promise<void> {
    const site = this.#site;
    let problems: readonly string[] = [];
    const passes = await site.pollUntil(async () => {
      await site.sleep(750);
      await runBackupForgetForLostClusters(site);
      problems = await this.#runHealthCheck();
      return problems.length === 0;
    });
    check("Check passes again", passes, () => problems.join("\n"));
  }

  /** One function per kind of fault. Each injects the fault, and returns an undo function if it needs one. */
  readonly #faultInjectors: Readonly<
    Record<BackupFault, (archive: SimArchive) => Promise<UndoFaultCallback | void> | UndoFaultCallback | void>
  > = {
    objectDamaged: (archive) => this.#damageRandomObject(archive, (name) => archive.store.damage(name)),
    objectMissing: (archive) => this.#damageRandomObject(archive, (name) => archive.loseObjects([name])),
    objectUnreadable: (archive) =>
      this.#damageRandomObject(archive, (name) => archive.unreadableObjects.add(name)),
    archiveEmptied: (archive) =>
      this.#damageRandomObject(archive, () => archive.loseObjects([...archive.store.objects.keys()])),
    deletesRefused: (archive) => setWithUndo(archive, "objectStoreRefusesDeletes", true),
    archiveFull: (archive) => {
      // In a full archive, the agent may drop queued log entries, to leave the space for a base snapshot.
      archive.mayHaveGap = true;
      return setWithUndo(archive.store, "isFull", true);
    },
    archiveUnmounted: ({ store }) => setWithUndo(store, "isDown", true),
    archiveSwapped: async (archive) => {
      const other = this.#site.environment.random.pick([new Map(), archive.copyObjects()]);
      await this.#writeRandomKeys();
      const former = archive.swapVolume(other);
      return () => void archive.swapVolume(former);
    },
    archiveFlaky: ({ store }) => setWithUndo(store, "failureRate", 0.3),
    otherKey: async (archive) => {
      await this.#restartAgent(archive, 1);
      archive.recordDamage();
    },
    agentDown: async (archive) => {
      await archive.stopAgents(this.#site.environment.random.pick(["SIGTERM", "SIGKILL"]));
      // Sometimes the archive falls so far behind that a follower would get a snapshot instead of the log.
      for (let left = this.#site.environment.random.pick([0, 0, 18]); left > 0; left--)
        await this.#writeRandomKeys();
      return () => archive.startAgent();
    },
    secondAgent: (archive) => {
      archive.startAgent();
      return () => this.#restartAgent(archive, 0);
    },
    twoKeys: (archive) => {
      // The fault needs two agents: a single agent with another encryption key would be an ordinary key rotation.
      if (archive.noAgentSinceMs < Infinity) archive.startAgent();
      archive.startAgent(WRONG_ENCRYPTION_KEY_ID);
      return () => this.#restartAgent(archive, 0);
    },
    secondArchive: () => {
      const archive = this.#newArchive();
      this.#archives.push(archive);
      archive.startAgent();
      return () => this.#stopAgentsAndForgetArchive(archive);
    },
    clockJump: () => {
      const { random, timeline } = this.#site.environment;
      const hosts = ["agent", ...this.#site.machines.map(({ host }) => host)] as const;
      const offsetMs = random.pick([FIVE_YEARS_MS, 60_000 - wallTimeWithoutDriftMs(timeline)]);
      for (const host of random.chance(0.6) ? hosts : [random.pick(hosts)])
        this.#clockOffsetMsByHost.set(host, offsetMs);
      return () => this.#clockOffsetMsByHost.clear();
    },
    memberRestart: async () => {
      const machine = this.#site.environment.random.pick(this.#site.machines);
      machine.losePower();
      await this.#writeRandomKeys();
      machine.start();
      await this.#site.learnClusterIdFrom(machine);
    },
    allRolledBack: (archive) => this.#rollBackAllMembers(archive),
    archivesMixed: (archive) => this.#rollBackMembersAndArchive(archive),
    twoHistories: () =>
      restartMajorityOnStaleVolumes(this.#site, this.#clients, async () => {
        await this.#writeRandomKeys();
        await this.#runHealthCheck();
      }),
    emptyReturn: async () => {
      const [machine, other] = this.#site.machines;
      if (other !== undefined) return;
      mountEmptyVolume(machine);
      machine.start();
      await this.#site.learnClusterIdFrom(machine);
    },
    partitioned: async () => {
      const { isolatedHosts, machines, environment, clock } = this.#site;
      const beganMs = clock.nowMs();
      isolatedHosts.add(environment.random.pick(["agent", ...machines.map(({ host }) => host)]));
      await this.#writeRandomKeys();
      await this.#runHealthCheck();
      isolatedHosts.clear();
      this.#retransmittedByMs = Math.max(this.#retransmittedByMs, 2 * clock.nowMs() - beganMs);
      await this.#site.learnClusterIdFromEach(machines);
    },
    clusterReplaced: () => {
      const site = this.#site;
      if (site.environment.random.chance(0.5)) return restoreSiteFromBackup(site);
      return runForceNewClusterScenario(site, (survivor) =>
        site.learnClusterIdFrom(survivor).then(() => true),
      );
    },
  };

  /**
   * Rolls all members back to older copies of their volumes, and writes new keys. Half of the time, the backup agent is
   * down meanwhile, so that the new log may already be longer than the archived one when the agent returns.
   */
  async #rollBackAllMembers(archive: SimArchive): Promise<void> {
    const site = this.#site;
    const copies = await copyVolumes(site, site.machines);
    await this.#writeRandomKeys();
    const isAway = site.environment.random.chance(0.5);
    if (isAway) await archive.stopAgents("SIGTERM");
    await restoreVolumes(site, copies);
    await this.#writeRandomKeys();
    await this.#writeRandomKeys();
    if (isAway) archive.startAgent();
  }

  /**
   * Rolls back both the archive and the members, and writes new keys. Then checks restores from a mix of the objects
   * written before and after the rollback.
   */
  async #rollBackMembersAndArchive(archive: SimArchive): Promise<void> {
    const site = this.#site;
    const objects = archive.copyObjects();
    const copies = await copyVolumes(site, site.machines);
    await this.#writeRandomKeys();
    await archive.stopAgents("SIGTERM");
    const other = archive.swapVolume(objects);
    await restoreVolumes(site, copies);
    archive.startAgent();
    await this.#writeRandomKeys();
    await this.#writeRandomKeys();
    await this.#auditor.checkDivergedLogsNotMixed(archive, other);
  }

  async #restartAgent(archive: SimArchive, newKeys: number): Promise<void> {
    await archive.stopAgents("SIGKILL");
    archive.encryptionKeyId += newKeys;
    archive.startAgent();
  }

  async #stopAgentsAndForgetArchive(archive: SimArchive): Promise<void> {
    const site = this.#site;
    await archive.stopAgents("SIGKILL");
    // A report that is still on its way would add the archive again.
    await site.sleep(1000 + Math.max(0, this.#retransmittedByMs - site.clock.nowMs()));
    this.#archives.pop();
    const client = new RpcClient("Backup", site.machines[0].address, site.authenticator.privilegedDialer);
    const args = { clusterId: site.expectedClusterId, archive: archive.name };
    await site.requireEventually("the archive is forgotten", () =>
      client.call("ForgetArchive", args, 2000).catch(nullIfRaftKvError).then(Boolean),
    );
  }

  /** Applies `change` to a random object. Prefers recent objects, because restoring the latest state needs them. */
  #damageRandomObject(archive: SimArchive, change: (name: string) => void): void {
    const { random } = this.#site.environment;
    const folder = random.pick(["/base/", "/log/", "/"]);
    const names = [...archive.store.objects.keys()].filter((name) => name.includes(folder));
    const name = names.at(-1 - random.intSkewedToMin(0, Math.max(0, names.length - 1)));
    if (name === undefined) return;
    this.#site.traceOperatorAction(`harms ${name}`);
    change(name);
    archive.recordDamage();
  }

  /** Writes a few keys. Each value is unique, so writes after a rollback cannot recreate a state that was rolled back. */
  async #writeRandomKeys(): Promise<void> {
    const site = this.#site;
    const { random } = site.environment;
    for (let left = random.int(2, 10); left > 0; left--) {
      const put = etcdRequest(
        "KV/Put",
        [1, `hot${random.int(1, HOT_KEY_COUNT)}`],
        [2, `value${(this.#lastUniqueSuffix += 1)}`],
      );
      const isDone = site.isFromExpectedCluster(await site.callEtcdApi(random.pick(site.machines), put));
      this.#outcomeCounts[isDone ? "done" : "unknown"] += 1;
      if (isDone && (left === 1 || random.chance(0.2))) await this.#auditor.recordCurrentStoreState();
      await site.sleep(random.intSkewedToMin(5, 400));
    }
  }

  #newArchive(): SimArchive {
    return new SimArchive(this.#site, `archive${(this.#lastUniqueSuffix += 1)}`, () =>
      this.#wallClockMsAt("agent"),
    );
  }

  #wallClockMsAt(host: string): number {
    return (
      wallTimeWithoutDriftMs(this.#site.environment.timeline) + (this.#clockOffsetMsByHost.get(host) ?? 0)
    );
  }
}

function setWithUndo<T, K extends keyof T>(target: T, key: K, value: T[K]): UndoFaultCallback {
  const former = target[key];
  target[key] = value;
  return () => void (target[key] = former);
}

/**
 * This simulation tests whole server processes: `startServer` itself runs on simulated machines, with operator mistakes
 * and failing disks. These faults break the assumptions of the checks in checks/. So the run checks only the responses
 * to clients (clients.ts), the bytes on the volumes (ledger.ts), and the state that each start recovers
 * (obligations.ts). exposure.ts decides which combinations of faults may lose writes.
 *
 * A seed that is divisible by 4 starts its members with etcd's flags, under a service manager and an operator who makes
 * mistakes. A run has a single member, and then a cluster of three or five. Half of the clusters are grown from one
 * member, as kubeadm does it. Some have authentication, and most have `--auto-rejoin`.
 *
 * In each round, random faults hit running and stopped members. Then the operator reverts the faults that can be
 * reverted. In a cluster, two short rounds come first, each with one damaged file, which no start may give up on. If a
 * member stays behind while a file with the last copy of a value is missing, the operator creates that file empty.
 *
 * - disks: zeroed, stale and misdirected blocks; short and missing files; a lost end of the log, also with a power cut;
 *   an older state file; the same values damaged at all members but one; EIO, EACCES, EROFS, EMFILE and ENOSPC
 * - operators: a volume that is missing, mounted late or emptied; an older copy, also at a majority; files copied under
 *   writes, at one member, most or all; a clone; swapped volumes; a forced cluster, also without a state file or a
 *   needed value, whose old members return; a retried force beside a leader; a majority without its volumes;
 *   `--rejoin`, `--restore` or `--force-new-cluster` left in
 * - machines: stops, kills, power cuts and partitions; a kill or a power cut in the middle of a start
 *
 * Besides the above, a run checks:
 *
 * - Each start has the term, the vote and the entries that the member has persisted on that volume, or abstains for the
 *   missing entries (`obligations.ts`). A damaged log is excused only if its mark is damaged, too, or a power cut has
 *   left the mark at a readable entry. A mark that counts as exact never lags.
 * - Members with different histories elect no leader together.
 * - No member removes, cuts or replaces the last intact copy of an acknowledged value, or changes a volume that was
 *   mounted under it.
 * - After a force or a restore, also the second of one backup, puts get revisions that no former cluster gave out, and
 *   reads of those fail.
 * - No linearizable read lacks an acknowledged write. A caller without a login gets no keys and no files, whatever
 *   state the member is in.
 * - Faults at a minority do not stop writes, depose an unharmed leader, or leave a second cluster running. A duplicate
 *   exits.
 * - At the end of the round, every member votes and returns every value of which a copy was left. A set-aside copy
 *   counts only if its `.keys` file is intact up to its record, or has its record and that of the next value.
 *
 * Lifecycle runs do not cover the parsing of flags, TLS, the secret's file, conversions from etcd, earlier cluster
 * versions, or a mount between a member's check of its directory and the next system call. `--open` does not play them.
 */
import { drainMicrotasks } from "bun:jsc";
import { requireDefined } from "../../base/assert.ts";
import { Random } from "../../base/random.ts";
import { callPlainTextMembersAsStranger } from "../access/plain-text.ts";
import { BackupRounds } from "../backup/backup-rounds.ts";
import { auditQuietSite } from "../checks/quiet/quiet-site.ts";
import { check, type Violation, errorToViolation, type CheckedProperty } from "../checks/violation.ts";
import type { SimEnvironment } from "../environment.ts";
import { BACKUP_FAULTS, FaultCounter, STANDBY_FAULTS, type LifecycleFault } from "../faults/fault-kinds.ts";
import {
  enabledFaults,
  isResizingRun,
  enabledNetworkFaults,
  enabledSiteFaults,
  isPlacementRun,
  type SimulationSettings,
} from "../settings.ts";
import type { SimulationResult } from "../result.ts";
import { runOutageRound } from "../outages/outage-rounds.ts";
import { runResizingRounds } from "../resizing/resizing-rounds.ts";
import { runPlacementRound } from "../sites/placement-round.ts";
import { SiteRounds } from "../sites/site-rounds.ts";
import { StandbyFaultRounds } from "../standby/standby-rounds.ts";
import { PHASE_EVENT_SUBJECT, SimTrace, type TraceEvent } from "../trace.ts";
import { Timeline } from "../world/timeline.ts";
import { WorkloadClients, type OutcomeCounts } from "./clients.ts";
import { runForceNewClusterScenario, restoreSiteFromBackup } from "./disasters.ts";
import {
  tryForceNewClusterDespiteLeader,
  restartFirstMemberWithoutItsDisk,
  restartMajorityOnEmptyVolumes,
} from "./false-starts.ts";
import { FaultRound } from "./round.ts";
import { ClusterSite } from "./site.ts";
import { restartMajorityOnStaleVolumes } from "./rollback.ts";
import { restoreFileCopies } from "./file-copies.ts";
import { restoreBesideData, saveSnapshotWithoutMajority, takeRestoreBack } from "./runbook-mistakes.ts";
import { testRecoveryFromDamageAndLag } from "./mixed-damage.ts";

/**
 * The nominal duration of one round of faults and recovery. The number of rounds is `faultPhaseUs` divided by this
 * duration. That many rounds run on a one-member cluster, and as many again on a cluster of the configured size.
 */
const ROUND_DURATION_US = 4_000_000;
/** The number of quick rounds, with one damaged file each, that precede each round of mixed faults. */
const SINGLE_FAULT_ROUND_COUNT = 2;
/** Multiplies the number of rounds in a simulation of DNS, address and connection faults. */
const OUTAGE_ROUND_COUNT_MULTIPLIER = 2;
/** A phase with more events than this counts as a livelock. */
const MAX_EVENTS_PER_PHASE = 1_000_000;
/**
 * The properties that a run may violate if its faults may have lost writes. "No crash" is waived because a member that
 * notices the loss crashes on an assertion.
 */
const PROPERTIES_WAIVED_BY_DATA_LOSS: ReadonlySet<CheckedProperty> = new Set([
  "Linearizable reads",
  "Last copy is kept",
  "No crash",
]);

export class LifecycleRun {
  readonly #seed: number;
  readonly #trace: SimTrace;
  readonly #environment: SimEnvironment;
  readonly #outcomeCounts: OutcomeCounts = { done: 0, unknown: 0, failed: 0 };
  #roundsLeft = 0;
  #currentRound: FaultRound | null = null;
  #failure: Violation | null = null;
  #eventCount = 0;
  #eventCountBeforePhase = 0;
  #electionCount = 0;

  constructor(seed: number, settings: SimulationSettings, onTrace: ((event: TraceEvent) => void) | null) {
    const timeline = new Timeline();
    this.#seed = seed;
    this.#trace = new SimTrace(onTrace);
    this.#environment = {
      timeline,
      settings,
      random: new Random(seed, 2),
      faultCounter: new FaultCounter(timeline),
      recordTraceEvent: (event) => {
        if (event.what === "becameLeader") this.#electionCount += 1;
        if (event.subject === PHASE_EVENT_SUBJECT) this.#eventCountBeforePhase = this.#eventCount;
        if (this.#failure === null) this.#trace.add(timeline.nowUs, event);
      },
      fail: (error) => {
        const violation = errorToViolation(error);
        const isExpected =
          this.#currentRound?.faultImpact.mayLoseWrites &&
          PROPERTIES_WAIVED_BY_DATA_LOSS.has(violation.property);
        if (!isExpected) this.#failure ??= violation;
      },
    };
  }

  run(): SimulationResult {
    const { timeline, settings, faultCounter, fail } = this.#environment;
    let isOver = false;
    const rounds = Math.ceil(settings.faultPhaseUs / ROUND_DURATION_US);
    const needsPeers =
      enabledNetworkFaults(settings).length + enabledSiteFaults(settings).length > 0 ||
      isPlacementRun(settings) ||
      isResizingRun(settings);
    void this.#runRoundsReplacingLostClusters(1, needsPeers ? 0 : rounds)
      .then(() => this.#runRoundsReplacingLostClusters(settings.servers, rounds))
      .then(() => callPlainTextMembersAsStranger(this.#environment))
      .finally(() => (isOver = true));
    const goesOn = (): boolean => !isOver && this.#failure === null;
    for (drainMicrotasks(); goesOn(); drainMicrotasks()) {
      const action = requireDefined(timeline.advanceToNextAction(), "the operator always has a timer");
      this.#eventCount += 1;
      try {
        check(
          "Convergence",
          this.#eventCount - this.#eventCountBeforePhase < MAX_EVENTS_PER_PHASE,
          () => `more than ${MAX_EVENTS_PER_PHASE} events in one phase: a member spins`,
        );
        action();
      } catch (error) {
        fail(error);
      }
    }
    return {
      seed: this.#seed,
      settings,
      hash: this.#trace.hash,
      events: this.#eventCount,
      virtualUs: timeline.nowUs,
      elections: this.#electionCount,
      operations: this.#outcomeCounts,
      enabledFaultKinds: enabledFaults(settings),
      faultCounter,
      violation: this.#failure,
    };
  }

  /** Runs the rounds, and bootstraps a new cluster whenever faults have left the last one beyond repair. */
  async #runRoundsReplacingLostClusters(members: number, rounds: number): Promise<void> {
    this.#roundsLeft = rounds;
    while (this.#roundsLeft > 0 && this.#failure === null) {
      const site = new ClusterSite(this.#environment, members);
      for (const machine of [...site.machines, site.spareMachine]) machine.isDurabilityCheckEnabled = true;
      await site.clock.run(() => this.#runRoundsOnCluster(site)).catch(this.#environment.fail);
      site.close();
      this.#currentRound = null;
    }
  }

  async #runRoundsOnCluster(site: ClusterSite): Promise<void> {
    const { random, settings, faultCounter, recordTraceEvent, fail } = this.#environment;
    recordTraceEvent({ subject: PHASE_EVENT_SUBJECT, what: "an operator creates a cluster" });
    const backupFaults = BACKUP_FAULTS.filter((kind) => settings.lifecycle?.includes(kind));
    if (backupFaults.length > 0) {
      await new BackupRounds(site, this.#outcomeCounts).run(backupFaults, this.#roundsLeft);
      this.#roundsLeft = 0;
      return auditQuietSite(site);
    }
    if (STANDBY_FAULTS.some((kind) => settings.lifecycle?.includes(kind))) {
      await new StandbyFaultRounds(site, this.#outcomeCounts).run(this.#roundsLeft);
      this.#roundsLeft = 0;
      return auditQuietSite(site);
    }
    if (isResizingRun(settings)) {
      await runResizingRounds(site, this.#outcomeCounts, this.#roundsLeft);
      this.#roundsLeft = 0;
      return auditQuietSite(site);
    }
    if (isPlacementRun(settings)) {
      await runPlacementRound(site, this.#outcomeCounts);
      this.#roundsLeft = 0;
      return auditQuietSite(site);
    }
    const [siteFault, ...otherSiteFaults] = enabledSiteFaults(settings);
    if (siteFault !== undefined) {
      await new SiteRounds(site, this.#outcomeCounts).run([siteFault, ...otherSiteFaults], this.#roundsLeft);
      this.#roundsLeft = 0;
      return auditQuietSite(site);
    }
    const happens = (kind: LifecycleFault, probability: number): boolean =>
      settings.lifecycle?.includes(kind) === true && random.chance(probability);
    await site.bootstrap();
    const clients = new WorkloadClients(site, this.#outcomeCounts);
    clients.run().catch(fail);
    const [first, ...others] = enabledNetworkFaults(settings);
    if (first !== undefined) {
      for (let left = OUTAGE_ROUND_COUNT_MULTIPLIER * this.#roundsLeft; left > 0; left--)
        await runOutageRound(site, clients, [first, ...others]);
      // Such a connection rightly holds half a frame until its keepalive ends it, which takes longer than the audit.
      site.network.expireForgottenConnections();
      this.#roundsLeft = 0;
      return auditQuietSite(site);
    }
    await site.sleep(2000);
    while (this.#roundsLeft > 0) {
      this.#roundsLeft -= 1;
      recordTraceEvent({ subject: PHASE_EVENT_SUBJECT, what: "disks fail, and the operator makes mistakes" });
      if (happens("forcedBesideLeader", 0.15)) await tryForceNewClusterDespiteLeader(site);
      if (happens("majorityUnmounted", 0.15)) await restartMajorityOnEmptyVolumes(site);
      if (happens("firstDiskLost", 0.15)) await restartFirstMemberWithoutItsDisk(site, clients);
      if (happens("forcedCluster", 0.1))
        await runForceNewClusterScenario(site, (survivor) => clients.verifyAllWrites(survivor));
      if (happens("repeatedRestore", 0.1))
        await restoreSiteFromBackup(site, () => clients.put(site.machines[0]), random.int(1, 2));
      if (happens("restoreTakenBack", 0.05)) await takeRestoreBack(site, clients);
      if (happens("restoreBesideData", 0.05)) await restoreBesideData(site);
      if (happens("snapshotWithoutMajority", 0.05)) await saveSnapshotWithoutMajority(site);
      if (happens("rolledBackMajority", 0.2)) await restartMajorityOnStaleVolumes(site, clients);
      if (happens("fileCopies", 0.3)) await restoreFileCopies(site, clients);
      if (happens("mixedDamage", 0.2)) await testRecoveryFromDamageAndLag(site, clients);
      const isHealthy = await this.#runSingleThenMixedFaultRounds(site, clients);
      faultCounter.increment(isHealthy ? "recovered" : "beyondRepair");
      if (!isHealthy) return;
      await auditQuietSite(site);
    }
  }

  /** Runs a few single-fault rounds and one round of mixed faults. Resolves to whether the cluster has recovered. */
  async #runSingleThenMixedFaultRounds(site: ClusterSite, clients: WorkloadClients): Promise<boolean> {
    for (let left = site.machines.length > 1 ? SINGLE_FAULT_ROUND_COUNT : 0; left > 0; left--) {
      this.#currentRound = new FaultRound(site, clients);
      if (!(await this.#currentRound.runSingleFault())) return false;
    }
    this.#currentRound = new FaultRound(site, clients);
    return this.#currentRound.run();
  }
}

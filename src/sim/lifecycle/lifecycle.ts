/**
 * A lifecycle run tests whole server processes: `startServer` itself runs on simulated machines, with operator mistakes
 * and failing disks. These faults break the assumptions of the checks in checks/. So the run checks only the responses
 * to clients (clients.ts), the bytes on the volumes (ledger.ts), and the state that each start recovers
 * (obligations.ts). exposure.ts decides which combinations of faults may lose writes.
 */
import { drainMicrotasks } from "bun:jsc";
import { defined } from "../../base/assert.ts";
import { Random } from "../../base/random.ts";
import { BackupRounds } from "../backup/backup-rounds.ts";
import { check, type Violation, violationOf, type Property } from "../checks/violation.ts";
import type { SimEnvironment } from "../environment.ts";
import { BACKUP_FAULTS, FaultCounter, STANDBY_FAULTS, type LifecycleFault } from "../faults/fault-kinds.ts";
import { enabledFaults, isResizingRun, networkFaultsOf, type SimulationSettings } from "../settings.ts";
import type { SimulationResult } from "../result.ts";
import { runOutageRound } from "../outages/outage-rounds.ts";
import { runResizingRounds } from "../resizing/resizing-rounds.ts";
import { StandbyRounds } from "../standby/standby-rounds.ts";
import { PHASE, SimTrace, type TraceEvent } from "../trace.ts";
import { Timeline } from "../world/timeline.ts";
import { Clients, type OutcomeCounts } from "./clients.ts";
import { forceCluster, restoreSiteFromBackup } from "./disasters.ts";
import { forceBesideLeader, startWithoutVolumes } from "./false-starts.ts";
import { Round } from "./round.ts";
import { Site } from "./site.ts";
import { rollBackMajority } from "./rollback.ts";
import { restoreFileCopies } from "./file-copies.ts";
import { injectMixedDamage } from "./mixed-damage.ts";

/**
 * The nominal duration of one round of faults and recovery. Dividing `faultPhaseUs` by it gives the number of rounds,
 * which run first on a single member and then on a full cluster.
 */
const ROUND_US = 4_000_000;
/** The number of quick rounds, with one damaged file each, that precede each round of mixed faults. */
const SHORT_ROUNDS = 2;
/** Multiplies the number of rounds in a simulation of DNS, address and connection faults. */
const OUTAGE_ROUNDS = 2;
/** A run with more events than this counts as a livelock. */
const MAX_EVENTS = 1_000_000;
/**
 * The violations that are tolerated when the faults may have lost writes. "No crash" is among them because a member
 * that notices the loss fails an assertion.
 */
const CONSEQUENCES_OF_LOSS: ReadonlySet<Property> = new Set([
  "Linearizable reads",
  "Last copy is kept",
  "No crash",
]);

export class LifecycleRun {
  readonly #seed: number;
  readonly #trace: SimTrace;
  readonly #environment: SimEnvironment;
  readonly #operations: OutcomeCounts = { done: 0, unknown: 0, failed: 0 };
  #roundsLeft = 0;
  #round: Round | null = null;
  #failure: Violation | null = null;
  #events = 0;
  #elections = 0;

  constructor(seed: number, settings: SimulationSettings, onTrace: ((event: TraceEvent) => void) | null) {
    const timeline = new Timeline();
    this.#seed = seed;
    this.#trace = new SimTrace(onTrace);
    this.#environment = {
      timeline,
      settings,
      random: new Random(seed, 2),
      faults: new FaultCounter(timeline),
      record: (event) => {
        if (event.what === "becameLeader") this.#elections += 1;
        if (this.#failure === null) this.#trace.add(timeline.nowUs, event);
      },
      fail: (error) => {
        const violation = violationOf(error);
        const isExpected =
          this.#round?.exposure.mayLoseWrites && CONSEQUENCES_OF_LOSS.has(violation.property);
        if (!isExpected) this.#failure ??= violation;
      },
    };
  }

  run(): SimulationResult {
    const { timeline, settings, faults, fail } = this.#environment;
    let isOver = false;
    const rounds = Math.ceil(settings.faultPhaseUs / ROUND_US);
    void this.#runClusters(1, networkFaultsOf(settings).length > 0 || isResizingRun(settings) ? 0 : rounds)
      .then(() => this.#runClusters(settings.servers, rounds))
      .finally(() => (isOver = true));
    const goesOn = (): boolean => !isOver && this.#failure === null;
    for (drainMicrotasks(); goesOn(); drainMicrotasks()) {
      const action = defined(timeline.next(), "the operator always has a timer");
      this.#events += 1;
      try {
        check(
          "Convergence",
          this.#events < MAX_EVENTS,
          () => `more than ${MAX_EVENTS} events: a member spins`,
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
      events: this.#events,
      virtualUs: timeline.nowUs,
      elections: this.#elections,
      operations: this.#operations,
      enabled: enabledFaults(settings),
      faults,
      violation: this.#failure,
    };
  }

  /** Runs the rounds, and bootstraps a new cluster whenever faults have left the last one beyond repair. */
  async #runClusters(members: number, rounds: number): Promise<void> {
    this.#roundsLeft = rounds;
    while (this.#roundsLeft > 0 && this.#failure === null) {
      const site = new Site(this.#environment, members);
      for (const machine of [...site.machines, site.spare]) machine.checksDurability = true;
      await this.#runRounds(site).catch(this.#environment.fail);
      site.close();
      this.#round = null;
    }
  }

  async #runRounds(site: Site): Promise<void> {
    const { random, settings, faults, record, fail } = this.#environment;
    record({ subject: PHASE, what: "an operator creates a cluster" });
    const backupFaults = BACKUP_FAULTS.filter((kind) => settings.lifecycle?.includes(kind));
    if (backupFaults.length > 0) {
      await new BackupRounds(site, this.#operations).run(backupFaults, this.#roundsLeft);
      this.#roundsLeft = 0;
      return;
    }
    if (STANDBY_FAULTS.some((kind) => settings.lifecycle?.includes(kind))) {
      await new StandbyRounds(site, this.#operations).run(this.#roundsLeft);
      this.#roundsLeft = 0;
      return;
    }
    if (isResizingRun(settings)) {
      await runResizingRounds(site, this.#operations, this.#roundsLeft);
      this.#roundsLeft = 0;
      return;
    }
    const happens = (kind: LifecycleFault, probability: number): boolean =>
      settings.lifecycle?.includes(kind) === true && random.chance(probability);
    await site.create();
    const clients = new Clients(site, this.#operations);
    clients.run().catch(fail);
    const [first, ...others] = networkFaultsOf(settings);
    if (first !== undefined) {
      for (let left = OUTAGE_ROUNDS * this.#roundsLeft; left > 0; left--)
        await runOutageRound(site, clients, [first, ...others]);
      this.#roundsLeft = 0;
      return;
    }
    await site.sleep(2000);
    while (this.#roundsLeft > 0) {
      this.#roundsLeft -= 1;
      record({ subject: PHASE, what: "disks fail, and the operator makes mistakes" });
      if (happens("forcedBesideLeader", 0.15)) await forceBesideLeader(site);
      if (happens("majorityUnmounted", 0.15)) await startWithoutVolumes(site);
      if (happens("forcedCluster", 0.1)) await forceCluster(site, (survivor) => clients.readAll(survivor));
      if (happens("repeatedRestore", 0.1)) await restoreSiteFromBackup(site);
      if (happens("rolledBackMajority", 0.2)) await rollBackMajority(site, clients);
      if (happens("fileCopies", 0.3)) await restoreFileCopies(site, clients);
      if (happens("mixedDamage", 0.2)) await injectMixedDamage(site, clients);
      const isHealthy = await this.#runRound(site, clients);
      faults.count(isHealthy ? "recovered" : "beyondRepair");
      if (!isHealthy) return;
    }
  }

  /** Resolves to whether the cluster is healthy again. */
  async #runRound(site: Site, clients: Clients): Promise<boolean> {
    for (let left = site.machines.length > 1 ? SHORT_ROUNDS : 0; left > 0; left--) {
      this.#round = new Round(site, clients);
      if (!(await this.#round.runShort())) return false;
    }
    this.#round = new Round(site, clients);
    return this.#round.run();
  }
}

/**
 * One run of a simulated cluster: the production core, node, storage, state machine, routing and services in virtual time.
 * One seed decides everything that happens. A run has these phases:
 *
 *   1. Clients work while random faults happen (faults/random-faults.ts).
 *   2. Everything is repaired, and the servers must soon agree (faults/healed-cluster.ts).
 *   3. Single faults are injected, and the reaction to each is checked (faults/targeted-faults.ts).
 *   4. All servers must have the same state, and the clients' history must be linearizable.
 *
 * The properties in checks/ are checked after every event. The first violation ends the run.
 *
 * Some seeds run whole server processes instead: see `settingsFromSeed` and lifecycle/lifecycle.ts.
 *
 * The TypeScript client, the frontend without its supervisor, and whole members run with our HTTP/2 between them. Only
 * time, randomness, TCP and the disks are simulated.
 *
 * The checks include Raft's safety properties, and the durability of everything that was acknowledged. When a member
 * replaces its state file or acknowledges a write, a copy of its disk loses power, and must recover. The clients'
 * history has 500 or more operations. A member that exits or reports damage without an injected fault fails the run.
 *
 * Clients call members and frontends with `raft.proto` and etcd's API. They make random use of every option of ranges,
 * puts, deletes, transactions, watches and leases, and use locks, elections, hashes, users and the alarm NOSPACE. They
 * set short deadlines, cancel and repeat calls with one lease, outlive their tokens, share a stream among watches or
 * among the renewals of many leases, and stop reading. Each answer and each refusal must match a model of etcd, which
 * applies the committed log and shares no code with the store (`src/sim/model/`). A write takes effect once at most,
 * and never after an error other than "request timed out".
 *
 * Members have the default heartbeats and election timeouts, except in lifecycle runs. In some seeds each fsync takes
 * up to 1 s while the leader fails or all members restart, and a new leader must commit. In others the leader is killed
 * between two fragments of a watch, or a forwarded write takes effect while its reply is lost.
 *
 * Clocks that drift also jump, and one of them is at times years ahead. Every member and every checkpoint must have the
 * times and authors of the log, and times must never go backwards.
 *
 * In two of five seeds, root enables authentication and keeps changing permissions, passwords, prefix quotas and rates
 * (`src/sim/world/clients/tenants/`). Tenants log in, or call with a missing, outdated or damaged token. Each answer
 * and each refusal must agree with the model's rights and limits at some point during the call. Pages of the history,
 * times of revisions, sizes of prefixes and the log feed are compared with the model, too. Passwords are stored
 * unhashed, because bcrypt takes real time.
 *
 * These seeds do not cover TLS, grpc-js, the frontend's supervisor, the limits on memory, JWTs, users named by
 * certificates, changes of members through a frontend, or `/metrics`. Two thirds of them begin at the latest cluster
 * version. A sixth rise to it from 5 member by member, and a sixth begin with a log at version 1.
 *
 * To reach rare code, seeds choose tiny segments, chunks, steps and index leaves, and shorten the times of leases so
 * that TTLs get saved. Some seeds set a retention or a storage quota, or end with clients that reach the limits of a
 * prefix while the leader is cut off or killed. Every checkpoint is read back from what a power loss would leave, and
 * compared with the log. Segments are damaged while their member runs, and the member must repair them, also when every
 * member has other values damaged. In some seeds one voter is behind and all others start with damaged files, which
 * they must rebuild from each other. At the end most keys are deleted, and their disk space must come back. In some
 * seeds, each read from the leader's disk blocks its process for 3 ms, and it must keep its term during a long read.
 *
 * Many bugs show only when two faults meet, such as a full disk and a snapshot. So half of the seeds let faults begin
 * four at a time, and the summary lists the pairs that happened in the fewest seeds.
 */
import { drainMicrotasks } from "bun:jsc";
import { requireDefined } from "../base/assert.ts";
import { Random } from "../base/random.ts";
import { check, Violation, errorToViolation } from "./checks/violation.ts";
import { FaultCounter } from "./faults/fault-kinds.ts";
import { HealedCluster } from "./faults/healed-cluster.ts";
import { RandomFaults } from "./faults/random-faults.ts";
import { injectTargetedFaults } from "./faults/targeted-faults.ts";
import { describeOperation } from "./linearizability/history.ts";
import { checkLinearizability } from "./linearizability/linearizability.ts";
import { enabledFaults, settingsFromSeed, type SimulationSettings } from "./settings.ts";
import { PHASE_EVENT_SUBJECT, SimTrace, type TraceEvent } from "./trace.ts";
import { runAuthAdministrator, runUpgradeFinisher } from "./world/clients/administrator.ts";
import { finishesUpgradeByCommand } from "./world/upgrade.ts";
import { SimClient } from "./world/clients/client.ts";
import { createCluster, range, type SimCluster } from "./world/cluster.ts";
import { runLockContender } from "./world/clients/contender.ts";
import { startWorkload, type DirectToServerClient, type Workload } from "./world/clients/direct-client.ts";
import { runHistoryReader } from "./world/clients/historian.ts";
import { runLeaseWorkload } from "./world/clients/leases/leaseholder.ts";
import { runLeaseStreamWorkload } from "./world/clients/leases/lease-stream.ts";
import { runRangeWorkload } from "./world/clients/range-client.ts";
import type { SimServer } from "./world/server.ts";
import { Timeline } from "./world/timeline.ts";
import { SimWatcher } from "./world/clients/watcher.ts";
import { withSmallThresholds } from "./world/small-thresholds.ts";
import { runTenantWorkload } from "./faults/targeted/tenants.ts";
import { startTenants } from "./world/clients/tenants/workload.ts";
import { LifecycleRun } from "./lifecycle/lifecycle.ts";
import type { SimulationResult } from "./result.ts";
import { awaitDamageDetection } from "./faults/damage/latent-damage.ts";
import { SimProgram } from "./world/clients/programs/program.ts";

/** A run with more events than this counts as a livelock. */
const MAX_EVENTS = 3_000_000;
/** The size of each client's range of lease ids, far more than it can use. */
const LEASE_IDS_PER_CLIENT = 1_000_000;
/** The probability that a run's clients also call Delete and List. It is drawn apart, so that the other runs do not depend on it. */
const DELETE_AND_LIST_CHANCE = 0.2;
/** With this stream, the runs of tests/sim/rare-seeds.ts are not among them, and keep their situations. */
const DELETE_AND_LIST_STREAM = 4008;
/** The probability that a program with the TypeScript client works during the random faults, too. */
const PROGRAM_CHANCE = 0.5;
const PROGRAM_THINK_TIME_MS = 300;

export interface SimulationOptions {
  readonly seed: number;
  /** Overrides the settings, which are otherwise derived from the seed. */
  readonly settings?: SimulationSettings;
  /** Called with every event as it happens. */
  readonly onTrace?: (event: TraceEvent) => void;
  /** Called after every scheduled action and injected fault, before the checks. It must not change the cluster. */
  readonly afterEachActionOrFault?: (cluster: SimCluster) => void;
}

/** Runs one seed to its end or to the first violation. */
export function simulate(options: SimulationOptions): SimulationResult {
  const { seed, settings = settingsFromSeed(seed), onTrace = null } = options;
  const run = (): SimulationResult => {
    if (settings.lifecycle !== null) return new LifecycleRun(seed, settings, onTrace).run();
    const simulation = new Simulation(options);
    return simulation.result(simulation.cluster.clientProcess.run(() => simulation.run()));
  };
  return settings.hasSmallThresholds ? withSmallThresholds(run) : run();
}

class Simulation {
  readonly #seed: number;
  readonly #settings: SimulationSettings;
  readonly #timeline = new Timeline();
  readonly #trace: SimTrace;
  readonly #afterEachActionOrFault: SimulationOptions["afterEachActionOrFault"];
  readonly cluster: SimCluster;
  #randomFaults: RandomFaults | null = null;
  /** The server in which the last event ran. */
  #serverOfLastEvent: SimServer | null = null;
  #failure: unknown = null;
  #eventCount = 0;

  constructor({
    seed,
    settings = settingsFromSeed(seed),
    onTrace,
    afterEachActionOrFault,
  }: SimulationOptions) {
    this.#seed = seed;
    this.#settings = settings;
    this.#trace = new SimTrace(onTrace ?? null);
    this.#afterEachActionOrFault = afterEachActionOrFault;
    this.cluster = this.#createCluster(new Random(seed, 2));
  }

  #createCluster(random: Random): SimCluster {
    const timeline = this.#timeline;
    const environment = {
      timeline,
      random,
      settings: this.#settings,
      faultCounter: new FaultCounter(timeline),
      recordTraceEvent: (event: Omit<TraceEvent, "atUs">) => this.#trace.add(timeline.nowUs, event),
      fail: (error: unknown) => {
        this.#failure ??= error;
      },
    };
    return createCluster(environment, {
      afterEachEventLoopCallback: (server) => (this.#serverOfLastEvent = server),
      onCrashPoint: (server, point) => this.#randomFaults?.onCrashPoint(server, point),
      onServerRefusedToStart: (server) => this.#randomFaults?.onServerRefusedToStart(server),
      onFilesReplaced: (server) => this.#randomFaults?.onFilesReplaced(server),
      onCaughtUp: (server) => this.#randomFaults?.onCaughtUp(server),
    });
  }

  /** Returns the violation that ended the run, or null. */
  run(): Violation | null {
    try {
      this.#throwIfFailed();
      for (const each of [...this.cluster.servers, ...this.cluster.frontends]) each.start();
      const clients = this.#newClients();
      const directClients = this.#startWorkloadClients();
      const watchers = range(this.#settings.watchers).map((id) => new SimWatcher(id, this.cluster));
      this.cluster.recordTraceEvent({
        subject: PHASE_EVENT_SUBJECT,
        what: "clients work while random faults happen",
      });
      const randomFaults = new RandomFaults(this.cluster);
      this.#randomFaults = randomFaults;
      this.#runUntil(this.#settings.faultPhaseUs, () => false);
      const healed = new HealedCluster({
        cluster: this.cluster,
        clients,
        directClients,
        watchers,
        randomFaults,
        runUntil: (durationUs, isDone) => this.#runUntil(durationUs, isDone),
      });
      healed.endFaults();
      awaitDamageDetection(healed);
      healed.convergeAndRepairMembers();
      healed.auditQuietCluster("after the random faults");
      runTenantWorkload(healed);
      injectTargetedFaults(healed);
      this.#checkFinalState();
      return null;
    } catch (error) {
      return errorToViolation(error);
    }
  }

  result(violation: Violation | null): SimulationResult {
    const { operations } = this.cluster.history;
    const count = (...kinds: readonly string[]): number =>
      operations.filter(({ outcome }) => kinds.includes(outcome.kind)).length;
    return {
      seed: this.#seed,
      settings: this.#settings,
      hash: this.#trace.hash,
      events: this.#eventCount,
      virtualUs: this.#timeline.nowUs,
      elections: this.cluster.checks.electionChecker.electionCount,
      operations: {
        done: count("ok", "swapped", "notSwapped"),
        unknown: count("unknown", "unanswered"),
        failed: count("failed"),
      },
      enabledFaultKinds: enabledFaults(this.#settings),
      faultCounter: this.cluster.faultCounter,
      violation,
    };
  }

  #newClients(): readonly SimClient[] {
    const { clients, thinkTimeUs, frontendRestart } = this.#settings;
    const deletesAndLists = new Random(this.#seed, DELETE_AND_LIST_STREAM).chance(DELETE_AND_LIST_CHANCE);
    return range(clients).map((id) => {
      const client = new SimClient(id, this.cluster, this.cluster.servers, thinkTimeUs);
      client.frontendRestartChance = frontendRestart;
      client.deletesAndLists = deletesAndLists;
      return client;
    });
  }

  #startWorkloadClients(): readonly Workload[] {
    const { leaseholders, historians, administrators, rangeClients, contenders } = this.#settings;
    const { cluster } = this;
    const begin = (name: string, work: (client: DirectToServerClient) => Promise<void>): Workload =>
      startWorkload(name, cluster, work);
    return [
      ...range(leaseholders).map((id) =>
        begin(`leaseholder ${id}`, (client) =>
          runLeaseWorkload(client, BigInt(1 + id * LEASE_IDS_PER_CLIENT)),
        ),
      ),
      ...(leaseholders > 0 ? [begin("lease stream", runLeaseStreamWorkload)] : []),
      ...range(historians).map((id) => begin(`historian ${id}`, runHistoryReader)),
      ...range(administrators).map((id) => begin(`administrator ${id}`, runAuthAdministrator)),
      ...range(rangeClients).map((id) => begin(`range client ${id}`, runRangeWorkload)),
      ...range(contenders).map((id) => begin(`contender ${id}`, runLockContender)),
      ...(finishesUpgradeByCommand(this.#settings) ? [begin("upgrader", runUpgradeFinisher)] : []),
      ...startTenants(cluster),
      ...(cluster.random.chance(PROGRAM_CHANCE) ? [this.#newProgram()] : []),
    ];
  }

  #newProgram(): SimProgram {
    const { random, frontends, servers } = this.cluster;
    const endpoints = [random.pick(frontends), ...random.subset(servers, 0.3)] as const;
    return new SimProgram("program 0", this.cluster, endpoints, PROGRAM_THINK_TIME_MS);
  }

  /** Runs the simulation until `isDone` returns true, for at most `durationUs`. Returns false on timeout. */
  #runUntil(durationUs: number, isDone: () => boolean): boolean {
    // `afterEachActionOrFault` must be called after every injected fault, and a fault may have been injected since this method last
    // ran.
    this.#afterEachActionOrFault?.(this.cluster);
    const endUs = this.#timeline.nowUs + durationUs;
    while (this.#timeline.nowUs < endUs) {
      const action = requireDefined(this.#timeline.advanceToNextAction(), "a cluster always has a timer");
      this.#eventCount += 1;
      check("Convergence", this.#eventCount < MAX_EVENTS, () => `more than ${MAX_EVENTS} events`);
      action();
      drainMicrotasks();
      this.#afterEachActionOrFault?.(this.cluster);
      this.#throwIfFailed();
      if (this.#serverOfLastEvent === null) continue;
      this.#checkAfterEvent(this.#serverOfLastEvent);
      this.#serverOfLastEvent = null;
      if (isDone()) return true;
    }
    // The loop tests only after the events of servers, but the last event may be a client's.
    return isDone();
  }

  #throwIfFailed(): void {
    if (this.#failure !== null) throw this.#failure;
  }

  #checkAfterEvent(server: SimServer): void {
    const { state } = server;
    if (state.kind !== "running") return;
    const { checks } = this.cluster;
    const status = checks.checkAfterEvent(checks.nodeViewIncludingEvictedEntries(state.node));
    this.#trace.addToHash(server.id);
    this.#trace.addToHash(status.currentTerm);
    this.#trace.addToHash(status.commitIndex * 4096 + status.lastLogIndex);
    if (!server.isStopping)
      checks.timeoutChecker.checkAfterEvent(
        state.observer,
        status,
        checks.expectedDiskOf(server.id).hardState,
      );
  }

  #checkFinalState(): void {
    const { checks, servers } = this.cluster;
    const members = new Set(checks.configurationTracker.committedConfiguration.map(({ id }) => id));
    const states = servers.flatMap(({ id, state }) =>
      state.kind === "running" && members.has(id)
        ? [{ id, digest: checks.stateMachineChecker.replicatedStateDigest(state.machine) }]
        : [],
    );
    const [first] = states;
    for (const { id, digest } of states) {
      check("State Machine Safety", digest === first?.digest, () => {
        return `servers ${first?.id} and ${id} end in different states`;
      });
    }
    this.#checkWritesAppliedOnce();
    const verdict = checkLinearizability(this.cluster.history.operations);
    if (verdict.kind === "linearizable") return;
    const message =
      verdict.kind === "violation" ? verdict.explanation.join("\n") : `key ${verdict.key}: undecided`;
    throw new Violation("Linearizability", message);
  }

  /**
   * Checks that each write took effect at most once, and not at all if it definitely failed (rules C1, C2). Unlike the
   * linearizability check, this covers values that no client read.
   */
  #checkWritesAppliedOnce(): void {
    const { model } = this.cluster.checks.stateMachineChecker;
    for (const operation of this.cluster.history.operations) {
      if (operation.kind === "get" || operation.value === null) continue;
      const times = model.countPutsOfValue(operation.value);
      check("Applied once", times <= (operation.outcome.kind === "failed" ? 0 : 1), () => {
        return `${describeOperation(operation)} has taken effect ${times} times`;
      });
    }
  }
}

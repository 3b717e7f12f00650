/**
 * One server machine: a disk that survives every crash, and a process that runs `startMember` under the checks.
 *
 *   empty     no files: the server was never created, or its files were removed. A process may be joining.
 *   down      files, but no process
 *   starting  the process recovers its files
 *   running
 *   refused   its files are damaged or missing. A process may be rebuilding them, or rejoining.
 */
import { drainMicrotasks } from "bun:jsc";
import { RaftKvError } from "../../base/errors.ts";
import type { NodeEvent } from "../../engine/node/node-event.ts";
import type { Node } from "../../engine/node/node.ts";
import type { Configuration } from "../../engine/raft/configuration.ts";
import { votersOf } from "../../engine/raft/configuration.ts";
import type { LogIndex, MemberId, Term } from "../../engine/raft/entry.ts";
import {
  findDamage,
  isMarkedAsEarlierIncarnation,
  EarlierIncarnationError,
} from "../../engine/storage/rebuild/damage.ts";
import { NeedsRestartError } from "../../base/process/needs-restart.ts";
import { serverPaths } from "../../engine/storage/server-files.ts";
import { createServerStorage, eraseServer } from "../../engine/storage/server-storage.ts";
import type { Storage } from "../../engine/storage/storage.ts";
import { type Engine, type EngineDependencies, createEngine } from "../../server/engine.ts";
import { startMember } from "../../server/lifecycle/member-loop.ts";
import type { ServingMember } from "../../server/server.ts";
import { PeerTrafficChecker } from "../checks/bounded-queues.ts";
import type { InvariantCheckers } from "../checks/checks.ts";
import { NodeObserver } from "../checks/observed-node.ts";
import { ObservedStateMachine, wrapStorageWithChecks, observeTransport } from "../checks/observers.ts";
import { MonotonicStateChecker } from "../checks/served-states.ts";
import { Violation } from "../checks/violation.ts";
import { installCheckThatLostWritesAreResent } from "../checks/waiting-writes.ts";
import type { SimEnvironment } from "../environment.ts";
import { crashPointOfEvent, crashPointOfOperation, type CrashPoint } from "../faults/crash-points.ts";
import { STATE_DIRECTORY, SimDisk } from "./disk.ts";
import { memberOptions, type MemberStart } from "./member-process.ts";
import { addressOfServer, FORWARD_TO_LEADER_TIMEOUT_MS, hostOfServer, type SimNetwork } from "./network.ts";
import { nodeOptions } from "./node-options.ts";
import type { HostProcess } from "./os/host-process.ts";
import { serverTimeOfDayMs } from "./time-of-day.ts";
import { CLUSTER_ID, simulatedIdentity } from "./server-files.ts";
import { reportNodeEventToChecks, checkSurvivesPowerLoss } from "./server-checks.ts";

/** How long a process that ended by itself stays down. */
const RESTART_DELAY_US = 500_000;

export interface ServerHooks {
  /** Called after each action that runs in the server's process. */
  readonly afterEachEventLoopCallback: (server: SimServer) => void;
  /** Called where a crash is most likely to expose a bug, such as just after a vote or during a file operation. */
  readonly onCrashPoint: (server: SimServer, point: CrashPoint) => void;
  readonly onServerRefusedToStart: (server: SimServer) => void;
  /** Called when the server starts with new files in place of lost or damaged ones. */
  readonly onFilesReplaced: (server: SimServer) => void;
  /** Called when a server with new files has caught up with the log, and takes part in elections again. */
  readonly onCaughtUp: (server: SimServer) => void;
}

export interface SimServerDependencies
  extends SimEnvironment, ServerHooks, Pick<EngineDependencies, "config"> {
  readonly network: SimNetwork;
  readonly checks: InvariantCheckers;
}

/** The parts of a running member that the checks and the faults look at. */
export interface RunningSimServer {
  readonly kind: "running";
  readonly process: HostProcess;
  readonly node: Node;
  readonly storage: Storage;
  readonly machine: ObservedStateMachine;
  readonly peerTrafficChecker: PeerTrafficChecker;
  readonly observer: NodeObserver;
  /** Whether the member has received SIGTERM, or is about to exit after an error. */
  isStopping: boolean;
}

type ServerState = { readonly kind: "empty" | "down" | "starting" | "refused" } | RunningSimServer;

interface MemberRun {
  readonly process: HostProcess;
  readonly stopController: AbortController;
  /** Resolves to true when the member runs, or to false if the process ends before that. */
  readonly hasStarted: PromiseWithResolvers<boolean>;
  /** For a joining server, the cluster's commit index when it began to join. */
  readonly joinsAtIndex: LogIndex | null;
  member: ServingMember | null;
}

export class SimServer {
  readonly id: MemberId;
  readonly name: string;
  readonly host: string;
  readonly address: string;
  readonly disk: SimDisk;
  readonly #dependencies: SimServerDependencies;
  readonly #clockRate: number;
  readonly monotonicStateChecker = new MonotonicStateChecker();
  #state: ServerState = { kind: "empty" };
  #run: MemberRun | null = null;
  /** Whether a copy of the disk loses power after each write, and must recover. That is too slow under a heavy load. */
  checksPowerLoss = true;
  /** If set, each turn of the member's task queue takes this long and runs a single task. */
  taskTurnUs: number | null = null;
  /** Whether a fault has damaged the files since the last start. The server is then allowed to exit, and to refuse to start. */
  isDamaged = false;
  /**
   * Sizes the emergency disk space (`DiskReserve`) that the server allocates at its next start. If null, the server
   * reserves no space, and a full disk stops writes at once.
   */
  diskReserveUnitBytes: number | null = null;
  /** The server has new files and has not caught up yet. */
  #isCatchingUp = false;
  /** Whether a rebuild or a rejoin was attempted since the server last ran. If so, its files may have changed. */
  #wasRepairAttempted = false;
  /** How many snapshots this server has installed from a leader. */
  installedSnapshotCount = 0;
  /** The term that this server was in at each pre-vote that it has begun. */
  readonly termsOfElectionTimeouts: number[] = [];

  /** `clockRate` is the speed of the server's clock; 1 is exact. */
  constructor(id: MemberId, clockRate: number, parts: SimServerDependencies) {
    this.id = id;
    this.#dependencies = parts;
    this.#clockRate = clockRate;
    this.name = `server ${id}`;
    this.host = hostOfServer(id);
    this.address = addressOfServer(id);
    this.disk = new SimDisk(parts, parts.settings.disk, {
      onOperation: (operation) => this.#notifyCrashPoint(crashPointOfOperation(operation)),
      onStateFileReplaced: () => checkSurvivesPowerLoss(this, this.#dependencies),
    });
  }

  get state(): ServerState {
    return this.#state;
  }
  get node(): Node | null {
    return this.#state.kind === "running" ? this.#state.node : null;
  }

  /** The state machine, or null if the server is not running. */
  get machine(): ObservedStateMachine | null {
    return this.#state.kind === "running" ? this.#state.machine : null;
  }
  get process(): HostProcess {
    if (this.#run === null) throw new TypeError(`server ${this.id} has no process`);
    return this.#run.process;
  }
  /** Whether a process is trying to get files for this server, by a join, a rebuild or a rejoin. */
  get isGettingFiles(): boolean {
    return this.#run !== null && (this.#state.kind === "refused" || this.#state.kind === "empty");
  }
  get isServing(): boolean {
    return this.node?.hasCaughtUpAfterRestart === true && !this.isStopping;
  }
  get isPaused(): boolean {
    return this.#state.kind === "running" && this.#state.process.isPaused;
  }
  get isStopping(): boolean {
    return this.#state.kind === "running" && this.#state.isStopping;
  }
  /** The size of the server's newest snapshot; 0 if there is none, or if the server is not running. */
  get snapshotBytes(): number {
    return this.#state.kind === "running" ? (this.#state.storage.snapshotInfo?.totalBytes ?? 0) : 0;
  }
  /** Returns the number of non-empty AppendEntries in flight to a follower. */
  inFlightAppendCount(to: MemberId, term: Term): number {
    return this.#state.kind === "running" ? this.#state.peerTrafficChecker.inFlightAppendCount(to, term) : 0;
  }

  get isReceivingSnapshot(): boolean {
    return this.#state.kind === "running" && this.#state.observer.isReceivingSnapshot;
  }

  /** Registers a call that the node has accepted. Returns the function to call once it is answered. */
  addPendingClientCall(call: "change"): () => void {
    return this.#state.kind === "running" ? this.#state.observer.addPendingCall(call) : () => {};
  }

  /** Creates the files of a member of a new cluster, as the frontend's StartRaft RPC does. */
  createBootstrapFiles(members: Configuration): void {
    createServerStorage(
      this.disk.faultFreeFileSystem,
      STATE_DIRECTORY,
      simulatedIdentity(this.id, this.#dependencies.settings, members),
    ).catch(this.#dependencies.fail);
    drainMicrotasks();
    this.disk.onProcessDied();
    this.#state = { kind: "down" };
  }

  /**
   * Starts a server whose files are damaged, so that it rebuilds them. If it cannot, erases them and lets it rejoin, as
   * an operator would. Does nothing if a repair is already running.
   */
  repair(): void {
    if (this.#state.kind !== "refused" || this.#run !== null) return;
    this.#wasRepairAttempted = true;
    this.#startProcess(async () => null);
  }

  #eraseAndRejoin(): void {
    const { committedConfiguration } = this.#dependencies.checks.configurationTracker;
    this.#startProcess(async () => {
      await eraseServer(this.disk.faultFreeFileSystem, STATE_DIRECTORY, this.id);
      const members = committedConfiguration.filter(({ voter }) => voter);
      return { kind: "rejoin", id: this.id, clusterId: CLUSTER_ID, members };
    });
  }

  /** Kills the process and removes the files. The server must not be a member of any Raft configuration still in use. */
  removeFiles(): void {
    this.kill();
    this.disk.replaceWithEmpty();
    this.#state = { kind: "empty" };
    this.#dependencies.checks.configurationTracker.forgetServer(this.id);
    this.#trace("loses its files");
  }

  /** Starts a server without files, so that it joins. Resolves to whether it runs. */
  join(): Promise<boolean> {
    const { checks, settings } = this.#dependencies;
    const contacts = Array.from({ length: settings.servers + settings.spares }, (_, id) => id)
      .filter((id) => id !== this.id)
      .map(addressOfServer);
    const committed = checks.clientResponseChecker.highestIndexAckedToClients;
    return this.#startProcess(async () => ({ kind: "join", id: this.id, contacts }), committed).hasStarted
      .promise;
  }

  /** Starts the process, if the server is down. With files that need a repair, the server waits for `repair` instead. */
  start(): void {
    if (this.#state.kind !== "down") return;
    this.#state = { kind: "starting" };
    this.#startProcess(async () => {
      const [fs, paths] = [this.disk.faultFreeFileSystem, serverPaths(STATE_DIRECTORY, this.id)];
      if (isMarkedAsEarlierIncarnation(fs, paths))
        throw new NeedsRestartError("starting again to rejoin", new EarlierIncarnationError(this.id).message);
      const damage = await findDamage(fs, paths, this.id);
      if (damage !== null) throw damage.error;
      return null;
    });
  }

  /** `prepare` resolves to the flags that say how to create the files. */
  #startProcess(
    prepare: () => Promise<MemberStart["howToCreateFiles"]>,
    joinsAtIndex: LogIndex | null = null,
  ): MemberRun {
    const { network, settings, afterEachEventLoopCallback } = this.#dependencies;
    const { host } = this;
    if (network.poweredOffHosts.delete(host)) network.tcp.retransmitAll();
    const process = network.tcp.startProcess(host, this.#clockRate, () => {
      afterEachEventLoopCallback(this);
      this.monotonicStateChecker.checkAfterEvent(this.node);
    });
    const stopController = new AbortController();
    const run: MemberRun = {
      process,
      stopController,
      hasStarted: Promise.withResolvers(),
      joinsAtIndex,
      member: null,
    };
    this.#run = run;
    this.#trace("starts");
    const nowEpochMs = (): number => {
      const voters = votersOf(this.node?.status().configuration ?? []).length;
      return serverTimeOfDayMs(this.id, process, settings.clockDrift > 0, voters);
    };
    let howToCreateFiles: MemberStart["howToCreateFiles"] = null;
    const main = async (): Promise<void> => {
      howToCreateFiles = await prepare();
      if (this.#run !== run) return;
      const createEngine = (parts: EngineDependencies): Engine => this.#createCheckedEngine(run, parts);
      const start = { process, howToCreateFiles, nowEpochMs, createEngine, stop: stopController.signal };
      run.member = await startMember(memberOptions(this, start));
      await run.member.stopped;
    };
    const exit = (error: unknown): void => {
      if (this.#run === run) this.#handleExit(error, howToCreateFiles !== null);
    };
    process.defer(() => void main().then(() => exit(null), exit));
    return run;
  }

  #createCheckedEngine({ process, hasStarted, joinsAtIndex }: MemberRun, parts: EngineDependencies): Engine {
    const { checks, network, settings, random, faultCounter, fail } = this.#dependencies;
    const { id } = this;
    const { recovered } = parts;
    if (joinsAtIndex !== null) {
      checks.onServerJoined(id, recovered.hardState, joinsAtIndex);
      this.isDamaged = this.#wasRepairAttempted = false;
      this.#isCatchingUp = true;
    }
    if (this.#wasRepairAttempted && checks.recordAndClassifyRepair(id, recovered) === "rejoined")
      process.scheduleIoCallback(0, () => this.#dependencies.onFilesReplaced(this));
    this.#isCatchingUp ||= recovered.hardState.abstainsUntil !== null;
    this.#wasRepairAttempted = false;
    this.#state = { kind: "starting" };
    checks.onServerStarted(id, recovered, this.isDamaged);
    this.isDamaged &&= recovered.snapshot?.state.store.segments.hasDamagedSegment === true;
    const queues = new PeerTrafficChecker(id, settings);
    const machine = new ObservedStateMachine(id, checks, this.#dependencies);
    const engine: Engine = createEngine({
      ...parts,
      ...nodeOptions(id, this.#dependencies),
      transport: observeTransport(network.wrapTransport(id, process, parts.transport), this, checks, queues),
      storage: wrapStorageWithChecks(parts.storage, {
        id,
        checks,
        node: () => checks.nodeViewIncludingEvictedEntries(engine.node),
        faultCounter,
        filePaths: serverPaths(STATE_DIRECTORY, id),
        filesAfterPowerLoss: () =>
          this.isDamaged || !this.checksPowerLoss ? null : this.disk.filesAfterPowerLoss,
        onPersisted: () => this.#onPersisted(),
      }),
      reserve: this.diskReserveUnitBytes === null ? undefined : parts.reserve,
      machine,
      leaderLink: network.wrapLeaderLink(id, process, parts.leaderLink),
      onEvent: (event) => {
        parts.onEvent?.(event);
        this.#handleEvent(event);
      },
      onFailure: (error) => {
        running.isStopping = true;
        this.#checkFailureIsExpected(error);
        parts.onFailure(error);
      },
    });
    process.extraTurnDelayUs = () => (machine.isApplying ? random.int(0, settings.stepUs) : 0);
    installCheckThatLostWritesAreResent(engine.routing.writeRouting, {
      serverId: id,
      clock: process,
      forwardToLeaderTimeoutMs: FORWARD_TO_LEADER_TIMEOUT_MS,
      fail,
    });
    checks.tokenSecretChecker.observe(id, engine.routing, fail);
    const running: RunningSimServer = {
      kind: "running",
      process,
      node: engine.node,
      storage: parts.storage,
      machine,
      peerTrafficChecker: queues,
      observer: new NodeObserver(engine, this, this.#dependencies, () => this.#notifyCrashPoint("voted")),
      isStopping: false,
    };
    const start = (): void => {
      if (process.isAlive) this.#state = running;
      checks.timeoutChecker.onServerStarted(id);
      engine.start();
      hasStarted.resolve(process.isAlive);
    };
    return { ...engine, start };
  }

  /**
   * Checks the files after each durable write. A server that has rejoined with new files abstains from elections until
   * it has caught up. When the end of its abstention is durable, this method calls `onCaughtUp`.
   */
  #onPersisted(): void {
    checkSurvivesPowerLoss(this, this.#dependencies);
    const { checks, onCaughtUp } = this.#dependencies;
    if (!this.#isCatchingUp || checks.electionChecker.abstains(this.id)) return;
    this.#isCatchingUp = false;
    onCaughtUp(this);
  }

  #handleEvent(event: NodeEvent): void {
    this.#trace(event.kind, event);
    reportNodeEventToChecks(this, event, this.#dependencies);
    if (event.kind === "valueMissing")
      this.#dependencies.checks.stateMachineChecker.stampChecker.mayHaveLostStamps = true;
    // A follower emits "refused" only if its leader has broken Raft's rules, so the event is a violation.
    if (event.kind === "refused") {
      const what = `server ${this.id} refuses the leader of term ${event.term}: ${event.why}`;
      this.#dependencies.fail(new Violation("Server invariants", what));
    }
    this.#notifyCrashPoint(crashPointOfEvent(event.kind));
  }

  #notifyCrashPoint(point: CrashPoint | null): void {
    if (point !== null) this.#dependencies.onCrashPoint(this, point);
  }

  /** Fails the run unless an injected fault explains why the node has halted. */
  #checkFailureIsExpected(error: unknown): void {
    const code = error instanceof RaftKvError ? error.code : null;
    // The cluster rejects files that predate the server's last rejoin. That can happen without a bug:
    // 1. The cluster commits the server's rejoin.
    // 2. The server is interrupted before it replaces its damaged files.
    // 3. The next repair fixes those files instead of rejoining, and the server starts with them.
    if (error instanceof EarlierIncarnationError) this.isDamaged = true;
    else if (code === "diskFull")
      this.#dependencies.fail(
        new Violation("Full disk", `${this.name} ends because its disk is full: ${String(error)}`),
      );
    else if (code !== "io" && !(code === "corruption" && this.isDamaged)) this.#dependencies.fail(error);
  }

  /** Does what the service manager or the operator would after the process has ended by itself. */
  #handleExit(error: unknown, hasTriedToCreateFiles: boolean): void {
    const { fail, onServerRefusedToStart } = this.#dependencies;
    const { kind } = this.#state;
    if (error !== null && !(error instanceof RaftKvError)) return fail(error);
    if (error !== null) this.#trace("exits", { error: error.message });
    // After an I/O error, unsynced data may be lost too.
    if (error?.code === "io") this.losePower();
    else this.kill();
    const isPassing = error === null || error.code === "io" || error.code === "diskFull";
    if (kind === "refused" || kind === "empty") {
      const needsOperator = !isPassing && !hasTriedToCreateFiles && !(error instanceof NeedsRestartError);
      if (needsOperator) this.#eraseAndRejoin();
    } else if (isPassing || (kind === "running" && this.isDamaged && !(error instanceof NeedsRestartError))) {
      this.#restartLater();
    } else if (this.isDamaged) {
      this.#state = { kind: "refused" };
      onServerRefusedToStart(this);
    } else
      fail(new Violation("Recovery", `${this.name} exits although its files are intact: ${String(error)}`));
  }

  #restartLater(): void {
    this.#dependencies.timeline.schedule(RESTART_DELAY_US, () => this.start());
  }

  /** Sends SIGTERM to a running server: it transfers leadership, finishes its calls and ends. It is restarted soon. */
  stop(): void {
    const [state, run] = [this.#state, this.#run];
    if (state.kind !== "running" || state.isStopping || run === null) return;
    const { node } = state;
    const { role, currentTerm } = node.status();
    state.isStopping = true;
    this.#trace("is asked to stop");
    const stop = async (): Promise<void> => {
      run.stopController.abort();
      await run.member?.stop();
      if (role === "leader" && node.status().currentTerm > currentTerm)
        this.#dependencies.faultCounter.increment("transferOnStop");
    };
    run.process.handleIo(
      () => void stop().catch((error: unknown) => this.#run === run && this.#handleExit(error, false)),
    );
  }

  /** Sends SIGKILL. Unsynced writes stay in the page cache. */
  kill(): void {
    this.#run?.process.kill();
    this.#run?.hasStarted.resolve(false);
    this.#run = null;
    if (this.#state.kind === "starting" || this.#state.kind === "running") this.#state = { kind: "down" };
    this.disk.onProcessDied();
    this.#trace("is killed");
  }

  /** Kills the process and drops a random part of the unsynced writes. */
  losePower(): void {
    this.kill();
    this.#dependencies.network.poweredOffHosts.add(this.host);
    this.disk.losePower();
    this.#trace("loses power");
  }

  /** Sends SIGSTOP. */
  pause(): void {
    if (this.#state.kind !== "running") return;
    this.#trace("is paused");
    this.#state.process.pause();
  }

  /** Sends SIGCONT. */
  resume(): void {
    if (this.#state.kind !== "running" || !this.#state.process.isPaused) return;
    this.#trace("is resumed");
    this.#dependencies.checks.timeoutChecker.onServerResumed(this.id);
    this.#state.process.resume();
  }

  #trace(what: string, detail?: unknown): void {
    this.#dependencies.recordTraceEvent({ subject: this.name, what, detail });
  }
}

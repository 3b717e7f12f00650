/**
 * One server machine: a disk that survives every crash, and a process that runs the production node, storage, state
 * machine and services.
 *
 *   empty     no files: the server was never created, or its files were removed
 *   down      files, but no process
 *   starting  the process recovers its files
 *   running
 *   refused   its files are damaged or missing; it waits until it is rebuilt or has rejoined (file-recovery.ts)
 */
import { drainMicrotasks } from "bun:jsc";
import { RaftKvError } from "../../base/errors.ts";
import { DiskSpace } from "../../engine/node/maintenance/disk-space.ts";
import type { NodeEvent } from "../../engine/node/node-event.ts";
import type { Node } from "../../engine/node/node.ts";
import type { PeerReply, PeerRequest } from "../../engine/node/peer-message.ts";
import type { Configuration } from "../../engine/raft/configuration.ts";
import { votersOf } from "../../engine/raft/configuration.ts";
import type { MemberId, Term } from "../../engine/raft/entry.ts";
import { DiskReserve } from "../../engine/storage/fs/reserve.ts";
import { DamagedValueError } from "../../engine/kv/damaged-values.ts";
import {
  markDamaged,
  markAsEarlierIncarnation,
  EarlierIncarnationError,
} from "../../engine/storage/rebuild/damage.ts";
import { serverPaths } from "../../engine/storage/server-files.ts";
import { createServerStorage, openServerStorage } from "../../engine/storage/server-storage.ts";
import type { ForwardHandler } from "../../routing/forward-handler.ts";
import { type Engine, type EngineDependencies, createEngine } from "../../server/engine.ts";
import { PeerTrafficChecker } from "../checks/bounded-queues.ts";
import type { InvariantCheckers } from "../checks/checks.ts";
import { ObservedStateMachine, wrapStorageWithChecks, observeTransport } from "../checks/observers.ts";
import { MonotonicStateChecker } from "../checks/served-states.ts";
import { Violation } from "../checks/violation.ts";
import type { SimEnvironment } from "../environment.ts";
import { crashPointOfEvent, crashPointOfOperation, type CrashPoint } from "../faults/crash-points.ts";
import { STATE_DIRECTORY, SimDisk } from "./disk.ts";
import { SimLeaderLink } from "./leader-link.ts";
import type { PeerEndpoint, SimNetwork } from "./network.ts";
import { nodeOptions } from "./node-options.ts";
import { serverTimeOfDayMs } from "./time-of-day.ts";
import { SimProcess } from "./process.ts";
import { simulatedIdentity, describeRecovered } from "./server-files.ts";
import { startServices } from "./services.ts";
import { reportNodeEventToChecks, checkSurvivesPowerLoss } from "./server-checks.ts";
import { PeerRequestHandler } from "./peer-requests.ts";
import {
  countUnansweredClientCalls,
  type PendingClientCall,
  type RunningSimServer,
} from "./running-server.ts";
import { readRequiredFile } from "../../engine/storage/recovery/log-recovery.ts";
import { decodeStateFile } from "../../engine/storage/state-file.ts";
import { FileRecovery } from "./file-recovery.ts";
import type { RpcNetwork } from "./rpc/rpc-network.ts";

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
  readonly rpcNetwork: RpcNetwork;
  readonly checks: InvariantCheckers;
}

type OpenedStorageParts = Pick<EngineDependencies, "diskSpace" | "reserve" | "storage" | "recovered">;

type ServerState =
  | { readonly kind: "empty" }
  | { readonly kind: "down" }
  | { readonly kind: "starting"; readonly process: SimProcess }
  | RunningSimServer
  | { readonly kind: "refused" };

export class SimServer implements PeerEndpoint {
  readonly id: MemberId;
  readonly disk: SimDisk;
  readonly fileRecovery: FileRecovery;
  readonly #dependencies: SimServerDependencies;
  readonly #clockRate: number;
  readonly #monotonicStateChecker = new MonotonicStateChecker();
  #state: ServerState = { kind: "empty" };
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
  /** How many elections this server has started, counted at the pre-vote. */
  electionsStarted = 0;
  #peerRequestHandler: PeerRequestHandler;

  /** `clockRate` is the speed of the server's clock; 1 is exact. */
  constructor(id: MemberId, clockRate: number, parts: SimServerDependencies) {
    this.id = id;
    this.#dependencies = parts;
    this.#clockRate = clockRate;
    this.#peerRequestHandler = new PeerRequestHandler(this, parts, () => this.#notifyCrashPoint("voted"));
    this.disk = new SimDisk(parts, parts.settings.disk, {
      onOperation: (operation) => this.#notifyCrashPoint(crashPointOfOperation(operation)),
      onStateFileReplaced: () => checkSurvivesPowerLoss(this, this.#dependencies),
    });
    this.fileRecovery = new FileRecovery(id, this.disk, parts.rpcNetwork, parts.checks);
  }

  get state(): ServerState {
    return this.#state;
  }
  get node(): Node | null {
    return this.#state.kind === "running" ? this.#state.node : null;
  }
  get process(): SimProcess {
    if ("process" in this.#state) return this.#state.process;
    throw new TypeError(`server ${this.id} has no process`);
  }
  get forwardHandler(): ForwardHandler | undefined {
    return this.#state.kind === "running" ? this.#state.services.routing.forwardHandler : undefined;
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
    return this.#peerRequestHandler.hasPendingSnapshotChunk;
  }

  /** Returns the result of `countUnansweredClientCalls`, or 0 if the server is not running. */
  countPendingClientCalls(untilUs: number): number {
    return this.#state.kind === "running" ? countUnansweredClientCalls(this.#state, untilUs) : 0;
  }

  /** Returns how many AppendEntries and RequestVote requests from before `untilUs` are unanswered. */
  countPendingAppendsAndVotes(untilUs: number): number {
    return this.#peerRequestHandler.countPendingAppendsAndVotes(untilUs);
  }

  /** Registers a pending client call. Returns the function to call once it is answered. */
  addPendingClientCall(call: PendingClientCall["kind"]): () => void {
    if (this.#state.kind !== "running") return () => {};
    const { pendingClientCalls } = this.#state;
    const client = { kind: call, sinceUs: this.#dependencies.timeline.nowUs };
    pendingClientCalls.add(client);
    return () => pendingClientCalls.delete(client);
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
   * Repairs a server that refused to start with damaged files, by a rebuild or a rejoin, and then starts it. Does
   * nothing if a repair is already running.
   */
  async repair(): Promise<void> {
    if (this.#state.kind !== "refused" || this.fileRecovery.isRunning) return;
    this.#wasRepairAttempted = true;
    if (!(await this.fileRecovery.repair())) return;
    this.#state = { kind: "down" };
    this.start();
  }

  /** Kills the process and removes the files. The server must not be a member of any Raft configuration still in use. */
  removeFiles(): void {
    this.kill();
    this.disk.replaceWithEmpty();
    this.#state = { kind: "empty" };
    this.#dependencies.checks.configurationTracker.forgetServer(this.id);
    this.#trace("loses its files");
  }

  /** Creates the files of a joining server and starts it. Resolves to whether that succeeded. */
  async join(): Promise<boolean> {
    const { checks } = this.#dependencies;
    const committed = checks.clientResponseChecker.highestIndexAckedToClients;
    if (!(await this.fileRecovery.joinCluster())) return false;
    const { stateFile } = serverPaths(STATE_DIRECTORY, this.id);
    const { hardState } = decodeStateFile(
      stateFile,
      await readRequiredFile(this.disk.faultFreeFileSystem, stateFile),
    );
    this.#trace("joins with new files", hardState);
    checks.onServerJoined(this.id, hardState, committed);
    this.isDamaged = this.#wasRepairAttempted = false;
    this.#isCatchingUp = true;
    this.#state = { kind: "down" };
    this.start();
    return true;
  }

  /** Starts the process, if the server is down. */
  start(): void {
    if (this.#state.kind !== "down") return;
    const process = new SimProcess(this.#dependencies.timeline, this.#clockRate, () => {
      this.#dependencies.afterEachEventLoopCallback(this);
      this.#monotonicStateChecker.checkAfterEvent(this.node);
    });
    this.#state = { kind: "starting", process };
    this.#trace("starts");
    const diskSpace = new DiskSpace(process);
    const fs = this.disk.mount(process);
    const { directory } = serverPaths(STATE_DIRECTORY, this.id);
    const unitBytes = this.diskReserveUnitBytes;
    const freeBytes = (): Promise<number> => Promise.resolve(this.disk.freeBytes);
    const reserved =
      unitBytes === null ? {} : { reserve: new DiskReserve(fs, directory, freeBytes, unitBytes) };
    const options = {
      ...reserved,
      windowBytes: this.#dependencies.settings.windowBytes,
      maxLogFileBytes: Math.min(this.#dependencies.settings.maxSegmentBytes, (unitBytes ?? Infinity) / 4),
      whenFull: (error: RaftKvError) => diskSpace.waitToRetryWrite(error),
    };
    void openServerStorage(fs, STATE_DIRECTORY, this.id, options)
      .then((opened) => this.#startEngine(process, { ...opened, ...reserved, diskSpace }))
      .catch((error: unknown) => this.#onStartFailed(error));
  }

  #startEngine(process: SimProcess, { diskSpace, reserve, storage, recovered }: OpenedStorageParts): void {
    const { checks, network, settings } = this.#dependencies;
    this.#trace("recovered", describeRecovered(recovered));
    if (this.#wasRepairAttempted && checks.recordAndClassifyRepair(this.id, recovered) === "rejoined")
      process.scheduleIoCallback(0, () => this.#dependencies.onFilesReplaced(this));
    this.#isCatchingUp ||= recovered.hardState.abstainsUntil !== null;
    this.#wasRepairAttempted = false;
    checks.onServerStarted(this.id, recovered, this.isDamaged);
    this.isDamaged &&= recovered.snapshot?.state.store.segments.hasDamagedSegment === true;
    const queues = new PeerTrafficChecker(this.id, settings);
    const machine = new ObservedStateMachine(this.id, checks, this.#dependencies);
    const engine: Engine = createEngine({
      ...nodeOptions(this.id, this.#dependencies),
      clock: process,
      nowEpochMs: () => {
        const voters = votersOf(engine.node.status().configuration).length;
        return serverTimeOfDayMs(this.id, process, settings.clockDrift > 0, voters);
      },
      transport: observeTransport(network.createTransport(this.id, process), this, checks, queues),
      storage: wrapStorageWithChecks(storage, {
        id: this.id,
        checks,
        node: () => checks.nodeViewIncludingEvictedEntries(engine.node),
        faultCounter: this.#dependencies.faultCounter,
        filePaths: serverPaths(STATE_DIRECTORY, this.id),
        filesAfterPowerLoss: () => (this.isDamaged ? null : this.disk.filesAfterPowerLoss),
        onPersisted: () => this.#onPersisted(),
      }),
      diskSpace,
      reserve,
      recovered,
      machine,
      createLeaderLink: () => new SimLeaderLink(this.id, process, this.#dependencies),
      onEvent: (event) => this.#handleEvent(event),
      onFailure: (error) => this.#onStorageFailure(error),
    });
    const { node } = engine;
    const services = startServices(engine, process, this.#dependencies);
    const running = { process, node, storage, machine, peerTrafficChecker: queues, services };
    this.#state = { kind: "running", ...running, pendingClientCalls: new Set(), isStopping: false };
    checks.timeoutChecker.onServerStarted(this.id);
    this.#peerRequestHandler = new PeerRequestHandler(this, this.#dependencies, () =>
      this.#notifyCrashPoint("voted"),
    );
    this.fileRecovery.serveRecoveryRpcs(process, engine, recovered.identity);
    void node.replayCommittedLog();
    engine.start();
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

  #onStartFailed(error: unknown): void {
    const code = error instanceof RaftKvError ? error.code : null;
    if (code === null) {
      this.#dependencies.fail(error);
    } else if (code === "io" || code === "diskFull") {
      this.#trace("cannot start", { error: String(error) });
      if (code === "io") this.losePower();
      else this.kill();
      this.#restartLater();
    } else if (this.isDamaged && (code === "corruption" || code === "failedPrecondition")) {
      this.#trace("refuses to start with damaged files", { error: String(error) });
      this.kill();
      this.#state = { kind: "refused" };
      this.#dependencies.onServerRefusedToStart(this);
    } else {
      this.#dependencies.fail(
        new Violation("Recovery", `server ${this.id} refuses to start: ${String(error)}`),
      );
    }
  }

  /** Ends the process after a storage failure, as a real server does. After an I/O error, unsynced data may be lost too. */
  #onStorageFailure(error: unknown): void {
    if (error instanceof EarlierIncarnationError) {
      // The cluster rejects this server's files, because they predate its last rejoin. That can happen without a bug:
      // 1. The cluster commits the server's rejoin.
      // 2. The server is interrupted before it replaces its damaged files.
      // 3. The next repair fixes those files instead of rejoining, and the server starts with them.
      this.#trace("ends because its files are retired");
      this.kill();
      this.isDamaged = true;
      this.#markForRepair(markAsEarlierIncarnation);
    } else if (this.isDamaged && error instanceof RaftKvError && error.code === "corruption") {
      this.#trace("ends because a file is damaged", { error: error.message });
      this.kill();
      if (error instanceof DamagedValueError) this.#markForRepair(markDamaged);
      else this.#restartLater();
    } else if (!(error instanceof RaftKvError) || (error.code !== "io" && error.code !== "diskFull")) {
      this.#dependencies.fail(error);
    } else if (error.code === "diskFull") {
      const message = `server ${this.id} ends because its disk is full: ${error.message}`;
      this.#dependencies.fail(new Violation("Full disk", message));
    } else {
      this.#trace("ends because its disk failed", { error: error.message });
      this.losePower();
      this.#restartLater();
    }
  }

  /**
   * Writes a file that marks the server's data as unusable, and leaves the server down until it is repaired. Without
   * that file, the next start would accept the data.
   */
  #markForRepair(mark: typeof markDamaged): void {
    // Writing the marker can fail on a full disk. Ignore that: after a restart, the server will run into the same
    // problem and exit again.
    mark(this.disk.faultFreeFileSystem, serverPaths(STATE_DIRECTORY, this.id)).catch(() => {});
    this.#state = { kind: "refused" };
    this.#dependencies.onServerRefusedToStart(this);
  }

  #restartLater(): void {
    this.#dependencies.timeline.schedule(RESTART_DELAY_US, () => this.start());
  }

  handleRequest(request: PeerRequest, reply: (reply: PeerReply | null) => void): void {
    this.#peerRequestHandler.handle(request, reply);
  }

  /** Sends SIGTERM to a running server: it transfers leadership, finishes its writes and ends. It is restarted soon. */
  stop(): void {
    const state = this.#state;
    if (state.kind !== "running" || state.isStopping) return;
    const { node } = state;
    const { role, currentTerm } = node.status();
    state.isStopping = true;
    this.#trace("is asked to stop");
    const stopped = (): void => {
      if (this.#state !== state) return;
      if (role === "leader" && node.status().currentTerm > currentTerm)
        this.#dependencies.faultCounter.increment("transferOnStop");
      this.kill();
      this.#restartLater();
    };
    node.stop(true).then(stopped, (error: unknown) => {
      if (this.#state === state) this.#onStorageFailure(error);
    });
  }

  /** Sends SIGKILL. Unsynced writes stay in the page cache. */
  kill(): void {
    this.fileRecovery.endAttempt();
    if ("process" in this.#state) {
      this.#state.process.kill();
      this.#dependencies.rpcNetwork.onProcessEnded(this.#state.process);
      this.#state = { kind: "down" };
    }
    this.disk.onProcessDied();
    this.#dependencies.network.idleConnections.onProcessEnded(this.id);
    this.#trace("is killed");
  }

  /** Kills the process and drops a random part of the unsynced writes. */
  losePower(): void {
    this.kill();
    this.#dependencies.network.idleConnections.onPowerLost(this.id);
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
    this.#dependencies.recordTraceEvent({ subject: `server ${this.id}`, what, detail });
  }
}

/**
 * One server machine: a disk that survives every crash, and a process that runs the production node, storage, state
 * machine and services.
 *
 *   empty     no files: the server was never created, or its files were removed
 *   down      files, but no process
 *   starting  the process recovers its files
 *   running
 *   refused   its files are damaged or missing; it waits until it is rebuilt (faults/damage/), or can rejoin
 */
import { drainMicrotasks } from "bun:jsc";
import { RaftKvError } from "../../base/errors.ts";
import { DiskSpace } from "../../engine/node/upkeep/disk-space.ts";
import type { NodeEvent } from "../../engine/node/node-event.ts";
import type { Node } from "../../engine/node/node.ts";
import type { PeerReply, PeerRequest } from "../../engine/node/peer-message.ts";
import type { Configuration } from "../../engine/raft/configuration.ts";
import type { LogIndex, ServerId, Term } from "../../engine/raft/entry.ts";
import { hardStateAfterLoss, type HardState } from "../../engine/raft/hard-state.ts";
import { serverFiles } from "../../engine/storage/server-files.ts";
import { createServerStorage, eraseServer, openServerStorage } from "../../engine/storage/server-storage.ts";
import type { Identity, Recovered, Storage } from "../../engine/storage/storage.ts";
import type { LeaderDesk } from "../../routing/leader-desk.ts";
import { type Engine, type EngineParts, createEngine } from "../../server/engine.ts";
import { BoundedQueues } from "../checks/bounded-queues.ts";
import type { Checks } from "../checks/checks.ts";
import { ObservedMachine, observeStorage, observeTransport, termOfRequest } from "../checks/observers.ts";
import { ServedStates } from "../checks/served-states.ts";
import { Violation } from "../checks/violation.ts";
import type { Environment } from "../environment.ts";
import { crashPointOfEvent, crashPointOfOperation, type CrashPoint } from "../faults/crash-points.ts";
import { STATE_DIRECTORY, SimDisk } from "./disk.ts";
import { SimLink } from "./leader-link.ts";
import type { Endpoint, SimNetwork } from "./network.ts";
import { nodeOptions } from "./node-options.ts";
import { SimProcess } from "./process.ts";
import { simulatedIdentity, describeRecovered } from "./server-files.ts";
import { startServices, type SimServices } from "./services.ts";

/** How long a process that ended by itself stays down. */
const RESTART_DELAY_US = 500_000;
/** A few turns of the event loop. */
const TURNS_US = 1000;

export interface ServerHooks {
  /** Called after everything that ran in the server's process. */
  readonly onRan: (server: SimServer) => void;
  /** The server is at a moment at which a crash is most likely to show a bug. */
  readonly onCrashPoint: (server: SimServer, point: CrashPoint) => void;
  readonly onRefused: (server: SimServer) => void;
  /** The server has caught up since it got new files, and takes part in elections again. */
  readonly onCaughtUp: (server: SimServer) => void;
}

interface ServerParts extends Environment, ServerHooks, Pick<EngineParts, "config"> {
  readonly network: SimNetwork;
  readonly checks: Checks;
}

/** What runs in the process of a server. */
export interface RunningServer {
  readonly kind: "running";
  readonly process: SimProcess;
  readonly node: Node;
  readonly storage: Storage;
  readonly machine: ObservedMachine;
  readonly queues: BoundedQueues;
  readonly services: SimServices;
  readonly pendingClients: Set<PendingClient>;
  /** SIGTERM has arrived. */
  stopping: boolean;
}

type ServerState =
  | { readonly kind: "empty" }
  | { readonly kind: "down" }
  | { readonly kind: "starting"; readonly process: SimProcess }
  | RunningServer
  | { readonly kind: "refused" };

interface PendingClient {
  readonly call: "put" | "get" | "change";
  readonly sinceUs: number;
}

export class SimServer implements Endpoint {
  readonly id: ServerId;
  readonly disk: SimDisk;
  readonly #parts: ServerParts;
  readonly #clockRate: number;
  readonly #served = new ServedStates();
  #state: ServerState = { kind: "empty" };
  /** The files were damaged since the server last started, so it may end, and refuse to start. */
  isDamaged = false;
  /** The server has new files and has not caught up yet. */
  #isCatchingUp = false;
  /** How many snapshots of leaders it has installed. */
  installs = 0;
  /** How often it has started an election. */
  candidacies = 0;
  /** The requests of other servers that it has not answered, and when they came. */
  #requests = new Map<PeerRequest, number>();

  /** `clockRate` is the speed of its clock; 1 is exact. */
  constructor(id: ServerId, clockRate: number, parts: ServerParts) {
    this.id = id;
    this.#parts = parts;
    this.#clockRate = clockRate;
    this.disk = new SimDisk(parts, parts.settings.disk, {
      onOperation: (operation) => this.#atCrashPoint(crashPointOfOperation(operation)),
      onStateReplaced: () => this.#checkPowerLoss(),
    });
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
  get desk(): LeaderDesk | undefined {
    return this.#state.kind === "running" ? this.#state.services.routing.desk : undefined;
  }
  get #leads(): boolean {
    return this.node?.status().role === "leader";
  }
  get isPaused(): boolean {
    return this.#state.kind === "running" && this.#state.process.paused;
  }
  get isStopping(): boolean {
    return this.#state.kind === "running" && this.#state.stopping;
  }
  /** The size of its newest snapshot; 0 if there is none, or if the server is not running. */
  get snapshotBytes(): number {
    return this.#state.kind === "running" ? (this.#state.storage.snapshotInfo?.totalBytes ?? 0) : 0;
  }
  /** How many messages with entries to a follower have no outcome yet. */
  entriesInFlight(to: ServerId, term: Term): number {
    return this.#state.kind === "running" ? this.#state.queues.entriesInFlight(to, term) : 0;
  }
  get receivesSnapshot(): boolean {
    for (const { kind } of this.#requests.keys()) if (kind === "snapshotChunk") return true;
    return false;
  }

  /**
   * Returns how many clients wait for an answer to a call that the server accepted as leader before `untilUs`. A read is
   * accepted in the turn after it arrived, and may go on waiting while committed entries are applied.
   */
  pendingClients(untilUs: number): number {
    if (this.#state.kind !== "running" || this.#state.pendingClients.size === 0) return 0;
    const isApplying = this.#state.node.appliedIndex < this.#state.node.status().commitIndex;
    let count = 0;
    for (const { call, sinceUs } of this.#state.pendingClients) {
      if (call !== "get" || (!isApplying && sinceUs + TURNS_US < untilUs)) count += 1;
    }
    return count;
  }

  /** Returns how many entries and votes other servers have asked it to store before `untilUs`, and got no answer. */
  pendingWrites(untilUs: number): number {
    let count = 0;
    for (const [{ kind }, sinceUs] of this.#requests) {
      if (sinceUs < untilUs && (kind === "appendEntries" || kind === "requestVote")) count += 1;
    }
    return count;
  }

  /** Counts a pending client call. Returns a function that ends the count once the call is answered. */
  addPendingClient(call: PendingClient["call"]): () => void {
    if (this.#state.kind !== "running") return () => {};
    const { pendingClients } = this.#state;
    const client = { call, sinceUs: this.#parts.timeline.nowUs };
    pendingClients.add(client);
    return () => pendingClients.delete(client);
  }

  /** Creates the files of a member of a new cluster, as StartRaft does. */
  create(members: Configuration): void {
    createServerStorage(
      this.disk.files,
      STATE_DIRECTORY,
      simulatedIdentity(this.id, this.#parts.settings, members),
    ).catch(this.#parts.fail);
    drainMicrotasks();
    this.disk.processDied();
    this.#state = { kind: "down" };
  }

  /**
   * Replaces the files of a member and starts it, as ReplaceServer does. `highestTerm` is the highest term of the other
   * members. All of them use the configuration `members` from entry `membersFrom` on.
   */
  replace(highestTerm: Term, members: Configuration, membersFrom: LogIndex): void {
    const hardState = hardStateAfterLoss(highestTerm, this.id);
    this.#recreate(hardState, simulatedIdentity(this.id, this.#parts.settings, members, membersFrom));
    this.#record("is replaced", hardState);
    this.#parts.checks.replaced(this.id, hardState);
    this.start();
  }

  rebuilt(): void {
    this.#state = { kind: "down" };
    this.start();
  }

  /** Kills the process and removes the files. No configuration that is in use may contain the server. */
  removeFiles(): void {
    this.kill();
    this.disk.replace();
    this.#state = { kind: "empty" };
    this.#parts.checks.configurations.forget(this.id);
    this.#record("loses its files");
  }

  /**
   * Creates the files of a server that is to be added to the cluster, and starts it. A leader has confirmed that the server
   * is no member, so its earlier votes and entries no longer count. Everything up to `committed` was committed then.
   */
  join(hardState: HardState, committed: LogIndex): void {
    this.#recreate(hardState, simulatedIdentity(this.id, this.#parts.settings, []));
    this.#record("joins with new files", hardState);
    this.#parts.checks.joined(this.id, hardState, committed);
    this.start();
  }

  #recreate(hardState: HardState, identity: Identity): void {
    this.disk.freeSpace();
    eraseServer(this.disk.files, STATE_DIRECTORY, this.id)
      .then(() => createServerStorage(this.disk.files, STATE_DIRECTORY, identity, { hardState }))
      .catch(this.#parts.fail);
    drainMicrotasks();
    this.disk.processDied();
    this.isDamaged = false;
    this.#isCatchingUp = true;
    this.#state = { kind: "down" };
  }

  /** Starts the process, if the server is down. */
  start(): void {
    if (this.#state.kind !== "down") return;
    const process = new SimProcess(this.#parts.timeline, this.#clockRate, () => {
      this.#parts.onRan(this);
      this.#served.stepped(this.node);
    });
    this.#state = { kind: "starting", process };
    this.#record("starts");
    const diskSpace = new DiskSpace(process);
    const options = {
      maxLogFileBytes: this.#parts.settings.maxSegmentBytes,
      whenFull: (error: RaftKvError) => diskSpace.whenFull(error),
    };
    void openServerStorage(this.disk.mount(process), STATE_DIRECTORY, this.id, options)
      .then(({ storage, recovered }) => this.#run(process, diskSpace, storage, recovered))
      .catch((error: unknown) => this.#cannotStart(error));
  }

  #run(process: SimProcess, diskSpace: DiskSpace, storage: Storage, recovered: Recovered): void {
    const { checks, network, settings } = this.#parts;
    this.#record("recovered", describeRecovered(recovered));
    checks.started(this.id, recovered, this.isDamaged);
    this.isDamaged &&= recovered.snapshot?.state.store.segments.hasDamagedSegment === true;
    const queues = new BoundedQueues(this.id, settings);
    const machine = new ObservedMachine(this.id, checks, this.#parts);
    const engine: Engine = createEngine({
      ...nodeOptions(this.id, this.#parts),
      clock: process,
      transport: observeTransport(network.transport(this.id, process), this, checks, queues),
      storage: observeStorage(storage, {
        id: this.id,
        checks,
        node: () => engine.node,
        faults: this.#parts.faults,
        files: serverFiles(STATE_DIRECTORY, this.id),
        durableFiles: () => (this.isDamaged ? null : this.disk.filesAfterPowerLoss),
        onPersisted: () => this.#persisted(),
      }),
      diskSpace,
      recovered,
      machine,
      linkOf: () => new SimLink(this.id, process, this.#parts),
      onEvent: (event) => this.#handleEvent(event),
      onFailure: (error) => this.#diskFailed(error),
    });
    const { node } = engine;
    const services = startServices(engine, process, this.#parts);
    const running = { process, node, storage, machine, queues, services };
    this.#state = { kind: "running", ...running, pendingClients: new Set(), stopping: false };
    checks.timeouts.started(this.id);
    this.#requests = new Map();
    void node.replay();
    engine.start();
  }

  /** A server has caught up once it is durable that it takes part in elections again. */
  #persisted(): void {
    this.#checkPowerLoss();
    const { checks, onCaughtUp } = this.#parts;
    if (!this.#isCatchingUp || checks.elections.abstains(this.id)) return;
    this.#isCatchingUp = false;
    onCaughtUp(this);
  }

  #handleEvent(event: NodeEvent): void {
    const { faults, checks } = this.#parts;
    this.#record(event.kind, event);
    switch (event.kind) {
      case "snapshotTaken":
        faults.count("snapshotTaken");
        break;
      case "repaired":
        faults.count("damageFound");
        break;
      case "votesAgain":
        checks.elections.caughtUp(this.id);
        break;
      case "becamePreCandidate":
        this.candidacies += 1;
        break;
      case "transferFailed":
        faults.count("transferFailed");
        checks.timeouts.transferFailed(this.id);
        break;
      case "slowClientsDropped":
        if (this.#state.kind === "running") this.#state.machine.setbacks += 1;
        break;
      case "installed":
        faults.count("snapshotInstalled");
        this.installs += 1;
        checks.timeouts.installed(this.id);
        break;
      default:
    }
    this.#atCrashPoint(crashPointOfEvent(event.kind));
  }

  /**
   * Checks what a start would recover if the power failed now. Called whenever the state file was replaced, and when the
   * storage reports a write as durable: random power losses seldom hit the moment between that and an fsync that comes too
   * late, or between two steps of an installation.
   */
  #checkPowerLoss(): void {
    if (this.#state.kind !== "running" || this.isDamaged) return;
    const { checks, fail } = this.#parts;
    const expected = checks.diskOf(this.id);
    if (!this.disk.isDirty && !expected.isInstalling) return;
    openServerStorage(this.disk.filesAfterPowerLoss, STATE_DIRECTORY, this.id)
      .then(({ recovered }) => expected.checkRecovery(recovered, false))
      .catch((error: unknown) => {
        fail(new Violation("Recovery", `if server ${this.id} lost power now: ${String(error)}`));
      });
  }

  #atCrashPoint(point: CrashPoint | null): void {
    if (point !== null) this.#parts.onCrashPoint(this, point);
  }

  #cannotStart(error: unknown): void {
    const code = error instanceof RaftKvError ? error.code : null;
    if (code === null) {
      this.#parts.fail(error);
    } else if (code === "io" || code === "diskFull") {
      this.#record("cannot start", { error: String(error) });
      if (code === "io") this.losePower();
      else this.kill();
      this.#restartLater();
    } else if (this.isDamaged && (code === "corruption" || code === "failedPrecondition")) {
      this.#record("refuses to start with damaged files", { error: String(error) });
      this.kill();
      this.#state = { kind: "refused" };
      this.#parts.onRefused(this);
    } else {
      this.#parts.fail(new Violation("Recovery", `server ${this.id} refuses to start: ${String(error)}`));
    }
  }

  /** Ends the process, as a real server does. What could not be written is gone from the page cache too. */
  #diskFailed(error: unknown): void {
    if (this.isDamaged && error instanceof RaftKvError && error.code === "corruption") {
      this.#record("ends because a file is damaged", { error: error.message });
      this.kill();
      this.#restartLater();
    } else if (!(error instanceof RaftKvError) || (error.code !== "io" && error.code !== "diskFull")) {
      this.#parts.fail(error);
    } else if (error.code === "diskFull") {
      const message = `server ${this.id} ends because its disk is full: ${error.message}`;
      this.#parts.fail(new Violation("Full disk", message));
    } else {
      this.#record("ends because its disk failed", { error: error.message });
      this.losePower();
      this.#restartLater();
    }
  }

  #restartLater(): void {
    this.#parts.timeline.schedule(RESTART_DELAY_US, () => this.start());
  }

  handle(request: PeerRequest, reply: (reply: PeerReply | null) => void): void {
    const { node } = this;
    if (node === null) return reply(null);
    const { checks } = this.#parts;
    const before = request.kind === "timeoutNow" ? node.status() : null;
    const answered = node.handleRequest(request);
    const after = node.status();
    if (request.kind === "timeoutNow" && before !== null)
      checks.transfer.askedToTakeOver(request, before, after);
    if (!this.isStopping) checks.sawTerm(termOfRequest(request), after);
    const hasVoted = checks.timeouts.handled(request, after) && request.kind === "requestVote";
    if (hasVoted) this.#atCrashPoint("voted");
    void this.#answer(request, answered, reply);
  }

  async #answer(
    request: PeerRequest,
    answered: Promise<PeerReply>,
    reply: (reply: PeerReply | null) => void,
  ): Promise<void> {
    const { checks, fail } = this.#parts;
    const requests = this.#requests;
    requests.set(request, this.#parts.timeline.nowUs);
    const hasLed = this.#leads;
    const { sent } = checks.reads;
    try {
      const answer = await answered;
      const status = this.node?.status();
      if (request.kind === "readIndex" && "readIndex" in answer && answer.readIndex !== null && status)
        checks.reads.confirming(status, sent, hasLed || this.#leads, request.asker);
      checks.replying(this.id, request, answer, status?.currentTerm ?? 0);
      reply(answer);
    } catch (error) {
      // A refused request is as good as a lost one. Any other error is a bug.
      if (error instanceof RaftKvError) reply(null);
      else fail(error);
    }
    requests.delete(request);
  }

  /** Sends SIGTERM to a running server: it transfers leadership, finishes its writes and ends. It is restarted soon. */
  stop(): void {
    const state = this.#state;
    if (state.kind !== "running" || state.stopping) return;
    const { node } = state;
    const { role, currentTerm } = node.status();
    state.stopping = true;
    this.#record("is asked to stop");
    const stopped = (): void => {
      if (this.#state !== state) return;
      if (role === "leader" && node.status().currentTerm > currentTerm)
        this.#parts.faults.count("transferOnStop");
      this.kill();
      this.#restartLater();
    };
    node.stop(true).then(stopped, (error: unknown) => {
      if (this.#state === state) this.#diskFailed(error);
    });
  }

  /** Sends SIGKILL. Unsynced writes stay in the page cache. */
  kill(): void {
    if ("process" in this.#state) {
      this.#state.process.kill();
      this.#state = { kind: "down" };
    }
    this.disk.processDied();
    this.#parts.network.held.processEnded(this.id);
    this.#record("is killed");
  }

  /** Kills the process and drops a random part of the unsynced writes. */
  losePower(): void {
    this.kill();
    this.#parts.network.held.powerLost(this.id);
    this.disk.losePower();
    this.#record("loses power");
  }

  /** Sends SIGSTOP. */
  pause(): void {
    if (this.#state.kind !== "running") return;
    this.#record("is paused");
    this.#state.process.pause();
  }

  /** Sends SIGCONT. */
  resume(): void {
    if (this.#state.kind !== "running" || !this.#state.process.paused) return;
    this.#record("is resumed");
    this.#parts.checks.timeouts.resumed(this.id);
    this.#state.process.resume();
  }

  #record(what: string, detail?: unknown): void {
    this.#parts.record({ subject: `server ${this.id}`, what, detail });
  }
}

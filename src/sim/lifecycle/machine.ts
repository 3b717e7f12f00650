/** A machine whose service manager runs one member with etcd's flags, and starts it again whenever it exits. */
import { crc32 } from "node:zlib";
import { defaultConfig, type Config } from "../../base/config/config.ts";
import { RaftKvError } from "../../base/errors.ts";
import { NeedsRestartError } from "../../base/process/needs-restart.ts";
import { PeerUrlSelector } from "../../net/peer-urls.ts";
import type { ServerOptions, ServerOptionsWithoutId } from "../../server/options.ts";
import type { AutoJoinSettings } from "../../server/lifecycle/model/platform.ts";
import type { ServingMember } from "../../server/server.ts";
import { isResizingRun, enabledNetworkFaults, type SimulationSettings } from "../settings.ts";
import { dnsNameOf } from "../world/os/address-plan.ts";
import type { HostProcess } from "../world/os/host-process.ts";
import type { SimProcess } from "../world/process.ts";
import { forbidReopeningPorts } from "./checked-ports.ts";
import { DATA_DIRECTORY, Drive } from "./drive.ts";
import type { WriteLedger } from "./ledger.ts";
import type { TcpNetwork } from "../world/os/tcp-network.ts";
import { PEER_PORT, givenSecretPath, simulatedServerOptions } from "../world/os/system.ts";
import { startMember } from "../../server/lifecycle/member-loop.ts";
import type { MemberCreationMethod, StartupIntent } from "../../server/lifecycle/model/intent.ts";

/** The service manager's restart delay. `SELF_RESTART_DELAY_US` applies instead when a member restarts itself. */
const RESTART_DELAY_US = 2_000_000;
const SELF_RESTART_DELAY_US = 500_000;
/** The grace period between SIGTERM and SIGKILL. */
const STOP_GRACE_MS = 3000;

export interface MachineFlags {
  /** The addresses in --initial-cluster. */
  initialCluster: readonly string[];
  /** --initial-cluster-state, or --rejoin. */
  initialClusterState: "new" | "existing" | "rejoin";
  autoRejoin: boolean;
  forceNewCluster: boolean;
  /** The value of --restore: the path of a backup. */
  restore?: string;
  /** Returns the --auto-join settings for a newly started process, given that process's clock. */
  createAutoJoinSettings?: (clock: SimProcess) => AutoJoinSettings;
}

interface MemberProcess {
  readonly simProcess: HostProcess;
  readonly stopController: AbortController;
  readonly exited: PromiseWithResolvers<void>;
  server: ServingMember | null;
}

export class SimMachine {
  readonly host: string;
  readonly address: string;
  readonly drive: Drive;
  flags: MachineFlags = {
    initialCluster: [],
    initialClusterState: "new",
    autoRejoin: false,
    forceNewCluster: false,
  };
  /** The message of the last error with which a process exited. */
  lastExitError = "";
  /** The error messages of the starts that failed because of corrupt files. */
  readonly startupCorruptionErrors: string[] = [];
  /** Whether the service is masked, as in systemd: `start` then starts no process. */
  ignoresStartRequests = false;
  hasStartedWithFiles = false;
  /**
   * Whether to check that each start recovers the durable term, vote and entries. Faults must then damage files through
   * `WriteLedger`, so that the check knows of the damage.
   */
  isDurabilityCheckEnabled = false;
  /** Overrides for the server's simulated dependencies, such as its wall clock or engine factory. */
  serverDependencyOverrides: Partial<ServerOptions["system"]> = {};
  /** Options that replace those which the flags and settings give. */
  optionOverrides: Partial<ServerOptionsWithoutId> = {};
  /** If set, the member uses this configuration instead of one derived from the simulation's settings. */
  config: Config | null = null;
  onLog: ((line: string) => void) | null = null;
  /** Called when a process ends by itself. */
  onExit: () => void = () => {};
  readonly #urlHost: string;
  readonly #network: TcpNetwork;
  #process: MemberProcess | null = null;
  #restartsOnExit = false;

  constructor(host: string, network: TcpNetwork, ledger: WriteLedger) {
    this.host = host;
    const { settings } = network.environment;
    this.#urlHost =
      enabledNetworkFaults(settings).length > 0 || isResizingRun(settings) ? dnsNameOf(host) : host;
    this.address = `${this.#urlHost}:${PEER_PORT}`;
    this.drive = new Drive(network.environment, ledger);
    // `bootCount` serves as the boot id. Start each machine at a different number, so that moving a volume to another
    // machine looks like a reboot to the member.
    this.drive.disk.bootCount = crc32(host);
    this.#network = network;
  }

  /** Whether a process has opened its files and ports. */
  get isServing(): boolean {
    return Boolean(this.#process?.server);
  }

  start(): void {
    this.#restartsOnExit = true;
    if (this.#process !== null || this.ignoresStartRequests) return;
    const clock = this.#network.startProcess(this.host);
    const member: MemberProcess = {
      simProcess: clock,
      stopController: new AbortController(),
      exited: Promise.withResolvers(),
      server: null,
    };
    this.#process = member;
    this.hasStartedWithFiles = this.drive.volume.hasMemberFiles;
    this.#trace("starts");
    const run = async (): Promise<void> => {
      member.server = await startMember(this.#buildMemberOptions(member));
      await member.server.stopped;
    };
    clock.run(run).then(
      () => this.#handleExit(member, null),
      (error: unknown) => this.#handleExit(member, error),
    );
  }

  /** Sends SIGTERM, and resolves when the process has ended. */
  async stop(graceMs: number = STOP_GRACE_MS): Promise<void> {
    this.#restartsOnExit = false;
    const member = this.#process;
    if (member === null) return;
    this.#trace("is asked to stop");
    member.simProcess.run(() => {
      member.stopController.abort();
      member.server?.stop().catch((error: unknown) => this.#handleExit(member, error));
    });
    member.simProcess.setTimer(graceMs, () => this.kill());
    await member.exited.promise;
  }

  kill(): void {
    this.#restartsOnExit = false;
    if (this.#process === null) return;
    this.#trace("is killed");
    this.#handleExit(this.#process, null);
  }

  /** Sends SIGSTOP. */
  pause(): void {
    this.#process?.simProcess.pause();
  }

  resume(): void {
    this.#process?.simProcess.resume();
  }

  losePower(): void {
    const { random } = this.#network.environment;
    const share = random.pick([0, 0.5, 1]);
    this.kill();
    this.#trace("loses power");
    this.drive.disk.crash(() => random.chance(share));
    this.drive.volume.notePowerCut();
  }

  #handleExit(member: MemberProcess, error: unknown): void {
    if (this.#process !== member) return;
    const { timeline, fail } = this.#network.environment;
    if (error instanceof RaftKvError) {
      this.lastExitError = error.message;
      if (
        member.server === null &&
        error.code === "corruption" &&
        !(error instanceof NeedsRestartError) &&
        !member.stopController.signal.aborted
      )
        this.startupCorruptionErrors.push(error.message);
      this.#trace(`exits: ${error.message}`);
    } else if (error !== null) fail(error);
    this.#process = null;
    if (this.#restartsOnExit) this.onExit();
    if (member.server !== null && this.isDurabilityCheckEnabled) this.#checkSyncedEndFile();
    member.simProcess.kill();
    this.drive.disk.killAllProcesses();
    member.exited.resolve();
    timeline.schedule(error instanceof NeedsRestartError ? SELF_RESTART_DELAY_US : RESTART_DELAY_US, () => {
      if (this.#restartsOnExit) this.start();
    });
  }

  /** Checks that the `synced-end` file, which records the last synced entry, would be correct after a power cut now. */
  #checkSyncedEndFile(): void {
    const { volume, disk } = this.drive;
    volume.expectedDurableState
      .checkSyncedEndFile(this.host, disk.copyDurableState().mount(), DATA_DIRECTORY)
      .catch(this.#network.environment.fail);
  }

  #buildMemberOptions({ simProcess, stopController }: MemberProcess): ServerOptionsWithoutId {
    const { host, flags, drive } = this;
    const urls = new PeerUrlSelector([], false, false, [
      { host: this.#urlHost, port: PEER_PORT, isTls: false },
    ]);
    const storage = {
      createFileSystem: () => drive.createFileSystem(host, simProcess),
      freeBytes: () => drive.disk.freeBytes,
    };
    const simulated = simulatedServerOptions(simProcess, storage, urls, this.onLog);
    const system = { ...simulated.system, ...this.serverDependencyOverrides };
    const createEngine: typeof system.createEngine = (parts) => {
      if (this.isDurabilityCheckEnabled)
        drive.volume.expectedDurableState.checkRecoveryAndTrackWrites(host, parts.recovered, parts.storage);
      const { windowBytes } = this.#network.environment.settings;
      return system.createEngine({ ...parts, raftOptions: { ...parts.raftOptions, windowBytes } });
    };
    return {
      ...simulated,
      system: { ...system, createEngine, newGrpcServer: forbidReopeningPorts(host, system.newGrpcServer) },
      config: this.config ?? configFromSettings(this.#network.environment.settings),
      stateDirectory: DATA_DIRECTORY,
      peerAddressesFromFlags: flags.initialCluster.filter((address) => address !== this.address),
      publishedAttributes: { name: host, clientUrls: [`http://${this.address}`] },
      intent: startupIntentFromFlags(flags, this.address, simProcess),
      clusterSecretPath: givenSecretPath(this.#network.environment.settings),
      restoreFlag: flags.restore || null,
      hasEtcdFlags: true,
      allowsAnonymousAdmin: true,
      stopsWhenRemoved: true,
      stop: stopController.signal,
      ...this.optionOverrides,
    };
  }

  #trace(what: string): void {
    this.#network.environment.recordTraceEvent({ subject: this.host, what });
  }
}

/** Translates flags as cli/commands/serve/etcd.ts does. */
function startupIntentFromFlags(flags: MachineFlags, address: string, clock: SimProcess): StartupIntent {
  const origin = { token: null, backupPath: flags.restore ?? null, revisionBump: null };
  if (flags.createAutoJoinSettings !== undefined)
    return { kind: "automatic", ...flags.createAutoJoinSettings(clock), origin };
  const members = flags.initialCluster.map((each, id) => ({ id, address: each, voter: true }));
  const id = Math.max(0, flags.initialCluster.indexOf(address));
  const creations: Readonly<Record<MachineFlags["initialClusterState"], MemberCreationMethod>> = {
    new: { kind: "bootstrap", id, members, origin, flagNamesForMismatchError: "flags" },
    existing: { kind: "added" },
    rejoin: { kind: "lost" },
  };
  return {
    kind: "manual",
    id: null,
    ownAddresses: [address],
    howToCreateFiles: creations[flags.initialClusterState],
    rejoinsIfListedByCluster: flags.autoRejoin,
    forceNewCluster: flags.forceNewCluster ? { revisionBump: null } : null,
  };
}

function configFromSettings({ snapshot, history }: SimulationSettings): Config {
  const config = defaultConfig();
  const entries = Math.max(10, snapshot.everyEntries || config.snapshot.entries);
  return {
    ...config,
    // Halve the default heartbeat rate, because heartbeats account for most of a simulation's events.
    raft: { tickMs: 100, heartbeatMs: 200, electionTimeoutMinMs: 400, electionTimeoutMaxMs: 700 },
    tracksUsageStatistics: false,
    history: { ...config.history, revisions: Math.max(30, history.revisions) },
    snapshot: { ...config.snapshot, entries, keepEntries: snapshot.keepEntries },
  };
}

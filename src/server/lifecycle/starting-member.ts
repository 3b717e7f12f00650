/**
 * Holds the state of a member that is not serving yet: its open ports, the status that it reports to peers, and
 * components such as its logger and metrics.
 */
import type { ServerStatus } from "../../../proto/raft.ts";
import { RaftKvError } from "../../base/errors.ts";
import { MEMBER_STARTING_ERROR_REASON } from "../../routing/calls/server-clients.ts";
import { MAX_SUPPORTED_CLUSTER_VERSION } from "../../engine/kv/cluster-version.ts";
import type { MemberId } from "../../engine/raft/entry.ts";
import {
  type DirectoryBoundFileSystem,
  guardAgainstReplacedDirectories,
} from "../../engine/storage/fs/pinned-file-system.ts";
import { DiskReserve } from "../../engine/storage/fs/reserve.ts";
import { serverPaths } from "../../engine/storage/server-files.ts";
import { encodeTextRecord } from "../../engine/storage/text-record.ts";
import { GrpcError, STATUS } from "../../net/grpc/status.ts";
import { freeDiskBytes } from "../disk-sizes.ts";
import { ListeningPorts } from "../open-ports.ts";
import type { ServerOptionsWithoutId, MemberComponents } from "../options.ts";
import { createMemberComponents } from "../running/components.ts";
import { CallingClusterTracker } from "./facts/callers.ts";
import { REPLICA_STATE_FILE } from "./facts/survey.ts";
import type { PeerState } from "./model/facts.ts";
import { type StartupIntent, prefersJoiningToBootstrapping } from "./model/intent.ts";
import { type MemberSetupContext, type PeerHandlers, serveRpcsDuringStartup } from "./steps/new-server.ts";

export class StartingMember {
  readonly options: ServerOptionsWithoutId;
  readonly ports: ListeningPorts;
  readonly callingClusterTracker: CallingClusterTracker;
  /** The addresses under which a cluster may list the member. */
  readonly ownAddresses: readonly string[];
  unwatchCertificates: () => void = () => {};
  #id: MemberId;
  #fs: DirectoryBoundFileSystem;
  #components: MemberComponents | null = null;
  /** The state reported to peers. Null while the ports are closed, or a step such as a bootstrap answers the peers itself. */
  #stateReportedToPeers: PeerState | null = null;
  #waitReason = "it is looking for its cluster";

  constructor(options: ServerOptionsWithoutId) {
    const { intent, system, dialer } = options;
    this.options = options;
    this.callingClusterTracker = new CallingClusterTracker(system.clock, dialer.network.resolver);
    this.ports = new ListeningPorts(system, (socket) => this.callingClusterTracker.recordConnection(socket));
    this.ownAddresses = intent.kind === "manual" ? intent.ownAddresses : [intent.self.address];
    this.#id = bootstrapMemberId(intent);
    this.#fs = guardedFileSystem(options);
  }

  /** The file system for the current decision and its step. It rejects once the data directory has been replaced. */
  get fs(): DirectoryBoundFileSystem {
    return this.#fs;
  }

  /** Binds `fs` to the directory that is at the data directory's path now. */
  bindToCurrentDirectory(): void {
    this.#fs = guardedFileSystem(this.options);
  }

  /**
   * Returns the process's components, and recreates them if the id has changed: a joining member learns its id from the
   * cluster.
   */
  getOrCreateComponents(id: MemberId = this.#id): MemberComponents {
    if (this.#components === null || id !== this.#id) {
      this.unwatchCertificates();
      this.#id = id;
      this.#components = createMemberComponents(
        { ...this.options, id },
        this.ports,
        this.callingClusterTracker,
      );
      // Report certificate expiry even during startup. A member with an expired certificate may wait for its peers
      // forever, and the log must show why.
      this.unwatchCertificates = this.#components.certificateMonitor.start();
    }
    return this.#components;
  }

  /** Discards the components of a failed start, so that `getOrCreateComponents` creates new ones. */
  discardComponentsOfFailedStart(): void {
    this.#components = null;
  }

  /** Returns what a startup step, such as a bootstrap or a join, needs to create or change the files of member `id`. */
  dependenciesForStartupStep(id: MemberId = this.#id): MemberSetupContext & MemberComponents {
    const { peerListenOptions, stateDirectory, system } = this.options;
    const { fs } = this;
    const reserve = new DiskReserve(fs, serverPaths(stateDirectory, id).directory, () =>
      freeDiskBytes(system, stateDirectory),
    );
    return {
      ...this.getOrCreateComponents(id),
      ...peerListenOptions,
      fs: reserve.wrapToUseReserveWhenFull(fs),
      stateDirectory,
      id,
    };
  }

  /**
   * Starts answering surveys with `peerState`, and opens the ports if necessary. `why` is shown in errors such as
   * "server 1 waits: <why>". Rejects with RaftKvError "io" if a port cannot be opened.
   */
  async startAnsweringPeerSurveys(
    peerState: PeerState,
    further: PeerHandlers,
    why: string = this.#waitReason,
  ): Promise<void> {
    const wasAnswering = this.#stateReportedToPeers !== null;
    this.#stateReportedToPeers = peerState;
    this.#waitReason = why;
    if (wasAnswering) return;
    const handlers: PeerHandlers = {
      ...further,
      ...this.handlersToDetectExistingCluster(),
      Status: async () => this.#handleStatusRpc(),
      ReadFile: async (request) => {
        const replica = this.#stateReportedToPeers?.kind === "holder" ? this.#stateReportedToPeers : null;
        if (replica !== null && request.name === REPLICA_STATE_FILE)
          return { data: encodeTextRecord(JSON.stringify(replica)) };
        throw new RaftKvError("unavailable", `server ${this.#id} supplies no files`);
      },
    };
    await serveRpcsDuringStartup(
      this.dependenciesForStartupStep(),
      this.ports,
      handlers,
      () => this.#whyWaiting,
    ).catch((error: unknown) => {
      this.#stateReportedToPeers = null;
      throw error;
    });
  }

  handlersToDetectExistingCluster(): PeerHandlers {
    return prefersJoiningToBootstrapping(this.options.intent)
      ? this.callingClusterTracker.rpcHandlersWhileNotServing(this.ownAddresses)
      : {};
  }

  /** Stops reporting the state of the files to peers, because a startup action is about to change the files. */
  stopReportingFileStateToPeers(): void {
    this.#stateReportedToPeers = null;
  }

  get #whyWaiting(): string {
    return this.#stateReportedToPeers === null ? "is starting" : `waits: ${this.#waitReason}`;
  }

  /**
   * Answers the Status RPC if this member has no usable files, and otherwise throws "unavailable". The answer has no
   * cluster id, so peers conclude that the member's data is lost.
   */
  #handleStatusRpc(): Partial<ServerStatus> {
    const kind = this.#stateReportedToPeers?.kind;
    if (kind !== "empty" && kind !== "stopped")
      throw new GrpcError(STATUS.unavailable, this.#whyWaiting, [], MEMBER_STARTING_ERROR_REASON);
    const role = kind === "empty" ? "waiting" : "stopped";
    return {
      id: this.#id,
      role,
      waitingAt: this.ownAddresses[0] ?? "",
      supportedVersion: MAX_SUPPORTED_CLUSTER_VERSION,
    };
  }
}

function guardedFileSystem({ system, stateDirectory }: ServerOptionsWithoutId): DirectoryBoundFileSystem {
  return guardAgainstReplacedDirectories(system.createFileSystem(), [stateDirectory]);
}

/** Returns the id that the member gets if it bootstraps a cluster. */
export function bootstrapMemberId(intent: StartupIntent): MemberId {
  if (intent.kind === "automatic") return intent.peers.ordinalOf(intent.self.address) ?? 0;
  return intent.id ?? (intent.howToCreateFiles?.kind === "bootstrap" ? intent.howToCreateFiles.id : 0);
}

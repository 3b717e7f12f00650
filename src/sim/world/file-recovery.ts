/**
 * Lets a `SimServer` join the cluster, rebuild its files, or rejoin. It runs the production code in server/lifecycle/,
 * and the other servers answer with their production RPC handlers. File operations are instant here; crashes between
 * them are tested in sim/lifecycle/.
 */
import { collectServerHealth } from "../../api/http/member-health.ts";
import { Members } from "../../api/members.ts";
import { serverStatus, type NativeKeyValueServiceContext } from "../../api/native/key-value-service.ts";
import { createReadFileRpcHandler } from "../../api/peer/member-files.ts";
import { peerHandlers } from "../../api/peer/peer-service.ts";
import { RpcServer, type Handlers } from "../../api/rpc-server.ts";
import { defaultConfig } from "../../base/config/config.ts";
import { RaftKvError } from "../../base/errors.ts";
import type { MemberId } from "../../engine/raft/entry.ts";
import { isMarkedAsEarlierIncarnation, unmarkDamaged } from "../../engine/storage/rebuild/damage.ts";
import { serverPaths } from "../../engine/storage/server-files.ts";
import { eraseServer } from "../../engine/storage/server-storage.ts";
import type { Engine } from "../../server/engine.ts";
import { createMemberComponents } from "../../server/server.ts";
import { join } from "../../server/lifecycle/steps/joining.ts";
import {
  rebuildIfDamaged,
  replaceFilesOfEarlierIncarnation,
  type FileRepairContext,
} from "../../server/lifecycle/steps/rebuilding.ts";
import { rejoin } from "../../server/lifecycle/steps/rejoin.ts";
import type { InvariantCheckers } from "../checks/checks.ts";
import { STATE_DIRECTORY, type SimDisk } from "./disk.ts";
import { SimProcess } from "./process.ts";
import type { RpcNetwork } from "./rpc/rpc-network.ts";
import { PEER_PORT, simulatedServerOptions } from "./rpc/system.ts";
import { CLUSTER_ID } from "./server-files.ts";
import type { ServerIdentity } from "../../engine/storage/identity.ts";

const DEFAULT_CONFIG = defaultConfig();

function hostOf(id: MemberId): string {
  return `server ${id}`;
}

export function serverIdFromHost(host: string): MemberId {
  return Number(host.split(" ")[1]);
}

export class FileRecovery {
  readonly #id: MemberId;
  readonly #disk: SimDisk;
  readonly #network: RpcNetwork;
  readonly #checks: InvariantCheckers;
  #currentAttempt: { readonly clock: SimProcess; readonly resolve: (hasFiles: boolean) => void } | null =
    null;

  constructor(id: MemberId, disk: SimDisk, network: RpcNetwork, checks: InvariantCheckers) {
    this.#id = id;
    this.#disk = disk;
    this.#network = network;
    this.#checks = checks;
  }

  get isRunning(): boolean {
    return this.#currentAttempt !== null;
  }

  /** Opens the RPC port through which this server helps other servers to join, rebuild or rejoin. */
  serveRecoveryRpcs(clock: SimProcess, { node, machine, capacity }: Engine, identity: ServerIdentity): void {
    const { addresses, authenticator, fs, filePaths, system } = this.#createRecoveryContext(clock);
    const context = {
      node,
      identity,
      addresses,
      authenticator,
      clock,
      members: new Members(node, machine, addresses, {}, identity),
      health: () => collectServerHealth(node, machine, capacity),
      usage: () => null,
      vitals: () => null,
      uptimeAndPeerStats: () => ({ roundTrips: [] }),
      readFile: createReadFileRpcHandler(fs, filePaths, CLUSTER_ID),
      checkPeer: () => ({}),
    } as unknown as NativeKeyValueServiceContext;
    const port = new RpcServer({
      transport: system.newGrpcServer,
      queue: system.newFairScheduler(),
    });
    const handlers: Partial<Handlers<"KeyValueStore">> = {
      ...peerHandlers(context),
      Status: async () => serverStatus(context),
    };
    port.addService("KeyValueStore", handlers as Handlers<"KeyValueStore">);
    port.listen([], PEER_PORT).catch(this.#network.environment.fail);
  }

  /** Creates the files of a joining server. Resolves to whether that succeeded. */
  joinCluster(): Promise<boolean> {
    return this.#runRecoveryProcess((server) => {
      const { peerAddressesFromFlags, stop } = server.memberComponents.options;
      return join(server, peerAddressesFromFlags, stop);
    });
  }

  /**
   * Rebuilds the server's damaged files. If that is impossible, erases the files and rejoins, as an operator would.
   * Resolves to whether the server now has usable files.
   */
  repair(): Promise<boolean> {
    return this.#runRecoveryProcess(async (server) => {
      const { fs, filePaths, id } = server;
      if (isMarkedAsEarlierIncarnation(fs, filePaths)) return replaceFilesOfEarlierIncarnation(server);
      const needsOperator = await rebuildIfDamaged(server).then(
        () => !fs.exists(filePaths.stateFile),
        (error: unknown) => {
          if (error instanceof RaftKvError && error.code !== "diskFull") return true;
          throw error;
        },
      );
      if (!needsOperator) return unmarkDamaged(fs, filePaths);
      await eraseServer(fs, STATE_DIRECTORY, id);
      const members = this.#checks.configurationTracker.committedConfiguration.filter(({ voter }) => voter);
      return rejoin(server, { clusterId: CLUSTER_ID, members });
    });
  }

  /** Kills the running join or repair, if any, and resolves its promise to `hasFiles`. */
  endAttempt(hasFiles: boolean = false): void {
    if (this.#currentAttempt === null) return;
    const { clock, resolve } = this.#currentAttempt;
    this.#currentAttempt = null;
    clock.kill();
    this.#network.onProcessEnded(clock);
    this.#disk.onProcessDied();
    resolve(hasFiles);
  }

  #runRecoveryProcess(work: (server: FileRepairContext) => Promise<void>): Promise<boolean> {
    const { timeline, recordTraceEvent, fail } = this.#network.environment;
    const clock = new SimProcess(timeline, 1, () => {});
    const { promise, resolve } = Promise.withResolvers<boolean>();
    this.endAttempt();
    this.#currentAttempt = { clock, resolve };
    const failed = (error: unknown): void => {
      if (!(error instanceof RaftKvError)) fail(error);
      recordTraceEvent({
        subject: hostOf(this.#id),
        what: "has no usable files yet",
        detail: { error: String(error) },
      });
      this.endAttempt();
    };
    clock.defer(
      () => void work(this.#createRecoveryContext(clock)).then(() => this.endAttempt(true), failed),
    );
    return promise;
  }

  #createRecoveryContext(clock: SimProcess): FileRepairContext {
    const [id, fs, stateDirectory] = [this.#id, this.#disk.faultFreeFileSystem, STATE_DIRECTORY];
    const { servers, spares } = this.#network.environment.settings;
    const via = Array.from({ length: servers + spares }, (_, each) => ({
      id: each,
      address: `${hostOf(each)}:${PEER_PORT}`,
    }));
    const storage = { createFileSystem: () => fs, freeBytes: () => this.#disk.freeBytes };
    const options = {
      ...simulatedServerOptions(this.#network, { host: hostOf(id), clock }, storage, null),
      config: DEFAULT_CONFIG,
      id,
      stateDirectory,
      peerAddressOverrides: via,
      peerAddressesFromFlags: via.filter((each) => each.id !== id).map(({ address }) => address),
      stop: new AbortController().signal,
    };
    const started = createMemberComponents(options);
    return {
      ...started,
      ...options.peerListenOptions,
      fs,
      filePaths: serverPaths(stateDirectory, id),
      id,
      stateDirectory,
      memberComponents: started,
    };
  }
}

import { resolve } from "node:path";
import type { Authenticator } from "../../auth/identity.ts";
import { RaftKvError } from "../../base/errors.ts";
import { withDefaultAddressesBlanked, type Cluster } from "../../routing/calls/cluster.ts";
import { deadlineIn, waitUntil } from "../../base/deadline.ts";
import { serverAddress, serverPort, type Config } from "../../base/config/config.ts";
import { listenHosts } from "../../base/config/peers.ts";
import type { Logger } from "../../base/observability/logger.ts";
import type { MemberId } from "../../engine/raft/entry.ts";
import type { FileSystem } from "../../engine/storage/fs/file-system.ts";
import { writeClusterRecordToTempFile, type SupervisedClusterRecord } from "./cluster-record.ts";
import { launchServer, type LaunchedServer } from "./launcher.ts";
import { isPortTaken } from "./port-check.ts";
import { ProcessTable } from "./process-table.ts";

/** How long the process table may take to show a new process. */
const PROCESS_TABLE_UPDATE_TIMEOUT_MS = 1000;

export interface LocalServersOptions {
  readonly config: Config;
  readonly authenticator: Authenticator;
  readonly fs: FileSystem;
  /** The command that runs this executable (see selfCommand). */
  readonly raftkvCommand: readonly string[];
  readonly logger: Logger;
  /** How long the port of a server may stay in use after the server was killed, in milliseconds. */
  readonly portReleaseTimeoutMs: number;
}

/** The servers of this machine: their addresses, ports, processes and files. */
export class LocalServers {
  readonly fs: FileSystem;
  readonly logger: Logger;
  readonly authenticator: Authenticator;
  /** The absolute path of the state directory. */
  readonly stateDirectory: string;
  readonly processes: ProcessTable;
  readonly #options: LocalServersOptions;

  constructor(options: LocalServersOptions) {
    this.fs = options.fs;
    this.authenticator = options.authenticator;
    this.logger = options.logger;
    this.stateDirectory = resolve(options.config.stateDirectory);
    this.processes = new ProcessTable(this.stateDirectory);
    this.#options = options;
  }

  /** Returns where server `id` listens if it runs on this machine. */
  readonly addressOf = (id: MemberId): string => serverAddress(this.#options.config, id);

  /** Throws RaftKvError "invalidArgument" if server `id` cannot have a port. */
  requireValidPort(id: MemberId): void {
    const { config } = this.#options;
    const port = serverPort(config, id);
    if (port <= 65_535 && port !== config.frontEnd.port) return;
    const why = port === config.frontEnd.port ? "is the frontend's own" : "does not exist";
    throw new RaftKvError("invalidArgument", `port ${port} of server ${id} ${why}: change base_port`);
  }

  /** Waits until the port is free. Rejects with RaftKvError "failedPrecondition" if another process keeps it. */
  async waitUntilPortFree(id: MemberId): Promise<void> {
    const { config, portReleaseTimeoutMs } = this.#options;
    const port = serverPort(config, id);
    const hosts = listenHosts(config.baseAddress);
    if (await waitUntil(deadlineIn(portReleaseTimeoutMs), async () => !(await isPortTaken(hosts, port))))
      return;
    const what = `port ${port} of server ${id} is in use: free it, or change base_port`;
    throw new RaftKvError("failedPrecondition", what);
  }

  /** Starts a server, and waits until the operating system lists its process. */
  async launch(id: MemberId, ...creation: readonly string[]): Promise<LaunchedServer> {
    const { raftkvCommand } = this.#options;
    const { logger, stateDirectory, processes } = this;
    const server = launchServer({ raftkvCommand, logger, stateDirectory }, id, creation);
    const isListed = async (): Promise<boolean> => server.hasEnded || processes.isRunning(server);
    await waitUntil(deadlineIn(PROCESS_TABLE_UPDATE_TIMEOUT_MS), isListed);
    return server;
  }

  /** Writes the cluster to cluster.json with the state "started". The file is durable when this resolves. */
  async saveClusterRecord(cluster: Cluster): Promise<void> {
    const commit = await this.writeClusterRecordToTempFile(cluster, "started");
    await commit();
  }

  /** Writes a new cluster.json to a temporary file, and resolves to a function that renames it into place. */
  writeClusterRecordToTempFile(
    cluster: Cluster,
    state: SupervisedClusterRecord["state"],
  ): Promise<() => Promise<void>> {
    const members = withDefaultAddressesBlanked(cluster.members, this.addressOf);
    return writeClusterRecordToTempFile(this.fs, this.stateDirectory, { ...cluster, members, state });
  }
}

/**
 * The cluster under test: real servers, which reach each other only through the proxies of ChaosNetwork, and a frontend.
 * One more server than needed is there to be added.
 *
 *   client ---> frontend ---> server i ---> proxy from i to j ---> server j
 */
import { existsSync } from "node:fs";
import { mkdtemp, rm } from "node:fs/promises";
import { connect } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { formatPeers } from "../../src/base/config/peers.ts";
import type { MemberId } from "../../src/engine/raft/entry.ts";
import { RpcClient } from "../../src/net/rpc-client.ts";
import type { ServerStatus, WireMember } from "../../src/net/wire/wire.ts";
import { serverFiles } from "../../src/engine/storage/server-files.ts";
import { EXECUTABLE, FREQUENT_SNAPSHOTS, writeConfig } from "../harness/deployment.ts";
import { freePorts } from "../harness/free-ports.ts";
import { killAllIn, LoggedProcess, processesIn } from "../harness/processes.ts";
import { waitFor } from "../harness/waiting.ts";
import { ChaosNetwork } from "./network.ts";

const STATUS_TIMEOUT_MS = 400;

type ProcessName = MemberId | "frontend";

export class ChaosCluster {
  readonly directory: string;
  readonly network: ChaosNetwork;
  /** All servers that may run, members or not. */
  readonly ids: readonly MemberId[];
  /** Processes that ended without being stopped, one line each. */
  readonly crashes: string[] = [];
  readonly #firstMembers: readonly MemberId[];
  readonly #frontendPort: number;
  readonly #processes = new Map<ProcessName, LoggedProcess>();
  readonly #paused = new Set<MemberId>();
  /** Since when each server responds, without having been ended or paused. */
  readonly #upSince = new Map<ProcessName, number>();
  readonly #clients = new Map<MemberId, RpcClient<"KeyValueStore">>();
  #members: readonly WireMember[];
  #isBootstrapped = false;

  private constructor(directory: string, frontendPort: number, size: number, network: ChaosNetwork) {
    this.directory = directory;
    this.network = network;
    this.#frontendPort = frontendPort;
    this.ids = Array.from({ length: size + 1 }, (_, id) => id);
    this.#firstMembers = this.ids.slice(0, size);
    this.#members = this.#firstMembers.map((id) => ({ id, address: this.address(id), voter: true }));
  }

  /** Prepares a cluster of `size` servers. Nothing runs yet. */
  static async create(size: number, settings: string): Promise<ChaosCluster> {
    const directory = await mkdtemp(join(tmpdir(), "raftkv-chaos-"));
    const port = await freePorts(size + 2);
    await writeConfig(directory, port, FREQUENT_SNAPSHOTS + settings);
    const ids = Array.from({ length: size + 1 }, (_, id) => id);
    const network = await ChaosNetwork.create(ids, (id) => port + 1 + id);
    return new ChaosCluster(directory, port, size, network);
  }

  /** Bootstraps the cluster and starts the frontend. */
  async start(): Promise<void> {
    await Promise.all(this.#firstMembers.map((id) => this.startServer(id)));
    this.#isBootstrapped = true;
    await this.startFrontend();
  }

  get frontendAddress(): string {
    return `127.0.0.1:${this.#frontendPort}`;
  }

  address(id: MemberId): string {
    return `127.0.0.1:${this.#frontendPort + 1 + id}`;
  }

  /** The members that the last known leader has reported. */
  get members(): readonly WireMember[] {
    return this.#members;
  }

  hasProcess(id: MemberId): boolean {
    return this.#processes.has(id);
  }

  /** Returns a function that tells whether the server is a member, and has been neither ended nor paused since now. */
  survival(id: MemberId): () => boolean {
    const since = this.#upSince.get(id);
    return () =>
      since !== undefined &&
      since === this.#upSince.get(id) &&
      this.#members.some((member) => member.id === id);
  }

  /** Returns a client that calls server `id` directly. */
  client(id: MemberId): RpcClient<"KeyValueStore"> {
    const known = this.#clients.get(id) ?? new RpcClient("KeyValueStore", this.address(id));
    this.#clients.set(id, known);
    return known;
  }

  /** Asks all servers for their status. Returns the leader of the highest term, and updates `members`. */
  async findLeader(): Promise<ServerStatus | null> {
    const ids = this.ids.filter((id) => this.#processes.has(id) && !this.#paused.has(id));
    const replies = await Promise.all(
      ids.map((id) =>
        this.client(id)
          .call("Status", {}, STATUS_TIMEOUT_MS)
          .catch(() => null),
      ),
    );
    const statuses = replies.filter((status) => status !== null);
    const term = Math.max(0, ...statuses.map((status) => status.term));
    const leader = statuses.find((status) => status.role === "leader" && status.term === term) ?? null;
    if (leader !== null && leader.members.length > 0) this.#members = leader.members;
    return leader;
  }

  /** Starts a server and waits until it responds. A new one gets files first; false if that was not possible. */
  async startServer(id: MemberId): Promise<boolean> {
    if (this.#processes.has(id)) return true;
    const isNew = !this.#hasFiles(id);
    const flags = isNew ? this.#newServerFlags(id) : [];
    const identity = ["--mode", "server", "--id", String(id), "--state-dir", this.#stateDirectory];
    const addresses = ["--listen", this.address(id), "--via", this.network.via(id)];
    const process = this.#spawn(id, `raftserver${id + 1}`, [...identity, ...addresses, ...flags]);
    await waitFor(`server ${id} responds`, async () => {
      return !this.#runs(id, process) || (await this.client(id).call("ping", {}, 500)).success;
    });
    if (this.#runs(id, process)) this.#upSince.set(id, performance.now());
    return this.#runs(id, process);
  }

  async startFrontend(): Promise<void> {
    if (this.#processes.has("frontend")) return;
    const process = this.#spawn("frontend", "raftkv", ["--servers", this.#peers(this.#firstMembers)]);
    const client = new RpcClient("FrontEnd", this.frontendAddress);
    await waitFor("the frontend responds", async () => {
      return !this.#runs("frontend", process) || client.call("Status", {}, 1000);
    });
    client.close();
  }

  /** Ends a server or the frontend, and waits until it has ended. */
  async end(name: ProcessName, signal: "SIGKILL" | "SIGTERM"): Promise<void> {
    const process = this.#processes.get(name);
    if (process === undefined) return;
    this.#processes.delete(name);
    this.#upSince.delete(name);
    process.signal(signal);
    if (name !== "frontend") this.#paused.delete(name);
    process.signal("SIGCONT"); // A paused process would not see SIGTERM.
    let ended = false;
    void process.ended.then(() => (ended = true));
    await waitFor(`${String(name)} ends after ${signal}`, () => ended);
  }

  pause(id: MemberId): void {
    this.#processes.get(id)?.signal("SIGSTOP");
    this.#paused.add(id);
    this.#upSince.delete(id);
  }

  resume(id: MemberId): void {
    this.#processes.get(id)?.signal("SIGCONT");
    if (this.#paused.delete(id)) this.#upSince.set(id, performance.now());
  }

  /** Deletes the files of a server that does not run and is not a member. */
  async erase(id: MemberId): Promise<void> {
    const { stateFile, directory } = serverFiles(this.#stateDirectory, id);
    await rm(stateFile, { force: true });
    await rm(directory, { recursive: true, force: true });
  }

  /** Ends all faults, and starts the members and the frontend that do not run. */
  async heal(): Promise<void> {
    this.network.heal();
    for (const id of this.ids) this.resume(id);
    await Promise.all([this.startFrontend(), ...this.#members.map(({ id }) => this.startServer(id))]);
  }

  /** Stops every process with SIGTERM. Returns processes and ports that are still there afterwards. */
  async shutDown(): Promise<readonly string[]> {
    await this.end("frontend", "SIGTERM");
    await Promise.all(this.ids.map((id) => this.end(id, "SIGTERM")));
    const processes = processesIn(this.directory).map(({ pid, name }) => `process ${pid} (${name})`);
    const ports = [this.#frontendPort, ...this.ids.map((id) => this.#frontendPort + 1 + id)];
    const open = await Promise.all(ports.map(isOpen));
    return [...processes, ...ports.filter((_, at) => open[at]).map((port) => `port ${port}`)];
  }

  /** Kills whatever still runs. */
  async close(removesFiles: boolean): Promise<void> {
    await killAllIn(this.directory);
    for (const client of this.#clients.values()) client.close();
    await this.network.close();
    if (removesFiles) await rm(this.directory, { recursive: true, force: true });
  }

  #spawn(name: ProcessName, title: string, flags: readonly string[]): LoggedProcess {
    const logPath = join(this.directory, `${title}.log`);
    const process = new LoggedProcess([EXECUTABLE, ...flags], {
      name: title,
      directory: this.directory,
      logPath,
    });
    this.#processes.set(name, process);
    void this.#watch(name, title, process);
    return process;
  }

  /** Records a crash: `end` removes a process from the map before it stops it. */
  async #watch(name: ProcessName, title: string, process: LoggedProcess): Promise<void> {
    const { code, output } = await process.ended;
    if (!this.#runs(name, process)) return;
    this.#processes.delete(name);
    // A server that was to join has no files yet, and gives up when it finds no leader.
    if (name !== "frontend" && !this.#hasFiles(name)) return;
    const lines = output.split("\n").slice(-3).join(" | ");
    this.crashes.push(
      `${title} has ended (${code === null ? "by a signal" : `exit code ${code}`}): ${lines}`,
    );
  }

  #runs(name: ProcessName, process: LoggedProcess): boolean {
    return this.#processes.get(name) === process;
  }

  #newServerFlags(id: MemberId): readonly string[] {
    if (!this.#isBootstrapped) {
      return ["--bootstrap", "--peers", this.#peers(this.#firstMembers)];
    }
    const contacts = this.#members.filter((member) => member.id !== id).map(({ address }) => address);
    return ["--join", contacts.join(",")];
  }

  get #stateDirectory(): string {
    return join(this.directory, "raft_state");
  }

  #hasFiles(id: MemberId): boolean {
    return existsSync(serverFiles(this.#stateDirectory, id).stateFile);
  }

  #peers(ids: readonly MemberId[]): string {
    return formatPeers(ids.map((id) => ({ id, address: this.address(id) })));
  }
}

/** Returns whether a process listens on the port. */
function isOpen(port: number): Promise<boolean> {
  return new Promise((resolve) => {
    const socket = connect(port, "127.0.0.1");
    socket.once("connect", () => {
      socket.destroy();
      resolve(true);
    });
    socket.once("error", () => resolve(false));
  });
}

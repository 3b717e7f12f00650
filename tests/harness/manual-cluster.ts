import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { RaftKvError } from "../../src/base/errors.ts";
import { RpcClient } from "../../src/net/rpc-client.ts";
import { decodeText, encodeText } from "../../src/base/text.ts";
import type { ServerStatus, WireConsistency } from "../../src/net/wire/wire.ts";
import { EXECUTABLE, leaderAmong, PATIENT, writeConfig } from "./deployment.ts";
import { hasEnded, LoggedProcess } from "./processes.ts";
import { waitFor } from "./waiting.ts";

const TIMEOUT_MS = 1000;
/** In config.ini. --listen overrides it. */
const UNUSED_PORT = 8001;

/** Where a server runs: a real machine, or something like one. */
export interface Machine {
  /** "host:port". */
  readonly address: string;
  /** A command that runs another command there, like "ip netns exec NAME". */
  readonly prefix: readonly string[];
}

/** Servers as on several machines: each has its own address and files, and is started with flags, without a frontend. */
export class ManualCluster {
  readonly #directory: string;
  readonly #machineOf: (id: number) => Machine;
  readonly #processes = new Map<number, LoggedProcess>();
  readonly #clients = new Map<number, RpcClient<"KeyValueStore">>();

  private constructor(directory: string, machineOf: (id: number) => Machine) {
    this.#directory = directory;
    this.#machineOf = machineOf;
  }

  static async create(machineOf: (id: number) => Machine): Promise<ManualCluster> {
    const directory = await mkdtemp(join(tmpdir(), "raftkv-manual-"));
    await writeConfig(directory, UNUSED_PORT, PATIENT);
    return new ManualCluster(directory, machineOf);
  }

  addressOf(id: number): string {
    return this.#machineOf(id).address;
  }

  /** Returns the value of --peers. */
  peers(ids: readonly number[]): string {
    return ids.map((id) => `${id}=${this.addressOf(id)}`).join(",");
  }

  stateDirectory(id: number): string {
    return join(this.#directory, `state_${id}`);
  }

  /** Starts server `id` with its address, its state directory and these flags. */
  start(id: number, ...flags: readonly string[]): LoggedProcess {
    const { address, prefix } = this.#machineOf(id);
    const identity = ["--mode", "server", "--id", String(id), "--state-dir", this.stateDirectory(id)];
    const command = [...prefix, EXECUTABLE, ...identity, "--insecure", "--listen", address, ...flags];
    const logPath = join(this.#directory, `server_${id}.log`);
    const process = new LoggedProcess(command, { directory: this.#directory, logPath });
    this.#processes.set(id, process);
    return process;
  }

  /** Starts the servers of a new cluster, and waits for a leader. */
  async bootstrap(ids: readonly number[]): Promise<void> {
    for (const id of ids) this.start(id, "--bootstrap", "--peers", this.peers(ids));
    await this.leader(ids);
  }

  async kill(id: number): Promise<void> {
    this.#processes.get(id)?.signal("SIGKILL");
    await this.#processes.get(id)?.ended;
  }

  /** Returns a client of server `id`. */
  server(id: number): RpcClient<"KeyValueStore"> {
    const known = this.#clients.get(id) ?? new RpcClient("KeyValueStore", this.addressOf(id));
    this.#clients.set(id, known);
    return known;
  }

  status(id: number): Promise<ServerStatus> {
    return this.server(id).call("Status", {}, 1000);
  }

  leader(ids: readonly number[]): Promise<ServerStatus> {
    return leaderAmong(ids, (id) => this.status(id));
  }

  /** Writes to whichever of the servers is the leader, and returns its id. */
  async put(ids: readonly number[], key: string, value: string): Promise<number> {
    const request = { key: encodeText(key), value: encodeText(value) };
    const { leader } = await waitFor(`one of servers ${ids.join(", ")} accepts a write`, async () => {
      for (const id of ids) {
        const reply = await this.server(id)
          .call("Put", request, TIMEOUT_MS)
          .catch(() => null);
        if (reply?.success === true) return { leader: id };
      }
      return null;
    });
    return leader;
  }

  /** Waits until the server can serve a linearizable read, and returns the value. */
  async get(id: number, key: string): Promise<string> {
    const { value } = await waitFor(`server ${id} serves a linearizable read`, async () => ({
      value: await this.getOnce(id, key, "LINEARIZABLE"),
    }));
    return value;
  }

  /** Rejects if the server cannot serve the read. */
  async getOnce(id: number, key: string, consistency: WireConsistency): Promise<string> {
    const reply = await this.server(id).call("Get", { arg: encodeText(key), consistency }, TIMEOUT_MS);
    if (reply.code !== "OK") throw new RaftKvError("unavailable", reply.error);
    return decodeText(reply.value) ?? "";
  }

  /** Kills every process and removes the directory. */
  async close(): Promise<void> {
    const processes = [...this.#processes.values()];
    for (const process of processes) process.signal("SIGKILL");
    await waitFor("every process has ended", () => processes.every(({ pid }) => hasEnded(pid)));
    for (const client of this.#clients.values()) client.close();
    await rm(this.#directory, { recursive: true, force: true });
  }
}

import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { RpcClient } from "../../src/net/rpc-client.ts";
import { decodeText, encodeText } from "../../src/base/text.ts";
import type { GenericResponse, ServerStatus, WireReply } from "../../src/net/wire/wire.ts";
import { builtExecutable } from "./built-executable.ts";
import { freePorts } from "./free-ports.ts";
import { hasEnded, killAllIn, LoggedProcess, processesIn, type ProcessEnd } from "./processes.ts";
import { waitFor } from "./waiting.ts";

/** The executable under test: RAFTKV_EXECUTABLE, or else dist/raftkv, built from the present sources. */
export const EXECUTABLE = process.env["RAFTKV_EXECUTABLE"] ?? builtExecutable();

const MAX_SERVERS = 9;
const CALL_TIMEOUT_MS = 30_000;

/**
 * Settings for tests. On a busy machine a server may get no processor time for longer than the default election timeout
 * of 200 ms, and the cluster would have no leader for long enough to serve a call.
 */
export const PATIENT = `
[Raft]
election_timeout_min_ms = 600
election_timeout_max_ms = 1200
`;

/** With these settings servers take snapshots all the time. Followers that were away get one, as the log is short. */
export const FREQUENT_SNAPSHOTS = `
[Snapshot]
entries = 200
bytes = 65536
keep_entries = 20
`;

/** Writes a config.ini in which server i has the port `frontendPort` + 1 + i. */
export async function writeConfig(directory: string, frontendPort: number, settings: string): Promise<void> {
  const config = `
[Global]
base_address = 127.0.0.1
[Servers]
base_port = ${frontendPort + 1}
base_source_port = 7001
max_workers = 10
persistent_state_path = raft_state
active = 0,1,2,3,4
[FrontEnd]
port = ${frontendPort}
${settings}`;
  await Bun.write(join(directory, "config.ini"), config);
}

/** How a command ended. */
export interface FinishedCommand {
  readonly code: number;
  readonly stdout: string;
  readonly stderr: string;
}

/** Returns the flags for `launch` that create one of `servers` new servers. */
export function bootstrapFlags(servers: number): readonly string[] {
  return ["--bootstrap", "--peers", [...Array(servers).keys()].join(",")];
}

/** Waits until one of the servers leads in the highest term that any of them knows. Unreachable servers do not count. */
export function leaderAmong(
  ids: readonly number[],
  statusOf: (id: number) => Promise<ServerStatus>,
): Promise<ServerStatus> {
  return waitFor(`a leader among servers ${ids.join(", ")}`, async () => {
    const replies = await Promise.allSettled(ids.map(statusOf));
    const all = replies.flatMap((reply) => (reply.status === "fulfilled" ? [reply.value] : []));
    const term = Math.max(...all.map((status) => status.term));
    const leaders = all.filter((status) => status.role === "leader" && status.term === term);
    return leaders.length === 1 ? leaders[0] : null;
  });
}

/**
 * RaftKV as users run it: the compiled executable, real processes, and a working directory with a config.ini. `close`
 * ends every process that runs in this directory, and removes it.
 */
export class Deployment {
  readonly directory: string;
  readonly basePort: number;
  readonly frontendAddress: string;
  readonly frontend: RpcClient<"FrontEnd">;
  readonly #servers = new Map<number, RpcClient<"KeyValueStore">>();
  #frontendProcess: LoggedProcess | null = null;

  private constructor(directory: string, frontendPort: number) {
    this.directory = directory;
    this.basePort = frontendPort + 1;
    this.frontendAddress = `127.0.0.1:${frontendPort}`;
    this.frontend = new RpcClient("FrontEnd", this.frontendAddress);
  }

  /** Creates a directory and a config.ini with free ports and these settings. */
  static async create(settings = ""): Promise<Deployment> {
    const directory = await mkdtemp(join(tmpdir(), "raftkv-"));
    const port = await freePorts(MAX_SERVERS + 1);
    await writeConfig(directory, port, settings);
    return new Deployment(directory, port);
  }

  get stateDirectory(): string {
    return join(this.directory, "raft_state");
  }

  // The frontend

  launchFrontend(...flags: readonly string[]): LoggedProcess {
    this.#frontendProcess = new LoggedProcess([EXECUTABLE, ...flags], {
      directory: this.directory,
      logPath: join(this.directory, "frontend.log"),
    });
    return this.#frontendProcess;
  }

  /** Starts the frontend, waits until it responds without TLS, and returns its pid. */
  async startFrontend(...flags: readonly string[]): Promise<number> {
    const { pid } = this.launchFrontend(...flags);
    await waitFor("the frontend responds", () => this.frontend.call("Status", {}, 1000));
    return pid;
  }

  /** Signals the frontend, waits until it has ended, and returns its exit code. */
  async stopFrontend(signal: "SIGTERM" | "SIGINT" | "SIGKILL"): Promise<number | null> {
    this.#frontendProcess?.signal(signal);
    return (await this.#frontendProcess?.ended)?.code ?? null;
  }

  /** Repeats StartRaft if it fails: it gives up after 15 s, which may not be enough on a busy machine. */
  async startRaft(servers: number): Promise<void> {
    await waitFor(`StartRaft creates ${servers} servers`, async () => {
      const { error } = await this.frontend.call("StartRaft", { arg: servers }, CALL_TIMEOUT_MS);
      if (error !== "") throw new Error(error);
      return true;
    });
  }

  startServer(id: number): Promise<WireReply> {
    return this.frontend.call("StartServer", { arg: id }, CALL_TIMEOUT_MS);
  }

  /** Writes through the frontend, and throws if the reply has an error. */
  async put(key: string, value: string, timeoutMs = CALL_TIMEOUT_MS): Promise<void> {
    const request = { key: encodeText(key), value: encodeText(value) };
    const reply = await this.frontend.call("Put", request, timeoutMs);
    if (reply.error !== "") throw new Error(`Put: ${reply.error}`);
  }

  /** Reads through the frontend. Returns null for a missing key, and throws if the reply has an error. */
  async get(key: string, timeoutMs = CALL_TIMEOUT_MS): Promise<string | null> {
    const reply = await this.frontend.call("Get", { key: encodeText(key) }, timeoutMs);
    if (reply.error !== "") throw new Error(`Get: ${reply.error}`);
    return reply.found ? decodeText(reply.value) : null;
  }

  /** Runs a command of `raftkv` against the frontend, and waits until it has ended. */
  async run(...args: readonly string[]): Promise<FinishedCommand> {
    const child = Bun.spawn([EXECUTABLE, ...args, "--address", this.frontendAddress], {
      cwd: this.directory,
      stdin: "ignore",
      stdout: "pipe",
      stderr: "pipe",
    });
    const [stdout, stderr] = await Promise.all([child.stdout.text(), child.stderr.text()]);
    return { code: await child.exited, stdout, stderr };
  }

  // Servers

  /** Starts a server without the frontend. */
  launch(id: number, flags: readonly string[] = [], stateDirectory = this.stateDirectory): LoggedProcess {
    const identity = ["--mode", "server", "--id", String(id), "--state-dir", stateDirectory];
    return new LoggedProcess([EXECUTABLE, ...identity, ...flags], {
      name: `raftserver${id + 1}`,
      directory: this.directory,
      logPath: join(this.directory, `server_${id}.log`),
    });
  }

  /** Like `launch`, and waits. Returns null when the server serves, or how it ended. */
  async launchAndWait(...args: Parameters<Deployment["launch"]>): Promise<ProcessEnd | null> {
    const [id] = args;
    let end: ProcessEnd | null = null;
    void this.launch(...args).ended.then((how) => (end = how));
    await waitFor(`server ${id} serves or ends`, async () => {
      return end !== null || (await this.server(id).call("ping", {}, 1000)).success;
    });
    return end;
  }

  /** Returns a client of server `id`. */
  server(id: number): RpcClient<"KeyValueStore"> {
    const known = this.#servers.get(id) ?? new RpcClient("KeyValueStore", `127.0.0.1:${this.basePort + id}`);
    this.#servers.set(id, known);
    return known;
  }

  putOn(id: number, key: string, value: string): Promise<GenericResponse> {
    return this.server(id).call("Put", { key: encodeText(key), value: encodeText(value) }, CALL_TIMEOUT_MS);
  }

  /** Returns the value that server `id` has applied, or null for a missing key. */
  async getOn(id: number, key: string): Promise<string | null> {
    const reply = await this.server(id).call("Get", { arg: encodeText(key) }, CALL_TIMEOUT_MS);
    return reply.found ? decodeText(reply.value) : null;
  }

  status(id: number): Promise<ServerStatus> {
    return this.server(id).call("Status", {}, 1000);
  }

  /** Waits for a leader among the first `servers` servers. */
  leader(servers: number): Promise<ServerStatus> {
    const ids = Array.from({ length: servers }, (_, id) => id);
    return leaderAmong(ids, (id) => this.status(id));
  }

  /** Waits until server `id` has applied everything that the leader has committed before this call. */
  async hasCaughtUp(id: number, servers: number): Promise<void> {
    const { commitIndex } = await this.leader(servers);
    await waitFor(`server ${id} has applied entry ${commitIndex}`, async () => {
      return (await this.status(id)).lastApplied >= commitIndex;
    });
  }

  /** Returns the pids of the processes that run as server `id`. */
  pids(id: number): readonly number[] {
    return processesIn(this.directory)
      .filter(({ name }) => name === `raftserver${id + 1}`)
      .map(({ pid }) => pid);
  }

  /** Signals server `id`. After SIGKILL and SIGTERM, waits until it has ended. */
  async signal(id: number, signal: "SIGKILL" | "SIGTERM" | "SIGSTOP" | "SIGCONT"): Promise<void> {
    const pids = this.pids(id);
    for (const pid of pids) process.kill(pid, signal);
    if (signal === "SIGKILL" || signal === "SIGTERM") {
      await waitFor(`server ${id} has ended`, () => pids.every(hasEnded));
    }
  }

  /** Kills the servers at the same time, and waits until they have ended. */
  async kill(ids: readonly number[]): Promise<void> {
    const pids = ids.flatMap((id) => this.pids(id));
    for (const pid of pids) process.kill(pid, "SIGKILL");
    await waitFor(`servers ${ids.join(", ")} have ended`, () => pids.every(hasEnded));
  }

  /** Calls `beforeRemoval` when every process has ended and the directory still exists. */
  async close(beforeRemoval: () => void = () => {}): Promise<void> {
    await this.stopFrontend("SIGKILL");
    await killAllIn(this.directory);
    this.frontend.close();
    for (const server of this.#servers.values()) server.close();
    beforeRemoval();
    await rm(this.directory, { recursive: true, force: true });
  }
}

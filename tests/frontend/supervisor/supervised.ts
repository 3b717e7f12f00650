import { mkdtemp, readdir, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { NO_CREDENTIALS_AUTHENTICATOR } from "../../../src/auth/identity.ts";
import type { Cluster } from "../../../src/routing/calls/cluster.ts";
import { deadlineIn, type Deadline } from "../../../src/base/deadline.ts";
import { parseConfig, type Config } from "../../../src/base/config/config.ts";
import { CurrentCluster } from "../../../src/routing/calls/current-cluster.ts";
import { frontEndService } from "../../../src/api/native/frontend-service.ts";
import { MembershipProxy } from "../../../src/routing/calls/membership.ts";
import { createLogger } from "../../../src/base/observability/logger.ts";
import type { FileSystem } from "../../../src/engine/storage/fs/file-system.ts";
import { OsFileSystem } from "../../../src/engine/storage/fs/os-file-system.ts";
import { ProcessTable } from "../../../src/frontend/supervisor/process-table.ts";
import { Supervisor, type SupervisorTimings } from "../../../src/frontend/supervisor/supervisor.ts";
import { anonymousCall } from "../../api/call-context.ts";
import { freePorts } from "../../harness/free-ports.ts";
import type { FakePlan } from "./fake-server.ts";
import { journalService } from "../../../src/api/journal/journal-service.ts";

/** Starts a fake server. */
export const FAKE_COMMAND = [process.execPath, join(import.meta.dir, "fake-server.ts")] as const;

/** Long enough to start processes on a busy machine. */
const PATIENT_MS = 40_000;

export function patiently(): Deadline {
  return deadlineIn(PATIENT_MS);
}

/** A state directory for fake servers, and the parts of a frontend that a supervisor works with. */
export class Supervised implements AsyncDisposable {
  readonly root: string;
  readonly stateDirectory: string;
  readonly basePort: number;
  readonly processes: ProcessTable;
  /** What the supervisors have reported, in order. */
  readonly states: (Cluster | "changing" | null)[] = [];
  readonly membership: MembershipProxy;
  readonly #config: Config;
  readonly #current: CurrentCluster;
  #supervisor: Supervisor | null = null;

  private constructor(root: string, basePort: number) {
    this.root = root;
    this.stateDirectory = join(root, "raft_state");
    this.basePort = basePort;
    this.processes = new ProcessTable(this.stateDirectory);
    this.#config = parseConfig(
      `[Global]
base_address = 127.0.0.1
[Servers]
base_port = ${basePort}
base_source_port = 7001
max_workers = 10
persistent_state_path = ${this.stateDirectory}
active = 0,1,2
`,
      "config.ini",
    );
    this.#current = new CurrentCluster(NO_CREDENTIALS_AUTHENTICATOR, {
      onMembersChanged: (cluster) => this.#supervisor?.recordMembers(cluster),
    });
    this.membership = new MembershipProxy(this.#current);
  }

  static async create(): Promise<Supervised> {
    const root = await mkdtemp(join(tmpdir(), "raftkv-supervised-"));
    const supervised = new Supervised(root, await freePorts(4));
    supervised.plan({});
    return supervised;
  }

  /** Sets how servers behave that are started from now on. */
  plan(plan: Omit<FakePlan, "basePort">): void {
    process.env["FAKE_SERVER"] = JSON.stringify({ ...plan, basePort: this.basePort });
  }

  /** The cluster that calls are routed to. */
  get cluster(): Cluster | null {
    return this.#current.connection?.cluster ?? null;
  }

  /** Returns the supervisor of the next frontend. The previous frontend has died, so that its lock is free. */
  async supervisor(
    timings: Partial<SupervisorTimings> = {},
    fs: FileSystem = new OsFileSystem(),
  ): Promise<Supervisor> {
    await this.#supervisor?.releaseLock();
    this.#current.set(null);
    this.#supervisor = new Supervisor({
      authenticator: NO_CREDENTIALS_AUTHENTICATOR,
      config: this.#config,
      fs,
      raftkvCommand: FAKE_COMMAND,
      logger: createLogger("test"),
      onClusterChanged: (cluster) => {
        this.states.push(cluster);
        this.#current.set(cluster);
      },
      timings: { startRaftRpcTimeoutMs: PATIENT_MS, ...timings },
    });
    return this.#supervisor;
  }

  /** Calls StartServer of the frontend. Returns its error; "" after success. */
  async startServer(id: number): Promise<string> {
    if (this.#supervisor === null) throw new Error("there is no supervisor");
    const current = this.#current;
    const service = frontEndService({
      handleTimelineRpc: journalService(current, null).Timeline,
      handleCompareMembersRpc: async () => ({}),
      currentCluster: current,
      membership: this.membership,
      serverManager: this.#supervisor,
      version: "test",
      authorizeServerControl: async () => {},
      rightsFromLocallySavedUsers: () => Promise.reject(new Error("unexpected call")),
    });
    return (await service.StartServer({ arg: id }, anonymousCall(PATIENT_MS))).error ?? "";
  }

  /** Lets held servers serve. */
  async letGo(): Promise<void> {
    await writeFile(join(this.stateDirectory, "go"), "");
  }

  /** Returns the pids of all running servers, by id. */
  async pids(): Promise<ReadonlyMap<number, readonly number[]>> {
    const byId = Map.groupBy(await this.processes.listRunningServers(), ({ id }) => id);
    return new Map(Array.from(byId, ([id, found]) => [id, found.map(({ pid }) => pid)]));
  }

  async ids(): Promise<readonly number[]> {
    return [...(await this.pids()).keys()];
  }

  /** Returns the pid of server `id`, which must have exactly one process. */
  async pid(id: number): Promise<number> {
    const [pid, ...more] = (await this.pids()).get(id) ?? [];
    if (pid === undefined || more.length > 0) throw new Error(`server ${id} has not exactly one process`);
    return pid;
  }

  /** Kills server `id` and waits until its process is gone. */
  async kill(id: number): Promise<void> {
    await this.processes.terminate({ id, pid: await this.pid(id) }, 0);
  }

  async files(): Promise<readonly string[]> {
    return (await readdir(this.stateDirectory)).toSorted();
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  /** Ends all servers and removes the directory. Calls `beforeRemoval` when nothing uses the directory any more. */
  async close(beforeRemoval: () => void = () => {}): Promise<void> {
    this.#current.set(null);
    await this.processes.terminateAll(0);
    await this.#supervisor?.releaseLock();
    beforeRemoval();
    await rm(this.root, { recursive: true, force: true });
  }
}

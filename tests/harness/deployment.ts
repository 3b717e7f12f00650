/**
 * The launcher of clusters: it starts real processes, waits for them, calls them, and ends them. A `Deployment` owns
 * the directory, ports, command lines and logs of a cluster, and disposing it ends every process. Proxies, volumes and
 * faults are built on it.
 *
 *   await using cluster = await Deployment.create({ style: "etcd", program: earlierRelease("9f757db6") });
 *   await cluster.bootstrap([0, 1, 2]);
 *   await cluster.stop([1]);
 *   await cluster.start(1, { program: EXECUTABLE, flags: ["--snapshot-count=500"] });
 *   await cluster.call(1, "kv/put", { key: btoa("a") });
 *
 * - `program`: `EXECUTABLE` (this build), `earlierRelease(COMMIT)`, `realEtcd()` or any path; each start can name
 *   another
 * - `style`: etcd's flags, or native flags; on loopback, `startFrontend` and `startRaft` let a frontend start native
 *   members
 * - `tls`: certificates for all ports, and for the clients root, alice and guest
 * - `namespaces`: a network namespace and a host name for so many members; needs root, `ip`, `tc` and `unshare`
 *
 * With namespaces, peer URLs have host names. Each namespace has its own `hosts` and `resolv.conf`, and no route beyond
 * the test's network. The test's own process calls IP addresses, so start commands with `run` or `spawn`, which put
 * them into a namespace, too.
 *
 * `network.serveNames()` replaces the hosts files with a `NameServer`, which can be silent, slow or stale, or answer
 * NXDOMAIN. Unit tests start one on a loopback port. `network.move` gives machines other IP addresses, and a `Firewall`
 * forgets, resets or blocks their connections.
 *
 * `one-launcher.test.ts` fails if another file spawns a member's command line, and lists the exceptions. The tests of
 * the TypeScript client also use `raftkv/testing`, which is part of the product.
 */
import { rm } from "node:fs/promises";
import { join } from "node:path";
import { requireDefined } from "../../src/base/assert.ts";
import { decodeWtf8, encodeWtf8 } from "../../src/base/text.ts";
import { ANONYMOUS_PLAINTEXT_DIALER, type Dialer } from "../../src/net/dialer.ts";
import { RpcClient } from "../../src/net/rpc-client.ts";
import type { GenericResponse, ServerStatus, WireReply } from "../../src/net/wire/wire.ts";
import { certificateIn, dialerWith } from "./issued-certificates.ts";
import { allocate, CLIENT_MACHINE, Layout, type DeploymentOptions, type LaunchOptions } from "./layout.ts";
import { hasEnded, killAllIn, LoggedProcess, processesIn, sendSignal, type ProcessEnd } from "./processes.ts";
import { EXECUTABLE } from "./programs.ts";
import { waitFor } from "./waiting.ts";
import type { GatewayAnswer } from "./gateway.ts";

const CALL_TIMEOUT_MS = 30_000;
const PROBE_TIMEOUT_MS = 1000;

/** How a command ended. */
export interface FinishedCommand {
  readonly code: number;
  readonly stdout: string;
  readonly stderr: string;
}

export class Deployment extends Layout implements AsyncDisposable {
  /** Whether the directory outlives `close`. */
  keepsFiles = false;
  /** The latest process of each member and of each name. */
  readonly #processes = new Map<number | string, LoggedProcess>();
  readonly #servers = new Map<number, RpcClient<"KeyValueStore">>();
  readonly #cleanup = new AsyncDisposableStack();
  #frontend: RpcClient<"FrontEnd"> | null = null;

  /** Prepares a directory, ports and a network, and starts nothing. */
  static async create(options: DeploymentOptions = {}): Promise<Deployment> {
    const deployment = new Deployment(await allocate(options));
    if (options.namespaces) deployment.defer(() => deployment.network.close());
    if (options.style !== "etcd") await deployment.writeConfig(options.settings ?? "");
    if (options.tls) await deployment.writeCertificates();
    return deployment;
  }

  // Members

  /** Starts a member, and does not wait. */
  launch(n: number, options: LaunchOptions = {}): LoggedProcess {
    return this.spawn(n, this.memberCommand(n, options), n);
  }

  /**
   * Resolves to null when the member is ready, or to how it ended. With etcd's flags, it is ready when it serves clients, which needs a
   * majority. With native flags, it is ready when it responds.
   */
  async tryStart(n: number, options?: LaunchOptions): Promise<ProcessEnd | null> {
    const member = this.launch(n, options);
    return member.readyOrEnded(`m${n}`, async () => {
      if (this.options.style === "etcd") return member.output().includes("ready to serve client requests");
      return (await this.server(n).call("ping", {}, PROBE_TIMEOUT_MS)).success;
    });
  }

  /** Like `tryStart`, but rejects if the member ends. */
  async start(n: number, options?: LaunchOptions): Promise<LoggedProcess> {
    const end = await this.tryStart(n, options);
    if (end !== null) throw new Error(`m${n} has ended: ${end.output.slice(-1000)}`);
    return this.process(n);
  }

  /** Starts all members of a new cluster. */
  bootstrap(peers: readonly number[], options?: LaunchOptions): Promise<LoggedProcess[]> {
    return Promise.all(peers.map((n) => this.start(n, { ...options, peers })));
  }

  /** Returns the pids of the processes that run as member `n`, also if a frontend has started them. */
  pids(n: number): readonly number[] {
    const named = processesIn(this.directory).filter(({ name }) => name === `raftserver${n + 1}`);
    const launched = this.isRunning(n) ? [this.process(n)] : [];
    return [...new Set([...named, ...launched].map(({ pid }) => pid))];
  }

  pause(n: number): void {
    sendSignal(this.pids(n), "SIGSTOP");
  }

  resume(n: number): void {
    sendSignal(this.pids(n), "SIGCONT");
  }

  /** Signals the members at the same time, and waits until they have ended. */
  async stop(ids: readonly number[], signal: NodeJS.Signals = "SIGTERM"): Promise<void> {
    const pids = ids.flatMap((n) => this.pids(n));
    sendSignal(pids, signal);
    sendSignal(pids, "SIGCONT"); // A paused process would not see SIGTERM.
    await waitFor(`members ${ids.join(", ")} end on ${signal}`, () => pids.every(hasEnded));
  }

  kill(ids: readonly number[]): Promise<void> {
    return this.stop(ids, "SIGKILL");
  }

  // The frontend

  launchFrontend(...flags: readonly string[]): LoggedProcess {
    return this.spawn("frontend", this.frontendCommand(flags));
  }

  /** Starts the frontend, waits until it responds, and returns its pid. */
  async startFrontend(...flags: readonly string[]): Promise<number> {
    const frontend = this.launchFrontend(...flags);
    const end = await frontend.readyOrEnded("the frontend", () =>
      this.frontend.call("Status", {}, PROBE_TIMEOUT_MS),
    );
    if (end !== null) throw new Error(`the frontend has ended: ${end.output.slice(-1000)}`);
    return frontend.pid;
  }

  /** Signals the frontend, waits until it has ended, and returns its exit code. */
  async stopFrontend(signal: NodeJS.Signals): Promise<number | null> {
    return (await this.#processes.get("frontend")?.stop(signal))?.code ?? null;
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

  // Any process

  /** Starts a process, such as an agent, that ends with the deployment at the latest. */
  spawn(name: number | string, command: readonly string[], machine: number = CLIENT_MACHINE): LoggedProcess {
    const started = new LoggedProcess(this.onMachine(machine, command), {
      directory: this.directory,
      logPath: this.logPath(name),
    });
    this.#processes.set(name, started);
    return started;
  }

  /** Returns the latest process of a member or of a name. It does not know the members that a frontend has started. */
  process(name: number | string): LoggedProcess {
    return requireDefined(this.#processes.get(name), `process ${name} was started`);
  }

  isRunning(name: number | string): boolean {
    return this.#processes.get(name)?.isRunning ?? false;
  }

  /** Runs a command of this build until it ends. Without --address, it calls the frontend. */
  async run(...args: readonly string[]): Promise<FinishedCommand> {
    const address = args.includes("--address") ? [] : ["--address", this.frontendAddress];
    const command = this.onMachine(CLIENT_MACHINE, [EXECUTABLE, ...args, ...address]);
    const child = Bun.spawn(command, { cwd: this.directory, stderr: "pipe" });
    const [stdout, stderr] = await Promise.all([child.stdout.text(), child.stderr.text()]);
    return { code: await child.exited, stdout, stderr };
  }

  /** Lets `close` call `cleanUp` when every process has ended and the directory still exists. */
  defer(cleanUp: () => void | Promise<void>): void {
    this.#cleanup.defer(cleanUp);
  }

  /** Kills every process that runs in the directory, and removes the network and the directory. */
  async close(): Promise<void> {
    await Promise.all(Array.from(this.#processes.values(), (each) => each.stop("SIGKILL")));
    await killAllIn(this.directory);
    for (const client of [this.#frontend, ...this.#servers.values()]) client?.close();
    await this.#cleanup.disposeAsync();
    if (!this.keepsFiles) await rm(this.directory, { recursive: true, force: true });
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  // Calls. With `tls`, they have the certificate of root. Only `call` works with etcd itself.

  /** Calls etcd's JSON API, with a path such as "kv/put". Rejects with the body of an error, or as `fetch`. */
  async call(
    n: number,
    path: string,
    body: object = {},
    timeoutMs: number = CALL_TIMEOUT_MS,
  ): Promise<GatewayAnswer> {
    const response = await this.post(n, path, body, AbortSignal.timeout(timeoutMs));
    const text = await response.text();
    if (!response.ok) throw new Error(text.trim());
    return JSON.parse(text);
  }

  /** Like `call`, for a stream of answers. */
  post(n: number, path: string, body: object, signal: AbortSignal): Promise<Response> {
    return fetch(`${this.clientUrl(n)}/v3/${path}`, {
      method: "POST",
      body: JSON.stringify(body),
      signal,
      ...(this.options.tls && { tls: certificateIn(join(this.directory, "root")) }),
    });
  }

  get frontend(): RpcClient<"FrontEnd"> {
    this.#frontend ??= new RpcClient("FrontEnd", this.frontendAddress, this.#dialer());
    return this.#frontend;
  }

  /** Resolves to what `etcdctl snapshot save` would write. */
  async snapshotForEtcd(n: number): Promise<Buffer> {
    const response = await this.post(n, "maintenance/snapshot", {}, AbortSignal.timeout(60_000));
    const lines = (await response.text()).trim().split("\n");
    return Buffer.concat(lines.map((line) => Buffer.from(JSON.parse(line).result.blob, "base64")));
  }

  /** Returns a client of the peer port of a member. */
  server(n: number): RpcClient<"KeyValueStore"> {
    const known = this.#servers.get(n) ?? new RpcClient("KeyValueStore", this.address(n), this.#dialer());
    this.#servers.set(n, known);
    return known;
  }

  /** Writes through the frontend, and throws if the reply has an error. */
  async put(key: string, value: string, timeoutMs = CALL_TIMEOUT_MS): Promise<void> {
    const request = { key: encodeWtf8(key), value: encodeWtf8(value) };
    const reply = await this.frontend.call("Put", request, timeoutMs);
    if (reply.error !== "") throw new Error(`Put: ${reply.error}`);
  }

  /** Reads through the frontend. Returns null for a missing key, and throws if the reply has an error. */
  async get(key: string, timeoutMs = CALL_TIMEOUT_MS): Promise<string | null> {
    const reply = await this.frontend.call("Get", { key: encodeWtf8(key) }, timeoutMs);
    if (reply.error !== "") throw new Error(`Get: ${reply.error}`);
    return reply.found ? decodeWtf8(reply.value) : null;
  }

  putOn(id: number, key: string, value: string): Promise<GenericResponse> {
    return this.server(id).call("Put", { key: encodeWtf8(key), value: encodeWtf8(value) }, CALL_TIMEOUT_MS);
  }

  /** Returns the value that server `id` has applied, or null for a missing key. */
  async getOn(id: number, key: string): Promise<string | null> {
    const reply = await this.server(id).call("Get", { arg: encodeWtf8(key) }, CALL_TIMEOUT_MS);
    return reply.found ? decodeWtf8(reply.value) : null;
  }

  status(n: number, timeoutMs: number = PROBE_TIMEOUT_MS): Promise<ServerStatus> {
    return this.server(n).call("Status", {}, timeoutMs);
  }

  /** Repeats the call until the member has taken a checkpoint. */
  async checkpoint(n: number): Promise<void> {
    await waitFor(`m${n} takes a checkpoint`, async () => {
      return (await this.server(n).call("TakeSnapshot", { anyServer: true }, CALL_TIMEOUT_MS)).error === "";
    });
  }

  /** Resolves to the member that leads in the highest term that any of them knows. Unreachable members do not count. */
  async findLeader(ids: readonly number[], timeoutMs?: number): Promise<ServerStatus | null> {
    const replies = await Promise.allSettled(ids.map((n) => this.status(n, timeoutMs)));
    const all = replies.flatMap((reply) => (reply.status === "fulfilled" ? [reply.value] : []));
    const term = Math.max(...all.map((status) => status.term));
    const [leader = null, ...rivals] = all.filter(
      (status) => status.role === "leader" && status.term === term,
    );
    return rivals.length === 0 ? leader : null;
  }

  /** Waits for a leader among these members, or among the first so many. */
  leader(among: number | readonly number[]): Promise<ServerStatus> {
    const ids = typeof among === "number" ? [...Array(among).keys()] : among;
    return waitFor(`a leader among members ${ids.join(", ")}`, () => this.findLeader(ids));
  }

  /** Waits until server `id` has applied everything that the leader has committed before this call. */
  async hasCaughtUp(id: number, servers: number): Promise<void> {
    const { commitIndex } = await this.leader(servers);
    await waitFor(`server ${id} has applied entry ${commitIndex}`, async () => {
      return (await this.status(id)).lastApplied >= commitIndex;
    });
  }

  #dialer(): Dialer {
    return this.options.tls ? dialerWith(join(this.directory, "root")) : ANONYMOUS_PLAINTEXT_DIALER;
  }
}

/** Members with etcd's flags on volumes, and what an operator can do to them. */
import { appendFileSync, readdirSync, readFileSync, statSync } from "node:fs";
import { copyFile, link, mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { $ } from "bun";
import { defined } from "../../src/base/assert.ts";
import { RaftKvError } from "../../src/base/errors.ts";
import { PLAIN_DIALER } from "../../src/net/dialer.ts";
import { askStatus } from "../../src/net/probe.ts";
import { RpcClient } from "../../src/net/rpc-client.ts";
import type { ServerStatus } from "../../src/net/wire/wire.ts";
import { EXECUTABLE } from "./deployment.ts";
import { failCalls, type DiskError } from "./failing-disk.ts";
import { freePorts } from "./free-ports.ts";
import { hasEnded, LoggedProcess } from "./processes.ts";
import { Volumes } from "./volumes.ts";
import { waitFor } from "./waiting.ts";

/** A further machine, which is not a member. */
export const SPARE = 5;
export const ALL_KEYS = { key: "AA==", range_end: "AA==" };
const MACHINES = SPARE + 1;
const CALL_MS = 10_000;
/** As in `make test`: members live for seconds, and would spend much of that time in the JIT compiler. */
const LATE_JIT = ["BUN_JSC_thresholdForJITAfterWarmUp=3000", "BUN_JSC_thresholdForOptimizeAfterWarmUp=10000"];

export const FILES = {
  values: /^server_\d+\/segment-\d+\.values$/,
  keys: /^server_\d+\/segment-\d+\.keys$/,
  log: /^server_\d+\/log-\d+\.bin$/,
  checkpoint: /^server_\d+\/snapshot-[\d-]+\.jsonl$/,
  state: /^server_\d+\.json$/,
  users: /^users_\d+\.jsonl$/,
  marks: /^server_\d+\/(?:commit-hint|synced-end|state-copy\.json)$/,
} as const;

export type FileKind = keyof typeof FILES;

export interface KeyValue {
  readonly key: string;
  readonly value?: string;
}

/** The fields that the tests read, in etcd's JSON. */
export interface Answer {
  readonly header: { readonly revision: string };
  readonly kvs?: readonly KeyValue[];
  readonly prev_kv?: KeyValue;
  readonly hash?: number;
  readonly members?: readonly { readonly peerURLs: readonly string[] }[];
}

export class OperatedCluster implements AsyncDisposable {
  readonly directory: string;
  readonly volumes: Volumes;
  readonly members: readonly number[];
  readonly #basePort: number;
  readonly #processes = new Map<number, LoggedProcess>();
  /** The order in which the members were added; null: they were bootstrapped together. */
  #order: readonly number[] | null = null;
  /** Whether the logs outlive the cluster. */
  keepsFiles = false;

  private constructor(directory: string, volumes: Volumes, basePort: number, size: number) {
    this.directory = directory;
    this.volumes = volumes;
    this.#basePort = basePort;
    this.members = Array.from({ length: size }, (_, n) => n);
  }

  /** Mounts an empty volume for each machine, and starts nothing. */
  static async create(size: number): Promise<OperatedCluster> {
    const directory = await mkdtemp(join(tmpdir(), "raftkv-operated-"));
    // The user of the members may have no access to the checkout.
    await link(EXECUTABLE, `${directory}/raftkv`).catch(() => copyFile(EXECUTABLE, `${directory}/raftkv`));
    const volumes = await Volumes.create(directory);
    const cluster = new OperatedCluster(directory, volumes, await freePorts(2 * MACHINES), size);
    for (const n of [...cluster.members, SPARE])
      await volumes.mount(cluster.dataDirectory(n), await volumes.add());
    return cluster;
  }

  async bootstrap(...flags: readonly string[]): Promise<void> {
    this.#order = null;
    for (const n of this.members) this.launch(n, ...flags);
    await this.untilServing();
  }

  /** Adds all other members to the running `first`. As with kubeadm, each lists only itself and the members before it. */
  async grow(first: number): Promise<void> {
    this.#order = [first, ...this.others(first)];
    for (const n of this.others(first)) {
      await waitFor(`m${n} is added`, async () => {
        await this.call(first, "cluster/member/add", { peerURLs: [this.peerUrl(n)] });
        return true;
      });
      this.launch(n);
      await this.untilServing([n]);
    }
  }

  async bootstrapOneByOne(): Promise<void> {
    this.#order = [0];
    this.launch(0);
    await this.grow(0);
    await this.untilServing();
  }

  listsOnlyItself(n: number): boolean {
    return this.#order?.[0] === n;
  }

  others(...some: readonly number[]): readonly number[] {
    return this.members.filter((n) => !some.includes(n));
  }

  clientUrl(n: number): string {
    return `http://127.0.0.1:${this.#basePort + n}`;
  }

  peerUrl(n: number): string {
    return this.clientUrl(MACHINES + n);
  }

  /** Returns the flags for the peer URL of machine `n`. */
  peerFlags(n: number): readonly string[] {
    return [`--listen-peer-urls=${this.peerUrl(n)}`, `--initial-advertise-peer-urls=${this.peerUrl(n)}`];
  }

  /** Returns the path as the member sees it. */
  dataDirectory(n: number): string {
    return join(this.directory, `m${n}.etcd`);
  }

  volume(n: number): string {
    return this.volumes.on(this.dataDirectory(n));
  }

  /** Returns the path of a member's file as this process sees it. */
  path(n: number, name: string = ""): string {
    return join(this.volumes.path(this.volume(n)), name);
  }

  /** Returns the names of a member's files that are not empty, the oldest first. */
  files(n: number, kind: FileKind): readonly string[] {
    return readdirSync(this.path(n), { recursive: true, encoding: "utf8" })
      .filter(
        (name) =>
          FILES[kind].test(name) && (statSync(this.path(n, name), { throwIfNoEntry: false })?.size ?? 0) > 0,
      )
      .toSorted();
  }

  /** Gives a stopped member another volume, by default an empty one. Resolves to the volume that it had. */
  async exchange(n: number, volume?: string): Promise<string> {
    const former = await this.volumes.unmount(this.dataDirectory(n));
    await this.volumes.mount(this.dataDirectory(n), volume ?? (await this.volumes.add()));
    this.note(n, `has ${this.volume(n)} instead of ${former}`);
    return former;
  }

  /** `flags` replace the usual ones. */
  launch(n: number, ...flags: readonly string[]): void {
    this.#launch(n, [], flags);
  }

  /** Starts a member whose disk fails from its first system call on. Resolves as `failCalls`. */
  async launchFailing(n: number, error: DiskError): Promise<() => Promise<number>> {
    this.#launch(n, ["sh", "-c", 'kill -STOP $$; exec "$@"', "sh"], []);
    const member = this.process(n);
    await waitFor(`m${n} waits for strace`, () =>
      readFileSync(`/proc/${member.pid}/stat`, "utf8").includes(") T "),
    );
    const end = await failCalls(member.pid, error);
    member.signal("SIGCONT");
    return end;
  }

  #launch(n: number, wrapper: readonly string[], flags: readonly string[]): void {
    if (this.isRunning(n)) throw new Error(`m${n} is already running`);
    const rank = this.#order?.indexOf(n) ?? -1;
    const listed = rank < 0 ? this.members : (this.#order ?? []).slice(0, rank + 1);
    const command = [
      ...this.volumes.asMember,
      ...wrapper,
      "env",
      ...LATE_JIT,
      `${this.directory}/raftkv`,
      "etcd",
      `--name=m${n}`,
      `--data-dir=${this.dataDirectory(n)}`,
      `--listen-client-urls=${this.clientUrl(n)}`,
      `--advertise-client-urls=${this.clientUrl(n)}`,
      ...this.peerFlags(n),
      `--initial-cluster=${listed.map((each) => `m${each}=${this.peerUrl(each)}`).join(",")}`,
      `--initial-cluster-state=${rank > 0 ? "existing" : "new"}`,
      "--election-timeout=1000",
      "--snapshot-count=300",
      ...flags,
    ];
    this.note(n, `is started ${flags.join(" ")}`);
    this.#processes.set(
      n,
      new LoggedProcess(command, { directory: this.directory, logPath: `${this.directory}/m${n}.log` }),
    );
  }

  /** Records a step in operator.log, beside the logs of the members. */
  note(n: number | null, text: string): void {
    appendFileSync(
      `${this.directory}/operator.log`,
      `${new Date().toISOString()} ${n === null ? "" : `m${n} `}${text}\n`,
    );
  }

  process(n: number): LoggedProcess {
    return defined(this.#processes.get(n), `m${n} was started`);
  }

  isRunning(n: number): boolean {
    return this.#processes.has(n) && !hasEnded(this.process(n).pid);
  }

  async stop(members: readonly number[], signal: "SIGTERM" | "SIGKILL" = "SIGTERM"): Promise<void> {
    for (const n of members.filter((each) => this.isRunning(each))) {
      this.note(n, `gets ${signal}`);
      this.process(n).signal(signal);
    }
    await waitFor(
      `members ${members.join()} end on ${signal}`,
      () => !members.some((n) => this.isRunning(n)),
    );
  }

  /** Calls etcd's JSON API. Rejects with the body of an error, or as `fetch`. */
  async call(n: number, path: string, body: object, timeoutMs: number = CALL_MS): Promise<Answer> {
    const request = { method: "POST", body: JSON.stringify(body), signal: AbortSignal.timeout(timeoutMs) };
    const response = await fetch(`${this.clientUrl(n)}/v3/${path}`, request);
    const text = await response.text();
    if (!response.ok) throw new Error(text.trim());
    return JSON.parse(text);
  }

  /** Repeats a transaction with these puts until it is acknowledged. */
  async putAll(n: number, pairs: readonly Required<KeyValue>[]): Promise<void> {
    const success = pairs.map(({ key, value }) => ({ request_put: { key: btoa(key), value: btoa(value) } }));
    await waitFor(`m${n} acknowledges puts`, () => this.call(n, "kv/txn", { success }));
  }

  /** Resolves to null if the member does not respond. */
  async status(n: number): Promise<ServerStatus | null> {
    const status = await askStatus(PLAIN_DIALER, new URL(this.peerUrl(n)).host, 1000);
    return status instanceof RaftKvError ? null : status;
  }

  async checkpoint(n: number): Promise<void> {
    const client = new RpcClient("KeyValueStore", new URL(this.peerUrl(n)).host, PLAIN_DIALER);
    await this.untilServing([n]);
    await waitFor(
      `m${n} takes a checkpoint`,
      async () => (await client.call("TakeSnapshot", { anyServer: true }, CALL_MS)).error === "",
    ).finally(() => client.close());
  }

  /** Waits until each member has exited or listens. */
  async untilStarted(members: readonly number[]): Promise<void> {
    for (const n of members) {
      await waitFor(
        `m${n} exits or listens`,
        async () =>
          !this.isRunning(n) ||
          fetch(`${this.clientUrl(n)}/version`, { signal: AbortSignal.timeout(1000) }).catch(() =>
            this.status(n),
          ),
      );
    }
  }

  /** Waits until each member votes, and serves linearizable reads. */
  async untilServing(members: readonly number[] = this.members): Promise<void> {
    for (const n of members) {
      await waitFor(`m${n} serves and votes`, async () => !this.isRunning(n) || this.serves(n));
      if (!this.isRunning(n)) throw new Error(`m${n} has exited: ${this.process(n).output().slice(-1000)}`);
    }
  }

  /** Rejects as `call`. */
  async serves(n: number): Promise<boolean> {
    await this.call(n, "kv/range", { key: ALL_KEYS.key }, 2000);
    const status = await this.status(n);
    return status?.abstains === false && status.members.some(({ id, voter }) => id === status.id && voter);
  }

  /** Runs a command of raftkv as the user of the members. Rejects with its output if it fails. */
  async run(...args: readonly string[]): Promise<void> {
    const command = [...this.volumes.asMember, `${this.directory}/raftkv`, ...args];
    const { exitCode, stdout } = await $`${command} 2>&1`.cwd(this.directory).nothrow().quiet();
    if (exitCode !== 0) throw new Error(stdout.toString());
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.stop([...this.#processes.keys()], "SIGKILL");
    for (const n of this.keepsFiles ? this.members : [])
      await $`tar -czf ${this.directory}/m${n}.tar.gz -C ${this.path(n)} .`.nothrow().quiet();
    await this.volumes[Symbol.asyncDispose]();
    await rm(join(this.directory, this.keepsFiles ? "raftkv" : ""), { recursive: true });
  }
}

/**
 * Where the processes of a deployment listen and keep their files, and the command lines that say so.
 *
 *   config.ini                       with native flags
 *   m0.log, frontend.log             the output of all starts
 *   m0.etcd/                         the data of a member with etcd's flags
 *   raft_state/ or state_0/          the data with native flags, on one machine or on several
 *   server/ root/ alice/ guest/      certificates, with `tls`
 */
import { chmodSync, existsSync, mkdirSync, symlinkSync } from "node:fs";
import { mkdtemp, realpath } from "node:fs/promises";
import { tmpdir } from "node:os";
import { dirname, join, resolve } from "node:path";
import { requireDefined } from "../../src/base/assert.ts";
import { createCa } from "../../src/cli/shared/certificates.ts";
import { freePorts } from "./free-ports.ts";
import { SERVER_HOSTS, writeCertificate } from "./issued-certificates.ts";
import { NetworkNamespaces } from "./network-namespaces.ts";
import { EXECUTABLE } from "./programs.ts";

const MAX_MEMBERS = 9;

/** With namespaces, the frontend and commands run on this machine. Member n runs on machine n. */
export const CLIENT_MACHINE = 99;

export interface DeploymentOptions {
  /** The command line of the members. Default: "native", which is `--mode server` with a config.ini. */
  readonly style?: "native" | "etcd";
  /** The executable. Default: this build. */
  readonly program?: string | undefined;
  /** Added to config.ini. */
  readonly settings?: string;
  /** Issues certificates, and makes every port require one. */
  readonly tls?: boolean;
  /** For a test that gives the members its own certificates. */
  readonly scheme?: "https";
  /** Gives this many members a network namespace and a host name each. Default: all are on loopback. */
  readonly namespaces?: number;
  /** Gives member n the loopback address 127.0.0.(n + 1). */
  readonly ownAddresses?: boolean;
  /** For recorded files that contain addresses. Choose one below those of free-ports.ts. Default: free ports. */
  readonly firstPort?: number;
}

/** Applies to one start of a member. */
export interface LaunchOptions {
  /** The initial cluster. Default: with etcd's flags only this member; with native flags it does not bootstrap. */
  readonly peers?: readonly number[];
  /** Follow the usual flags, and override them. */
  readonly flags?: readonly string[];
  /** Leaves out the usual flags. */
  readonly isBare?: boolean;
  readonly program?: string;
  readonly dataDirectory?: string;
  /** A command that executes the rest of its arguments, such as `env NAME=VALUE`. */
  readonly prefix?: readonly string[];
}

/** What a deployment has taken from the machine. */
export interface Allocation {
  readonly options: DeploymentOptions;
  readonly directory: string;
  readonly firstPort: number;
  readonly network: NetworkNamespaces | null;
}

export async function allocate(options: DeploymentOptions): Promise<Allocation> {
  const { namespaces = 0 } = options;
  const firstPort = options.firstPort ?? (await freePorts(1 + 2 * MAX_MEMBERS));
  const machines = [...Array(namespaces).keys(), CLIENT_MACHINE];
  const network = namespaces === 0 ? null : await NetworkNamespaces.create(machines);
  const directory = await realpath(await mkdtemp(join(tmpdir(), "raftkv-")));
  return { options, directory, firstPort, network };
}

export class Layout {
  readonly options: DeploymentOptions;
  /** The working directory of all processes, without symbolic links. */
  readonly directory: string;
  readonly frontendPort: number;
  /** The peer port of member 0. */
  readonly basePort: number;
  readonly #network: NetworkNamespaces | null;

  protected constructor({ options, directory, firstPort, network }: Allocation) {
    this.options = options;
    this.directory = directory;
    this.frontendPort = firstPort;
    this.basePort = firstPort + 1;
    this.#network = network;
  }

  // Addresses

  get network(): NetworkNamespaces {
    return requireDefined(this.#network ?? undefined, "the deployment has namespaces");
  }

  get frontendAddress(): string {
    return `${this.#frontendIp}:${this.frontendPort}`;
  }

  /** Returns "IP:port" of the peer port. With native flags, it is the only port. */
  address(n: number): string {
    return `${this.#ip(n)}:${this.#port(n)}`;
  }

  clientAddress(n: number): string {
    return `${this.#ip(n)}:${this.#port(n) + (this.options.style === "etcd" ? MAX_MEMBERS : 0)}`;
  }

  clientUrl(n: number): string {
    return `${this.#scheme}://${this.clientAddress(n)}`;
  }

  /** With namespaces, it has a host name, which the test's own process must not look up. */
  peerUrl(n: number): string {
    return `${this.#scheme}://${this.#host(n)}:${this.#port(n)}`;
  }

  /** Returns the value of --initial-cluster, or of --peers. */
  peers(ids: readonly number[]): string {
    if (this.options.style === "etcd") return ids.map((n) => `m${n}=${this.peerUrl(n)}`).join();
    return ids.map((n) => `${n}=${this.#host(n)}:${this.#port(n)}`).join();
  }

  // Files

  /** Shared by the frontend and the members on its machine. */
  get stateDirectory(): string {
    return join(this.directory, "raft_state");
  }

  dataDirectory(n: number): string {
    if (this.options.style === "etcd") return join(this.directory, `m${n}.etcd`);
    return this.#hasMachines ? join(this.directory, `state_${n}`) : this.stateDirectory;
  }

  logPath(name: number | string): string {
    return join(this.directory, `${typeof name === "number" ? "m" : ""}${name}.log`);
  }

  /** Returns a link to `program` with the name etcd, under which RaftKV takes etcd's flags. */
  etcdLink(program: string = this.#program): string {
    const link = join(this.directory, `bin-${Bun.hash.crc32(program)}`, "etcd");
    mkdirSync(dirname(link), { recursive: true });
    // The member may run as another user, and a command that ran in this process may have narrowed the umask.
    chmodSync(dirname(link), 0o755);
    if (!existsSync(link)) symlinkSync(resolve(program), link);
    return link;
  }

  /** Applies to the processes that start afterwards. */
  async writeConfig(settings: string): Promise<void> {
    const config = `
[Global]
base_address = ${this.#frontendIp}
[Servers]
base_port = ${this.basePort}
base_source_port = 7001
max_workers = 10
persistent_state_path = raft_state
active = 0,1,2,3,4
[FrontEnd]
port = ${this.frontendPort}
${settings}`;
    await Bun.write(join(this.directory, "config.ini"), config);
  }

  protected async writeCertificates(): Promise<void> {
    const ca = await createCa();
    const ofMembers = [...Array(MAX_MEMBERS).keys()].flatMap((n) => [this.#ip(n), this.#host(n)]);
    const hosts = [...new Set([...SERVER_HOSTS, this.#frontendIp, ...ofMembers])];
    await writeCertificate(join(this.directory, "server"), ca, { commonName: "server", hosts });
    for (const name of ["root", "alice", "guest"])
      await writeCertificate(join(this.directory, name), ca, { commonName: name, hosts: [] });
  }

  // Command lines

  /** Returns etcd's flags for the peer port of member `n`. */
  peerFlags(n: number): readonly string[] {
    return [
      `--listen-peer-urls=${this.#scheme}://${this.address(n)}`,
      `--initial-advertise-peer-urls=${this.peerUrl(n)}`,
    ];
  }

  protected memberCommand(n: number, launch: LaunchOptions): readonly string[] {
    const { program = this.#program, prefix = [], flags = [], isBare = false } = launch;
    if (this.options.style !== "etcd")
      return [...prefix, program, ...overridden(isBare ? [] : this.#nativeFlags(n, launch), flags)];
    if (isBare) return [...prefix, this.etcdLink(program), ...flags];
    // etcd would refuse the flag, but ignores the variable.
    const consent = this.#isExposed ? ["env", "ETCD_INSECURE=true"] : [];
    return [...prefix, ...consent, this.etcdLink(program), ...this.#etcdFlags(n, launch), ...flags];
  }

  protected frontendCommand(flags: readonly string[]): readonly string[] {
    return [this.#program, ...overridden(this.#nativeSecurity, flags)];
  }

  protected onMachine(machine: number, command: readonly string[]): string[] {
    return [...(this.#network?.prefixOf(machine) ?? []), ...command];
  }

  #nativeFlags(
    n: number,
    { peers, dataDirectory = this.dataDirectory(n) }: LaunchOptions,
  ): readonly string[] {
    const identity = ["--mode", "server", "--id", String(n), "--state-dir", dataDirectory];
    return [
      ...identity,
      ...this.#nativeSecurity,
      ...(this.#hasMachines ? ["--listen", this.address(n)] : []),
      ...(peers === undefined ? [] : ["--bootstrap", "--peers", this.peers(peers)]),
    ];
  }

  #etcdFlags(n: number, { peers = [n], dataDirectory }: LaunchOptions): readonly string[] {
    const tls = ["", "peer-"].flatMap((side) => [
      `--${side}cert-file=server/tls.crt`,
      `--${side}key-file=server/tls.key`,
      `--${side}trusted-ca-file=server/ca.crt`,
      `--${side}client-cert-auth`,
    ]);
    return [
      "--name",
      `m${n}`,
      ...(dataDirectory === undefined ? [] : [`--data-dir=${dataDirectory}`]),
      `--listen-client-urls=${this.clientUrl(n)}`,
      `--advertise-client-urls=${this.clientUrl(n)}`,
      ...this.peerFlags(n),
      `--initial-cluster=${this.peers(peers)}`,
      "--election-timeout=1000",
      ...(this.options.tls ? tls : []),
    ];
  }

  get #nativeSecurity(): readonly string[] {
    if (this.options.tls) return ["--tls", "server"];
    return this.#isExposed ? ["--insecure"] : [];
  }

  /** Whether ports without TLS are beyond loopback, which RaftKV refuses by default. */
  get #isExposed(): boolean {
    return this.#network !== null && this.#scheme === "http";
  }

  get #hasMachines(): boolean {
    return this.#network !== null || this.options.ownAddresses === true;
  }

  get #program(): string {
    return this.options.program ?? EXECUTABLE;
  }

  get #scheme(): string {
    return this.options.scheme ?? (this.options.tls ? "https" : "http");
  }

  get #frontendIp(): string {
    return this.#network?.addressOf(CLIENT_MACHINE) ?? "127.0.0.1";
  }

  #ip(n: number): string {
    return this.#network?.addressOf(n) ?? `127.0.0.${this.#hasMachines ? n + 1 : 1}`;
  }

  #host(n: number): string {
    return this.#network?.nameOf(n) ?? this.#ip(n);
  }

  #port(n: number): number {
    return this.basePort + (this.#hasMachines ? 0 : n);
  }
}

/** Returns the native flags `usual` without those that `flags` has too, followed by `flags`. */
function overridden(usual: readonly string[], flags: readonly string[]): readonly string[] {
  const names = new Set(flags.map((flag) => flag.replace(/=.*/s, "")));
  const isKept = (at: number): boolean =>
    !names.has(usual.findLast((each, before) => before <= at && each.startsWith("--")) ?? "");
  return [...usual.filter((_, at) => isKept(at)), ...flags];
}

import { mkdtemp, rm, symlink } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { EXECUTABLE } from "./deployment.ts";
import { freePorts } from "./free-ports.ts";
import { LoggedProcess } from "./processes.ts";
import { waitFor } from "./waiting.ts";

const MAX_MEMBERS = 5;

/** Starts members m0, m1, … through a link named etcd. Disposing ends them, and removes their files. */
export class EtcdMembers implements AsyncDisposable {
  readonly directory: string;
  readonly #basePort: number;
  readonly #scheme: string;
  readonly #processes: LoggedProcess[] = [];

  private constructor(directory: string, basePort: number, scheme: string) {
    this.directory = directory;
    this.#basePort = basePort;
    this.#scheme = scheme;
  }

  /** `program` is RaftKV, or etcd itself. */
  static async create(scheme: "http" | "https" = "http", program = EXECUTABLE): Promise<EtcdMembers> {
    const directory = await mkdtemp(join(tmpdir(), "etcd-"));
    await symlink(program, join(directory, "etcd"));
    return new EtcdMembers(directory, await freePorts(2 * MAX_MEMBERS), scheme);
  }

  clientAddress(n: number): string {
    return `127.0.0.1:${this.#basePort + n}`;
  }

  clientUrl(n: number): string {
    return `${this.#scheme}://${this.clientAddress(n)}`;
  }

  peerUrl(n: number): string {
    return this.clientUrl(MAX_MEMBERS + n);
  }

  /** Starts member `n` of these members. `flags` replace the usual ones. */
  launch(n: number, cluster: readonly number[], ...flags: readonly string[]): LoggedProcess {
    const { directory } = this;
    const command = [
      join(directory, "etcd"),
      "--name",
      `m${n}`,
      `--listen-client-urls=${this.clientUrl(n)}`,
      `--advertise-client-urls=${this.clientUrl(n)}`,
      `--listen-peer-urls=${this.peerUrl(n)}`,
      `--initial-advertise-peer-urls=${this.peerUrl(n)}`,
      `--initial-cluster=${cluster.map((each) => `m${each}=${this.peerUrl(each)}`).join(",")}`,
      "--election-timeout=1000",
      ...flags,
    ];
    const member = new LoggedProcess(command, { directory, logPath: join(directory, `m${n}.log`) });
    this.#processes.push(member);
    return member;
  }

  /** Like `launch`, and waits for the ready line. */
  async start(n: number, cluster: readonly number[], ...flags: readonly string[]): Promise<LoggedProcess> {
    const member = this.launch(n, cluster, ...flags);
    await waitFor(`m${n} is ready`, () => {
      if (member.output().includes("ready to serve client requests")) return true;
      throw new Error(member.output().slice(-1000));
    });
    return member;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    for (const member of this.#processes) member.signal("SIGKILL");
    await Promise.all(this.#processes.map(({ ended }) => ended));
    await rm(this.directory, { recursive: true });
  }
}

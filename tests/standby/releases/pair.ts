/** One etcd and its standby. Their ports are fixed, because a recorded standby remembers the addresses of its source. */
import { Deployment } from "../../harness/deployment.ts";
import type { LaunchOptions } from "../../harness/layout.ts";
import type { LoggedProcess } from "../../harness/processes.ts";
import { realEtcd } from "../../harness/programs.ts";
import { waitFor } from "../../harness/waiting.ts";

/**
 * loading     the agent has died in its first load, after one staged part
 * following   proven equal
 * held        the source has come back empty, and was written to
 * fenced      a takeover was killed, and the source has got the user "late" since
 * sealed      a takeover was killed after it had copied everything
 * open        it has taken over
 */
export type Stage = "loading" | "following" | "held" | "fenced" | "sealed" | "open";

export class Pair implements AsyncDisposable {
  readonly source: Deployment;
  readonly standby: Deployment;
  readonly #program: string;
  #commands = 0;

  private constructor(source: Deployment, standby: Deployment, program: string) {
    this.source = source;
    this.standby = standby;
    this.#program = program;
  }

  /** `program` runs the standby and the commands. */
  static async create(program: string): Promise<Pair> {
    const source = await Deployment.create({ style: "etcd", program: await realEtcd(), firstPort: 11_400 });
    return new Pair(source, await Deployment.create({ style: "etcd", program, firstPort: 11_500 }), program);
  }

  async start(standbyOptions?: LaunchOptions): Promise<void> {
    await Promise.all([this.source.start(0), this.standby.start(0, standbyOptions)]);
  }

  follow(
    verb: string,
    flags: readonly string[] = [],
    address: string = this.standby.clientAddress(0),
  ): LoggedProcess {
    const source = verb === "status" ? [] : [this.source.clientUrl(0)];
    const command = [this.#program, "follow", verb, ...source, ...flags, "--address", address];
    return this.standby.spawn(`command-${this.#commands++}`, command);
  }

  async untilProven(): Promise<void> {
    await waitFor("the standby is proven equal", async () => (await this.follow("status").ended).code === 0);
  }

  /** Resolves when a new takeover waits for the source to stop. */
  async seal(): Promise<LoggedProcess> {
    const takeover = this.follow("takeover", ["--yes"]);
    await untilSaid(takeover, "Stop every member");
    return takeover;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await Promise.all([this.source.close(), this.standby.close()]);
  }
}

export async function untilSaid(command: LoggedProcess, text: string): Promise<void> {
  const end = await command.readyOrEnded("the command", () => command.output().includes(text));
  if (end !== null) throw new Error(`the command has ended: ${end.output}`);
}

export function put(cluster: Deployment, key: string, value: string, lease: number = 0): Promise<unknown> {
  return cluster.call(0, "kv/put", { key: btoa(key), value: btoa(value), lease });
}

/**
 * Runs the manual's commands in a shell. They run in network namespaces, so the default ports are free, and no address leads off the
 * test's network. The members a, b and c have a machine each, and the manual's 10.0.0.1 to 10.0.0.3 become their addresses.
 */
import { mkdir, symlink } from "node:fs/promises";
import { join, resolve } from "node:path";
import { Deployment } from "../../harness/deployment.ts";
import type { LoggedProcess } from "../../harness/processes.ts";
import { waitFor } from "../../harness/waiting.ts";
import { ROOT } from "./pages.ts";

export const MEMBERS: readonly string[] = ["a", "b", "c"];

export class Terminal implements AsyncDisposable {
  readonly deployment: Deployment;
  readonly #startingMembers: LoggedProcess[] = [];

  private constructor(deployment: Deployment) {
    this.deployment = deployment;
  }

  /** Puts `programs` into bin/, which is first on the PATH. */
  static async open(programs: Readonly<Record<string, string>>): Promise<Terminal> {
    // This style writes no config.ini, so a frontend has its default settings.
    const deployment = await Deployment.create({ style: "etcd", namespaces: MEMBERS.length });
    const bin = join(deployment.directory, "bin");
    await mkdir(bin);
    for (const [name, path] of Object.entries(programs)) await symlink(resolve(path), join(bin, name));
    return new Terminal(deployment);
  }

  /** Enters a command as a reader would: a server stays in the background, and a check is repeated until it passes. */
  async enter(command: string): Promise<string> {
    const [, member] = /^raftkv etcd --name (\w) /.exec(command) ?? [];
    if (member !== undefined) {
      const n = MEMBERS.indexOf(member);
      this.#startingMembers.push(this.start(n, command.replace("…", usualFlags(n))));
      return "";
    }
    if (command.startsWith("raftkv --start ")) {
      this.start("frontend", command);
      await this.repeat("raftkv list --json");
      return "";
    }
    await this.#waitForMembers();
    return command.startsWith("raftkv check") ? this.repeat(command) : this.run(command);
  }

  /** Resolves to stdout and stderr. Rejects unless the exit code is 0. */
  async run(command: string): Promise<string> {
    const { code, output } = await this.deployment.spawn("command", this.#shell(command)).ended;
    if (code !== 0) throw new Error(`"${command}" has exited with ${code}:\n${output}`);
    return output;
  }

  /** Runs a command until it succeeds. */
  repeat(command: string): Promise<string> {
    return waitFor(command, () => this.run(command));
  }

  /** Starts a command in the background. If `name` is a number, it runs on that member's machine. */
  start(name: number | string, command: string): LoggedProcess {
    const machine = typeof name === "number" ? name : undefined;
    return this.deployment.spawn(name, this.#shell(`exec ${command}`), machine);
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.deployment.close();
  }

  async #waitForMembers(): Promise<void> {
    for (const member of this.#startingMembers.splice(0)) {
      const isReady = (): boolean => member.output().includes("ready to serve client requests");
      const end = await member.readyOrEnded("a member", isReady);
      if (end !== null) throw new Error(`a member has ended: ${end.output}`);
    }
  }

  #shell(command: string): readonly string[] {
    const { directory, network } = this.deployment;
    const local = command.replaceAll(/10\.0\.0\.(\d)/g, (_, n: string) => network.addressOf(Number(n) - 1));
    const path = [join(directory, "bin"), join(ROOT, ".venv/bin"), process.env["PATH"]].join(":");
    const environment = [`PATH=${path}`, `HOME=${directory}`];
    return ["env", "-i", ...environment, "bash", "-o", "pipefail", "-c", local];
  }
}

/** Returns what "…" stands for in the command of member `n`. */
function usualFlags(n: number): string {
  const host = `http://10.0.0.${n + 1}`;
  const peers = MEMBERS.map((name, index) => `${name}=http://10.0.0.${index + 1}:2380`);
  return [
    `--listen-client-urls ${host}:2379 --advertise-client-urls ${host}:2379`,
    `--listen-peer-urls ${host}:2380 --initial-advertise-peer-urls ${host}:2380`,
    `--initial-cluster ${peers.join()} --insecure`,
  ].join(" ");
}

/**
 * Runs the manual's commands in a shell. They run in network namespaces, so the default ports are free, and no address leads off the
 * test's network. The manual's 10.0.0.1 to 10.0.0.4 become the addresses of four machines, each with a directory of its own.
 * A command runs on the reader's machine, unless its comment is "on 10.0.0.N" or "on each machine".
 * The members a, b and c of `raftkv etcd` run on the first three machines, but share the reader's directory.
 */
import { expect } from "bun:test";
import { mkdir, symlink, writeFile } from "node:fs/promises";
import { join, resolve } from "node:path";
import { requireDefined } from "../../../src/base/assert.ts";
import { Deployment } from "../../harness/deployment.ts";
import type { LoggedProcess } from "../../harness/processes.ts";
import { waitFor } from "../../harness/waiting.ts";
import { commandsIn, readPage, ROOT, sectionOf } from "./pages.ts";

export const MEMBERS: readonly string[] = ["a", "b", "c"];

const MACHINE_COUNT = 4;

/** All that a machine has at first. With the default times, a busy test machine causes elections, which fail single commands. */
const PATIENT_CONFIG = "[Raft]\nelection_timeout_min_ms = 1000\nelection_timeout_max_ms = 2000\n";

/** Stands in for `scp -r PATH HOST:`. */
const SCP = `#!/bin/sh
exec cp "$1" "$2" "$HOME/\${3%:}/"`;

/** After these lines of a member's log, the reader can enter the next command. */
const ETCD_HAS_STARTED = /ready to serve client requests/;
const SERVER_HAS_STARTED = /leaderKnown|becameLeader|waits to be added/;

export class Terminal implements AsyncDisposable {
  readonly deployment: Deployment;
  readonly #startingMembers: { readonly member: LoggedProcess; readonly awaited: RegExp }[] = [];
  /** What "…" stands for with `--mode server`: the flags of the last command that has listed the members. */
  #usualFlags = "";

  private constructor(deployment: Deployment) {
    this.deployment = deployment;
  }

  /** Puts `programs` into bin/, which is first on the PATH. */
  static async open(programs: Readonly<Record<string, string>>): Promise<Terminal> {
    // This style writes no config.ini, so a frontend has its default settings.
    const deployment = await Deployment.create({ style: "etcd", namespaces: MACHINE_COUNT });
    const bin = join(deployment.directory, "bin");
    await mkdir(bin);
    for (const [name, path] of Object.entries(programs)) await symlink(resolve(path), join(bin, name));
    await writeFile(join(bin, "scp"), SCP, { mode: 0o755 });
    for (let n = 0; n < MACHINE_COUNT; n++)
      await Bun.write(
        join(deployment.directory, deployment.network.addressOf(n), "config.ini"),
        PATIENT_CONFIG,
      );
    return new Terminal(deployment);
  }

  /**
   * Enters all commands under a heading of a page in docs/, after `adapt` has changed the text. Output that the page shows must match,
   * except for its numbers.
   */
  async follow(page: string, heading: string, adapt = (text: string): string => text): Promise<void> {
    const examples = commandsIn(adapt(sectionOf(readPage(`docs/${page}`), heading)));
    expect(examples).not.toBeEmpty();
    for (const { command, comment, output } of examples)
      expect(withoutNumbers(await this.enter(command, comment))).toContain(withoutNumbers(output));
  }

  /** Enters a command as a reader would: a server or an agent stays in the background, and a check is repeated until it passes. */
  async enter(command: string, comment: string = ""): Promise<string> {
    const [, name] = /^raftkv etcd --name (\w) /.exec(command) ?? [];
    if (name !== undefined) {
      const n = MEMBERS.indexOf(name);
      const member = this.start(n, command.replace("…", usualEtcdFlags(n)));
      this.#startingMembers.push({ member, awaited: ETCD_HAS_STARTED });
      return "";
    }
    const machines = this.#machinesNamedBy(comment);
    if (command.startsWith("raftkv --mode server ")) {
      await this.#startMember(requireDefined(machines[0], `"${command}" names its machine`), command);
      return "";
    }
    if (command.startsWith("raftkv --start ")) {
      this.start("frontend", command);
      await this.repeat("raftkv list --json");
      return "";
    }
    await this.#waitForMembers();
    if (command.startsWith("raftkv backup run ")) {
      this.start("agent", command);
      return "";
    }
    if (/^(export )?\w+=/.test(command)) return this.run(`set -a; ${command} && export -p > "$BASH_ENV"`);
    if (/^raftkv (check|backup)\b/.test(command)) return this.repeat(command);
    if (command.startsWith("raftkv member add ")) return this.#addMember(command);
    if (machines.length === 0) return this.run(command);
    const outputs: string[] = [];
    for (const machine of machines) outputs.push(await this.runOn(machine, command));
    return outputs.join("\n");
  }

  /** Resolves to stdout and stderr. Rejects unless the exit code is 0. */
  run(command: string): Promise<string> {
    return outputOf(command, this.deployment.spawn("command", this.#shell(command)));
  }

  /** Like `run`, in the directory of machine `n`, and without the reader's variables. */
  runOn(n: number, command: string): Promise<string> {
    return outputOf(command, this.deployment.spawn("command", this.#shell(command, n), n));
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

  /** Replaces the manual's addresses with those of the machines. */
  withAddresses(text: string): string {
    const { network } = this.deployment;
    return text.replaceAll(/10\.0\.0\.(\d)/g, (_, n: string) => network.addressOf(Number(n) - 1));
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.deployment.close();
  }

  #machinesNamedBy(comment: string): readonly number[] {
    if (!comment.startsWith("on ")) return [];
    const hosts = comment === "on each machine" ? this.#usualFlags : comment;
    return Array.from(hosts.matchAll(/10\.0\.0\.(\d)/g), ([, n]) => Number(n) - 1);
  }

  /** Follows the advice that the command gives if the leader changes before the promotion. */
  async #addMember(command: string): Promise<string> {
    try {
      return await this.run(command);
    } catch (error) {
      const promotion = /raftkv member promote \d+/.exec(String(error))?.[0];
      if (promotion === undefined) throw error;
      return this.repeat(promotion);
    }
  }

  /** Restarts the member if it is running. */
  async #startMember(machine: number, command: string): Promise<void> {
    this.#usualFlags = /--id \d+ (.*--peers \S+)/.exec(command)?.[1] ?? this.#usualFlags;
    // A member can join only a cluster that serves.
    if (command.includes("--join")) await this.#waitForMembers();
    if (this.deployment.isRunning(machine)) await this.deployment.process(machine).stop("SIGTERM");
    const shell = this.#shell(`exec ${command.replace("…", this.#usualFlags)}`, machine);
    const member = this.deployment.spawn(machine, shell, machine);
    this.#startingMembers.push({ member, awaited: SERVER_HAS_STARTED });
  }

  async #waitForMembers(): Promise<void> {
    for (const { member, awaited } of this.#startingMembers.splice(0)) {
      const isReady = (): boolean => awaited.test(member.output());
      const end = await member.readyOrEnded("a member", isReady);
      if (end !== null) throw new Error(`a member has ended: ${end.output}`);
    }
  }

  #shell(command: string, machine?: number): readonly string[] {
    const { directory, network } = this.deployment;
    const path = [join(directory, "bin"), join(ROOT, ".venv/bin"), process.env["PATH"]].join(":");
    const place =
      machine === undefined
        ? ["-i", `BASH_ENV=${join(directory, "variables")}`]
        : ["-i", `--chdir=${join(directory, network.addressOf(machine))}`];
    const environment = [`PATH=${path}`, `HOME=${directory}`];
    return ["env", ...place, ...environment, "bash", "-o", "pipefail", "-c", this.withAddresses(command)];
  }
}

async function outputOf(command: string, started: LoggedProcess): Promise<string> {
  const { code, output } = await started.ended;
  if (code !== 0) throw new Error(`"${command}" has exited with ${code}:\n${output}`);
  return output;
}

function withoutNumbers(text: string): string {
  return text.replaceAll(/\d+/g, "N");
}

/** Returns what "…" stands for in the command of member `n` of `raftkv etcd`. */
function usualEtcdFlags(n: number): string {
  const host = `http://10.0.0.${n + 1}`;
  const peers = MEMBERS.map((name, index) => `${name}=http://10.0.0.${index + 1}:2380`);
  return [
    `--listen-client-urls ${host}:2379 --advertise-client-urls ${host}:2379`,
    `--listen-peer-urls ${host}:2380 --initial-advertise-peer-urls ${host}:2380`,
    `--initial-cluster ${peers.join()} --insecure`,
  ].join(" ");
}

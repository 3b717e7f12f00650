/** Finds processes in /proc, and starts processes whose output goes to a file. */
import { closeSync, existsSync, openSync, readdirSync, readFileSync, readlinkSync, statSync } from "node:fs";
import { waitFor } from "./waiting.ts";

/**
 * Returns whether nothing is left of the process, so that its ports, locks and mounts are free. A process that ends
 * loses its command line before its files, and its first thread can be a zombie while others still hold them.
 */
export function hasEnded(pid: number): boolean {
  try {
    const stat = readFileSync(`/proc/${pid}/stat`, "utf8");
    const state = stat.charAt(stat.lastIndexOf(")") + 2);
    return (state === "Z" || state === "X") && readdirSync(`/proc/${pid}/task`).length <= 1;
  } catch {
    return true;
  }
}

/** Returns the processes whose working directory this is. */
export function processesIn(directory: string): readonly { readonly pid: number; readonly name: string }[] {
  return readdirSync("/proc").flatMap((entry) => {
    const pid = Number(entry);
    if (!Number.isInteger(pid)) return [];
    try {
      if (readlinkSync(`/proc/${pid}/cwd`) !== directory || hasEnded(pid)) return [];
      const [name = ""] = readFileSync(`/proc/${pid}/cmdline`, "utf8").split("\0");
      return [{ pid, name }];
    } catch {
      return []; // The process has just ended, or belongs to another user.
    }
  });
}

/** Skips a process that has ended meanwhile. */
export function sendSignal(pids: readonly number[], signal: NodeJS.Signals): void {
  for (const pid of pids) {
    try {
      process.kill(pid, signal);
    } catch (error) {
      if (!hasEnded(pid)) throw error;
    }
  }
}

/** Kills every process whose working directory this is, and waits until nothing is left of them. */
export async function killAllIn(directory: string): Promise<void> {
  // A frontend may be starting another server while we look.
  for (let left = processesIn(directory); left.length > 0; left = processesIn(directory)) {
    sendSignal(
      left.map(({ pid }) => pid),
      "SIGKILL",
    );
    await waitFor("killed processes have ended", () => left.every(({ pid }) => hasEnded(pid)));
  }
}

/** How a process ended. */
export interface ProcessEnd {
  /** null if it was ended by a signal. */
  readonly code: number | null;
  /** Everything it wrote to stdout and stderr. */
  readonly output: string;
}

export interface LoggedProcessOptions {
  /** Its working directory. */
  readonly directory: string;
  /** Output is appended to this file. */
  readonly logPath: string;
}

export class LoggedProcess {
  readonly pid: number;
  readonly ended: Promise<ProcessEnd>;
  readonly #child: Bun.Subprocess;
  readonly #logPath: string;
  readonly #logStart: number;

  constructor(command: readonly string[], { directory, logPath }: LoggedProcessOptions) {
    const log = openSync(logPath, "a");
    this.#logPath = logPath;
    this.#logStart = statSync(logPath).size;
    this.#child = Bun.spawn([...command], {
      cwd: directory,
      env: process.env,
      stdin: "ignore",
      stdout: log,
      stderr: log,
    });
    closeSync(log);
    this.pid = this.#child.pid;
    this.ended = this.#child.exited.then(() => ({
      code: this.#child.signalCode === null ? this.#child.exitCode : null,
      output: this.output(),
    }));
  }

  /** Returns what this process has written so far, or nothing if its log file was removed. */
  output(): string {
    if (!existsSync(this.#logPath)) return "";
    return readFileSync(this.#logPath).subarray(this.#logStart).toString().trimEnd();
  }

  get isRunning(): boolean {
    return Bun.peek.status(this.ended) === "pending" && !hasEnded(this.pid);
  }

  /** Resolves to null when `isReady` holds, as in `waitFor`, or to how the process has ended before. */
  async readyOrEnded(name: string, isReady: () => unknown): Promise<ProcessEnd | null> {
    await waitFor(`${name} is ready`, () => !this.isRunning || isReady()).catch((error: unknown) => {
      throw new Error(`${String(error)}\n${this.output().slice(-1000)}`);
    });
    return this.isRunning ? null : this.ended;
  }

  signal(signal: NodeJS.Signals): void {
    this.#child.kill(signal);
  }

  /** Signals the process, and waits until it has ended. */
  async stop(signal: NodeJS.Signals): Promise<ProcessEnd> {
    this.signal(signal);
    await waitFor(`the process of ${this.#logPath} ends on ${signal}`, () => !this.isRunning);
    return this.ended;
  }
}

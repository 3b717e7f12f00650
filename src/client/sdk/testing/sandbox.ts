/** Owns a temporary directory, ports and child processes. All are cleaned up when this process ends, even if it is killed. */
import { spawn, type ChildProcess } from "node:child_process";
import { randomUUID } from "node:crypto";
import { closeSync, mkdirSync, openSync, readFileSync } from "node:fs";
import type { Socket } from "node:net";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { reservePort, type ReservedPort } from "./ports.ts";

/**
 * A script that kills the child processes and removes the directory when its stdin closes. That happens even if this
 * process is killed. Each input line lists the running process groups, as SIGNAL:ID. The removal is retried, because a
 * dying child can still create a file.
 */
const WATCHDOG_SCRIPT = `
trap '' INT TERM HUP
groups=
while read -r line; do groups=$line; done
for group in $groups; do kill -s "\${group%:*}" -- "-\${group#*:}"; done
[ -z "$groups" ] || sleep 0.2
rm -rf "$1" || { sleep 1; rm -rf "$1"; }`;

/**
 * A shell script that runs a program as its child. When a test times out, `bun test` sends SIGTERM to all children of
 * the test process, also to those of `beforeAll`. This script takes that signal in place of the program.
 *
 * It first waits for a line on stdin, so that WATCHDOG_SCRIPT learns the pid before the program starts. On SIGUSR1 it
 * kills the program. It exits only after the program, whose ports and files are then free.
 */
const SUPERVISOR_SCRIPT = `
trap : TERM
trap 'kill -s KILL "\${!:-$$}"' USR1
read -r line || exit
"$@" &
while wait "$!"; status=$?; kill -0 "$!" 2>/dev/null; do :; done
exit "$status"`;

/** Environment variables that children do not inherit, because they would change a member's configuration. */
const UNINHERITED_ENV_PATTERN = /^(?:ETCD_.*|NOTIFY_SOCKET|BUN_BE_BUN|BUN_OPTIONS)$/;
const LOG_TAIL_LINES = 20;

/** A shell script in a process group of its own. It does not keep this process alive. */
export class SandboxProcess {
  readonly childProcess: ChildProcess;
  /** The exit code, signal or spawn error of the process, as text; null while it runs. */
  exitReason: string | null = null;
  readonly #exitPromise: Promise<void>;

  constructor(script: string, args: readonly string[], output: number | "ignore") {
    const variables = Object.entries(process.env).filter(([name]) => !UNINHERITED_ENV_PATTERN.test(name));
    this.childProcess = spawn("/bin/sh", ["-c", script, "raftkv-testing", ...args], {
      detached: true,
      env: Object.fromEntries(variables),
      stdio: ["pipe", output, output],
    });
    this.#exitPromise = new Promise((done) => {
      const finish = (end: string): void => {
        this.exitReason = end;
        done();
      };
      this.childProcess.on("error", (error) => finish(error.message));
      this.childProcess.on("exit", (code, signal) => finish(signal ?? `exit code ${code}`));
    });
    // Ignore write errors. They occur only if the process has exited, which `exitReason` reports.
    this.childProcess.stdin?.on("error", () => {});
    (this.childProcess.stdin as Partial<Socket> | null)?.unref?.();
    this.childProcess.unref();
  }

  /** Sends a signal to the program of SUPERVISOR_SCRIPT. */
  signal(name: NodeJS.Signals): void {
    const { pid } = this.childProcess;
    if (this.exitReason !== null || pid === undefined) return;
    if (name !== "SIGKILL") return sendSignal(-pid, name);
    sendSignal(pid, "SIGUSR1");
    // The script is paused together with its program.
    sendSignal(pid, "SIGCONT");
  }

  waitForExit(): Promise<void> {
    this.childProcess.ref();
    return this.#exitPromise;
  }
}

/** Ignores a process or group that has ended. For one that has not been reaped yet, macOS reports EPERM. */
function sendSignal(pid: number, name: NodeJS.Signals): void {
  try {
    process.kill(pid, name);
  } catch (error) {
    if (!["ESRCH", "EPERM"].includes((error as NodeJS.ErrnoException).code ?? "")) throw error;
  }
}

export class Sandbox {
  readonly directory: string = resolve(tmpdir(), `raftkv-testing-${randomUUID()}`);
  readonly #watchdog = new SandboxProcess(WATCHDOG_SCRIPT, [this.directory], "ignore");
  /** The running children, each with the signal that stops it. */
  readonly #stopSignalByChild = new Map<SandboxProcess, "KILL" | "TERM">();
  readonly #ports: ReservedPort[] = [];

  async reservePort(): Promise<number> {
    const reserved = await reservePort();
    this.#ports.push(reserved);
    return reserved.port;
  }

  /** Starts a program. Its output overwrites the file `name`.log. */
  spawn(name: string, command: readonly string[], signal: "KILL" | "TERM"): SandboxProcess {
    mkdirSync(this.directory, { recursive: true, mode: 0o700 });
    const log = openSync(join(this.directory, `${name}.log`), "w");
    try {
      const child = new SandboxProcess(SUPERVISOR_SCRIPT, command, log);
      const { pid } = child.childProcess;
      if (pid === undefined) return child;
      this.#stopSignalByChild.set(child, signal);
      this.#sendPidsToWatchdog(() => child.childProcess.stdin?.end("\n"));
      // The watchdog must forget a process that has exited, because the system reuses its pid.
      child.childProcess.on("exit", () => {
        // If the executable is a wrapper script, its children may be left.
        sendSignal(-pid, "SIGKILL");
        this.#stopSignalByChild.delete(child);
        this.#sendPidsToWatchdog();
      });
      return child;
    } finally {
      closeSync(log);
    }
  }

  logTail(name: string): string {
    const text = readFileSync(join(this.directory, `${name}.log`), "utf8");
    return text.trimEnd().split("\n").slice(-LOG_TAIL_LINES).join("\n");
  }

  async close(): Promise<void> {
    for (const [child, signal] of this.#stopSignalByChild) child.signal(`SIG${signal}`);
    await Promise.all(Array.from(this.#stopSignalByChild.keys(), (child) => child.waitForExit()));
    for (const port of this.#ports) port.release();
    this.#watchdog.childProcess.stdin?.end();
    await this.#watchdog.waitForExit();
    if (this.#watchdog.childProcess.exitCode !== 0) throw new Error(`${this.directory} could not be removed`);
  }

  #sendPidsToWatchdog(onWritten?: () => void): void {
    const groups = Array.from(
      this.#stopSignalByChild,
      ([child, signal]) => `${signal}:${child.childProcess.pid}`,
    );
    this.#watchdog.childProcess.stdin?.write(`${groups.join(" ")}\n`, onWritten);
  }
}

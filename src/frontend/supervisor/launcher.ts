/** Starts server processes. */
import { closeSync, fstatSync, openSync } from "node:fs";
import { describeError, RaftKvError } from "../../base/errors.ts";
import type { Logger } from "../../base/observability/logger.ts";
import { memberBunTuning } from "../../base/config/runtime-settings.ts";
import type { MemberId } from "../../engine/raft/entry.ts";
import { processName } from "./process-table.ts";

export interface LauncherOptions {
  /** The command that runs this executable (see selfCommand). */
  readonly raftkvCommand: readonly string[];
  /** The absolute path of the state directory, which must exist. */
  readonly stateDirectory: string;
  readonly logger: Logger;
}

/** How much of the end of a log to search for an error, and how much of the error to quote. */
const MAX_LOG_TAIL_BYTES = 16_384;
const MAX_ERROR_EXCERPT_LENGTH = 1200;

/** A server process that this process has started. */
export class LaunchedServer {
  readonly id: MemberId;
  readonly #child: Bun.Subprocess;
  readonly #logPath: string;
  /** The size of the server's output file at launch. If the start fails, the error quotes only the output after this offset. */
  readonly #outputFileBytesAtLaunch: number;

  constructor(id: MemberId, child: Bun.Subprocess, logPath: string, logStartBytes: number) {
    this.id = id;
    this.#child = child;
    this.#logPath = logPath;
    this.#outputFileBytesAtLaunch = logStartBytes;
  }

  get pid(): number {
    return this.#child.pid;
  }

  get hasEnded(): boolean {
    return this.#child.exitCode !== null || this.#child.signalCode !== null;
  }

  /** Rejects with RaftKvError "failedPrecondition" if the process has ended. The message quotes its last error. */
  async checkRunning(): Promise<void> {
    if (!this.hasEnded) return;
    const { exitCode, signalCode } = this.#child;
    const how = signalCode === null ? `ended with code ${exitCode}` : `was ended by ${signalCode}`;
    const reason = (await this.#readLastLoggedError()) ?? `see ${this.#logPath}`;
    throw new RaftKvError("failedPrecondition", `server ${this.id} ${how}: ${reason}`);
  }

  /** Returns the fatal error from the server's log: the last line that is not a JSON log entry. */
  async #readLastLoggedError(): Promise<string | null> {
    const log = Bun.file(this.#logPath);
    const start = Math.max(this.#outputFileBytesAtLaunch, log.size - MAX_LOG_TAIL_BYTES);
    const text = await log
      .slice(start)
      .text()
      .catch(() => "");
    const error = text.split("\n").findLast((line) => line.trim() !== "" && !line.startsWith("{"));
    return error?.replace(/^raftkv: /, "").slice(0, MAX_ERROR_EXCERPT_LENGTH) ?? null;
  }
}

export function serverLogPath(stateDirectory: string, id: MemberId): string {
  return `${stateDirectory}/server_${id}.log`;
}

/**
 * Starts the process of server `id`, without waiting until it serves. `creation` holds flags such as --join, which
 * allow a server to create its files; without such flags, the server uses its existing files. Throws RaftKvError "io" if the process
 * cannot be started.
 */
export function launchServer(
  { raftkvCommand, stateDirectory, logger }: LauncherOptions,
  id: MemberId,
  creation: readonly string[],
): LaunchedServer {
  const name = processName(id);
  const identity = ["--mode", "server", "--id", String(id), "--state-dir", stateDirectory];
  const logPath = serverLogPath(stateDirectory, id);
  const { BUN_BE_BUN: _, ...environment } = process.env;
  let log: number | null = null;
  try {
    log = openSync(logPath, "a");
    const logStartBytes = fstatSync(log).size;
    const child = Bun.spawn([...raftkvCommand, ...identity, ...creation], {
      argv0: name,
      env: { ...memberBunTuning(), ...environment },
      // Detach the server, so that Ctrl-C in a terminal signals only the frontend, which then stops its servers
      // cleanly.
      detached: true,
      stdin: "ignore",
      stdout: log,
      stderr: log,
    });
    child.unref();
    logger.info("server started", { id, pid: child.pid, creation });
    void logProcessExit(child, id, logger);
    return new LaunchedServer(id, child, logPath, logStartBytes);
  } catch (error) {
    const what = `cannot start ${name} with its log in ${logPath}: ${describeError(error)}`;
    throw new RaftKvError("io", what, { cause: error });
  } finally {
    if (log !== null) closeSync(log);
  }
}

async function logProcessExit(child: Bun.Subprocess, id: MemberId, logger: Logger): Promise<void> {
  await child.exited;
  const { pid, exitCode, signalCode: signal } = child;
  logger.info("server ended", { id, pid, exitCode, signal });
}

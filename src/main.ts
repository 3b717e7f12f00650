/** The entry point. Runs one command, handles signals, and sets the exit code. */
// oxlint-disable-next-line import/no-unassigned-import -- it must run before the other modules are loaded
import "./cli/early-restart.ts";
import { constants } from "node:os";
import { basename } from "node:path";
import { untilAborted } from "./base/clock.ts";
import { ownArguments } from "./base/process/self-command.ts";
import { dispatch } from "./cli/dispatch.ts";
import {
  EXIT_CODE,
  failureResult,
  type FinishedCommand,
  type InterruptibleJob,
  type LongRunningService,
} from "./cli/shared/result.ts";
import { isHangupIgnored } from "./cli/shared/process/inherited.ts";
import { lacksJit } from "./base/process/libc.ts";
import { print } from "./cli/shared/terminal.ts";
import { isCorruptionError } from "./base/errors.ts";
import { extendStartTimeout, notifyReady, takeSystemdNotifierFromEnv } from "./cli/shared/service-manager.ts";
import { createLogger, type Logger } from "./base/observability/logger.ts";
import { followMemoryLimit } from "./base/process/memory-shares.ts";
import { NeedsRestartError } from "./base/process/needs-restart.ts";
import { systemClock } from "./net/system-clock.ts";
import { hasOption } from "./cli/has-option.ts";

/**
 * The pause before the process restarts itself. It lets log output flush, and prevents a busy loop if the cause
 * recurs.
 */
const RESTART_PAUSE_MS = 500;
/**
 * Signals that arrive within this time count as one request to stop. One request can deliver two: `make` forwards a
 * signal that its process group has already received, and systemd sends SIGTERM and SIGHUP at a logout.
 */
const DUPLICATE_SIGNAL_WINDOW_MS = 250;
const UNSAFE_TO_CONTINUE_MESSAGE = "stopping because it is not safe to continue";
const NO_JIT_WARNING =
  "executable memory is forbidden, as by systemd's MemoryDenyWriteExecute=yes. That triples the CPU time, because no code is compiled: remove the setting";

// Avoid a top-level `await`, which a compiled executable may not support.
void main();

async function main(): Promise<void> {
  const args = [...(basename(process.argv0) === "etcd" ? ["etcd"] : []), ...process.argv.slice(2)];
  const asJson = hasOption(args, "--json");
  try {
    const result = await dispatch(args);
    if (result.kind === "service") process.exit(await serve(result, asJson));
    if (result.kind === "job") process.exit(await runJob(result, asJson));
    process.exit(await printResult(result, asJson));
  } catch (error) {
    process.exit(await printResult(failureResult(error), asJson));
  }
}

/** Prints the result, and returns the exit code. A success that cannot be printed becomes a failure. */
async function printResult({ output, exitCode }: FinishedCommand, asJson: boolean): Promise<number> {
  try {
    await print(output, asJson);
    return exitCode;
  } catch (error) {
    // If the error cannot be printed, the exit code still reports the failure.
    await print(failureResult(error).output, asJson).catch(() => {});
    return exitCode === 0 ? EXIT_CODE.failure : exitCode;
  }
}

/** Runs the job, and returns its exit code. A termination signal asks the job to stop early. */
async function runJob(job: InterruptibleJob, asJson: boolean): Promise<number> {
  const signal = createAbortSignalForTermination();
  const result = await job.run(signal).catch(failureResult);
  const exitCode = await printResult(result, asJson);
  if (result.endsBySigint === true) {
    process.removeAllListeners("SIGINT");
    process.kill(process.pid, "SIGINT");
  }
  return signal.aborted && job.keepsExitCodeAfterSignal !== true ? Number(signal.reason) : exitCode;
}

/** Runs the service until a signal arrives or it ends by itself. Returns the exit code. */
async function serve(service: LongRunningService, asJson: boolean): Promise<0 | 1> {
  const log = createLogger(service.name);
  exitOnUncaughtErrors((error) => logFatal(log, "stopping because of a bug", error));
  const socketName = process.env["NOTIFY_SOCKET"];
  const notifySocket = takeSystemdNotifierFromEnv();
  if (lacksJit()) log.warn(NO_JIT_WARNING);
  const signal = createAbortSignalForTermination();
  followMemoryLimit(systemClock);
  let running;
  try {
    using _ = extendStartTimeout(notifySocket);
    running = await service.start(signal);
  } catch (error) {
    if (error instanceof NeedsRestartError) await restartProcess(log, error, signal);
    if (signal.aborted) return 0;
    throw error;
  }
  if (running.startupMessage !== null && !signal.aborted) {
    await print(running.startupMessage, asJson).catch((error: unknown) =>
      log.warn("cannot write to stdout", { error }),
    );
  }
  if (notifySocket !== null) {
    void Promise.resolve(running.untilReady?.())
      .then(() => (signal.aborted ? undefined : notifyReady(notifySocket)))
      .catch((error: unknown) =>
        log.error("cannot send READY=1 to NOTIFY_SOCKET", { socket: socketName, error }),
      );
  }
  try {
    await Promise.race([running.stopped, untilAborted(signal)]);
  } catch (error) {
    if (error instanceof NeedsRestartError) await restartProcess(log, error, signal);
    logFatal(log, UNSAFE_TO_CONTINUE_MESSAGE, error);
    return 1;
  }
  await running.stop();
  return 0;
}

/**
 * Re-executes this process with the same pid and flags, so that a restart needs no supervisor. On success, this
 * function never returns. It returns if `signal` is aborted or `execve` is unavailable.
 */
async function restartProcess(log: Logger, error: NeedsRestartError, signal: AbortSignal): Promise<void> {
  log.error(error.announcement, { why: error.message });
  await Bun.sleep(RESTART_PAUSE_MS);
  if (signal.aborted) return;
  process.execve?.(process.execPath, ownArguments(), process.env);
}

/**
 * Logs a fatal error. File corruption and a restart that did not happen are logged without a stack trace, because they
 * are not bugs and the trace would bury the cause.
 */
function logFatal(log: Logger, message: string, error: unknown): void {
  if (!(error instanceof NeedsRestartError) && !isCorruptionError(error))
    return log.error(message, { error });
  log.error(UNSAFE_TO_CONTINUE_MESSAGE, { error: { code: error.code, message: error.message } });
}

/**
 * Returns an AbortSignal that is aborted when the process receives SIGINT, SIGTERM or SIGHUP. The abort reason is the
 * matching exit code, such as 130 for SIGINT. A later signal ends the process at once.
 */
function createAbortSignalForTermination(): AbortSignal {
  const controller = new AbortController();
  let nextSignalForcesExit = false;
  for (const name of ["SIGINT", "SIGTERM", "SIGHUP"] as const) {
    if (name === "SIGHUP" && isHangupIgnored()) continue;
    process.on(name, () => {
      const exitCode = 128 + constants.signals[name];
      if (nextSignalForcesExit) process.exit(exitCode);
      controller.abort(exitCode);
      setTimeout(() => (nextSignalForcesExit = true), DUPLICATE_SIGNAL_WINDOW_MS);
    });
  }
  return controller.signal;
}

/** Exits on uncaught errors. Memory cannot be trusted after a bug, and the next process recovers from disk. */
function exitOnUncaughtErrors(log: (error: unknown) => void): void {
  for (const event of ["uncaughtException", "unhandledRejection"] as const) {
    process.on(event, (error: unknown) => {
      log(error);
      process.exit(1);
    });
  }
}

/** The results that commands return. main.ts prints them, handles signals and exits. */
import { describeError, RaftKvError } from "../../base/errors.ts";

/** The exit codes, which docs/api.md explains. Only client commands use those above 2. The others fail with 1. */
export const EXIT_CODE = { no: 1, usage: 2, outage: 3, unknownOutcome: 4, denied: 5, failure: 6 } as const;

export type CliResult = FinishedCommand | InterruptibleJob | LongRunningService;

/** What a command prints. With --json, only the `json` field is printed. */
export interface Output {
  /**
   * The text for stdout, without its final newline. A string always has its control characters escaped. Bytes are
   * escaped, and get the newline, only if stdout is a terminal.
   */
  readonly stdout: string | Uint8Array | null;
  /** A notice or an error message for the user. */
  readonly stderr: string | null;
  /** The JSON document that --json prints; null if the command has already written its result. */
  readonly json: object | null;
}

/** The command has finished. */
export interface FinishedCommand {
  readonly kind: "done";
  /** 0 for success, or one of `EXIT_CODE`. `raftkv lock` instead returns the exit code of the command that it ran. */
  readonly exitCode: number;
  readonly output: Output;
  /** If set on a job's result, the process ends by SIGINT. After Ctrl-C, a shell stops its script only in that case. */
  readonly endsBySigint?: boolean;
}

/** A long-running command that Ctrl-C can interrupt. It returns a result even when interrupted. */
export interface InterruptibleJob {
  readonly kind: "job";
  /** If set, the process exits with the result's code even after a signal, instead of 128 plus the signal's number. */
  readonly keepsExitCodeAfterSignal?: true;
  /** Runs the job. After `signal` aborts, it resolves soon with a partial result. Rejects with RaftKvError. */
  run(signal: AbortSignal): Promise<FinishedCommand>;
}

/** A process that serves until a signal arrives. */
export interface LongRunningService {
  readonly kind: "service";
  /** The service's name in log lines, such as "frontend". */
  readonly name: string;
  /** Starts the service, and resolves once it serves. Rejects with RaftKvError on failure, or soon after `stop` aborts. */
  start(stop: AbortSignal): Promise<StartedService>;
}

interface StartedService {
  /** The message to print once the service has started. */
  readonly startupMessage: Output | null;
  /** Resolves when readiness may be reported to systemd. Without this method, the service is ready at once. */
  untilReady?(): Promise<void>;
  /** Resolves when the service has ended by itself. Rejects with the RaftKvError that ended it. */
  readonly stopped: Promise<void>;
  stop(): Promise<void>;
}

/** The command line is wrong. Nothing was attempted, and the process exits with 2. */
export class UsageError extends Error {
  override readonly name = "UsageError";
}

/** The user has answered a question with no. */
export class DeclinedError extends RaftKvError {}

/**
 * Thrown if a backup is piped to a program, such as `head`, that closes the pipe early. The command fails, and prints
 * nothing.
 */
export class ClosedPipeError extends Error {
  override readonly name = "ClosedPipeError";
}

/** Returns the result of a command that worked. */
export function successResult(
  stdout: string | Uint8Array,
  json: object,
  stderr: string | null = null,
): FinishedCommand {
  return verdictResult(true, stdout, json, stderr);
}

/** Returns the result of a command whose exit code tells whether all is well. */
export function verdictResult(
  isOk: boolean,
  stdout: Output["stdout"],
  json: Output["json"],
  stderr: string | null = null,
): FinishedCommand {
  return { kind: "done", exitCode: isOk ? 0 : 1, output: { stdout, stderr, json } };
}

/** Returns the result of a command that has nothing more to print. */
export function silentResult(exitCode: number): FinishedCommand {
  return { kind: "done", exitCode, output: { stdout: null, stderr: null, json: null } };
}

/**
 * Returns the result of a command that threw `error`. Usage errors, RaftKvErrors and system call errors print one line.
 * Any other error is a bug, and prints its stack.
 */
export function failureResult(error: unknown): FinishedCommand {
  if (error instanceof ClosedPipeError) return silentResult(1);
  const message = describeError(error);
  const exit = (exitCode: 1 | 2, code: string, text = message): FinishedCommand => {
    const output = { stdout: null, stderr: `raftkv: ${text}`, json: { error: { code, message } } };
    return { kind: "done", exitCode, output };
  };
  if (error instanceof UsageError) return exit(2, "usage");
  if (error instanceof RaftKvError) return exit(1, error.code);
  if (error instanceof Error && "syscall" in error) return exit(1, "io");
  return exit(1, "internal", error instanceof Error ? error.stack : message);
}

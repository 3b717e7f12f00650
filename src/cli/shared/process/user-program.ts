/**
 * Starts a program that the user has named, as the caller of raftkv would have started it: with the same bytes in its
 * arguments and environment, and the same descriptors, limits, signal state and umask.
 *
 * Helpers of raftkv itself, such as a member or `ps`, need none of that, and use `Bun.spawn`.
 */
import { isUtf8 } from "node:buffer";
import { describeError, errnoOf, RaftKvError } from "../../../base/errors.ts";
import { INHERITED_UMASK } from "../../../base/process/umask.ts";
import { UsageError } from "../result.ts";
import { ADDED_VARIABLES, argumentsAsBytes, environmentAsBytes, INHERITED_DESCRIPTORS } from "./inherited.ts";
import { loadLibc } from "../../../base/process/libc.ts";
import { posixSpawn, type Child, type SpawnRequest } from "./posix-spawn.ts";

type Word = string | Buffer;

export interface ProgramOptions {
  /** Added to the caller's environment. */
  readonly variables?: Readonly<Record<string, string>>;
  /** By default, the caller's three streams. */
  readonly stdio?: SpawnRequest["stdio"];
  /** Whether the program gets its own session, and none of the caller's further descriptors, so that it can outlive us. */
  readonly isDetached?: boolean;
}

export interface ShellCommandOptions extends ProgramOptions {
  /** Appended to the command, each as one word. */
  readonly args?: readonly string[];
  /** Whether only the program decides what Ctrl-C and Ctrl-\ mean. Otherwise, they also end the shell around it. */
  readonly ownsKeyboard?: boolean;
}

const SHELL = "/bin/sh";
/** Where the C library looks for a program if PATH is not set. */
const DEFAULT_PATH = "/bin:/usr/bin";
/** Matches words that every shell takes literally. */
const PLAIN_WORDS = /^[\w./+-]+(?: +[\w./+,:@%=-]+)*$/;

const REASON_BY_ERRNO: Readonly<Record<string, string>> = {
  ENOENT: "the program, or its interpreter, was not found",
  EACCES: "permission denied, or it is not an executable file",
  ENOEXEC: "it is not a program for this machine",
  E2BIG: "the arguments and the environment are too long",
};

/** Starts a program, which is looked up in PATH. Throws RaftKvError if it cannot be started. */
export function startUserProgram(
  words: readonly Word[],
  { variables = {}, stdio = [0, 1, 2], isDetached = false }: ProgramOptions = {},
): Child {
  const environment = environmentWith(variables);
  const start = (all: readonly Word[]): Child =>
    spawn({ words: all.map((word) => Buffer.from(word)), environment, stdio, isDetached });
  try {
    try {
      return start(words);
    } catch (error) {
      if (errnoOf(error) !== "ENOEXEC" || Bun.which(SHELL) === null) throw error;
      // Like execvp(3), leave a script without "#!" to the shell.
      return start([SHELL, "-c", 'exec "$0" "$@"', ...words]);
    }
  } catch (cause) {
    const reason = REASON_BY_ERRNO[errnoOf(cause)] ?? describeError(cause);
    throw new RaftKvError("io", `cannot run ${JSON.stringify(String(words[0]))}: ${reason}`, { cause });
  }
}

/** Starts a line of shell, such as $EDITOR. A program with plain arguments needs no shell. Throws like `startUserProgram`. */
export function startShellCommand(
  command: Word,
  { args = [], ownsKeyboard = false, ...options }: ShellCommandOptions = {},
): Child {
  const words = String(command).split(/ +/);
  // A word that names no program may be built into the shell.
  const isProgram = Bun.which(words[0] ?? "", { PATH: process.env["PATH"] ?? DEFAULT_PATH }) !== null;
  if (PLAIN_WORDS.test(String(command)) && (isProgram || Bun.which(SHELL) === null))
    return startUserProgram([...words, ...args], options);
  // Unlike an ignored signal, a trap is not inherited.
  const parts = [ownsKeyboard ? "trap : INT QUIT; " : "", command, args.length > 0 ? ' "$@"' : ""];
  const script = Buffer.concat(parts.map((part) => Buffer.from(part)));
  return startUserProgram([SHELL, "-c", script, "raftkv", ...args], options);
}

/**
 * Returns the exact bytes of `words`, which are the last arguments of this process. Throws UsageError if they are not
 * UTF-8, and this system cannot pass them on.
 */
export function exactTrailingArguments(words: readonly string[]): readonly Word[] {
  // The runtime has put U+FFFD in place of such bytes.
  const damaged = words.find((word) => word.includes("\uFFFD"));
  if (damaged === undefined) return words;
  const exact = argumentsAsBytes()?.slice(-words.length);
  if (exact !== undefined && (loadLibc("process") !== null || exact.every((word) => isUtf8(word))))
    return exact;
  throw new UsageError(`on this system, an argument must be UTF-8 text, not ${JSON.stringify(damaged)}`);
}

/** Returns the exact bytes of an environment variable, or null if it is missing or empty. */
export function exactVariable(name: string): Buffer | null {
  const entry = environmentAsBytes().find((each) => variableNameOf(each) === name);
  const value = entry?.subarray(name.length + 1);
  return value?.length ? value : null;
}

function environmentWith(variables: Readonly<Record<string, string>>): readonly Buffer[] {
  const dropped = new Set([
    ...Object.keys(variables),
    ADDED_VARIABLES,
    ...(process.env[ADDED_VARIABLES]?.split(",") ?? []),
    // A service removes this variable, so that its children cannot notify systemd.
    ...("NOTIFY_SOCKET" in process.env ? [] : ["NOTIFY_SOCKET"]),
  ]);
  return [
    ...environmentAsBytes().filter((entry) => !dropped.has(variableNameOf(entry))),
    ...Object.entries(variables).map(([name, value]) => Buffer.from(`${name}=${value}`)),
  ];
}

function variableNameOf(entry: Buffer): string {
  return entry.toString().replace(/=.*/s, "");
}

function spawn(request: SpawnRequest): Child {
  using cleanup = new DisposableStack();
  cleanup.adopt(process.umask(INHERITED_UMASK), (own) => void process.umask(own));
  const libc = loadLibc("process");
  return libc === null ? spawnWithBun(request) : posixSpawn(libc, request);
}

/** Comes as close as Bun can. docs/known-limits.md lists what differs. */
function spawnWithBun({ words, environment, stdio, isDetached }: SpawnRequest): Child {
  const descriptors = isDetached ? [] : INHERITED_DESCRIPTORS;
  const others = Array.from({ length: Math.max(2, ...descriptors) - 2 }, (_, at) =>
    descriptors.includes(at + 3) ? at + 3 : ("ignore" as const),
  );
  const variables = environment.map((entry) => [
    variableNameOf(entry),
    String(entry).replace(/^[^=]*=?/, ""),
  ]);
  return Bun.spawn(words.map(String), {
    stdio: [...stdio, ...others],
    env: Object.fromEntries(variables),
    detached: isDetached,
  });
}

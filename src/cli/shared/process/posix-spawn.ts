/**
 * Starts a child on Linux with the state of this process's caller. `Bun.spawn` cannot: it takes only UTF-8, and resets
 * the signal mask and the ignored signals.
 */
import { closeSync, openSync } from "node:fs";
import { constants } from "node:os";
import { IGNORED_SIGNALS, keepDescriptorsOnExec } from "./inherited.ts";
import { cStringArray, type Libc } from "../../../base/process/libc.ts";
import { useCallersOpenFileLimit } from "./open-file-limit.ts";

/** A descriptor of this process, or /dev/null. */
export type ChildStream = number | "ignore";

export interface SpawnRequest {
  readonly words: readonly Buffer[];
  readonly environment: readonly Buffer[];
  readonly stdio: readonly [ChildStream, ChildStream, ChildStream];
  readonly isDetached: boolean;
}

/** The part of `Bun.Subprocess` that callers need. */
export interface Child {
  readonly pid: number;
  /** Resolves to the exit code, or to 128 plus the number of the signal that has killed the child. */
  readonly exited: Promise<number>;
  /** Null while the child runs, and if a signal has killed it. */
  readonly exitCode: number | null;
  readonly signalCode: NodeJS.Signals | number | null;
  /** Sends the signal, unless the child has ended. */
  kill(signal: NodeJS.Signals): void;
}

const POSIX_SPAWN_SETSIGDEF = 0x04;
const POSIX_SPAWN_SETSID = 0x80;
const SIG_DFL = 0n;
const SIG_IGN = 1n;
const WNOHANG = 1;
/** The 64-bit words of a buffer that is larger than each opaque structure of glibc and musl. */
const STRUCTURE_WORDS = 64;
/** Bun reports only the exits of its own children, and the caller may have blocked SIGCHLD. So the child is polled. */
const MAX_POLL_INTERVAL_MS = 25;

/** Starts the program, which is looked up in PATH. Throws an error with a `code`, such as "ENOENT", if it cannot run. */
export function posixSpawn(libc: Libc, { words, environment, stdio, isDetached }: SpawnRequest): Child {
  using cleanup = new DisposableStack();
  const actions = newStructure();
  libc.posix_spawn_file_actions_init(actions);
  cleanup.defer(() => void libc.posix_spawn_file_actions_destroy(actions));
  for (const [target, stream] of stdio.entries()) {
    const source = stream === "ignore" ? cleanup.adopt(openSync("/dev/null", "r+"), closeSync) : stream;
    if (source !== target) libc.posix_spawn_file_actions_adddup2(actions, source, target);
  }
  const attributes = newStructure();
  libc.posix_spawnattr_init(attributes);
  libc.posix_spawnattr_setflags(attributes, POSIX_SPAWN_SETSIGDEF | (isDetached ? POSIX_SPAWN_SETSID : 0));
  libc.posix_spawnattr_setsigdefault(attributes, ignoreAsCallerDoes(libc, cleanup));
  keepDescriptorsOnExec(libc, !isDetached);
  cleanup.use(useCallersOpenFileLimit(libc));
  const pid = new Int32Array(1);
  const program = Buffer.concat([...words.slice(0, 1), Buffer.of(0)]);
  const errno = libc.posix_spawnp(
    pid,
    program,
    actions,
    attributes,
    cStringArray(words),
    cStringArray(environment),
  );
  if (errno === 0) return new PolledChild(libc, pid[0] ?? NaN);
  const code = nameOf(errno, constants.errno);
  throw Object.assign(new Error(`posix_spawn has failed with ${code ?? errno}`), { code });
}

/**
 * Ignores the signals that the caller ignores, until `cleanup` is disposed, because a child inherits no handler. Returns
 * the set of all other signals, which must have their default action in the child.
 */
function ignoreAsCallerDoes(libc: Libc, cleanup: DisposableStack): BigUint64Array {
  let others = BigInt.asUintN(64, -1n);
  for (const signal of IGNORED_SIGNALS) {
    if (signal === constants.signals.SIGCHLD) {
      // While SIGCHLD is ignored, the kernel discards the exit codes of children.
      if (handlerOf(libc, signal) === SIG_IGN) libc.sigaction(signal, newStructure(SIG_DFL), null);
      continue;
    }
    const former = newStructure();
    others &= ~(1n << BigInt(signal - 1));
    if (libc.sigaction(signal, newStructure(SIG_IGN), former) === 0)
      cleanup.defer(() => void libc.sigaction(signal, former, null));
  }
  return newStructure(others);
}

function handlerOf(libc: Libc, signal: number): bigint | undefined {
  const action = newStructure();
  libc.sigaction(signal, null, action);
  return action[0];
}

/** Returns memory for a structure of C. A `struct sigaction` begins with its handler, and a `sigset_t` with signals 1 to 64. */
function newStructure(firstWord: bigint = 0n): BigUint64Array {
  return new BigUint64Array(STRUCTURE_WORDS).fill(firstWord, 0, 1);
}

function nameOf<Name extends string>(
  number: number,
  table: Readonly<Record<Name, number>>,
): Name | undefined {
  return (Object.keys(table) as Name[]).find((name) => table[name] === number);
}

class PolledChild implements Child {
  readonly pid: number;
  readonly exited: Promise<number>;
  exitCode: number | null = null;
  signalCode: NodeJS.Signals | number | null = null;

  constructor(libc: Libc, pid: number) {
    this.pid = pid;
    this.exited = this.#wait(libc);
  }

  kill(signal: NodeJS.Signals): void {
    if (this.exitCode !== null || this.signalCode !== null) return;
    try {
      process.kill(this.pid, signal);
    } catch {
      // The child has become another user's, as under sudo.
    }
  }

  async #wait(libc: Libc): Promise<number> {
    const written = new Int32Array(1);
    for (let pauseMs = 1; ; pauseMs = Math.min(pauseMs + 1, MAX_POLL_INTERVAL_MS)) {
      await Bun.sleep(pauseMs);
      const found = libc.waitpid(this.pid, written, WNOHANG);
      if (found === this.pid) break;
      if (found !== 0) throw new Error(`the exit code of process ${this.pid} is lost`);
    }
    const [status = 0] = written;
    const signal = status & 0x7f;
    if (signal === 0) this.exitCode = status >> 8;
    else this.signalCode = nameOf(signal, constants.signals) ?? signal;
    return this.exitCode ?? 128 + signal;
  }
}

/** Runs the command of `raftkv lock` as the caller would have run it, for as long as the lock is held. */
import { constants, fstatSync, readdirSync } from "node:fs";
import { describeError, RaftKvError } from "../../../../base/errors.ts";
import { subscribeToAbort } from "../../../../client/core/budget.ts";
import { hasCode } from "../../../../client/core/errors.ts";
import type { HeldLock } from "../../../../client/sdk/locks.ts";
import { isHangupIgnored } from "../../../shared/process/hangup.ts";
import { CommandProcesses } from "./command-processes.ts";
import { adoptOrphans } from "./orphans.ts";
import { SignalRelay } from "./signal-relay.ts";
import type { Watchdog } from "./watchdog.ts";

/** How long the processes that an interrupted command leaves behind get between SIGTERM and SIGKILL. */
const LEFTOVER_TIMEOUT_MS = 10_000;
const LEFTOVER_POLL_MS = 50;

export interface UserCommand {
  readonly words: readonly string[];
  /** The caller's open descriptors above stderr. */
  readonly descriptors: readonly number[];
}

export interface CommandExit {
  readonly exitCode: number;
  /** Whether SIGINT has killed the command. */
  readonly endsBySigint: boolean;
}

/**
 * Returns the descriptors above stderr that this process has inherited. Bun marks them close-on-exec like its own, so
 * call this before any file or connection is opened. Until then, Bun has only event queues, which have no file type.
 */
export function inheritedDescriptors(): readonly number[] {
  const descriptors = readdirSync("/dev/fd").map(Number);
  return descriptors.filter((descriptor) => descriptor > 2 && hasFileType(descriptor));
}

function hasFileType(descriptor: number): boolean {
  try {
    return (fstatSync(descriptor).mode & constants.S_IFMT) !== 0;
  } catch {
    // The descriptor that listed the directory is closed by now.
    return false;
  }
}

/** Returns whether the lock was lost because its key is gone, in which case another process may already hold it. */
export function isLockKeyGone({ signal }: HeldLock): boolean {
  return hasCode(signal.reason.cause, "lockLost", "clusterChanged");
}

/** Resolves to how the command has ended. If the lock is lost, the command and its descendants are killed. */
export async function runUnderLock(
  lock: HeldLock,
  command: UserCommand,
  watchdog: Watchdog,
): Promise<CommandExit> {
  if (lock.signal.aborted) return { exitCode: 1, endsBySigint: false };
  // The name is unique, so that a command under two locks has both variables.
  const markerVariable = `RAFTKV_LOCK_HELD_${crypto.randomUUID().replaceAll("-", "")}`;
  const reportWith = (listRoots: () => readonly number[]): void =>
    watchdog.keepReporting(() => ({
      markerVariable,
      roots: listRoots(),
      remainingMs: lock.lease.remainingMs,
    }));
  reportWith(() => []);
  const listOrphans = adoptOrphans();
  using relay = new SignalRelay();
  const child = spawn(command, { ...lockVariables(lock), [markerVariable]: "1" });
  relay.command = child;
  const listRoots = (): readonly number[] => [
    ...(child.exitCode === null && child.signalCode === null ? [child.pid] : []),
    ...listOrphans([child.pid, relay.witnessPid]),
  ];
  reportWith(listRoots);
  const processes = new CommandProcesses(markerVariable, listRoots);
  let timer: NodeJS.Timeout | undefined;
  const forget = subscribeToAbort(lock.signal, () => {
    processes.terminate();
    timer = setTimeout(() => processes.kill(), isLockKeyGone(lock) ? 0 : lock.lease.remainingMs);
  });
  const exitCode = await child.exited;
  // A shell that a signal ends leaves its children running. They must end before the lock is released.
  if (child.signalCode !== null || (await relay.hasSeenStopSignal())) await endLeftovers(processes, lock);
  forget();
  clearTimeout(timer);
  lock.lease.abortIfRenewalOverdue();
  if (lock.signal.aborted) processes.kill();
  return { exitCode, endsBySigint: child.signalCode === "SIGINT" };
}

async function endLeftovers(processes: CommandProcesses, lock: HeldLock): Promise<void> {
  if (lock.signal.aborted) return;
  processes.terminate();
  const deadline = performance.now() + LEFTOVER_TIMEOUT_MS;
  while (processes.list().length > 0 && performance.now() < deadline) await Bun.sleep(LEFTOVER_POLL_MS);
  processes.kill();
}

function lockVariables({ guard }: HeldLock): Readonly<Record<string, string>> {
  const revision = String(guard.fencingToken);
  return {
    RAFTKV_LOCK_KEY: guard.key,
    RAFTKV_LOCK_REV: revision,
    ETCD_LOCK_KEY: guard.key,
    ETCD_LOCK_REV: revision,
  };
}

function spawn(
  { words, descriptors }: UserCommand,
  variables: Readonly<Record<string, string>>,
): Bun.Subprocess {
  const others = Array.from({ length: Math.max(2, ...descriptors) - 2 }, (_, at) =>
    descriptors.includes(at + 3) ? at + 3 : ("ignore" as const),
  );
  // Bun resets ignored signals in a child, so a shell must renew the effect of nohup. Unlike dash, bash passes on
  // variables with any name.
  const nohup = [Bun.which("bash") ?? "/bin/sh", "-c", 'trap "" HUP; exec "$@"', "raftkv"];
  try {
    return Bun.spawn([...(isHangupIgnored() ? nohup : []), ...words], {
      stdio: ["inherit", "inherit", "inherit", ...others],
      env: { ...process.env, ...variables },
    });
  } catch (error) {
    throw new RaftKvError("io", describeError(error), { cause: error });
  }
}

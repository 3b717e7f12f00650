/** Runs the command of `raftkv lock` as the caller would have run it, for as long as the lock is held. */
import { subscribeToAbort } from "../../../../client/core/budget.ts";
import { hasCode } from "../../../../client/core/errors.ts";
import type { HeldLock } from "../../../../client/sdk/locks.ts";
import { startUserProgram } from "../../../shared/process/user-program.ts";
import { CommandProcesses } from "./command-processes.ts";
import { adoptOrphans } from "./orphans.ts";
import { SignalRelay } from "./signal-relay.ts";
import type { Watchdog } from "./watchdog.ts";

/** How long the processes that an interrupted command leaves behind get between SIGTERM and SIGKILL. */
const LEFTOVER_TIMEOUT_MS = 10_000;
const LEFTOVER_POLL_MS = 50;

export interface CommandExit {
  readonly exitCode: number;
  /** Whether SIGINT has killed the command. */
  readonly endsBySigint: boolean;
}

/** Returns whether the lock was lost because its key is gone, in which case another process may already hold it. */
export function isLockKeyGone({ signal }: HeldLock): boolean {
  return hasCode(signal.reason.cause, "lockLost", "clusterChanged");
}

/** Resolves to how the command has ended. If the lock is lost, the command and its descendants are killed. */
export async function runUnderLock(
  lock: HeldLock,
  words: readonly (string | Buffer)[],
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
  const child = startUserProgram(words, { variables: { ...lockVariables(lock), [markerVariable]: "1" } });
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

import { integerReader } from "../../../../base/config/value-reader.ts";
import { RaftKvError } from "../../../../base/errors.ts";
import { FrontendConnection } from "../../../../client/commands/frontend-connection.ts";
import { linkedAbortController, type TimeBudget } from "../../../../client/core/budget.ts";
import { HeldLease } from "../../../../client/sdk/lease.ts";
import {
  acquireIfFree,
  waitToAcquireLock,
  type LockContender,
  type HeldLock,
} from "../../../../client/sdk/locks.ts";
import { defineClientCommand } from "../../../shared/client-command.ts";
import { argument, option } from "../../../shared/command.ts";
import { exactTrailingArguments } from "../../../shared/process/user-program.ts";
import { ProgressLine } from "../../../shared/progress-line.ts";
import { EXIT_CODE, silentResult, verdictResult } from "../../../shared/result.ts";
import { ttlSecondsReader, utf8TextReader, waitMsReader } from "../../../shared/values.ts";
import { announceWait, describeHeldLock, ownHolderText, readHolder } from "./holder.ts";
import { isLockKeyGone, runUnderLock } from "./locked-command.ts";
import { Watchdog } from "./watchdog.ts";
import { explainDenial } from "../../../../client/commands/denial.ts";
import { toKeyAndRangeEnd } from "../../../shared/keys.ts";

const SIGINT_EXIT_CODE = 130;

export const lockCommand = defineClientCommand({
  name: "lock",
  summary: "Run a command while holding a lock that only one process can have",
  details:
    "Waits until the lock is free, runs the command, and releases the lock. The exit code is that of the command. It has " +
    "the caller's terminal, process group, descriptors and limits, and gets the signals that raftkv gets. If a signal ends it, " +
    "the processes that it has started are ended before the lock is released.\n\n" +
    "The key of the lock records the pid and the host of raftkv. While raftkv waits, and if it skips the command, it names " +
    "the holder on stderr.\n\n" +
    "If the lock cannot be renewed for two thirds of --ttl, the command and its descendants get SIGTERM. They get SIGKILL " +
    "when all of --ttl has passed, also after Ctrl-Z, and at once if raftkv is killed or the key of the lock is deleted.\n\n" +
    "No lock can stop a paused machine from writing when it wakes. To guard a write, compare the create revision of the " +
    "key in RAFTKV_LOCK_KEY with RAFTKV_LOCK_REV. ETCD_LOCK_KEY and ETCD_LOCK_REV have the same values.",
  arguments: { name: argument(utf8TextReader, "The name of the lock") },
  trailingArgsNameInHelp: "COMMAND",
  options: {
    ttl: option("TIME", ttlSecondsReader, "How long the lock stays taken if this machine fails", "30s"),
    wait: option(
      "TIME",
      waitMsReader,
      "If the lock is still held after this time, skip the command. 0 does not wait",
    ),
    "conflict-exit-code": option(
      "CODE",
      integerReader(0, 255),
      "The exit code if --wait skips the command",
      String(EXIT_CODE.no),
    ),
  },
  defaultTimeoutSeconds: 5,
  examples: [
    "lock backup -- ./backup.sh --full",
    "lock nightly --wait 0 --conflict-exit-code 0 -- ./report.sh",
    "lock deploy --ttl 2m -- sh -c 'git pull && make install'",
  ],
  run: async ({
    name,
    rest,
    ttl,
    wait,
    "conflict-exit-code": conflictExitCode,
    addresses,
    login,
    timeout,
    dialer,
  }) => ({
    kind: "job",
    keepsExitCodeAfterSignal: true,
    async run(signal) {
      const words = exactTrailingArguments(rest);
      using frontend = new FrontendConnection(addresses, timeout, dialer);
      await frontend.connect();
      using watchdog = new Watchdog();
      await watchdog.untilReady();
      const connection = frontend.getFailoverConnection(login);
      // `raftkv lock` should fail during an outage. But `waitToAcquireLock` keeps retrying if the error is a KvError
      // "unavailable". It does not retry a RaftKvError, so convert the error to that class.
      const newLease = (budget: TimeBudget): Promise<HeldLease> =>
        HeldLease.grant(connection, ttl, budget).catch((error: unknown) =>
          frontend.rethrowAsRaftKvError(error),
        );
      const contender = { connection, name, value: ownHolderText(), newLease };
      await using lock = await waitForLock(contender, wait, signal)
        .catch((error: unknown) => (signal.aborted ? null : frontend.rethrowAsRaftKvError(error)))
        .catch(rethrowUnknownOutcomeAsOutage)
        .catch(async (error: unknown) => {
          throw await explainDenial(error, frontend, toKeyAndRangeEnd(Buffer.from(`${name}/`), true));
        });
      if (lock === null && !signal.aborted) {
        const holder = await readHolder(contender, signal);
        const why = `${describeHeldLock(name, holder)}: the command was not run`;
        const skipped = verdictResult(false, null, { ok: false, name, acquired: false, holder }, why);
        return { ...skipped, exitCode: conflictExitCode };
      }
      const { exitCode, endsBySigint } =
        lock === null || signal.aborted
          ? { exitCode: Number(signal.reason), endsBySigint: signal.reason === SIGINT_EXIT_CODE }
          : await runUnderLock(lock, words, watchdog);
      lock?.lease.abortIfRenewalOverdue();
      if (lock === null || !lock.signal.aborted) {
        return { ...silentResult(exitCode), endsBySigint };
      }
      // The command may have done any part of its work.
      throw new RaftKvError(
        "unknownOutcome",
        `the lock ${JSON.stringify(name)} was lost: ${lockLossReason(lock)}`,
      );
    },
  }),
});

/**
 * Acquires the lock, or resolves to null if it is still held after `waitMs`. Aborting `signal` cancels the wait, but
 * does not release an acquired lock, because the child process needs the lock until it exits.
 */
async function waitForLock(
  contender: LockContender,
  waitMs: number | null,
  signal: AbortSignal,
): Promise<HeldLock | null> {
  using line = new ProgressLine();
  line.show(`waiting for the lock ${JSON.stringify(contender.name)}`);
  if (waitMs !== 0) {
    using _ = announceWait(contender);
    const waiting = linkedAbortController(signal);
    const timer = waitMs === null ? undefined : setTimeout(() => waiting.abort(), waitMs);
    try {
      return await waitToAcquireLock(contender, { deadline: Infinity, signal: waiting.signal });
    } catch (error) {
      if (signal.aborted || !waiting.signal.aborted) throw error;
    } finally {
      clearTimeout(timer);
    }
  }
  // A wait also times out during an outage. Only an answer of the cluster shows that the lock is held.
  return (await acquireIfFree(contender, contender.connection.newTimeBudget({ signal }))) ?? null;
}

/** Reports a lost answer as an outage, because the command has not run, and a key in the lock's queue expires. */
function rethrowUnknownOutcomeAsOutage(error: unknown): never {
  if (!(error instanceof RaftKvError) || error.code !== "unknownOutcome") throw error;
  const what =
    'the cluster did not answer the request for the lock: the command was not run; see "raftkv status"';
  throw new RaftKvError("unavailable", what, { cause: error });
}

function lockLossReason(lock: HeldLock): string {
  if (isLockKeyGone(lock)) return "its key is gone";
  return lock.lease.signal.aborted
    ? "the cluster did not renew it in time"
    : lock.signal.reason.cause.message;
}

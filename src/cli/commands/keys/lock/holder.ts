/** Records who holds a lock, and tells the others. */
import { hostname } from "node:os";
import type { LockContender } from "../../../../client/sdk/locks.ts";
import { readQueueHead } from "../../../../client/sdk/lock-queue.ts";
import { printNotice } from "../../../shared/terminal.ts";

/** Another client may have stored anything in its key. */
const MAX_SHOWN_CHARS = 200;
/** A shorter wait prints nothing, because cron mails all output. */
const NOTICE_DELAY_MS = 500;

interface LockHolder {
  readonly key: string;
  /** The key's value. It is untrusted, and empty for etcdctl and the SDK. */
  readonly value: string;
}

/** Returns the value for the key of this process. */
export function ownHolderText(): string {
  return `pid ${process.pid} on ${hostname()}`;
}

/** Resolves to the holder, or to null if there is none, or if the cluster does not answer. */
export async function readHolder(
  { connection, name }: LockContender,
  signal: AbortSignal,
): Promise<LockHolder | null> {
  const [first] = await readQueueHead(connection, name, connection.newTimeBudget({ signal })).catch(() => []);
  return first === undefined ? null : { key: String(first.key), value: String(first.value) };
}

/** Prints once who holds the lock, unless the result is disposed soon. */
export function announceWait(contender: LockContender): Disposable {
  const ended = new AbortController();
  const announce = async (): Promise<void> => {
    while (!ended.signal.aborted) {
      await Bun.sleep(NOTICE_DELAY_MS);
      const holder = ended.signal.aborted ? null : await readHolder(contender, ended.signal);
      // At a slow cluster, this process may be the holder before it knows.
      if (holder === null || holder.value === contender.value || ended.signal.aborted) continue;
      return printNotice(`${describeHeldLock(contender.name, holder)}: waiting`);
    }
  };
  // A notice that cannot be printed must not keep the command from running.
  announce().catch(() => {});
  return { [Symbol.dispose]: () => ended.abort() };
}

/** Returns a clause such as `the lock "backup" is held by "pid 7 on db1"`. A holder without a text is named by its key. */
export function describeHeldLock(name: string, holder: LockHolder | null): string {
  const held = `the lock ${JSON.stringify(name)} is held`;
  if (holder === null) return held;
  const { key, value } = holder;
  if (value.trim() === "") return `${held} by the client with the key ${JSON.stringify(key)}`;
  return `${held} by ${JSON.stringify(value.slice(0, MAX_SHOWN_CHARS))}${value.length > MAX_SHOWN_CHARS ? "..." : ""}`;
}

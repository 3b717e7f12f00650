/** Reads the queue of a lock or election. Other keys under its name are skipped. */
import type { KeyValue } from "../../../proto/etcd/kv.ts";
import { timeLeftMs, type TimeBudget } from "../core/budget.ts";
import type { FailoverConnection } from "../core/connection.ts";
import { KvError, hasCode } from "../core/errors.ts";
import { RPCS, responseRevision } from "../core/rpcs.ts";
import { isLockQueueKey } from "../../net/wire/lock-queue-key.ts";
import { parseKeyArgument, parseRangeArgument, type Range } from "./arguments.ts";
import { FIRST_PAGE_KEY_LIMIT, readPage, type Page, type PageRequest } from "./reading/pages.ts";
import { sendGuardedTxn } from "./transaction.ts";
import type { Guard } from "./types.ts";

/** A key of the queue, or undefined if there is none, and the revision of the read. */
export type QueueKeyAtRevision = readonly [KeyValue | undefined, number];

/** A put without a lease has overwritten a contender's key, so other contenders skip that key. */
export const LEASE_REMOVED_MESSAGE = "a write has removed the lease from the key of the lock";

export function keyRangeOfLockQueue(name: string): Range {
  return parseRangeArgument({ prefix: `${name}/` });
}

export function isInQueue(name: string, { key, lease, version }: KeyValue): boolean {
  return isLockQueueKey(key.toString("latin1", Buffer.byteLength(name) + 1), lease, Number(version));
}

/** Reads the holder's key, which is the oldest in the queue. */
export function readQueueHead(
  connection: FailoverConnection,
  name: string,
  budget: TimeBudget,
): Promise<QueueKeyAtRevision> {
  const request = {
    ...keyRangeOfLockQueue(name),
    sort_target: "CREATE",
    sort_order: "ASCEND",
    limit: 1,
  } as const;
  return readLowestRanked(
    connection,
    name,
    budget,
    (created) => created,
    async () => {
      const response = await connection.read(RPCS.range, request, budget);
      return [response.kvs[0], responseRevision(response)];
    },
  );
}

/** Reads the key that is just ahead of the contender's. Rejects with "lockLost" if the contender has left the queue. */
export function readKeyAhead(
  connection: FailoverConnection,
  name: string,
  guard: Guard,
  budget: TimeBudget,
): Promise<QueueKeyAtRevision> {
  const request = {
    ...keyRangeOfLockQueue(name),
    max_create_revision: guard.fencingToken - 1,
    sort_target: "CREATE",
    sort_order: "DESCEND",
    limit: 1,
  } as const;
  const rankOf = (created: number): number => (created < guard.fencingToken ? -created : Infinity);
  return readLowestRanked(connection, name, budget, rankOf, async () => {
    const success = [{ request_range: request }, { request_range: { key: parseKeyArgument(guard.key) } }];
    const response = await sendGuardedTxn(connection, { success }, guard, budget);
    const [ahead, own] = response.responses.map((each) => each.response_range?.kvs[0]);
    if (own !== undefined && !isInQueue(name, own)) throw new KvError("lockLost", LEASE_REMOVED_MESSAGE);
    return [ahead, responseRevision(response)];
  });
}

/**
 * Reads the queue key with the lowest rank. `readAnyKey` reads the key with the lowest rank under the name. That one call
 * is enough unless it finds a key of another kind, which etcd's API cannot filter out.
 */
async function readLowestRanked(
  connection: FailoverConnection,
  name: string,
  budget: TimeBudget,
  rankOf: (createRevision: number) => number,
  readAnyKey: () => Promise<QueueKeyAtRevision>,
): Promise<QueueKeyAtRevision> {
  for (;;) {
    const [candidate, revision] = await readAnyKey();
    if (candidate === undefined || isInQueue(name, candidate)) return [candidate, revision];
    try {
      let found: KeyValue | undefined;
      let lowest = Infinity;
      for await (const kv of queueKeysAt(connection, name, revision, budget)) {
        const rank = rankOf(Number(kv.create_revision));
        if (rank >= lowest) continue;
        found = kv;
        lowest = rank;
      }
      return [found, revision];
    } catch (error) {
      if (!hasCode(error, "compacted")) throw error;
    }
  }
}

async function* queueKeysAt(
  connection: FailoverConnection,
  name: string,
  revision: number,
  budget: TimeBudget,
): AsyncGenerator<KeyValue> {
  // A lease id in hexadecimal begins with a character from "-" to "f". `keys_only` would leave out the leases.
  const ids = { key: parseKeyArgument(`${name}/-`), range_end: parseKeyArgument(`${name}/g`) };
  let request: PageRequest | null = { ...ids, revision, limit: FIRST_PAGE_KEY_LIMIT };
  while (request !== null) {
    const options = { timeoutMs: Math.max(1, Math.ceil(timeLeftMs(budget))), signal: budget.signal };
    const { kvs, nextPageRequest }: Page = await readPage(connection, request, options);
    yield* kvs.filter((kv) => isInQueue(name, kv));
    request = nextPageRequest;
  }
}

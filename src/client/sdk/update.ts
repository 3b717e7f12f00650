/**
 * Implements `update`, an optimistic read-modify-write: it reads the keys, and writes the new values only if the keys
 * have not changed since.
 */
import type { KeyValue } from "../../../proto/etcd/kv.ts";
import type { Compare } from "../../../proto/etcd/rpc.ts";
import { backoffMs, type Backoff } from "../../base/backoff.ts";
import { parseIntegerArgument, parseKeyArgument, rejectUnknownOptions } from "./arguments.ts";
import {
  abortError,
  linkedAbortController,
  timeLeftMs,
  sleep,
  raceAgainstDeadline,
  type TimeBudget,
} from "../core/budget.ts";
import type { FailoverConnection } from "../core/connection.ts";
import { KvError, invalidArgument } from "../core/errors.ts";
import { RPCS, responseRevision, type RequestFields } from "../core/rpcs.ts";
import { sendGuardedTxn, type PlannedOperation, type PlannedTxn } from "./transaction.ts";
import { sendTxnWithTtls } from "./ttl.ts";
import type { UpdateQueues } from "./update-queues.ts";
import type { Bytes, Deletion, Guard, Store, UpdateOptions } from "./types.ts";
import { decodeKeyValue, isDeletion, type Codec } from "./values.ts";

const CONFLICT_BACKOFF: Backoff = { firstMs: 2, maxMs: 50 };
/**
 * An update normally checks that the keys' mod revisions and values are unchanged. It skips the value check if the
 * old and new values together exceed this size, because the request might become too large.
 */
const MAX_VALUE_BYTES_TO_COMPARE_IN_TXN = 256 * 1024;
/**
 * The most keys for which an update also compares the old values. A transaction allows 128 conditions by default. One
 * may be needed to check that a lock is still held. Each key needs two: its mod revision and its value.
 */
const MAX_VALUE_COMPARISONS_PER_TXN = 63;

type SingleKeyUpdater<Value, Input> = (
  old: Value | undefined,
) => Input | Deletion | Promise<Input | Deletion>;
type MultiKeyUpdater<Value, Input> = (
  old: (Value | undefined)[],
) => readonly (Input | Deletion)[] | Promise<readonly (Input | Deletion)[]>;

interface UpdateParams<Value, Input> {
  readonly connection: FailoverConnection;
  readonly codec: Codec<Value, Input>;
  readonly keys: readonly Buffer[];
  readonly guard: Guard | undefined;
  readonly ttl: number | undefined;
  readonly budget: TimeBudget;
}

interface UpdateResult<Input> {
  readonly revision: number;
  readonly values: readonly (Input | undefined)[];
}

export function createUpdateMethod<Value, Input>(
  connection: FailoverConnection,
  codec: Codec<Value, Input>,
  queues: UpdateQueues,
): Store<Value, Input>["update"] {
  const view = queues.allocateStoreViewId();

  const queueUpdate = (
    given: readonly Bytes[],
    change: MultiKeyUpdater<Value, Input>,
    options: UpdateOptions,
  ): Promise<UpdateResult<Input>> => {
    rejectUnknownOptions(options, "guard", "ttl");
    const { guard, ttl } = options;
    parseIntegerArgument(ttl, "ttl");
    const keys = Array.from(given, (key) => parseKeyArgument(key, codec.keyPrefix));
    const budget = connection.newTimeBudget(options);
    const names = keys.map((key) => key.toString("latin1"));
    if (keys.length === 0) throw invalidArgument("an update needs at least one key");
    if (new Set(names).size < names.length) throw invalidArgument("the keys of an update must differ");
    return queues.enqueueAndRun(view, names, budget, (call) =>
      update({ connection, codec, keys, guard, ttl, budget }, (old) => call(() => change(old))),
    );
  };

  return (async (keys: Bytes | Bytes[], change: unknown, options: UpdateOptions = {}) => {
    if (typeof change !== "function") throw invalidArgument("an update needs a function");
    if (Array.isArray(keys)) return queueUpdate(keys, change as MultiKeyUpdater<Value, Input>, options);
    const changeOne = change as SingleKeyUpdater<Value, Input>;
    const { revision, values } = await queueUpdate([keys], async ([old]) => [await changeOne(old)], options);
    return { revision, value: values[0] };
  }) as Store<Value, Input>["update"];
}

async function update<Value, Input>(
  { connection, codec, keys, guard, ttl, budget }: UpdateParams<Value, Input>,
  change: MultiKeyUpdater<Value, Input>,
): Promise<UpdateResult<Input>> {
  for (let conflicts = 1; ; conflicts++) {
    const startMs = performance.now();
    const old = await readKeysAtOneRevision(connection, keys, budget);
    const { values, encoded } = await runWithinBudget(connection, budget, async () => {
      const entries = await Promise.all(old.map((kv) => kv && decodeKeyValue(kv, codec)));
      const seen = entries.map((entry) => entry?.value);
      const encodeChanged = codec.beginChange?.(
        old.map((kv) => kv?.value),
        seen,
      );
      const changed = await change(seen);
      if (!Array.isArray(changed) || changed.length !== keys.length)
        throw invalidArgument(`the function of the update must return an array of ${keys.length} values`);
      return {
        values: changed.map((each) => (isDeletion(each) ? undefined : each)),
        encoded: await (encodeChanged?.(changed) ??
          Promise.all(Array.from(changed, (each) => (isDeletion(each) ? null : codec.encode(each))))),
      };
    });
    const response = await sendTxnWithTtls(
      connection,
      compareAndSwapTxn(keys, old, encoded, ttl),
      guard,
      budget,
    );
    if (response.succeeded) return { revision: responseRevision(response), values };
    await sleep(Math.random() * backoffMs(CONFLICT_BACKOFF, conflicts), budget);
    // Give up if another attempt might not finish before the deadline, because a write that times out has an unknown
    // outcome.
    if (timeLeftMs(budget) < 2 * (performance.now() - startMs)) {
      const names = keys.map((key) => JSON.stringify(key.toString())).join(" or ");
      throw new KvError("conflict", `other writes to ${names} came first, ${conflicts} times`);
    }
  }
}

/** Reads the keys at one revision. */
async function readKeysAtOneRevision(
  connection: FailoverConnection,
  keys: readonly Buffer[],
  budget: TimeBudget,
): Promise<readonly (KeyValue | undefined)[]> {
  if (keys.length === 1) return [(await connection.read(RPCS.range, { key: keys[0] }, budget)).kvs[0]];
  const success = keys.map((key) => ({ request_range: { key } }));
  const { responses } = await sendGuardedTxn(connection, { success }, undefined, budget);
  return responses.map((each) => each.response_range?.kvs[0]);
}

/** Returns the transaction that writes `values`, in which null is a deletion, if the keys are still as in `old`. */
function compareAndSwapTxn(
  keys: readonly Buffer[],
  old: readonly (KeyValue | undefined)[],
  values: readonly (Buffer | null)[],
  ttl: number | undefined,
): PlannedTxn {
  const compare = keys.map((key, at): RequestFields<Compare> => ({
    key,
    target: "MOD",
    mod_revision: old[at]?.mod_revision ?? 0,
  }));
  const bytes = values.reduce(
    (sum, value, at) => sum + (value?.length ?? 0) + (old[at]?.value.length ?? 0),
    0,
  );
  // The values are compared too, because a restored cluster can have another value at the same revision.
  if (bytes <= MAX_VALUE_BYTES_TO_COMPARE_IN_TXN && keys.length <= MAX_VALUE_COMPARISONS_PER_TXN)
    for (const kv of old)
      if (kv !== undefined) compare.push({ key: kv.key, target: "VALUE", value: kv.value });
  const writes = keys.flatMap((key, at) => writesOfKey(key, old[at], values[at] ?? null, ttl));
  // A transaction without operations counts as serializable, so a member that is behind could confirm old values.
  return {
    compare,
    success: writes.length > 0 ? writes : [{ request_range: { key: keys[0], count_only: true } }],
  };
}

/** Returns the operation that changes a key, or none if the key stays as it is. */
function writesOfKey(
  key: Buffer,
  old: KeyValue | undefined,
  value: Buffer | null,
  ttl: number | undefined,
): readonly PlannedOperation[] {
  if (value === null) return old === undefined ? [] : [{ request_delete_range: { key } }];
  const hasLease = old !== undefined && old.lease !== 0n;
  if (ttl !== undefined && !hasLease) return [{ request_put: { key, value }, ttl }];
  if (old?.value.equals(value) === true) return [];
  return [{ request_put: { key, value, ignore_lease: old !== undefined } }];
}

/** Runs the user's callback. Rejects with KvError if the deadline passes, the signal aborts or the client closes first. */
async function runWithinBudget<Result extends object>(
  connection: FailoverConnection,
  budget: TimeBudget,
  work: () => Promise<Result>,
): Promise<Result> {
  const stop = linkedAbortController(budget.signal, connection.closed);
  try {
    const result = await raceAgainstDeadline(work(), { ...budget, signal: stop.signal });
    if (result !== undefined) return result;
    if (stop.signal.aborted) throw abortError(stop.signal);
    throw new KvError("unavailable", "timed out: the function of the update has not returned");
  } finally {
    stop.abort();
  }
}

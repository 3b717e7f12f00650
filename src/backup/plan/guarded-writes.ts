/** The RPCs that a plan uses to read current keys and to write them conditionally. All reject with RaftKvError. */
import type { RaftKvError } from "../../base/errors.ts";
import type { EtcdClient } from "../../client/commands/etcd-client.ts";
import { DEFAULT_MAX_TXN_OPS } from "../../engine/kv/commands/admission.ts";
import { keyFieldsOf } from "../../client/commands/key-text.ts";
import type { KeyRange } from "../../engine/kv/key-range.ts";
import type { Revision } from "../../engine/kv/key-version.ts";
import { keyToBuffer, mayBeSizeLimitError, toStoredKeyValue } from "../undo/cluster-history-source.ts";
import type { StoredKeyValue } from "../undo/history-source.ts";
import type { PlannedWrite } from "./planned-write.ts";

/** The size limit of a transaction, below the servers' default request limit. A larger value is written alone. */
const MAX_TRANSACTION_BYTES = 1024 * 1024;

/** Splits the planned key writes into groups that each fit into one transaction at the default limits. */
export function splitIntoTransactions(steps: readonly PlannedWrite[]): readonly (readonly PlannedWrite[])[] {
  const groups: PlannedWrite[][] = [];
  let bytes = 0;
  for (const step of steps) {
    const size = 2 * step.key.length + (step.value?.length ?? 0);
    const last = groups.at(-1);
    if (last !== undefined && last.length < DEFAULT_MAX_TXN_OPS && bytes + size <= MAX_TRANSACTION_BYTES) {
      last.push(step);
      bytes += size;
    } else {
      groups.push([step]);
      bytes = size;
    }
  }
  return groups;
}

export function splitInHalf<T>(items: readonly T[]): readonly [readonly T[], readonly T[]] {
  return [items.slice(0, items.length >> 1), items.slice(items.length >> 1)];
}

/**
 * Writes the keys in one transaction, and resolves to its revision. Resolves to null without writing if any key's mod
 * revision has changed, or if a key of `unwritten.range` has been put after `unwritten.since`.
 */
export async function writeIfUnmodified(
  etcd: Pick<EtcdClient, "call">,
  steps: readonly PlannedWrite[],
  unwritten: { readonly range: KeyRange; readonly since: Revision } | null = null,
): Promise<Revision | null> {
  const ofKeys = steps.map(({ key, expectedModRevision }) => ({
    key: keyToBuffer(key),
    target: "MOD" as const,
    mod_revision: expectedModRevision,
  }));
  const ofRange = unwritten && {
    ...keyFieldsOf(unwritten.range),
    target: "MOD" as const,
    result: "LESS" as const,
    mod_revision: unwritten.since + 1,
  };
  const { succeeded, header } = await etcd.call("KV/Txn", {
    compare: ofRange === null ? ofKeys : [...ofKeys, ofRange],
    success: steps.map(({ key, value }) =>
      value === null
        ? { request_delete_range: { key: keyToBuffer(key) } }
        : { request_put: { key: keyToBuffer(key), value: keyToBuffer(value) } },
    ),
  });
  return succeeded ? Number(header.revision) : null;
}

/** Resolves to the error if the cluster's limits forbid a write, and otherwise to null. Changes no key. */
export async function refusalOfWrite(
  etcd: Pick<EtcdClient, "call">,
  step: PlannedWrite,
): Promise<RaftKvError | null> {
  try {
    // Only the cluster knows its limits. No key has this revision, so the condition fails.
    await writeIfUnmodified(etcd, [{ ...step, expectedModRevision: Number.MAX_SAFE_INTEGER }]);
    return null;
  } catch (error) {
    if (mayBeSizeLimitError(error)) return error;
    throw error;
  }
}

/**
 * Reads the current state of each key in `steps`, and maps it through `judge`. Only the results are kept, because the
 * values may be very large.
 */
export async function readAndMapCurrentKeys<Step extends Pick<PlannedWrite, "key">, T>(
  etcd: Pick<EtcdClient, "call">,
  steps: readonly Step[],
  judge: (step: Step, present: StoredKeyValue | null) => T,
): Promise<readonly T[]> {
  try {
    const success = steps.map(({ key }) => ({ request_range: { key: keyToBuffer(key) } }));
    const { responses } = await etcd.call("KV/Txn", { success });
    return steps.map((step, at) => {
      const found = responses[at]?.response_range?.kvs[0];
      return judge(step, found === undefined ? null : toStoredKeyValue(found));
    });
  } catch (error) {
    if (!mayBeSizeLimitError(error) || steps.length === 1) throw error;
    const [first, second] = splitInHalf(steps);
    return [
      ...(await readAndMapCurrentKeys(etcd, first, judge)),
      ...(await readAndMapCurrentKeys(etcd, second, judge)),
    ];
  }
}

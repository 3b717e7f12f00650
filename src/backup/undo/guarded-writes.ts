/** The RPCs that `raftkv undo` uses to read current keys and to write them conditionally. All reject with RaftKvError. */
import type { EtcdClient } from "../../client/commands/etcd-client.ts";
import { DEFAULT_MAX_TXN_OPS } from "../../engine/kv/commands/admission.ts";
import type { Revision } from "../../engine/kv/key-version.ts";
import { keyToBuffer, mayBeSizeLimitError, toStoredKeyValue } from "./cluster-history-source.ts";
import type { StoredKeyValue } from "./history-source.ts";
import type { UndoWrite } from "./undo-step.ts";

/** The size limit of an undo transaction, below the servers' default request limit. A larger value is written alone. */
const MAX_TRANSACTION_BYTES = 1024 * 1024;

/** Splits the planned key writes into groups that each fit into one transaction at the default limits. */
export function splitIntoTransactions(steps: readonly UndoWrite[]): readonly (readonly UndoWrite[])[] {
  const groups: UndoWrite[][] = [];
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
 * revision has changed.
 */
export async function writeIfUnmodified(
  etcd: Pick<EtcdClient, "call">,
  steps: readonly UndoWrite[],
): Promise<Revision | null> {
  const { succeeded, header } = await etcd.call("KV/Txn", {
    compare: steps.map(({ key, expectedModRevision }) => ({
      key: keyToBuffer(key),
      target: "MOD",
      mod_revision: expectedModRevision,
    })),
    success: steps.map(({ key, value }) =>
      value === null
        ? { request_delete_range: { key: keyToBuffer(key) } }
        : { request_put: { key: keyToBuffer(key), value: keyToBuffer(value) } },
    ),
  });
  return succeeded ? Number(header.revision) : null;
}

/**
 * Reads the current state of each key in `steps`, and maps it through `judge`. Only the results are kept, because the
 * values may be very large.
 */
export async function readAndMapCurrentKeys<Step extends Pick<UndoWrite, "key">, T>(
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

/** Reads a store at once, and makes versions without a log. */
import type { KeyRange } from "../../../src/engine/kv/key-range.ts";
import { NO_LEASE, type KeyVersion, type KeyVersionWithValue } from "../../../src/engine/kv/key-version.ts";
import { readRange, revisionRefusal } from "../../../src/engine/kv/txn/range-read.ts";
import { runAllSteps, WorkBudget } from "../../../src/engine/kv/steps.ts";
import { RevisionStore } from "../../../src/engine/kv/store/revision-store.ts";
import { VersionList } from "../../../src/engine/kv/store/version-list.ts";
import { runTransaction, type TransactionOutcome } from "../../../src/engine/kv/txn/transaction-run.ts";
import type { RangeOperation, RangeResult, TxnOperation } from "../../../src/engine/kv/txn/transaction.ts";
import type { KeyVersionMetadata } from "../../../src/engine/kv/store/writing/store-writer.ts";

/** A key with its value, as etcd describes it. */
export interface Pair extends KeyVersionMetadata {
  readonly key: string;
  readonly value: string;
}

export function pairOf({
  key,
  value,
  createRevision,
  modRevision,
  version,
  lease,
}: KeyVersionWithValue): Pair {
  return { key, value, createRevision, modRevision, version, lease };
}

export function listOf(pairs: readonly Pair[]): VersionList {
  const store = new RevisionStore();
  for (const { lease } of pairs) if (lease !== NO_LEASE) store.leases.grant(lease, 1);
  const ids = pairs.map((pair) => store.writer.addLoadedVersion(pair.key, pair, pair.value, false));
  return new VersionList(store, ids);
}

export function versionOf(key: string, value: string, modRevision: number): KeyVersionWithValue {
  return listOf([{ key, value, createRevision: 1, modRevision, version: 1, lease: NO_LEASE }]).at(0);
}

export function paceOf({ segments }: RevisionStore): WorkBudget {
  return new WorkBudget(segments.tuning.stepKeys);
}

/** The revision must be readable. */
export function rangeIn(store: RevisionStore, operation: RangeOperation): RangeResult {
  const why = revisionRefusal(store, operation.revision);
  if (why !== null) throw new Error(why);
  return runAllSteps(readRange(store, operation, store.revision, paceOf(store)));
}

/** Runs a transaction as an entry of 08cada9, without committing it. */
export function outcomeIn(store: RevisionStore, transaction: TxnOperation): TransactionOutcome {
  const run = {
    store,
    writer: store.writer,
    workBudget: paceOf(store),
    readRevision: Infinity,
    maxResultKeys: null,
  };
  return runAllSteps(runTransaction(run, transaction));
}

export function changesFrom({ history, revision }: RevisionStore, first: number): readonly KeyVersion[] {
  return [...history.versionsInRevisionRange(first, revision)];
}

export function changesIn(store: RevisionStore, range: KeyRange, since: number): readonly KeyVersion[] {
  const changes = [...store.findChangesInKeyRange(range, since, paceOf(store))].filter(
    (change) => change !== null,
  );
  return changes.map((change) => store.keyVersionById(store.history.versionIdOf(change)));
}

/** Frees and collects all that can be. */
export function tidy(store: RevisionStore): void {
  while (store.spaceReclaimer.reclaimStep(true) !== null);
}

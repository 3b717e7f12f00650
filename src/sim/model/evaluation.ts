/**
 * Computes etcd's response to an operation, and the resulting changes. It favours simplicity over speed: to evaluate a
 * key range, it always builds a sorted list of all keys in the range.
 */
import { byteStringOf } from "../../base/byte-string.ts";
import { unreachable } from "../../base/assert.ts";
import type { KeyRange } from "../../engine/kv/key-range.ts";
import type { LeaseId, Revision } from "../../engine/kv/key-version.ts";
import type {
  TxnComparison,
  DeleteOperation,
  KvOperation,
  PutOperation,
  RangeOperation,
} from "../../engine/kv/txn/transaction.ts";
import {
  compareByKey,
  rangeContains,
  describeKeyValue,
  type KeyspaceHistory,
  type KeyValue,
} from "./key-history.ts";

export const COMPACTED_MESSAGE = "mvcc: required revision has been compacted";
export const FUTURE_REVISION_MESSAGE = "mvcc: required revision is a future revision";
export const LEASE_NOT_FOUND = "requested lease not found";

/** A response of any kind. Fields that do not apply to the kind are 0, false or empty. */
export interface ModelResponse {
  readonly revision: Revision;
  /** The key-value pairs that a range read returns, or the previous pairs (`prev_kv`) of a put or a delete. */
  readonly pairs: readonly KeyValue[];
  readonly count: number;
  readonly more: boolean;
  readonly succeeded: boolean;
  readonly responses: readonly ModelResponse[];
}

export const EMPTY_RESPONSE: ModelResponse = {
  revision: 0,
  pairs: [],
  count: 0,
  more: false,
  succeeded: false,
  responses: [],
};

/** The response and the changes of an operation, or the text of etcd's error if it is refused. */
export type ModelOutcome =
  string | { readonly response: ModelResponse; readonly changes: readonly KeyValue[] };

/** The store before an operation. */
export interface ModelState {
  readonly history: KeyspaceHistory;
  readonly revision: Revision;
  readonly compactedRevision: Revision;
  readonly leases: { has(lease: LeaseId): boolean };
}

export function evaluate(state: ModelState, operation: KvOperation): ModelOutcome {
  const evaluation = new OperationEvaluator(state);
  const response = evaluation.evaluate(operation);
  const { errorMessage, changes, revisionAfterChanges } = evaluation;
  return errorMessage ?? { response: { ...response, revision: revisionAfterChanges }, changes };
}

/**
 * Returns whether two operations in one transaction branch could change the same key. Deleting a key twice does not
 * count.
 */
export function changesKeyTwice(operation: KvOperation): boolean {
  if (operation.kind !== "transaction") return false;
  return [operation.success, operation.failure].some((branch) =>
    branch.some((a) => changesKeyTwice(a) || branch.some((b) => a !== b && haveConflictingWrites(a, b))),
  );
}

/** Returns whether a transaction changes a key twice in a way that every cluster version refuses. */
export function hasDuplicateKey(operation: KvOperation): boolean {
  if (operation.kind !== "transaction") return false;
  return [operation.success, operation.failure].some(
    (branch) =>
      branch.some(hasDuplicateKey) ||
      branch.some((a, at) =>
        branch.slice(at + 1).some((b) => haveConflictingWrites(b, a) || forbidsAfterPutsOf(a, b)),
      ),
  );
}

/** A deletion may follow a put if both are in inner transactions, or if its range has no end. */
function forbidsAfterPutsOf(earlier: KvOperation, later: KvOperation): boolean {
  const areInner = earlier.kind === "transaction" && later.kind === "transaction";
  return flattenTxnOperations(later).some(
    (each) =>
      !(each.kind === "delete" && (areInner || each.range.end === null)) &&
      haveConflictingWrites(earlier, each),
  );
}

/** Returns the puts, deletes and ranges of all branches. */
export function flattenTxnOperations(operation: KvOperation): readonly KvOperation[] {
  if (operation.kind !== "transaction") return [operation];
  return [...operation.success, ...operation.failure].flatMap(flattenTxnOperations);
}

/** Returns whether the operation consists only of serializable reads, which a member may answer from stale state. */
export function isSerializable(operation: KvOperation): boolean {
  const direct =
    operation.kind === "transaction" ? [...operation.success, ...operation.failure] : [operation];
  return direct.every((each) => each.kind === "range" && each.serializable);
}

function haveConflictingWrites(a: KvOperation, b: KvOperation): boolean {
  return flattenTxnOperations(a).some(
    (put) => put.kind === "put" && flattenTxnOperations(b).some((other) => mayChangeKey(other, put.key)),
  );
}

function mayChangeKey(operation: KvOperation, key: string): boolean {
  if (operation.kind === "put") return operation.key === key;
  return operation.kind === "delete" && rangeContains(operation.range, key);
}

/** Formats a response with all of its fields, so that responses can be compared as text. */
export function describeResponse(response: ModelResponse): string {
  const { revision, pairs, count, more, succeeded, responses } = response;
  const parts = [...pairs.map(describeKeyValue), ...responses.map(describeResponse)];
  const flags = `${more ? ", more" : ""}${succeeded ? ", succeeded" : ""}`;
  return `{revision ${revision}, count ${count}${flags}: ${parts.join(", ")}}`;
}

const ABSENT_KEY_VALUE: KeyValue = {
  key: "",
  value: "",
  createRevision: 0,
  modRevision: 0,
  version: 0,
  lease: 0n,
};

class OperationEvaluator {
  readonly changes: KeyValue[] = [];
  /** The first error that the operation has met, if any. */
  errorMessage: string | null = null;
  readonly #stateBefore: ModelState;

  constructor(state: ModelState) {
    this.#stateBefore = state;
  }

  get revisionAfterChanges(): Revision {
    return this.#stateBefore.revision + Math.min(1, this.changes.length);
  }

  evaluate(operation: KvOperation): ModelResponse {
    switch (operation.kind) {
      case "put":
        return this.#evaluatePut(operation);
      case "delete":
        return this.#evaluateDelete(operation);
      case "range":
        return this.#evaluateRange(operation);
      case "transaction": {
        const succeeded = operation.compare.every((comparison) => this.#evaluateComparison(comparison));
        const responses = (succeeded ? operation.success : operation.failure).map((each) =>
          this.evaluate(each),
        );
        return { ...EMPTY_RESPONSE, succeeded, responses };
      }
      default:
        return unreachable(operation);
    }
  }

  /** Evaluates a comparison. All comparisons, including nested ones, see the state before the outermost transaction. */
  #evaluateComparison({ range, field, relation, operand: given }: TxnComparison): boolean {
    const operand = typeof given === "object" ? byteStringOf(given) : given;
    const pairs = this.#stateBefore.history.keyValuesInRangeAt(range, this.#stateBefore.revision);
    if (pairs.length === 0 && field === "value") return false;
    return (pairs.length === 0 ? [ABSENT_KEY_VALUE] : pairs).every(({ [field]: found }) => {
      const actual = found < operand ? "less" : found > operand ? "greater" : "equal";
      return relation === "notEqual" ? actual !== "equal" : actual === relation;
    });
  }

  #evaluatePut({ key, value, lease, wantsFormer }: PutOperation): ModelResponse {
    const { history, revision, leases } = this.#stateBefore;
    const former = history.versionAt(key, revision);
    if (lease !== null && lease !== 0n && !leases.has(lease)) this.errorMessage ??= LEASE_NOT_FOUND;
    if (former === null && (value === null || lease === null)) this.errorMessage ??= "key not found";
    this.changes.push({
      key,
      value: byteStringOf(value ?? former?.value ?? ""),
      createRevision: former?.createRevision ?? revision + 1,
      modRevision: revision + 1,
      version: (former?.version ?? 0) + 1,
      lease: lease ?? former?.lease ?? 0n,
    });
    return {
      ...EMPTY_RESPONSE,
      revision: this.revisionAfterChanges,
      pairs: wantsFormer && former !== null ? [former] : [],
    };
  }

  #evaluateDelete({ range, wantsFormer }: DeleteOperation): ModelResponse {
    const pairs = this.#currentKeyValuesInRange(range);
    for (const { key } of pairs)
      this.changes.push({ ...ABSENT_KEY_VALUE, key, modRevision: this.#stateBefore.revision + 1 });
    return {
      ...EMPTY_RESPONSE,
      revision: this.revisionAfterChanges,
      count: pairs.length,
      pairs: wantsFormer ? pairs : [],
    };
  }

  #evaluateRange(operation: RangeOperation): ModelResponse {
    const { range, revision, limit, countOnly, keysOnly, sortBy } = operation;
    if (revision > this.#stateBefore.revision) this.errorMessage ??= FUTURE_REVISION_MESSAGE;
    if (revision > 0 && revision < this.#stateBefore.compactedRevision)
      this.errorMessage ??= COMPACTED_MESSAGE;
    const all =
      revision > 0
        ? this.#stateBefore.history.keyValuesInRangeAt(range, revision)
        : this.#currentKeyValuesInRange(range);
    const chosen = countOnly ? [] : filteredAndSorted(all, operation);
    const page = chosen.slice(0, limit > 0 ? limit : Infinity);
    // With keys_only, etcd answers from its index, which stores no lease ids. Sorting by value forces etcd to read the
    // full pairs, so only then does the response include lease ids.
    const withoutValue = (pair: KeyValue): KeyValue => {
      return { ...pair, value: "", lease: sortBy === "value" ? pair.lease : 0n };
    };
    const pairs = keysOnly ? page.map(withoutValue) : page;
    const more = page.length < chosen.length;
    return { ...EMPTY_RESPONSE, revision: this.revisionAfterChanges, pairs, count: all.length, more };
  }

  /** Returns the key-value pairs in a range, including this transaction's changes so far. */
  #currentKeyValuesInRange(range: KeyRange): readonly KeyValue[] {
    const before = this.#stateBefore.history.keyValuesInRangeAt(range, this.#stateBefore.revision);
    const changed = this.changes.filter(({ key }) => rangeContains(range, key));
    const latest = new Map([...before, ...changed].map((pair) => [pair.key, pair]));
    return [...latest.values()].filter(({ version }) => version > 0).toSorted(compareByKey);
  }
}

function filteredAndSorted(all: readonly KeyValue[], operation: RangeOperation): readonly KeyValue[] {
  const { limit, order, sortBy, minModRevision, maxModRevision, minCreateRevision, maxCreateRevision } =
    operation;
  const hasBounds = minModRevision + maxModRevision + minCreateRevision + maxCreateRevision > 0;
  // If the order is "none" and there are no revision filters, etcd reads only the first `limit` + 1 keys. It still
  // sorts by `sortBy`, in ascending order, but only among the keys that it has read.
  const read = order === "none" && !hasBounds && limit > 0 ? all.slice(0, limit + 1) : all;
  const direction = order === "descending" ? -1 : 1;
  return read
    .filter(({ modRevision: at }) => at >= minModRevision && at <= (maxModRevision || Infinity))
    .filter(({ createRevision: at }) => at >= minCreateRevision && at <= (maxCreateRevision || Infinity))
    .toSorted(({ [sortBy]: a }, { [sortBy]: b }) => (a < b ? -direction : a > b ? direction : 0));
}

/** Answers a range as etcd does: count, bounds, order, limit. */
import { unreachable } from "../../base/assert.ts";
import type { ByteString } from "../../base/byte-string.ts";
import { onlyKeyOf } from "./key-range.ts";
import { NO_LEASE, type LeaseId, type LiveVersion, type Revision } from "./key-version.ts";
import type { RevisionStore } from "./revision-store.ts";
import type { RangeOperation, RangeResult, VersionField } from "./transaction.ts";

/** How many keys are read, or sorted, in one step. That takes less than a millisecond. */
const STEP = 1024;

/** Returns why a revision cannot be read; null if it can. 0 stands for the present one. */
export function revisionRefusal(
  { revision: latest, compactedRevision }: Pick<RevisionStore, "revision" | "compactedRevision">,
  revision: Revision,
): "compacted" | "futureRevision" | null {
  if (revision > latest) return "futureRevision";
  return revision > 0 && revision < compactedRevision ? "compacted" : null;
}

/** Reads a range that can have only one key; null: it can have more. Reading it in steps takes 0.6 µs longer. */
function readKey(store: RevisionStore, operation: RangeOperation): RangeResult | null {
  const key = onlyKeyOf(operation.range);
  if (key === null) return null;
  const revision = store.reachedRevision;
  const version = store.at(key, operation.revision > 0 ? operation.revision : revision);
  const { countOnly, keysOnly, sortBy } = operation;
  const count = Number(version !== null);
  if (version === null || countOnly || !isWithinBounds(version, operation))
    return { kind: "range", revision, versions: [], more: false, count };
  // See `readInSteps` for the lease.
  const found = keysOnly ? keyOf(version, sortBy === "value" ? version.lease : NO_LEASE) : version;
  return { kind: "range", revision, versions: [found], more: false, count };
}

/** The revision must be readable. Within a transaction, the present revision contains its changes so far. */
export function readRange(store: RevisionStore, operation: RangeOperation): RangeResult {
  const result = readKey(store, operation);
  if (result !== null) return result;
  const steps = readInSteps(store, operation);
  for (;;) {
    const step = steps.next();
    if (step.done === true) return step.value;
  }
}

/**
 * As `readRange`, in steps of about a millisecond. Yields how many versions it keeps. The store may change between the steps.
 * The caller must take all of them: until then, compaction frees no memory.
 */
export function* readInSteps(
  store: RevisionStore,
  operation: RangeOperation,
): Generator<number, RangeResult, void> {
  const { range, limit, countOnly, keysOnly, order, sortBy } = operation;
  const revision = store.reachedRevision;
  const isInOrder = order === "none" || (order === "ascending" && sortBy === "key");
  // In the order of the keys, one more than the limit shows that there are more.
  const enough = countOnly ? 0 : limit > 0 && isInOrder && !hasBounds(operation) ? limit + 1 : Infinity;
  let [looked, count] = [0, 0];
  let versions: LiveVersion[] = [];
  const release = store.hold();
  try {
    for (const key of store.keys(range)) {
      if (++looked % STEP === 0) yield versions.length;
      const version = store.at(key, operation.revision > 0 ? operation.revision : revision);
      if (version === null) continue;
      count += 1;
      if (versions.length < enough && isWithinBounds(version, operation))
        versions.push(keysOnly && sortBy !== "value" ? keyOf(version, NO_LEASE) : version);
    }
  } finally {
    release();
  }
  if (!isInOrder || sortBy !== "key") {
    const direction = order === "descending" ? -1 : 1;
    versions = yield* sorted(versions, (a, b) => direction * compare(fieldOf(a, sortBy), fieldOf(b, sortBy)));
  }
  const more = limit > 0 && versions.length > limit;
  if (more) versions = versions.slice(0, limit);
  // etcd leaves out the leases only if it does not need the values for the order.
  if (keysOnly && sortBy === "value") versions = versions.map((version) => keyOf(version, version.lease));
  return { kind: "range", revision, versions, more, count };
}

function keyOf(version: LiveVersion, lease: LeaseId): LiveVersion {
  return { ...version, value: "", lease };
}

function hasBounds(operation: RangeOperation): boolean {
  const { minModRevision, maxModRevision, minCreateRevision, maxCreateRevision } = operation;
  return [minModRevision, maxModRevision, minCreateRevision, maxCreateRevision].some((bound) => bound !== 0);
}

function isWithinBounds({ modRevision, createRevision }: LiveVersion, operation: RangeOperation): boolean {
  const { minModRevision, maxModRevision, minCreateRevision, maxCreateRevision } = operation;
  return (
    modRevision >= minModRevision &&
    createRevision >= minCreateRevision &&
    (maxModRevision === 0 || modRevision <= maxModRevision) &&
    (maxCreateRevision === 0 || createRevision <= maxCreateRevision)
  );
}

type Order = (a: LiveVersion, b: LiveVersion) => number;

/** Sorts by merging, a part in each step. */
function* sorted(versions: readonly LiveVersion[], order: Order): Generator<number, LiveVersion[], void> {
  if (versions.length <= STEP) return versions.toSorted(order);
  const middle = Math.floor(versions.length / 2);
  const left = yield* sorted(versions.slice(0, middle), order);
  const right = yield* sorted(versions.slice(middle), order);
  const merged: LiveVersion[] = [];
  for (let [l, r] = [0, 0]; merged.length < versions.length;) {
    const [first, second] = [left[l], right[r]];
    const isFirst = second === undefined || (first !== undefined && order(first, second) <= 0);
    const next = isFirst ? left[l++] : right[r++];
    if (next !== undefined) merged.push(next);
    if (merged.length % STEP === 0) yield versions.length;
  }
  return merged;
}

function compare(left: number | ByteString, right: number | ByteString): number {
  if (left === right) return 0;
  return left < right ? -1 : 1;
}

function fieldOf(version: LiveVersion, field: VersionField): number | ByteString {
  switch (field) {
    case "key":
      return version.key;
    case "version":
      return version.version;
    case "createRevision":
      return version.createRevision;
    case "modRevision":
      return version.modRevision;
    case "value":
      return version.value;
    default:
      return unreachable(field);
  }
}

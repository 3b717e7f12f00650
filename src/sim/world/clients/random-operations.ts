/**
 * Generates random operations that use every option of etcd's KV API. To hit boundary cases, revisions and compare
 * operands are usually taken from the store, and sometimes shifted by one.
 */
import type { ByteString } from "../../../base/byte-string.ts";
import type { Random } from "../../../base/random.ts";
import { prefixKeyRange, singleKeyRange, type KeyRange } from "../../../engine/kv/key-range.ts";
import { NO_LEASE, type LeaseId, type Revision } from "../../../engine/kv/key-version.ts";
import {
  unconditionalTxn,
  type DeleteOperation,
  type KvOperation,
  type PutOperation,
  type RangeOperation,
  type TxnComparison,
  type TxnOperation,
} from "../../../engine/kv/txn/transaction.ts";
import { changesKeyTwice, hasDuplicateKey } from "../../model/evaluation.ts";
import type { StoreModel } from "../../model/store-model.ts";
import type { SimCluster } from "../cluster.ts";
import {
  COMPARE_TARGETS,
  SORT_ORDER_NAMES,
  COMPARE_RESULT_NAMES,
  SORT_TARGETS,
} from "./operation-messages.ts";
import { rangeOperationWithDefaults } from "../../../net/requests/request-format.ts";

/**
 * The keys that the random operations write. To test range boundaries, many are prefixes of other keys, or contain 0x00
 * or 0xff.
 */
export const RANGE_WORKLOAD_KEYS: readonly [ByteString, ...ByteString[]] = [
  "r/",
  ...["\0", "a", "b", "\xff"].flatMap((first) =>
    ["", "\0", "a", "ab", "\xff"].map((rest) => `r/${first}${rest}`),
  ),
];
const WORKLOAD_KEY_RANGE: KeyRange = prefixKeyRange("r/");

export const NO_REVISION_FILTERS = {
  minModRevision: 0,
  maxModRevision: 0,
  minCreateRevision: 0,
  maxCreateRevision: 0,
} as const;

const MAX_TXN_NESTING = 2;
const UNKNOWN_LEASE = 999n;

export class RandomOperations {
  readonly #cluster: SimCluster;
  readonly #random: Random;
  readonly #model: StoreModel;

  constructor(cluster: SimCluster) {
    this.#cluster = cluster;
    this.#random = cluster.random;
    this.#model = cluster.checks.stateMachineChecker.model;
  }

  /** Returns a random range within RANGE_WORKLOAD_KEYS. Occasionally its end precedes its start. */
  randomWritableKeyRange(): KeyRange {
    const random = this.#random;
    const [start, other] = [random.pick(RANGE_WORKLOAD_KEYS), random.pick(RANGE_WORKLOAD_KEYS)];
    const between =
      start < other || random.chance(0.1) ? { start, end: other } : { start: other, end: start };
    return random.pick([singleKeyRange(start), prefixKeyRange(start), between, between, WORKLOAD_KEY_RANGE]);
  }

  /** Returns a random range that may also cover the keys of other workloads. */
  randomKeyRange(): KeyRange {
    const random = this.#random;
    if (random.chance(0.7)) return this.randomWritableKeyRange();
    const key = `k${random.int(1, this.#cluster.settings.keys)}`;
    const own = random.pick(RANGE_WORKLOAD_KEYS);
    return random.pick([
      singleKeyRange(key),
      { start: "\0", end: null },
      { start: own, end: null },
      { start: key, end: own },
    ]);
  }

  /** Returns a random revision between the compacted and the current one, or sometimes one just outside that range. */
  randomRevision(): Revision {
    const { compactedRevision, revision } = this.#model;
    const readable = this.#random.int(compactedRevision, revision);
    return Math.max(
      1,
      this.#random.pick([readable, readable, revision, compactedRevision]) + this.#randomOffByOne(),
    );
  }

  /**
   * Returns a random Put. With probability `withOptions`, its value, lease and flags are all randomized. Otherwise it
   * is a plain Put of a unique value.
   */
  randomPut(
    key: ByteString = this.#random.pick(RANGE_WORKLOAD_KEYS),
    withOptions: number = 0.5,
  ): PutOperation {
    const random = this.#random;
    const { timeline, settings } = this.#cluster;
    const padding = ".".repeat(random.intSkewedToMin(0, settings.maxValueBytes));
    const id = `${random.int(0, 2 ** 30)}r${timeline.nowUs}`;
    // Sometimes put the padding first: a long common prefix makes a sort by value take several passes.
    const unique = random.chance(0.5) ? id + padding : padding + id;
    if (!random.chance(withOptions))
      return { kind: "put", key, value: unique, lease: NO_LEASE, wantsFormer: false };
    // Seldom use ignore_value or ignore_lease on a missing key, because that fails the whole transaction.
    const keeps = this.#model.history.versionAt(key, Infinity) === null ? 0.02 : 0.25;
    const value = random.chance(keeps) ? null : random.pick([unique, "", "5", "\xff"]);
    const lease = random.chance(keeps) ? null : this.#randomLeaseId();
    const wantsFormer = random.chance(0.5) || lease === NO_LEASE;
    return { kind: "put", key, value, lease, wantsFormer };
  }

  /** Returns a transaction that puts about the given fraction of RANGE_WORKLOAD_KEYS. */
  randomBulkPutTxn(keyFraction: number): TxnOperation {
    const keys = this.#random.shuffle(this.#random.subset(RANGE_WORKLOAD_KEYS, keyFraction));
    return unconditionalTxn(keys.map((key) => this.randomPut(key, 0.2)));
  }

  /**
   * Returns a transaction that reads all keys and deletes some. Its response is too large to be cached for retries, and
   * contains versions that the transaction itself has deleted.
   */
  randomReadAndDeleteTxn(): TxnOperation {
    const reads = [this.randomRangeRead(), this.randomRangeRead()].map(({ order, sortBy, serializable }) =>
      Object.assign(rangeOperationWithDefaults(WORKLOAD_KEY_RANGE), { order, sortBy, serializable }),
    );
    return unconditionalTxn([...reads, { ...this.randomDelete(), wantsFormer: true }]);
  }

  randomDelete(): DeleteOperation {
    return { kind: "delete", range: this.randomWritableKeyRange(), wantsFormer: this.#random.chance(0.5) };
  }

  randomRangeRead(): RangeOperation {
    const random = this.#random;
    const range = this.randomKeyRange();
    const bound = (field: "modRevision" | "createRevision"): Revision =>
      random.chance(0.1)
        ? Math.max(0, (this.#randomKeyValueIn(range)?.[field] ?? 1) + this.#randomOffByOne())
        : 0;
    return {
      kind: "range",
      range,
      revision: random.chance(0.6) ? 0 : this.randomRevision(),
      limit: random.pick([0, 0, 1, 2, random.int(1, RANGE_WORKLOAD_KEYS.length)]),
      order: random.pick(SORT_ORDER_NAMES),
      sortBy: random.chance(0.4) ? "key" : random.pick(SORT_TARGETS),
      countOnly: random.chance(0.1),
      serializable: random.chance(0.4),
      keysOnly: random.chance(0.2),
      minModRevision: bound("modRevision"),
      maxModRevision: bound("modRevision"),
      minCreateRevision: bound("createRevision"),
      maxCreateRevision: bound("createRevision"),
    };
  }

  /** Returns a random transaction. A few are invalid on purpose, because they change a key twice. */
  randomTxn(mayWrite: boolean): TxnOperation {
    for (;;) {
      const transaction = this.#randomTxn(mayWrite, 0);
      if (!changesKeyTwice(transaction) || (this.#random.chance(0.1) && hasDuplicateKey(transaction)))
        return transaction;
    }
  }

  /**
   * Returns a transaction that is slow to evaluate. It has `times` comparisons, each of which reads the values of all
   * RANGE_WORKLOAD_KEYS. If they succeed, it puts one key.
   */
  txnWithManyRangeComparisons(times: number): TxnOperation {
    const comparison = {
      range: WORKLOAD_KEY_RANGE,
      field: "value",
      relation: "notEqual",
      operand: "x",
    } as const;
    const compare = Array.from({ length: times }, () => comparison);
    return { kind: "transaction", compare, success: [this.randomPut()], failure: [] };
  }

  #randomTxn(mayWrite: boolean, nesting: number): TxnOperation {
    const random = this.#random;
    const operation = (): KvOperation => {
      if (nesting < MAX_TXN_NESTING && random.chance(0.15)) return this.#randomTxn(mayWrite, nesting + 1);
      if (!mayWrite || random.chance(0.4)) return this.randomRangeRead();
      return random.chance(0.7) ? this.randomPut() : this.randomDelete();
    };
    return {
      kind: "transaction",
      compare: Array.from({ length: random.pick([0, 1, 1, 2, 2]) }, () => this.#randomComparison()),
      success: Array.from({ length: random.int(0, 3) }, operation),
      failure: Array.from({ length: random.int(0, 3) }, operation),
    };
  }

  #randomComparison(): TxnComparison {
    const random = this.#random;
    const range = random.chance(0.3)
      ? singleKeyRange(random.pick(RANGE_WORKLOAD_KEYS))
      : this.randomKeyRange();
    const [field, relation] = [random.pick(COMPARE_TARGETS), random.pick(COMPARE_RESULT_NAMES)];
    const pair = this.#randomKeyValueIn(range);
    if (field === "value")
      return { range, field, relation, operand: random.pick([pair?.value ?? "", "", "x"]) };
    if (field === "lease")
      return { range, field, relation, operand: (pair?.lease ?? 0n) + BigInt(this.#randomOffByOne()) };
    return { range, field, relation, operand: (pair?.[field] ?? 0) + this.#randomOffByOne() };
  }

  #randomKeyValueIn(range: KeyRange): ReturnType<StoreModel["history"]["versionAt"]> {
    const pairs = this.#model.history.keyValuesInRangeAt(range, Infinity);
    return pairs[this.#random.int(0, pairs.length - 1)] ?? null;
  }

  #randomLeaseId(): LeaseId {
    return this.#random.chance(0.02)
      ? UNKNOWN_LEASE
      : this.#random.pick([NO_LEASE, ...this.#model.leases.keys()]);
  }

  #randomOffByOne(): number {
    return this.#random.pick([-1, 0, 0, 0, 1]);
  }
}

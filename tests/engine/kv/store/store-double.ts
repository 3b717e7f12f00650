import { byteStringOf } from "../../../../src/base/byte-string.ts";
import type { Command } from "../../../../src/engine/kv/commands/command.ts";
import type { KeyRange } from "../../../../src/engine/kv/key-range.ts";
import type {
  TxnComparison,
  KvOperation,
  OperationResult,
  RangeOperation,
  TxnOperation,
  TransactionRefusal,
} from "../../../../src/engine/kv/txn/transaction.ts";
import { listOf, type Pair } from "../stores.ts";

type Content = ReadonlyMap<string, Pair>;

/** The operations of a transaction that are done, in their order. */
interface Path {
  readonly succeeded: boolean;
  readonly operations: readonly (Exclude<KvOperation, TxnOperation> | Path)[];
}

/**
 * A second implementation of the store, as simple as possible and slow: it keeps the whole content at every revision. A
 * refused command throws its reason.
 */
export class StoreDouble {
  /** By revision. */
  readonly contents: Content[] = [new Map(), new Map()];
  /** Of all revisions. The value null is a deletion. */
  readonly events: (readonly [revision: number, key: string, value: string | null])[] = [];
  readonly leases = new Map<bigint, number>();
  compactedRevision = 0;
  #now = new Map<string, Pair>();

  get revision(): number {
    return this.contents.length - 1;
  }

  apply(command: Command, index: number): OperationResult | null {
    this.#now = new Map(this.contents.at(-1));
    const result = this.#run(command, index);
    if (this.#hasChanged) this.contents.push(this.#now);
    return result;
  }

  get #hasChanged(): boolean {
    return this.events.at(-1)?.[0] === this.revision + 1;
  }

  #run(command: Command, index: number): OperationResult | null {
    switch (command.kind) {
      case "grantLease": {
        let id = command.lease === 0n ? BigInt(index) : command.lease;
        while (command.lease === 0n && this.leases.has(id)) id += 1n;
        if (this.leases.has(id)) throw refusal("leaseExists");
        this.leases.set(id, command.ttlSeconds);
        return null;
      }
      case "revokeLease":
        if (!this.leases.delete(command.lease)) throw refusal("leaseNotFound");
        for (const { key, lease } of pairs(this.#now)) if (lease === command.lease) this.#delete(key);
        return null;
      case "compact":
        if (command.revision <= this.compactedRevision) throw refusal("compacted");
        if (command.revision > this.revision) throw refusal("futureRevision");
        this.compactedRevision = command.revision;
        return null;
      case "operation": {
        const { operation } = command;
        if (operation.kind === "transaction") return this.#doAll(this.#checked(this.#pathOf(operation)));
        this.#checked({ succeeded: true, operations: [operation] });
        return this.#do(operation);
      }
      default:
        throw new Error("not a command of etcd");
    }
  }

  #pathOf({ compare, success, failure }: TxnOperation): Path {
    const succeeded = compare.every((comparison) => {
      const found = within(this.#now, comparison.range);
      if (found.length === 0) return comparison.field !== "value" && matches(null, comparison);
      return found.every((pair) => matches(pair, comparison));
    });
    const chosen = succeeded ? success : failure;
    return {
      succeeded,
      operations: chosen.map((each) => (each.kind === "transaction" ? this.#pathOf(each) : each)),
    };
  }

  #checked(path: Path): Path {
    for (const operation of path.operations) {
      if ("operations" in operation) this.#checked(operation);
      else if (operation.kind === "range") {
        if (operation.revision > this.revision) throw refusal("futureRevision");
        if (operation.revision > 0 && operation.revision < this.compactedRevision) throw refusal("compacted");
      } else if (operation.kind === "put") {
        const { key, value, lease } = operation;
        if (lease !== null && lease !== 0n && !this.leases.has(lease)) throw refusal("leaseNotFound");
        if ((value === null || lease === null) && !this.#now.has(key)) throw refusal("keyNotFound");
      }
    }
    return path;
  }

  #doAll({ succeeded, operations }: Path): OperationResult {
    const results = operations.map((each) => ("operations" in each ? this.#doAll(each) : this.#do(each)));
    return { kind: "transaction", succeeded, results };
  }

  #do(operation: Exclude<KvOperation, TxnOperation>): OperationResult {
    switch (operation.kind) {
      case "put": {
        const former = this.#now.get(operation.key);
        const { key, lease = null, wantsFormer } = operation;
        const value = byteStringOf(operation.value ?? former?.value ?? "");
        this.events.push([this.revision + 1, key, value]);
        const modRevision = this.revision + 1;
        this.#now.set(key, {
          key,
          value,
          lease: lease ?? former?.lease ?? 0n,
          modRevision,
          createRevision: former?.createRevision ?? modRevision,
          version: (former?.version ?? 0) + 1,
        });
        return {
          kind: "put",
          previousVersions: listOf(wantsFormer && former !== undefined ? [former] : []),
          revision: this.#revisionNow,
        };
      }
      case "delete": {
        const deleted = within(this.#now, operation.range);
        for (const { key } of deleted) this.#delete(key);
        const former = listOf(operation.wantsFormer ? deleted : []);
        return {
          kind: "delete",
          count: deleted.length,
          previousVersions: former,
          revision: this.#revisionNow,
        };
      }
      case "range": {
        const content = operation.revision > 0 ? this.contents[operation.revision] : this.#now;
        return { ...read(content ?? new Map(), operation), revision: this.#revisionNow };
      }
    }
  }

  get #revisionNow(): number {
    return this.revision + Number(this.#hasChanged);
  }

  #delete(key: string): void {
    this.#now.delete(key);
    this.events.push([this.revision + 1, key, null]);
  }
}

function refusal(why: TransactionRefusal | "leaseExists"): Error {
  return new Error(why);
}

/** In the order of the keys. */
export function pairs(content: Content): readonly Pair[] {
  return [...content.values()].toSorted((a, b) => (a.key < b.key ? -1 : 1));
}

function within(content: Content, { start, end }: KeyRange): readonly Pair[] {
  return pairs(content).filter(({ key }) => key >= start && (end === null || key < end));
}

function matches(pair: Pair | null, { field, relation, operand }: TxnComparison): boolean {
  const value = pair?.[field] ?? (field === "lease" ? 0n : 0);
  if (relation === "equal") return value === operand;
  if (relation === "notEqual") return value !== operand;
  return relation === "less" ? value < operand : value > operand;
}

function read(
  content: Content,
  operation: RangeOperation,
): Omit<OperationResult & { kind: "range" }, "revision"> {
  const { range, limit, countOnly, keysOnly, order, sortBy } = operation;
  const { minModRevision, maxModRevision, minCreateRevision, maxCreateRevision } = operation;
  const all = within(content, range);
  let found = all.filter(({ modRevision, createRevision }) => {
    const [newestChange, newestCreation] = [maxModRevision || Infinity, maxCreateRevision || Infinity];
    return (
      modRevision >= minModRevision &&
      modRevision <= newestChange &&
      createRevision >= minCreateRevision &&
      createRevision <= newestCreation
    );
  });
  const hasBounds = minModRevision + maxModRevision + minCreateRevision + maxCreateRevision > 0;
  // etcd takes the first keys before it sorts if no order is asked for.
  if (order === "none" && limit > 0 && !hasBounds) found = found.slice(0, limit + 1);
  const sorted = found.toSorted((a, b) => {
    if (a[sortBy] === b[sortBy]) return 0;
    return a[sortBy] < b[sortBy] === (order !== "descending") ? -1 : 1;
  });
  const more = !countOnly && limit > 0 && sorted.length > limit;
  const versions = countOnly ? [] : sorted.slice(0, limit > 0 ? limit : Infinity);
  const shown = keysOnly
    ? versions.map((pair) => ({ ...pair, value: "", lease: sortBy === "value" ? pair.lease : 0n }))
    : versions;
  return {
    kind: "range",
    versions: listOf(shown),
    more,
    count: all.length,
  };
}

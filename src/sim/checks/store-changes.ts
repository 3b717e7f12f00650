/**
 * Every change of the store by the committed log. Unlike the servers, this forgets nothing, so it knows what a watch must get
 * and what a key was at any revision.
 */
import { firstWhere } from "../../base/bisect.ts";
import type { ByteString } from "../../base/byte-string.ts";
import { writesOf, type Command } from "../../engine/kv/command.ts";
import { isInRange, type KeyRange } from "../../engine/kv/key-range.ts";
import { NO_LEASE, type KeyVersion, type LeaseId, type Revision } from "../../engine/kv/key-version.ts";
import type { KvStateMachine } from "../../engine/kv/state-machine.ts";
import { ALL_KEYS } from "../../engine/kv/store/revision-store.ts";
import type { PutOperation } from "../../engine/kv/transaction.ts";
import { check } from "./violation.ts";

/** What a watch learns of a change. */
export type WatchedChange = Pick<KeyVersion, "key" | "value" | "modRevision" | "createRevision" | "version">;

export class StoreChanges {
  /** In their order. */
  readonly #changes: KeyVersion[] = [];
  /** The last change of each key. */
  readonly #latest = new Map<ByteString, KeyVersion>();
  readonly #byKey = new Map<ByteString, KeyVersion[]>();
  readonly #timesPut = new Map<ByteString, number>();
  #revision: Revision = 1;
  #compactedRevision: Revision = 0;

  get revision(): Revision {
    return this.#revision;
  }

  get compactedRevision(): Revision {
    return this.#compactedRevision;
  }

  /** The next command of the log has changed `store`, or not. */
  applied(command: Command, { revision, compactedRevision, history }: KvStateMachine["store"]): void {
    this.#compactedRevision = compactedRevision;
    const changes = revision === this.#revision ? [] : [...history.between(this.#revision + 1, revision)];
    if (command.kind === "revokeLease") this.#checkRevocation(command.lease, changes);
    if (command.kind === "operation" && command.operation.kind === "delete")
      this.#checkDeletion(command.operation.range, changes);
    if (revision === this.#revision) return;
    check("Revisions", revision === this.#revision + 1 && changes.length > 0, () => {
      return `a ${command.kind} makes ${changes.length} changes, from revision ${this.#revision} to ${revision}`;
    });
    const puts = putsOf(command);
    for (const change of changes) {
      const put = puts.get(change.key);
      if (change.value !== null) this.#checkPut(change, put);
      if (typeof put?.value === "string") this.#timesPut.set(put.value, this.timesPut(put.value) + 1);
      this.#latest.set(change.key, change);
      this.#byKey
        .set(change.key, this.#byKey.get(change.key) ?? [])
        .get(change.key)
        ?.push(change);
    }
    this.#changes.push(...changes);
    this.#revision = revision;
  }

  /** A key gets the value and the lease of the put, or keeps those that the put leaves out. */
  #checkPut({ key, value, lease }: KeyVersion, put: Put | undefined): void {
    const former = this.#latest.get(key);
    const [expectedValue, expectedLease] = [put?.value ?? former?.value, put?.lease ?? former?.lease];
    check("Revisions", value === expectedValue, () => {
      return `a put of ${key} = ${JSON.stringify(expectedValue)} gives it the value ${JSON.stringify(value)}`;
    });
    check("Leases", lease === expectedLease, () => {
      return `a put of ${key} with lease ${expectedLease} gives it lease ${lease}`;
    });
  }

  /** The keys of a lease are deleted together, and no others. */
  #checkRevocation(lease: LeaseId, changes: readonly KeyVersion[]): void {
    const deleted = changes.filter(({ value }) => value === null).map(({ key }) => key);
    const expected = this.keysOf(lease);
    check("Leases", deleted.length === changes.length && deleted.join() === expected.join(), () => {
      return `lease ${lease} has the keys ${expected.join()}, and its revocation deletes ${deleted.join()}`;
    });
  }

  #checkDeletion(range: KeyRange, changes: readonly KeyVersion[]): void {
    const [deleted, expected] = [changes, this.rangeAt(range, this.#revision)].map((versions) =>
      versions.map(({ key }) => key).join(),
    );
    check("Revisions", deleted === expected, () => `a delete of the keys ${expected} deletes ${deleted}`);
  }

  /** Returns the keys of a range at a revision, in order. */
  rangeAt(range: KeyRange, revision: Revision): readonly KeyVersion[] {
    const found: KeyVersion[] = [];
    for (const [key, versions] of this.#byKey) {
      const last = isInRange(key, range)
        ? versions.findLast(({ modRevision }) => modRevision <= revision)
        : undefined;
      if (last !== undefined && last.version > 0) found.push(last);
    }
    return found.toSorted((a, b) => (a.key < b.key ? -1 : 1));
  }

  /** Returns whether a store has the keys of its compacted revision, and every change from there on. */
  matches(store: KvStateMachine["store"]): boolean {
    const { revision, compactedRevision } = store;
    const placeOf = (first: Revision): number =>
      firstWhere(0, this.#changes.length, (at) => (this.#changes[at]?.modRevision ?? 0) >= first);
    const changes = this.#changes.slice(placeOf(compactedRevision), placeOf(revision + 1));
    return (
      areSame([...store.history.between(compactedRevision, revision)], changes) &&
      [compactedRevision, revision].every((at) => {
        const versions = [...store.versionsAt(ALL_KEYS, at)].filter((version) => version !== null);
        return areSame(versions, this.rangeAt(ALL_KEYS, at));
      })
    );
  }

  /** Returns how many puts with this value have taken effect. */
  timesPut(value: ByteString): number {
    return this.#timesPut.get(value) ?? 0;
  }

  /** Returns the keys that have this lease, in order. */
  keysOf(lease: LeaseId): readonly ByteString[] {
    return [...this.#latest].flatMap(([key, held]) => (held.lease === lease ? [key] : [])).toSorted();
  }

  /** Returns the value of a key at a revision; null: it was missing. */
  valueAt(key: ByteString, revision: Revision): ByteString | null {
    const last = this.#changes.findLast((change) => change.key === key && change.modRevision <= revision);
    return last?.value ?? null;
  }

  /** Returns the changes that a watch must get from a revision on. */
  expect(range: KeyRange, startRevision: Revision): ExpectedChanges {
    return new ExpectedChanges(this.#changes, range, startRevision);
  }
}

/** What one watch must get: each change of its range once, in order, and never a part of a revision. */
export class ExpectedChanges {
  readonly #all: readonly KeyVersion[];
  readonly #range: KeyRange;
  #start: Revision;
  /** The place of the first change that may be missing. */
  #place = 0;

  constructor(all: readonly KeyVersion[], range: KeyRange, startRevision: Revision) {
    this.#all = all;
    this.#range = range;
    this.#start = startRevision;
  }

  /** The first revision that was not received. */
  get nextRevision(): Revision {
    return this.#start;
  }

  /** Whether nothing is missing at present. */
  get isComplete(): boolean {
    return this.#next() === null;
  }

  /** Throws a Violation if these are not the next changes. */
  received(changes: readonly WatchedChange[]): void {
    for (const change of changes) {
      const expected = this.#next();
      check("Watches", isSameChange(change, expected), () => {
        return `a watch from revision ${this.#start} on gets ${describe(change)} instead of ${describe(expected)}`;
      });
      this.#place += 1;
    }
    const last = changes.at(-1)?.modRevision ?? 0;
    const following = this.#next();
    check("Watches", following === null || following.modRevision > last, () => {
      return `a watch gets ${changes.map(describe).join()} without ${describe(following)}`;
    });
    this.#start = last + 1;
  }

  /** Throws a Violation if a change up to `revision` is missing. */
  progressed(revision: Revision): void {
    const missing = this.#next();
    check("Watches", missing === null || missing.modRevision > revision, () => {
      return `a watch is told that it has everything up to revision ${revision}, and lacks ${describe(missing)}`;
    });
    this.#start = Math.max(this.#start, revision + 1);
  }

  /** The watch continues later: what comes before `revision` was compacted. */
  skipTo(revision: Revision): void {
    this.#start = revision;
  }

  #next(): KeyVersion | null {
    for (; this.#place < this.#all.length; this.#place += 1) {
      const change = this.#all[this.#place];
      if (change === undefined) break;
      if (change.modRevision >= this.#start && isInRange(change.key, this.#range)) return change;
    }
    return null;
  }
}

/** null: the key keeps what it has. */
type Put = Pick<PutOperation, "value" | "lease">;

/** Returns the last put of each key in a command. The clients' transactions put keys only if their comparisons are true. */
function putsOf(command: Command): ReadonlyMap<ByteString, Put> {
  if (command.kind !== "operation") {
    return new Map(writesOf(command).map(({ key, value }) => [key, { value, lease: NO_LEASE }]));
  }
  const { operation } = command;
  const operations = operation.kind === "transaction" ? operation.success : [operation];
  return new Map(operations.flatMap((each) => (each.kind === "put" ? [[each.key, each]] : [])));
}

function isSameChange(change: WatchedChange, expected: KeyVersion | null): boolean {
  return (
    expected !== null &&
    change.key === expected.key &&
    change.value === expected.value &&
    change.modRevision === expected.modRevision &&
    change.createRevision === expected.createRevision &&
    change.version === expected.version
  );
}

/** Compares values by their checksums. */
function areSame(found: readonly KeyVersion[], expected: readonly KeyVersion[]): boolean {
  const fields = ["key", "modRevision", "createRevision", "version", "lease", "valueChecksum"] as const;
  return (
    found.length === expected.length &&
    found.every((version, at) => fields.every((field) => version[field] === expected[at]?.[field]))
  );
}

function describe(change: WatchedChange | null): string {
  return change === null ? "nothing" : `${change.key}@${change.modRevision}`;
}

/** A program's calls on keys with a TTL, through a view under a prefix. Each result is checked against the model. */
import type { Random } from "../../../../base/random.ts";
import type { Client, View } from "../../../../client/sdk/types.ts";
import { DELETE } from "../../../../client/sdk/values.ts";
import { prefixKeyRange } from "../../../../engine/kv/key-range.ts";
import { NO_LEASE } from "../../../../engine/kv/key-version.ts";
import { check } from "../../../checks/violation.ts";
import { describeKeyValue, type KeyValue } from "../../../model/key-history.ts";
import type { StoreModel } from "../../../model/store-model.ts";

const PREFIX = "expiring/";
const KEYS = ["a", "b"] as const;
const TTL_SECONDS = 2;

export class ExpiringKeyUser {
  readonly #name: string;
  readonly #view: View;
  readonly #model: StoreModel;
  readonly #random: Random;
  #writeCount = 0;

  constructor(name: string, kv: Client, model: StoreModel, random: Random) {
    this.#name = name;
    this.#view = kv.withPrefix(PREFIX);
    this.#model = model;
    this.#random = random;
  }

  /** Makes one random call. Rejects with KvError or a violation. */
  step(): Promise<void> {
    const key = this.#random.pick(KEYS);
    // The check "Applied once" identifies a write by its value, so these differ from the program's other values.
    const value = `${this.#name}-expiring-${(this.#writeCount += 1)}`;
    return this.#random.pick([
      () => this.#putIfAbsent(key, value),
      () => this.#update(key, () => value),
      () => this.#update(key, (old) => old ?? value),
      () => this.#update(key, () => undefined),
      () => this.#readTtl(key),
      () => this.#listBefore(key),
    ])();
  }

  #versionAt(key: string, revision: number): KeyValue | null {
    return this.#model.history.versionAt(PREFIX + key, revision);
  }

  async #putIfAbsent(key: string, value: string): Promise<void> {
    const { succeeded, revision } = await this.#view.put(key, value, { ifRevision: 0, ttl: TTL_SECONDS });
    const after = this.#versionAt(key, revision);
    const isRight = succeeded
      ? after?.value === value && after.createRevision === revision && after.lease !== NO_LEASE
      : after !== null && after.value !== value;
    check("Linearizability", isRight, () => {
      return `${this.#name} puts ${value} if absent, gets ${succeeded}, and leaves ${describeKeyValue(after)}`;
    });
  }

  /** Checks that an update keeps the key's lease, and that it confirms an unchanged value. `change` returns undefined to delete. */
  async #update(key: string, change: (old: string | undefined) => string | undefined): Promise<void> {
    let seen: string | undefined;
    let seenAt = 0;
    const recordAndChange = (old: string | undefined): string | typeof DELETE => {
      seen = old;
      seenAt = this.#model.revision;
      return change(old) ?? DELETE;
    };
    const { revision, value } = await this.#view.update(key, recordAndChange, { ttl: TTL_SECONDS });
    const after = this.#versionAt(key, revision);
    const before = value === seen ? after : this.#versionAt(key, revision - 1);
    const hasValues = revision >= seenAt && before?.value === seen && after?.value === value;
    const hasLease = after === null || (after.lease !== NO_LEASE && after.lease === (before ?? after).lease);
    const isNeedless = value === seen && after !== null && after.modRevision > seenAt;
    check("Linearizability", hasValues && hasLease && !isNeedless, () => {
      return `${this.#name} updates ${seen} to ${value} at revision ${revision}, which turns ${describeKeyValue(before)} into ${describeKeyValue(after)}`;
    });
  }

  async #readTtl(key: string): Promise<void> {
    const first = this.#model.revision;
    const seconds = await this.#view.ttl(key);
    let isPossible = false;
    for (let revision = first; revision <= this.#model.revision; revision++)
      isPossible ||= (this.#versionAt(key, revision) === null) === (seconds === undefined);
    check("Leases", isPossible && (seconds ?? 0) <= TTL_SECONDS, () => {
      return `${this.#name} gets the TTL ${seconds} for ${PREFIX}${key}, from revision ${first} on`;
    });
  }

  async #listBefore(end: string): Promise<void> {
    const listing = this.#view.keys({ prefix: "", end });
    const found = (await Array.fromAsync(listing)).map((key) => PREFIX + key).join();
    const range = { ...prefixKeyRange(PREFIX), end: PREFIX + end };
    const pairs = this.#model.history.keyValuesInRangeAt(range, await listing.revision());
    const expected = pairs.map(({ key }) => key).join();
    check(
      "Revisions",
      found === expected,
      () => `${this.#name} lists ${found} before ${end}, not ${expected}`,
    );
  }
}

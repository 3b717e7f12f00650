/** The entries of a mirror. Changes are decoded asynchronously into a staging map, and then published in one synchronous step. */
import type { KeyValue } from "../../../proto/etcd/kv.ts";
import type { KvError } from "../../client-core/errors.ts";
import { invalidValue, keyToString, type Codec } from "../values.ts";

/** Marks a staged deletion. undefined cannot do that, because a schema may decode a value to undefined. */
const ABSENT = Symbol("absent");

export class Replica<Value> {
  readonly entries = new Map<string, Value>();
  /** The keys whose latest value is not valid. */
  readonly invalid = new Map<string, KvError>();
  /** The number of mirrored keys at the published revision, including keys with invalid values. */
  keyCount = 0;
  readonly #staged = new Map<string, Value | typeof ABSENT>();
  readonly #codec: Codec<Value, never>;
  readonly #onInvalid: (error: KvError) => void;

  constructor(codec: Codec<Value, never>, onInvalid: (error: KvError) => void) {
    this.#codec = codec;
    this.#onInvalid = onInvalid;
  }

  async stage(kvs: readonly KeyValue[]): Promise<void> {
    for (const kv of kvs) {
      const key = keyToString(kv.key);
      let value: Value | typeof ABSENT = ABSENT;
      try {
        if (kv.version > 0n) value = await this.#codec.decode(kv.value);
        this.invalid.delete(key);
      } catch (cause) {
        const error = invalidValue(kv, cause);
        this.invalid.set(key, error);
        this.#onInvalid(error);
      }
      // A deleted key that was never published needs no deletion marker. Otherwise short-lived keys would pile up while
      // publishing is blocked.
      if (value === ABSENT && !this.entries.has(key)) this.#staged.delete(key);
      else this.#staged.set(key, value);
    }
  }

  /** Applies the staged changes to `entries`. Returns whether there were any. */
  publish(): boolean {
    const hasChanges = this.#staged.size > 0;
    for (const [key, value] of this.#staged)
      if (value === ABSENT) this.entries.delete(key);
      else this.entries.set(key, value);
    this.#staged.clear();
    this.keyCount = this.entries.size + this.invalid.size;
    return hasChanges;
  }
}

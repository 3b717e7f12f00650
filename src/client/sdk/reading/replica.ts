/** The entries of a mirror. Changes are decoded asynchronously into a staging map, and then published in one synchronous step. */
import type { KeyValue } from "../../../../proto/etcd/kv.ts";
import type { KvError } from "../../core/errors.ts";
import { invalidValue, keyToString, type Codec } from "../values.ts";

/** Marks a staged deletion. undefined cannot do that, because a schema may decode a value to undefined. */
const STAGED_DELETION = Symbol("absent");

export class MirrorEntries<Value> {
  readonly entries = new Map<string, Value>();
  /** The keys whose latest value is not valid. */
  readonly decodingErrorsByKey = new Map<string, KvError>();
  /** The number of mirrored keys at the revision that readers see, including keys with invalid values. */
  keyCountIncludingInvalid = 0;
  readonly #stagedChanges = new Map<string, Value | typeof STAGED_DELETION>();
  readonly #codec: Codec<Value, never>;
  readonly #onInvalidValue: (error: KvError) => void;

  constructor(codec: Codec<Value, never>, onInvalid: (error: KvError) => void) {
    this.#codec = codec;
    this.#onInvalidValue = onInvalid;
  }

  async stage(kvs: readonly KeyValue[]): Promise<void> {
    for (const kv of kvs) {
      const key = keyToString(kv.key);
      let value: Value | typeof STAGED_DELETION = STAGED_DELETION;
      try {
        if (kv.version > 0n) value = await this.#codec.decode(kv.value);
        this.decodingErrorsByKey.delete(key);
      } catch (cause) {
        const error = invalidValue(kv, cause);
        this.decodingErrorsByKey.set(key, error);
        this.#onInvalidValue(error);
      }
      // A mirror may hold all changes back until an invalid value is corrected, so changes can stay staged for a long
      // time. If a key is created and deleted meanwhile, forget it, so that short-lived keys do not pile up.
      if (value === STAGED_DELETION && !this.entries.has(key)) this.#stagedChanges.delete(key);
      else this.#stagedChanges.set(key, value);
    }
  }

  /** Applies the staged changes to `entries`. Returns whether there were any. */
  applyStagedChanges(): boolean {
    const hasChanges = this.#stagedChanges.size > 0;
    for (const [key, value] of this.#stagedChanges)
      if (value === STAGED_DELETION) this.entries.delete(key);
      else this.entries.set(key, value);
    this.#stagedChanges.clear();
    this.keyCountIncludingInvalid = this.entries.size + this.decodingErrorsByKey.size;
    return hasChanges;
  }
}

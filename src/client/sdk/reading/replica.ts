/** The entries of a mirror. Changes are decoded asynchronously into a staging map, and then published in one synchronous step. */
import { isDeepStrictEqual } from "node:util";
import type { KeyValue } from "../../../../proto/etcd/kv.ts";
import type { KvError } from "../../core/errors.ts";
import type { MirrorChange } from "../types.ts";
import { invalidValue, keyInView, keyToString, type Codec } from "../values.ts";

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
      const key = keyToString(keyInView(kv, this.#codec));
      let value: Value | typeof STAGED_DELETION = STAGED_DELETION;
      try {
        if (kv.version > 0n) value = await this.#codec.decode(kv.value);
        this.decodingErrorsByKey.delete(key);
      } catch (cause) {
        const error = invalidValue(kv, this.#codec, cause);
        this.decodingErrorsByKey.set(key, error);
        this.#onInvalidValue(error);
      }
      // A mirror may hold all changes back until an invalid value is corrected, so changes can stay staged for a long
      // time. If a key is created and deleted meanwhile, forget it, so that short-lived keys do not pile up.
      if (value === STAGED_DELETION && !this.entries.has(key)) this.#stagedChanges.delete(key);
      else this.#stagedChanges.set(key, value);
    }
  }

  /** Applies the staged changes to `entries`, and returns them. */
  applyStagedChanges(): readonly MirrorChange<Value>[] {
    const changes = Array.from(this.#stagedChanges, ([key, value]) => this.#changeOf(key, value));
    for (const change of changes)
      if (change.type === "delete") this.entries.delete(change.key);
      else this.entries.set(change.key, change.value);
    this.#stagedChanges.clear();
    this.keyCountIncludingInvalid = this.entries.size + this.decodingErrorsByKey.size;
    return changes;
  }

  /** Returns the changes that lead from these entries to `reloaded`. It compares values, because a restore can reuse revisions. */
  differencesTo({ entries: reloaded }: MirrorEntries<Value>): readonly MirrorChange<Value>[] {
    const changes: MirrorChange<Value>[] = [];
    for (const key of this.entries.keys())
      if (!reloaded.has(key)) changes.push(this.#changeOf(key, STAGED_DELETION));
    for (const [key, value] of reloaded)
      if (!this.entries.has(key) || !isDeepStrictEqual(this.entries.get(key), value))
        changes.push(this.#changeOf(key, value));
    return changes;
  }

  #changeOf(key: string, value: Value | typeof STAGED_DELETION): MirrorChange<Value> {
    const previous = this.entries.get(key);
    return value === STAGED_DELETION
      ? { type: "delete", key, previous }
      : { type: "put", key, value, previous };
  }
}

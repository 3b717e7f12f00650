/** The entries of a mirror. Changes are decoded asynchronously into a staging map, and then published in one synchronous step. */
import { isDeepStrictEqual } from "node:util";
import type { KeyValue } from "../../../../proto/etcd/kv.ts";
import type { KvError } from "../../core/errors.ts";
import type { MirrorChange } from "../types.ts";
import { invalidValue, keyInView, keyToString, type Codec } from "../values.ts";

/** Marks a staged deletion. undefined cannot do that, because a schema may decode a value to undefined. */
const STAGED_DELETION = Symbol("absent");

/** Where a key comes from. Another cluster that has a key with the same origin shares this cluster's past. */
interface KeyOrigin {
  /** The key as it is stored, in Latin-1. A Buffer would keep the whole response in memory. */
  readonly storedKey: string;
  readonly createRevision: number;
  readonly lease: bigint;
}

export class MirrorEntries<Value> {
  readonly entries = new Map<string, Value>();
  /** The keys whose latest value is not valid. */
  readonly decodingErrorsByKey = new Map<string, KvError>();
  /** The number of mirrored keys at the revision that readers see, including keys with invalid values. */
  keyCountIncludingInvalid = 0;
  readonly #stagedChanges = new Map<string, Value | typeof STAGED_DELETION>();
  /** The origins of the keys, with the staged changes. */
  readonly #originsByKey = new Map<string, KeyOrigin>();
  readonly #codec: Codec<Value, never>;
  readonly #onInvalidValue: (error: KvError) => void;

  constructor(codec: Codec<Value, never>, onInvalid: (error: KvError) => void) {
    this.#codec = codec;
    this.#onInvalidValue = onInvalid;
  }

  async stage(kvs: readonly KeyValue[]): Promise<void> {
    for (const kv of kvs) {
      const key = keyToString(keyInView(kv, this.#codec));
      if (kv.version === 0n) this.#originsByKey.delete(key);
      else this.#originsByKey.set(key, originOf(kv));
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

  /** Returns the key that a backup most likely has, which is the oldest; undefined if there is no key. */
  oldestKey(): KeyOrigin | undefined {
    let oldest: KeyOrigin | undefined;
    for (const each of this.#originsByKey.values())
      if (each.createRevision < (oldest?.createRevision ?? Infinity)) oldest = each;
    return oldest;
  }

  get hasOnlyKeysWithLeases(): boolean {
    return this.#originsByKey.values().every(({ lease }) => lease !== 0n);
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

function originOf({ key, create_revision, lease }: KeyValue): KeyOrigin {
  return { storedKey: key.toString("latin1"), createRevision: Number(create_revision), lease };
}

/** Returns whether another cluster's `kv` is the key with this origin, and not just one with the same name. */
export function hasOrigin(kv: KeyValue | undefined, { createRevision, lease }: KeyOrigin): boolean {
  if (kv === undefined || Number(kv.create_revision) !== createRevision) return false;
  // A registration also puts its key into an empty cluster, with a new lease, and perhaps at the same revision. In a
  // restored cluster, it overwrites the key of the backup.
  return kv.lease === lease || kv.version > 1n;
}

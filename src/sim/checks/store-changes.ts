/** Compares a store's keys and history with those of the model. */
import { binarySearchFirst } from "../../base/bisect.ts";
import type { KeyVersion, Revision } from "../../engine/kv/key-version.ts";
import type { KvStateMachine } from "../../engine/kv/state-machine.ts";
import { FULL_KEY_RANGE } from "../../engine/kv/store/revision-store.ts";
import type { KeyspaceHistory, ModelChange } from "../model/key-history.ts";

type Store = KvStateMachine["store"];

/** Returns whether the store and the model have the same changes from revision `first` to the store's current revision. */
export function changesMatchModel(store: Store, { changes }: KeyspaceHistory, first: Revision): boolean {
  const placeOf = (revision: Revision): number =>
    binarySearchFirst(0, changes.length, (at) => (changes[at]?.modRevision ?? 0) >= revision);
  const expected = changes.slice(placeOf(first), placeOf(store.revision + 1));
  return areSameVersions([...store.history.versionsInRevisionRange(first, store.revision)], expected);
}

/**
 * Returns whether the store matches the model at its compacted revision, at its current revision, and in all changes
 * between them.
 */
export function historyMatchesModel(store: Store, history: KeyspaceHistory): boolean {
  const { revision, compactedRevision } = store;
  return (
    changesMatchModel(store, history, compactedRevision) &&
    [compactedRevision, revision].every((at) => {
      const versions = [...store.versionsAt(FULL_KEY_RANGE, at)].filter((version) => version !== null);
      return areSameVersions(versions, history.keyValuesInRangeAt(FULL_KEY_RANGE, at));
    })
  );
}

/** Returns whether two lists of key versions are equal. Values are compared by checksum. */
function areSameVersions(found: readonly KeyVersion[], expected: readonly ModelChange[]): boolean {
  const fields = ["key", "modRevision", "createRevision", "version", "lease", "valueChecksum"] as const;
  return (
    found.length === expected.length &&
    found.every((version, at) => fields.every((field) => version[field] === expected[at]?.[field]))
  );
}

/**
 * Speeds up reads at old revisions of keys that have many versions. A key's versions form a linked list. A read that
 * walks far along the list saves a pointer to every 16th version, and later reads start at the nearest pointer. Puts do
 * no extra work, and the pointers take about one byte per version walked.
 */
import { binarySearchFirst } from "../../../../base/bisect.ts";
import type { Revision } from "../../key-version.ts";
import type { KeyRef } from "../key-table.ts";
import {
  PREVIOUS_VERSION_ID_COLUMN,
  KEY_REF_COLUMN,
  MOD_REVISION_COLUMN,
  NO_VERSION,
  type VersionId,
  type VersionTable,
} from "../version-table.ts";
import { ALGORITHM_THRESHOLDS } from "../tuning.ts";

export class VersionChainSkipPointers {
  readonly #versions: VersionTable;
  /**
   * For each key, pairs of a revision and a version id, oldest first.
   *
   * An old pointer may lead to a version that a compaction has freed. That is harmless: a lookup at revision R only
   * uses pointers to versions newer than R, and none of those is freed while R is readable.
   */
  readonly #pointersByKey = new Map<KeyRef, number[]>();

  constructor(versions: VersionTable) {
    this.#versions = versions;
  }

  clear(): void {
    this.#pointersByKey.clear();
  }

  /**
   * Returns the key's newest version at or before `revision`, which may be a deletion, or NO_VERSION if there is none.
   * `revision` must be readable, and below the mod revision of `latest`, the key's latest version.
   */
  findVersionAt(latest: VersionId, revision: Revision): VersionId {
    const versions = this.#versions;
    const key = versions.get(latest, KEY_REF_COLUMN);
    const known = this.#pointersByKey.get(key);
    const at =
      known === undefined
        ? 0
        : 2 * binarySearchFirst(0, known.length >> 1, (n) => (known[2 * n] as number) > revision);
    let id = known?.[at + 1] ?? latest;
    let passed: VersionId[] | null = null;
    for (
      let steps = 0;
      id !== NO_VERSION && versions.getFloat64(id, MOD_REVISION_COLUMN) > revision;
      steps++
    ) {
      if (steps > 0 && steps % ALGORITHM_THRESHOLDS.skipPointerSpacing === 0) (passed ??= []).push(id);
      id = versions.get(id, PREVIOUS_VERSION_ID_COLUMN);
    }
    if (passed !== null && (known !== undefined || passed.length >= ALGORITHM_THRESHOLDS.minSkipPointers))
      this.#insert(key, known ?? [], at, passed);
    return id;
  }

  #insert(key: KeyRef, known: number[], at: number, newestFirst: readonly VersionId[]): void {
    const later = known.splice(at);
    for (const id of newestFirst.toReversed())
      known.push(this.#versions.getFloat64(id, MOD_REVISION_COLUMN), id);
    for (const number of later) known.push(number);
    this.#pointersByKey.set(key, known);
  }
}

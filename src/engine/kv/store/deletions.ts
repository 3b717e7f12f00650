/**
 * Deletes keys, many at a time. Later writes wait for the deletion of a range, so it has short loops of its own: the code of a put is
 * compiled for values, and would have to be compiled again.
 */
import { NO_LEASE, type Revision } from "../key-version.ts";
import type { Place } from "./index/key-index.ts";
import type { RevisionStore } from "./revision-store.ts";
import { RECORD_HEAD_BYTES } from "./value-segment.ts";
import { KEY, LENGTH, type VersionId } from "./version-table.ts";

/** With more at a time, the CPU has forgotten the first rows when they are used. */
const BATCH_KEYS = 32;

/** Deletes the keys at these places that exist, and calls `deleted` with the version that each one had. Returns their number. */
export function deleteKeys(
  store: RevisionStore,
  places: readonly Place[],
  revision: Revision,
  deleted: (former: VersionId) => void,
): number {
  let count = 0;
  for (let start = 0; start < places.length; start += BATCH_KEYS) {
    const batch = places.slice(start, start + BATCH_KEYS);
    store.index.prefetch(batch);
    const ids = link(store, batch, revision, deleted);
    if (ids.length > 0) store.segments.appendDeletions(ids, revision);
    count += ids.length;
  }
  return count;
}

/** Returns the new versions, which lack their records. */
function link(
  store: RevisionStore,
  places: readonly Place[],
  revision: Revision,
  deleted: (former: VersionId) => void,
): VersionId[] {
  const { index, versions, history, keys } = store;
  const ids: VersionId[] = [];
  for (let at = 0; at < places.length; at++) {
    const place = places[at] as Place;
    const former = index.latestAt(place);
    if (!versions.isLive(former)) continue;
    const id = versions.allocateDeletion(former, revision, history.end);
    index.replace(place, id);
    history.add(id);
    const keyLength = keys.lengthOf(versions.get(id, KEY));
    const size = keyLength + versions.get(former, LENGTH);
    history.byteLength += 2 * RECORD_HEAD_BYTES + keyLength + size;
    const lease = versions.lease(former);
    if (lease !== NO_LEASE) store.leases.move(store.keyOf(id), lease, NO_LEASE);
    store.onResize?.(store.keyOf(id), -size);
    deleted(former);
    ids.push(id);
  }
  return ids;
}

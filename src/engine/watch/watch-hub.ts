/**
 * Tells watches of changes. A watch is in step or behind:
 *
 *   in step   it has got every change so far. The hub finds the watches of each new change by its key.
 *   behind    it began in the past, or its client reads slowly. It reads the history at its own speed until it is in step.
 *
 * So a change costs nothing for the watches that it does not concern, and a slow client holds no memory.
 */
import type { ByteString } from "../../base/byte-string.ts";
import { isInRange, onlyKeyOf, type KeyRange } from "../kv/key-range.ts";
import type { KeyVersion, Revision } from "../kv/key-version.ts";
import type { KvStateMachine } from "../kv/state-machine.ts";

const MAX_SLICE_BYTES = 512 * 1024;

export interface Watch {
  readonly range: KeyRange;
  /** Called for a watch that is in step, with all its changes of one or more revisions. Others get the same list. */
  changed(changes: readonly KeyVersion[], revision: Revision): void;
  /** Called when changes may be missing: the watch is not in step any more, and must read the history. */
  fellBehind(): void;
}

/** All that have the same range. */
interface Watches {
  readonly range: KeyRange;
  readonly watches: Set<Watch>;
}

export class WatchHub {
  readonly maxSliceBytes: number;
  readonly #machine: KvStateMachine;
  readonly #byKey = new Map<ByteString, Watches>();
  readonly #byRange = new Map<string, Watches>();
  /** All changes up to here were told. */
  #toldRevision: Revision;

  /** `maxSliceBytes`: how much a watch sends at once. A revision is never split. */
  constructor(machine: KvStateMachine, maxSliceBytes = MAX_SLICE_BYTES) {
    this.#machine = machine;
    this.maxSliceBytes = maxSliceBytes;
    this.#toldRevision = machine.revision;
  }

  /** The watch is in step from now on: it must have got every change up to `revision`. */
  add(watch: Watch): void {
    const { range } = watch;
    const [places, name] = this.#placeOf(range);
    const same = places.get(name);
    if (same === undefined) places.set(name, { range, watches: new Set([watch]) });
    else same.watches.add(watch);
  }

  remove(watch: Watch): void {
    const [places, name] = this.#placeOf(watch.range);
    const same = places.get(name);
    same?.watches.delete(watch);
    if (same?.watches.size === 0) places.delete(name);
  }

  get store(): KvStateMachine["store"] {
    return this.#machine.store;
  }

  /** The last revision that watches in step know. */
  get revision(): Revision {
    return this.#toldRevision;
  }

  /** Called after each turn that has applied entries. */
  applied(): void {
    const { revision, store } = this.#machine;
    if (revision === this.#toldRevision) return;
    const told = this.#toldRevision;
    this.#toldRevision = revision;
    if (this.#byKey.size === 0 && this.#byRange.size === 0) return;
    // A snapshot from the leader has taken the place of these changes.
    if (told + 1 < store.compactedRevision) return this.#removeAll();
    const concerned = new Map<Watches, KeyVersion[]>();
    for (const change of store.history.between(told + 1, revision)) {
      const same = this.#byKey.get(change.key);
      if (same !== undefined) addTo(concerned, same, change);
      for (const same of this.#byRange.values())
        if (isInRange(change.key, same.range)) addTo(concerned, same, change);
    }
    for (const [{ watches }, changes] of concerned) {
      // A copy: a watch may be removed and added again meanwhile, and a Set would yield it again.
      for (const watch of Array.from(watches)) watch.changed(changes, revision);
    }
  }

  #removeAll(): void {
    const all = [...this.#byKey.values(), ...this.#byRange.values()];
    this.#byRange.clear();
    this.#byKey.clear();
    for (const { watches } of all) for (const watch of watches) watch.fellBehind();
  }

  #placeOf(range: KeyRange): readonly [places: Map<string, Watches>, name: string] {
    const key = onlyKeyOf(range);
    if (key !== null) return [this.#byKey, key];
    const { start, end } = range;
    return [this.#byRange, `${start.length} ${start}${end === null ? "" : ` ${end}`}`];
  }
}

function addTo(concerned: Map<Watches, KeyVersion[]>, watches: Watches, change: KeyVersion): void {
  const changes = concerned.get(watches);
  if (changes === undefined) concerned.set(watches, [change]);
  else changes.push(change);
}

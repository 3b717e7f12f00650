import { isInRange, type KeyRange } from "../kv/key-range.ts";
import type { KeyVersion, Revision } from "../kv/key-version.ts";
import type { Watch, WatchHub } from "./watch-hub.ts";
import { changesOf } from "../kv/store/store-queries.ts";

/** The client of a watch. */
export interface WatchReceiver {
  /** Whether everything that was sent has left this server's memory. */
  readonly isDrained: boolean;
  /** Calls `action` soon, when `isDrained` is true, or never if the client is gone. */
  whenDrained(action: () => void): void;
  /** Sends the next changes: all of one or more revisions. `revision` is what the client learns of the store. */
  send(changes: readonly KeyVersion[], revision: Revision): void;
  /** All changes so far were sent. */
  caughtUp(): void;
  /** The watch has ended, because the changes that the client needs next were compacted. */
  compacted(compactedRevision: Revision): void;
}

/** How much a change of another range counts in a part of the history. So 10,000 of them end it, after about a millisecond. */
const SKIPPED_BYTES = 50;

/** Sends each change of a range once, in order, from a revision on. While it is behind, it reads the history. */
export class RangeWatch implements Watch {
  readonly range: KeyRange;
  readonly #hub: WatchHub;
  readonly #receiver: WatchReceiver;
  /** The first revision of which the client may not know all changes. */
  #next: Revision;
  #state: "inStep" | "behind" | "closed" = "behind";

  /** `startRevision`: 0 stands for the next one. It can be in the future. */
  constructor(hub: WatchHub, range: KeyRange, startRevision: Revision, receiver: WatchReceiver) {
    this.range = range;
    this.#hub = hub;
    this.#receiver = receiver;
    this.#next = startRevision === 0 ? hub.store.revision + 1 : startRevision;
  }

  start(): void {
    this.#catchUp();
  }

  close(): void {
    if (this.#state === "inStep") this.#hub.remove(this);
    this.#state = "closed";
  }

  /** Whether the client has got all changes up to `revision`, and its watch does not begin later. */
  knows(revision: Revision): boolean {
    return this.#state === "inStep" && this.#next <= revision + 1;
  }

  changed(changes: readonly KeyVersion[], revision: Revision): void {
    const wanted = from(this.#next, changes);
    const [first] = wanted;
    const last = wanted.at(-1);
    if (first === undefined || last === undefined) return;
    if (this.#receiver.isDrained) {
      this.#next = revision + 1;
      if (this.#isSmall(wanted)) this.#receiver.send(wanted, last.modRevision);
      else this.#sendInParts(wanted);
    } else {
      // The client reads too slowly. It continues from here when it has room.
      this.#hub.remove(this);
      this.#next = first.modRevision;
      this.fellBehind();
    }
  }

  fellBehind(): void {
    this.#state = "behind";
    this.#catchUp();
  }

  /** Whether a client can get the changes in one message. */
  #isSmall(changes: readonly KeyVersion[]): boolean {
    let bytes = 0;
    for (const { valueLength } of changes) bytes += valueLength;
    return bytes <= this.#hub.maxSliceBytes || changes[0]?.modRevision === changes.at(-1)?.modRevision;
  }

  /** Sends all of them now: a compaction may follow at once, and then they could not be read again. */
  #sendInParts(changes: readonly KeyVersion[]): void {
    for (let rest = changes; rest.length > 0;) {
      const part = this.#slice(rest, 0).changes;
      this.#receiver.send(part, part.at(-1)?.modRevision ?? 0);
      rest = rest.slice(part.length);
    }
  }

  #catchUp(): void {
    const { revision, compactedRevision } = this.#hub.store;
    if (this.#next < compactedRevision) {
      this.#state = "closed";
      this.#receiver.compacted(compactedRevision);
    } else if (this.#next > revision) {
      this.#state = "inStep";
      this.#hub.add(this);
      this.#receiver.caughtUp();
    } else this.#receiver.whenDrained(() => this.#readOn());
  }

  /** Sends the next part of the history. It may have been compacted meanwhile. */
  #readOn(): void {
    if (this.#state !== "behind") return;
    const { revision, compactedRevision } = this.#hub.store;
    if (this.#next >= compactedRevision) {
      const { changes, end } = this.#slice(changesOf(this.#hub.store, this.range, this.#next), revision);
      this.#next = end + 1;
      if (changes.length > 0) this.#receiver.send(changes, revision);
    }
    this.#catchUp();
  }

  /** Returns changes of whole revisions up to a limit, and the last revision that was looked at. */
  #slice(
    history: Iterable<KeyVersion>,
    revision: Revision,
  ): { readonly changes: readonly KeyVersion[]; readonly end: Revision } {
    const changes: KeyVersion[] = [];
    let [bytes, last] = [0, 0];
    for (const change of history) {
      if (bytes > this.#hub.maxSliceBytes && change.modRevision !== last) return { changes, end: last };
      last = change.modRevision;
      if (!isInRange(change.key, this.range)) {
        bytes += SKIPPED_BYTES;
        continue;
      }
      changes.push(change);
      bytes += change.key.length + change.valueLength;
    }
    return { changes, end: revision };
  }
}

/** Returns the same list if all changes are wanted, so that it can be encoded once for many watches. */
function from(revision: Revision, changes: readonly KeyVersion[]): readonly KeyVersion[] {
  const [first] = changes;
  if (first !== undefined && first.modRevision >= revision) return changes;
  return changes.filter(({ modRevision }) => modRevision >= revision);
}

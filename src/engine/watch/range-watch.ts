import type { KeyRange } from "../kv/key-range.ts";
import type { Revision } from "../kv/key-version.ts";
import { WorkBudget, type Steps } from "../kv/steps.ts";
import { ChangeList } from "./change-list.ts";
import type { ExpiringRevisionPin } from "./client-pin.ts";
import type { WatchSubscriber, WatchHub } from "./watch-hub.ts";

/** What a change adds to a batch besides its key and value: its other fields, and its place in the batch's lists. */
export const CHANGE_OVERHEAD_BYTES = 64;

/** The client of a watch. */
export interface WatchReceiver {
  /** Whether the client keeps up with what was sent. */
  readonly isDrained: boolean;
  /** Lowers the hub's limit for the next batch that is read from the history. */
  readonly maxBatchBytes?: number;
  /** Schedules `action` for when `isDrained` is true. If the client disconnects, `action` is never called. */
  whenDrained(action: () => void): void;
  /** Sends the changes of one or more whole revisions. `revision` goes into the response header. */
  sendToClient(changes: ChangeList, revision: Revision): void;
  /** Called when the watch has caught up with the store. */
  onCaughtUp(): void;
  /** The watch has ended, because the changes that the client needs next were compacted. */
  onCompacted(compactedRevision: Revision): void;
}

/**
 * Sends each change in a key range once and in order, beginning at a start revision. A watch that is behind catches up
 * by reading the store's history.
 */
export class RangeWatch implements WatchSubscriber {
  readonly range: KeyRange;
  /** The number of changes in the last batch that was read from the history. */
  lastBatchLength = 0;
  readonly #hub: WatchHub;
  readonly #receiver: WatchReceiver;
  /** The first revision that has not been fully sent to the client. */
  #nextRevision: Revision;
  #state: "inStep" | "behind" | "closed" = "behind";
  /**
   * Protects the unsent changes from being freed. A revision with many changes takes a while to send, and without the
   * pin, a compaction in that time would cancel the watch.
   */
  #pin: ExpiringRevisionPin | null = null;
  /** The generator that is reading the next batch of events from the history, if any. */
  #historyReadInProgress: Steps<void> | null = null;

  /** `startRevision` may be in the future. 0 means the next revision. */
  constructor(hub: WatchHub, range: KeyRange, startRevision: Revision, receiver: WatchReceiver) {
    this.range = range;
    this.#hub = hub;
    hub.metricCounts.watches += 1;
    this.#receiver = receiver;
    this.#nextRevision = startRevision === 0 ? hub.store.revision + 1 : startRevision;
  }

  /** Whether a batch from the history is partly read. Otherwise a watch that is behind holds only its revision. */
  get isReadingBatch(): boolean {
    return this.#historyReadInProgress !== null;
  }

  /** How many changes of all keys lie between the watch and the end of the history. */
  get changesBehind(): number {
    const { history } = this.#hub.store;
    return history.end - history.firstChangeSince(this.#nextRevision);
  }

  start(): void {
    this.#catchUp();
  }

  close(): void {
    if (this.#state === "inStep") this.#hub.remove(this);
    if (this.#state !== "closed") this.#hub.metricCounts.watches -= 1;
    this.#state = "closed";
    this.#unpin();
  }

  /**
   * Returns whether a progress notification may report `revision`, that is, whether the client has been sent all
   * changes up to it. Returns false while the watch waits for a start revision above `revision + 1`: a client that
   * resumed from the notification would get changes that it did not ask for.
   */
  isSyncedTo(revision: Revision): boolean {
    return this.#state === "inStep" && this.#nextRevision <= revision + 1;
  }

  /** Restarts the watch at `revision`. Call it when the receiver has dropped the changes at and after that revision. */
  rewind(revision: Revision): void {
    this.#nextRevision = revision;
    this.#unpin();
    if (this.#state !== "inStep") return;
    this.#hub.remove(this);
    this.onFellBehind();
  }

  onChanges(changes: ChangeList, revision: Revision): void {
    const wanted = changes.withoutChangesBefore(this.#nextRevision);
    if (wanted.length === 0) return;
    if (this.#receiver.isDrained) {
      this.#nextRevision = revision + 1;
      this.#receiver.sendToClient(wanted, wanted.lastRevision);
    } else {
      // The client is too slow. The watch resumes from the history when the client's buffer drains.
      this.#hub.remove(this);
      this.#nextRevision = wanted.firstRevision;
      this.#pin = this.#hub.pinChanges(this.#nextRevision);
      this.onFellBehind();
    }
  }

  onFellBehind(): void {
    this.#state = "behind";
    this.#catchUp();
  }

  /**
   * Returns whether the changes that the watch needs next are compacted. Also releases the watch's pin if it has
   * expired or its store was replaced.
   */
  #dropStalePinAndCheckCompacted(): boolean {
    const { store } = this.#hub;
    if (this.#pin?.isHeld === true && this.#pin.store === store) return false;
    this.#unpin();
    return this.#nextRevision < store.compactedRevision;
  }

  #unpin(): void {
    this.#pin?.release();
    this.#pin = null;
    this.#historyReadInProgress = null;
  }

  #catchUp(): void {
    const { revision, compactedRevision } = this.#hub.store;
    if (this.#dropStalePinAndCheckCompacted()) {
      this.close();
      this.#receiver.onCompacted(compactedRevision);
    } else if (this.#nextRevision > revision) {
      this.#unpin();
      this.#state = "inStep";
      this.#hub.add(this);
      this.#receiver.onCaughtUp();
    } else this.#receiver.whenDrained(() => this.#catchUpStep());
  }

  /** Runs one step of catching up. Ends the watch if the changes that it needs have been compacted meanwhile. */
  #catchUpStep(): void {
    if (this.#state !== "behind") return;
    if (!this.#dropStalePinAndCheckCompacted()) {
      this.#historyReadInProgress ??= this.#sendHistoryBatch();
      if (this.#historyReadInProgress.next().done === true) this.#historyReadInProgress = null;
      else {
        this.#pin ??= this.#hub.pinChanges(this.#nextRevision, this.#hub.store.compactedRevision);
        this.#pin.recordProgress();
      }
    }
    if (this.#state === "behind") this.#catchUp();
  }

  /** Reads about `maxBatchBytes` of changes from the store's history, and sends them. A revision is never split. */
  *#sendHistoryBatch(): Steps<void> {
    const { store } = this.#hub;
    const { revision, history } = store;
    const pace = new WorkBudget(store.maxKeysPerStep);
    const changes = new ChangeList(store, this.#pin === null ? store.compactedRevision : 0);
    const maxBytes = Math.min(this.#hub.maxBatchBytes, this.#receiver.maxBatchBytes ?? Infinity);
    let [bytes, last, end] = [0, 0, revision];
    for (const change of store.findChangesInKeyRange(this.range, this.#nextRevision, pace)) {
      if (change === null) {
        yield;
        continue;
      }
      const modRevision = history.revisionOf(change);
      if (bytes > maxBytes && modRevision !== last) {
        end = modRevision - 1;
        break;
      }
      last = modRevision;
      changes.add(change);
      const id = history.versionIdOf(change);
      bytes +=
        CHANGE_OVERHEAD_BYTES + store.numericField(id, "keyLength") + store.numericField(id, "valueLength");
    }
    this.#nextRevision = end + 1;
    this.lastBatchLength = changes.length;
    if (changes.length > 0) this.#receiver.sendToClient(changes, revision);
    this.#pin?.advanceTo(end);
  }
}

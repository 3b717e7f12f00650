import type { KeyRange } from "../../engine/kv/key-range.ts";
import type { Revision } from "../../engine/kv/key-version.ts";
import { rangeContains, describeKeyValue, type KeyValue, type ModelChange } from "../model/key-history.ts";
import type { StoreModel } from "../model/store-model.ts";
import { check } from "./violation.ts";

/** Which events a watch asks for. */
export interface WatchFilter {
  readonly range: KeyRange;
  readonly wantsPuts: boolean;
  readonly wantsDeletions: boolean;
  /** Whether events include the previous key-value pair (etcd's `prev_kv`). */
  readonly wantsFormer: boolean;
}

export interface ReceivedWatchEvent {
  readonly isDeletion: boolean;
  readonly keyValue: KeyValue;
  readonly prevKv: KeyValue | null;
}

/**
 * Checks the events of one watch. It must receive each matching change once and in order, and no revision may be split
 * across responses.
 */
export class WatchEventChecker {
  readonly #model: StoreModel;
  readonly #filter: WatchFilter;
  #nextRevision: Revision;
  /** The position in `StoreModel.history.changes` at which the search for the next expected event starts. */
  #nextChangeIndex = 0;

  constructor(model: StoreModel, filter: WatchFilter, startRevision: Revision) {
    this.#model = model;
    this.#filter = filter;
    this.#nextRevision = startRevision;
  }

  /** The first revision that was not received. */
  get nextRevision(): Revision {
    return this.#nextRevision;
  }

  /** Whether the watch has received all of its events so far. */
  get hasReceivedAllEvents(): boolean {
    return this.#nextExpectedChange() === null;
  }

  /** Throws a Violation unless `events` are the next expected events. `revision` comes from the response header. */
  checkEvents(events: readonly ReceivedWatchEvent[], revision: Revision): void {
    for (const event of events) {
      this.#checkEvent(event);
      this.#nextChangeIndex += 1;
    }
    const last = events.at(-1)?.keyValue.modRevision ?? 0;
    const following = this.#nextExpectedChange();
    check("Watches", following === null || following.modRevision > last, () => {
      return `a watch gets revision ${last} without ${describeKeyValue(following)}`;
    });
    check("Watches", revision >= last, () => `a watch gets revision ${last} under the header ${revision}`);
    this.#nextRevision = last + 1;
  }

  /** Checks a progress notification. The watch must have received every change up to `revision`, and none after it. */
  checkProgressNotification(revision: Revision): void {
    const missing = this.#nextExpectedChange();
    check("Watches", missing === null || missing.modRevision > revision, () => {
      return `a watch is told that it has everything up to revision ${revision}, and lacks ${describeKeyValue(missing)}`;
    });
    check("Watches", revision + 1 >= this.#nextRevision, () => {
      return `a watch from revision ${this.#nextRevision} on is told that it has everything up to ${revision}`;
    });
    this.#nextRevision = revision + 1;
  }

  /** Checks a response which says that the history before `revision` is compacted. The watch continues at `revision`. */
  checkCompactedResponse(revision: Revision): void {
    const { compactedRevision } = this.#model;
    check("Watches", this.#nextRevision < revision && revision <= compactedRevision, () => {
      return `a watch from revision ${this.#nextRevision} on is told that ${revision} was compacted; it is ${compactedRevision}`;
    });
    this.#nextRevision = revision;
  }

  #checkEvent({ isDeletion, keyValue, prevKv }: ReceivedWatchEvent): void {
    const change = this.#nextExpectedChange();
    const [found, expected] = [describeKeyValue(keyValue), describeKeyValue(change)];
    check("Watches", found === expected && isDeletion === (keyValue.version === 0), () => {
      return `a watch from revision ${this.#nextRevision} on gets ${isDeletion ? "the deletion" : "the put"} ${found} instead of ${expected}`;
    });
    if (prevKv === null && keyValue.modRevision <= this.#model.compactedRevision) return;
    const expectedFormer = describeKeyValue(
      this.#filter.wantsFormer ? (change?.previousVersion ?? null) : null,
    );
    check("Watches", describeKeyValue(prevKv) === expectedFormer, () => {
      return `a watch is told that ${found} has replaced ${describeKeyValue(prevKv)} instead of ${expectedFormer}`;
    });
  }

  #nextExpectedChange(): ModelChange | null {
    const { changes } = this.#model.history;
    const { range, wantsPuts, wantsDeletions } = this.#filter;
    for (
      let change = changes[this.#nextChangeIndex];
      change !== undefined;
      change = changes[++this.#nextChangeIndex]
    ) {
      const isWanted = change.version === 0 ? wantsDeletions : wantsPuts;
      if (isWanted && change.modRevision >= this.#nextRevision && rangeContains(range, change.key))
        return change;
    }
    return null;
  }
}

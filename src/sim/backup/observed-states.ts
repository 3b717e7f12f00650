/**
 * Records every key-value state that any member has had, as the reference for restores. The states form a tree, because
 * a rollback or a restore begins a branch. To be an independent check, this file uses none of the archive's code.
 */
import { KvStateMachine } from "../../engine/kv/state-machine.ts";
import { checksumOfSampleAtOrBefore } from "../../engine/kv/state/lineage.ts";
import { FULL_KEY_RANGE } from "../../engine/kv/store/revision-store.ts";
import type { StoreReader } from "../../engine/kv/store/store-reader.ts";
import { Violation } from "../checks/violation.ts";
import type { SimEnvironment } from "../environment.ts";

export interface ObservedStoreState {
  readonly revision: number;
  readonly parent: ObservedStoreState | undefined;
  /** The last virtual time at which a member's store reached this state. */
  lastReachedAtMs: number;
}

export class ObservedStoreStates {
  readonly #statesByContent = new Map<string, ObservedStoreState>([
    ["1 ", { revision: 1, parent: undefined, lastReachedAtMs: 0 }],
  ]);
  /** Detects two different states with the same log index and lineage sample, which rule K5 forbids. */
  readonly #statesByLineage = new Map<string, string>();

  /** Returns a state machine whose states are recorded. */
  createRecordingStateMachine({ settings, timeline, fail }: SimEnvironment): KvStateMachine {
    const machine = new KvStateMachine(undefined, settings.store);
    const record = machine.addToLineage.bind(machine);
    let seen = 1;
    machine.addToLineage = (entry) => {
      record(entry);
      const { store, revision } = machine;
      if (revision === seen) return;
      seen = revision;
      const text = serializeStoreAt(store, revision);
      const state = this.#statesByContent.get(text) ?? {
        revision,
        parent:
          this.#statesByContent.get(serializeStoreAt(store, revision - 1)) ?? this.#stateBeforeJump(store),
        lastReachedAtMs: 0,
      };
      state.lastReachedAtMs = timeline.nowUs / 1000;
      this.#statesByContent.set(text, state);
      const trace = `entry ${entry.index} after waypoint ${checksumOfSampleAtOrBefore(machine.lineage.samples, entry.index)}`;
      // Two restores of one backup jump to different revisions, but have the same keys until their first command.
      const isJump = store.history.versionsInRevisionRange(revision, revision).next().done === true;
      const content = isJump ? serializeState(0, pairsAt(store, revision)) : text;
      if (this.#statesByLineage.getOrInsert(trace, content) !== content)
        fail(new Violation("Histories stay apart", `two different states have ${trace}`));
    };
    return machine;
  }

  /** The revisions of all states. */
  get revisions(): readonly number[] {
    return Array.from(this.#statesByContent.values(), ({ revision }) => revision);
  }

  /** Returns the newest state with the keys of a store whose revision has jumped. */
  #stateBeforeJump(store: StoreReader): ObservedStoreState | undefined {
    const pairs = pairsAt(store, store.revision);
    return this.revisions.map((each) => this.find(each, pairs)).findLast((state) => state !== undefined);
  }

  find(revision: number, pairs: readonly ObservedKeyValue[]): ObservedStoreState | undefined {
    return this.#statesByContent.get(serializeState(revision, pairs));
  }

  findByStoreContent(store: StoreReader): ObservedStoreState | undefined {
    return this.#statesByContent.get(serializeStoreAt(store, store.revision));
  }
}

/** Returns the states after `from` up to `to`; null if `from` is not `to` or one of its ancestors. */
export function statesBetween(
  from: ObservedStoreState,
  to: ObservedStoreState,
): readonly ObservedStoreState[] | null {
  const states: ObservedStoreState[] = [];
  for (let state: ObservedStoreState | undefined = to; state !== from; state = state.parent) {
    if (state === undefined) return null;
    states.push(state);
  }
  return states;
}

interface ObservedKeyValue {
  readonly key: string;
  readonly value: string;
  readonly modRevision: number;
}

function serializeStoreAt(store: StoreReader, revision: number): string {
  return serializeState(revision, pairsAt(store, revision));
}

function pairsAt(store: StoreReader, revision: number): readonly ObservedKeyValue[] {
  return [...store.versionsAt(FULL_KEY_RANGE, revision)].filter((each) => each !== null);
}

function serializeState(revision: number, pairs: readonly ObservedKeyValue[]): string {
  return `${revision} ${pairs.map(({ key, value, modRevision }) => `${key}=${value}@${modRevision}`).join()}`;
}

/**
 * Records every key-value state that any member has had, as the reference for restores. The states form a tree, because
 * a rollback or a restore begins a branch. No code is shared with the archive.
 */
import { KvStateMachine } from "../../engine/kv/state-machine.ts";
import { sampleChecksumAt } from "../../engine/kv/state/lineage.ts";
import { FULL_KEY_RANGE } from "../../engine/kv/store/revision-store.ts";
import type { StoreReader } from "../../engine/kv/store/store-reader.ts";
import { Violation } from "../checks/violation.ts";
import type { SimEnvironment } from "../environment.ts";

export interface ObservedState {
  readonly revision: number;
  readonly parent: ObservedState | undefined;
  /** When a member last applied this state, in virtual time. */
  appliedMs: number;
}

export class ObservedStates {
  readonly #statesByContent = new Map<string, ObservedState>([
    ["1 ", { revision: 1, parent: undefined, appliedMs: 0 }],
  ]);
  /** The states by log index and lineage sample. That pair must identify one state (rule K5). */
  readonly #statesByLineage = new Map<string, ObservedState>();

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
        parent: this.#statesByContent.get(serializeStoreAt(store, revision - 1)),
        appliedMs: 0,
      };
      state.appliedMs = timeline.nowUs / 1000;
      this.#statesByContent.set(text, state);
      const trace = `entry ${entry.index} after waypoint ${sampleChecksumAt(machine.lineage.samples, entry.index)}`;
      if (this.#statesByLineage.getOrInsert(trace, state) !== state)
        fail(new Violation("Histories stay apart", `two different states have ${trace}`));
    };
    return machine;
  }

  find(revision: number, pairs: readonly ObservedKeyValue[]): ObservedState | undefined {
    return this.#statesByContent.get(serializeState(revision, pairs));
  }

  findByStore(store: StoreReader): ObservedState | undefined {
    return this.#statesByContent.get(serializeStoreAt(store, store.revision));
  }
}

/** Returns the states after `from` up to `to`; null if `from` is not in the past of `to`. */
export function statesBetween(from: ObservedState, to: ObservedState): readonly ObservedState[] | null {
  const states: ObservedState[] = [];
  for (let state: ObservedState | undefined = to; state !== from; state = state.parent) {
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
  return serializeState(
    revision,
    [...store.versionsAt(FULL_KEY_RANGE, revision)].filter((each) => each !== null),
  );
}

function serializeState(revision: number, pairs: readonly ObservedKeyValue[]): string {
  return `${revision} ${pairs.map(({ key, value, modRevision }) => `${key}=${value}@${modRevision}`).join()}`;
}

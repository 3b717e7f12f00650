/** Every state that a member has had, as a tree: a rollback or a restore begins a branch. It uses no code of the archive. */
import { KvStateMachine } from "../../engine/kv/state-machine.ts";
import { waypointAt } from "../../engine/kv/state/lineage.ts";
import { ALL_KEYS } from "../../engine/kv/store/revision-store.ts";
import type { StoreReader } from "../../engine/kv/store/store-reader.ts";
import { Violation } from "../checks/violation.ts";
import type { Environment } from "../environment.ts";

export interface TrueState {
  readonly revision: number;
  readonly parent: TrueState | undefined;
  /** When a member last applied this state, in virtual time. */
  appliedMs: number;
}

export class TruePast {
  readonly #states = new Map<string, TrueState>([["1 ", { revision: 1, parent: undefined, appliedMs: 0 }]]);
  /** The states by log index and lineage sample. That pair must identify one state (rule K5). */
  readonly #traced = new Map<string, TrueState>();

  /** Returns a state machine whose states are recorded. */
  observedMachine({ settings, timeline, fail }: Environment): KvStateMachine {
    const machine = new KvStateMachine(undefined, settings.store);
    const record = machine.record.bind(machine);
    let seen = 1;
    machine.record = (entry) => {
      record(entry);
      const { store, revision } = machine;
      if (revision === seen) return;
      seen = revision;
      const text = textAt(store, revision);
      const state = this.#states.get(text) ?? {
        revision,
        parent: this.#states.get(textAt(store, revision - 1)),
        appliedMs: 0,
      };
      state.appliedMs = timeline.nowUs / 1000;
      this.#states.set(text, state);
      const trace = `entry ${entry.index} after waypoint ${waypointAt(machine.lineage.waypoints, entry.index)}`;
      if (this.#traced.getOrInsert(trace, state) !== state)
        fail(new Violation("Histories stay apart", `two different states have ${trace}`));
    };
    return machine;
  }

  find(revision: number, pairs: readonly Pair[]): TrueState | undefined {
    return this.#states.get(textOf(revision, pairs));
  }

  findStored(store: StoreReader): TrueState | undefined {
    return this.#states.get(textAt(store, store.revision));
  }
}

/** Returns the states after `from` up to `to`; null if `from` is not in the past of `to`. */
export function statesBetween(from: TrueState, to: TrueState): readonly TrueState[] | null {
  const states: TrueState[] = [];
  for (let state: TrueState | undefined = to; state !== from; state = state.parent) {
    if (state === undefined) return null;
    states.push(state);
  }
  return states;
}

interface Pair {
  readonly key: string;
  readonly value: string;
  readonly modRevision: number;
}

function textAt(store: StoreReader, revision: number): string {
  return textOf(
    revision,
    [...store.versionsAt(ALL_KEYS, revision)].filter((each) => each !== null),
  );
}

function textOf(revision: number, pairs: readonly Pair[]): string {
  return `${revision} ${pairs.map(({ key, value, modRevision }) => `${key}=${value}@${modRevision}`).join()}`;
}

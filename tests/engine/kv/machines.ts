import { expect } from "bun:test";
import type { Command, RetryIds } from "../../../src/engine/kv/commands/command.ts";
import { KvStateLoader } from "../../../src/engine/kv/state/kv-state-loader.ts";
import type { KvState } from "../../../src/engine/kv/state/kv-state.ts";
import type { DuplicateCheckResult, RetrySessions } from "../../../src/engine/kv/retries/sessions.ts";
import { KvStateMachine } from "../../../src/engine/kv/state-machine.ts";
import { scan } from "./scan.ts";

/** Decides on a call, and remembers it if it is new. */
export function admit(sessions: RetrySessions, index: number, call: RetryIds): DuplicateCheckResult {
  const admission = sessions.checkForDuplicate(call);
  if (admission === "new") sessions.remember(index, call, null);
  return admission;
}

/** Applies the commands; null is an entry without a command. */
export function applyAll(machine: KvStateMachine, log: readonly (Command | null)[]): void {
  for (const command of log) {
    const index = machine.appliedIndex + 1;
    if (command === null) machine.skipNonCommandEntry(index);
    else machine.apply(index, command);
  }
}

export function machineAfter(log: readonly (Command | null)[], capacity?: number): KvStateMachine {
  const machine = new KvStateMachine(capacity);
  applyAll(machine, log);
  return machine;
}

/** Returns the keys and values, in the order of the keys. */
export function entriesOf({
  store,
}: Pick<KvStateMachine | KvState, "store">): [key: string, value: string][] {
  const entries: [string, string][] = [];
  scan(store, { start: "", end: null }, Infinity, ({ key, value }) => entries.push([key, value]));
  return entries;
}

/** Returns the entries in the order of the keys. */
export function inOrder(entries: ReadonlyMap<string, string>): [key: string, value: string][] {
  return [...entries].toSorted(([a], [b]) => (a < b ? -1 : 1));
}

export function sectionsOf(machine: KvStateMachine): readonly string[] {
  const frozen = machine.openFrozenView();
  const sections = [...frozen.sections()];
  frozen.release();
  return sections;
}

/** Loads the sections, none of which may be refused. */
export function loaded(sections: Iterable<string>, appliedIndex: number): KvState {
  const loader = new KvStateLoader(appliedIndex);
  for (const section of sections) expect(loader.loadSectionOrReturnError(section)).toBeNull();
  const state = loader.finish();
  if (state === null) throw new Error("sections are missing");
  return state;
}

export function machineFrom(sections: Iterable<string>, appliedIndex: number): KvStateMachine {
  const machine = new KvStateMachine();
  machine.restore(loaded(sections, appliedIndex));
  return machine;
}

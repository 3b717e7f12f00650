/**
 * Scripts of what a server does on its disk, and a model of it: expectReachable checks whether a restart may find a state
 * after the server was stopped at any step.
 */
import { expect } from "bun:test";

import { decodeCommand } from "../../../src/engine/kv/commands/command-codec.ts";
import { KvStateMachine } from "../../../src/engine/kv/state-machine.ts";
import type { LogWrite, PendingDiskWrites } from "../../../src/engine/raft/batch.ts";
import type { Entry, LogIndex } from "../../../src/engine/raft/entry.ts";
import type { HardState } from "../../../src/engine/raft/hard-state.ts";
import { LOG_ORIGIN, type LogPosition } from "../../../src/engine/raft/snapshot-position.ts";
import type { MemoryFileSystem } from "../../../src/sim/world/memory-file-system.ts";
import { createServerStorage, openServerStorage } from "../../../src/engine/storage/server-storage.ts";
import type { RecoveredStorage, Storage } from "../../../src/engine/storage/storage.ts";
import { stateDigest } from "../../../src/sim/checks/state-digest.ts";
import {
  append,
  compact,
  configuration,
  group,
  IDENTITY,
  install,
  MEMBERS,
  noop,
  puts,
  SPREAD,
  term,
  truncate,
} from "./sample-log.ts";
import { digestOf, leaderSnapshot, machineAt, prepareSnapshot, restored } from "./sample-snapshot.ts";

export const STATE_DIR = "data/raft_state";
export const OPTIONS = { maxLogFileBytes: 900 };

type Step =
  | { readonly kind: "persist"; readonly persist: PendingDiskWrites }
  /** Finishes a snapshot of the server's own state. A later `compact` uses it. */
  | { readonly kind: "prepare"; readonly position: LogPosition }
  /** Receives a leader's snapshot. A later `install` uses it. */
  | { readonly kind: "receive"; readonly position: LogPosition }
  /** Abandons all snapshots that are not in use. */
  | { readonly kind: "abandon" }
  | { readonly kind: "restart" };

export type Life = readonly Step[];

const persist = (...args: Parameters<typeof group>): Step => ({ kind: "persist", persist: group(...args) });
const prepare = (index: number, term: number): Step => ({ kind: "prepare", position: { index, term } });
const receive = (index: number, term: number): Step => ({ kind: "receive", position: { index, term } });
const ABANDON: Step = { kind: "abandon" };
const RESTART: Step = { kind: "restart" };
const at = (index: number, term: number) =>
  install({ position: { index, term }, totalBytes: 0, checksum: "" });

/** Appends smaller and larger than a sector, new segments, truncations within a segment and across several. */
export const LOG_LIFE: Life = [
  persist(term(1, 1), append(noop(1, 1), ...puts(2, 3, 1))),
  persist(null, append(...puts(5, 2, 1, 700))),
  persist(null, append(...puts(7, 10, 1, 200))),
  persist(term(2)),
  persist(term(2, 0), truncate(14), append(configuration(14, 2, SPREAD), ...puts(15, 1, 2, 300))),
  RESTART,
  persist(term(3), truncate(6), append(...puts(6, 1, 3))),
  persist(term(4), append(...puts(7, 2, 3, 400)), truncate(8), append(...puts(8, 8, 4, 150))),
  persist(term(5), truncate(1)),
  persist(null, append(...puts(1, 3, 5, 600))),
];

/** Snapshots between appends, compactions that remove no, some and all full segments, and installs. */
export const SNAPSHOT_LIFE: Life = [
  persist(term(1, 1), append(noop(1, 1), ...puts(2, 9, 1, 250))),
  prepare(4, 1),
  persist(null, append(...puts(11, 4, 1, 250)), compact(4, 1, 2)),
  prepare(9, 1),
  ABANDON,
  prepare(13, 1),
  persist(term(2), compact(13, 1, 13), append(...puts(15, 5, 2, 300))),
  RESTART,
  receive(30, 3),
  persist(term(4, 2), truncate(18), at(30, 3), append(...puts(31, 3, 4, 400))),
  receive(40, 4),
  prepare(32, 4),
  persist(null, append(...puts(34, 2, 4, 400)), compact(32, 4, 31)),
  persist(null, at(40, 4)),
  persist(null, append(...puts(41, 4, 4, 300))),
  RESTART,
  receive(43, 5),
  persist(term(5), at(43, 5), append(...puts(44, 2, 5, 300))),
  persist(term(6), truncate(44)),
  RESTART,
];

/** What a server has on its disk. */
export interface Durable {
  readonly hardState: HardState;
  readonly snapshot: LogPosition;
  /** The digest of the state in the snapshot; null if there is none. */
  readonly digest: string | null;
  /** The entry before the first of `entries`. */
  readonly base: LogPosition;
  readonly entries: readonly Entry[];
}

export interface Progress {
  /** null until the creation of the server is acknowledged. */
  acknowledged: Durable | null;
  /** The call of `persist` that had not returned when the process died. */
  inFlight: PendingDiskWrites | null;
}

export const NEWBORN: Durable = {
  hardState: term(0),
  snapshot: LOG_ORIGIN,
  digest: null,
  base: LOG_ORIGIN,
  entries: [],
};

/** Runs the life until it ends or the process dies. */
export async function live(fs: MemoryFileSystem, life: Life): Promise<Progress> {
  const progress: Progress = { acknowledged: null, inFlight: null };
  try {
    await createServerStorage(fs, STATE_DIR, IDENTITY);
    progress.acknowledged = NEWBORN;
    let { storage } = await openServerStorage(fs, STATE_DIR, 1, OPTIONS);
    const snapshots: { abandon(): Promise<void> }[] = [];
    for (const step of life) {
      switch (step.kind) {
        case "persist":
          progress.inFlight = step.persist;
          await storage.persist(step.persist);
          progress.acknowledged = after(progress.acknowledged, step.persist);
          progress.inFlight = null;
          break;
        case "prepare": {
          const { base, entries } = progress.acknowledged;
          snapshots.push(await prepareSnapshot(storage, step.position, entries, base));
          break;
        }
        case "receive":
          snapshots.push(await receiveSnapshot(storage, step.position));
          break;
        case "abandon":
          for (const snapshot of snapshots) await snapshot.abandon();
          break;
        case "restart":
          await storage.close();
          ({ storage } = await openServerStorage(fs, STATE_DIR, 1, OPTIONS));
      }
    }
    await storage.close();
  } catch (error) {
    expect(error).toMatchObject({ code: expect.stringMatching(/^(io|diskFull)$/) });
  }
  return progress;
}

async function receiveSnapshot(store: Storage, position: LogPosition) {
  const { info, bytes } = await leaderSnapshotOnce(position);
  const incoming = await store.receiveSnapshot(info);
  for (let from = 0; from < bytes.length; from += 700)
    await incoming.append(bytes.subarray(from, from + 700));
  const { state, configuration: members } = await incoming.finish();
  expect([state.appliedIndex, members]).toEqual([position.index, MEMBERS]);
  return incoming;
}

const leaderSnapshots = new Map<LogIndex, ReturnType<typeof leaderSnapshot>>();

function leaderSnapshotOnce(position: LogPosition): ReturnType<typeof leaderSnapshot> {
  const snapshot = leaderSnapshots.get(position.index) ?? leaderSnapshot(position);
  leaderSnapshots.set(position.index, snapshot);
  return snapshot;
}

function after(before: Durable, { hardState, writes }: PendingDiskWrites): Durable {
  return writes.reduce(written, { ...before, hardState: hardState ?? before.hardState });
}

/** Keeps the entries that a compaction removes, because the store decides how many of them it removes. */
function written(before: Durable, write: LogWrite): Durable {
  const { base, entries } = before;
  switch (write.kind) {
    case "append":
      return { ...before, entries: [...entries, ...write.entries] };
    case "truncate":
      return { ...before, entries: entries.slice(0, write.from - 1 - base.index) };
    case "compact": {
      const digest = stateDigest(machineAt(base, entries, write.snapshot.index));
      return { ...before, snapshot: write.snapshot, digest };
    }
    case "install": {
      const digest = stateDigest(machineAt(write.snapshot, [], write.snapshot.index));
      return { ...before, snapshot: write.snapshot, digest, base: write.snapshot, entries: [] };
    }
  }
}

/** Expects a restart to find everything acknowledged, and of the call in flight nothing, a first part, or all. */
export function expectReachable(found: RecoveredStorage, { acknowledged, inFlight }: Progress): void {
  const before = acknowledged ?? NEWBORN;
  if (isSame(found, before)) return;
  if (inFlight !== null) {
    let state: Durable = { ...before, hardState: inFlight.hardState ?? before.hardState };
    if (isSame(found, state)) return;
    for (const write of inFlight.writes) {
      const next = written(state, write);
      if (between(state, next, found.log).some((each) => isSame(found, each))) return;
      state = next;
    }
  }
  expect(found).toEqual(expect.objectContaining({ before, inFlight }));
}

/** Returns the states that a crash may leave between two states. Of an append or a truncation, a part may be done. */
function between(
  state: Durable,
  next: Durable,
  { base, entries }: RecoveredStorage["log"],
): readonly Durable[] {
  if (next.snapshot !== state.snapshot) return [next];
  const [shorter, longer] = next.entries.length < state.entries.length ? [next, state] : [state, next];
  const length = base.index + entries.length - state.base.index;
  if (length < shorter.entries.length || length > longer.entries.length) return [];
  return [{ ...state, entries: longer.entries.slice(0, length) }];
}

function isSame({ hardState, snapshot, log }: RecoveredStorage, expected: Durable): boolean {
  const removed = log.base.index - expected.base.index;
  if (removed < 0 || log.base.index > expected.snapshot.index) return false;
  const baseTerm = removed === 0 ? expected.base.term : expected.entries[removed - 1]?.term;
  return (
    baseTerm === log.base.term &&
    Bun.deepEquals(hardState, expected.hardState) &&
    Bun.deepEquals(snapshot?.info.position ?? LOG_ORIGIN, expected.snapshot) &&
    Bun.deepEquals(log.entries, expected.entries.slice(removed)) &&
    digestOf(snapshot) === expected.digest
  );
}

/** Returns the digest of the state after the last entry. */
export function wholeDigest({ snapshot, log }: RecoveredStorage): string {
  const machine = snapshot === null ? new KvStateMachine() : restored(snapshot.state);
  for (const { index, payload } of log.entries) {
    if (index <= machine.appliedIndex) continue;
    if (payload.kind === "command") machine.apply(index, decodeCommand(payload.command));
    else machine.skipNonCommandEntry(index);
  }
  return stateDigest(machine);
}

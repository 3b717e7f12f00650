import { expect, test } from "bun:test";
import { AuthState } from "../../../src/engine/kv/auth/auth-state.ts";
import { initialClusterInfo } from "../../../src/engine/kv/cluster-info.ts";
import { RetryWindow } from "../../../src/engine/kv/retries/retry-window.ts";
import { RevisionStore } from "../../../src/engine/kv/store/revision-store.ts";
import type { PendingDiskWrites } from "../../../src/engine/raft/batch.ts";
import { initialConfiguration } from "../../../src/engine/raft/configuration.ts";
import type { Entry } from "../../../src/engine/raft/entry.ts";
import { INITIAL_HARD_STATE, type HardState } from "../../../src/engine/raft/hard-state.ts";
import { LOG_ORIGIN, type LogPosition } from "../../../src/engine/raft/snapshot-position.ts";
import { ExpectedDisk } from "../../../src/sim/checks/expected-disk.ts";
import type { RecoveredStorage } from "../../../src/engine/storage/storage.ts";

const HARD_STATE: HardState = { currentTerm: 3, votedFor: 1, abstainsUntil: null };

function noop(index: number, term: number): Entry {
  return { index, term, payload: { kind: "noop" } };
}

function group(hardState: HardState | null, writes: PendingDiskWrites["writes"]): PendingDiskWrites {
  return { hardState, writes };
}

/** Without `snapshot` there is none. */
function recovered(
  hardState: HardState,
  entries: readonly Entry[],
  { snapshot = LOG_ORIGIN, base = LOG_ORIGIN }: { snapshot?: LogPosition; base?: LogPosition } = {},
): RecoveredStorage {
  const info = { position: snapshot, totalBytes: 1, checksum: "00000000" };
  const state = {
    appliedIndex: snapshot.index,
    store: new RevisionStore(),
    retryWindow: new RetryWindow(1),
    auth: new AuthState(),
    clusterInfo: initialClusterInfo(),
  };
  return {
    identity: { clusterId: "c", serverId: 0, members: initialConfiguration([0]) },
    hardState,
    snapshot:
      snapshot.index === 0
        ? null
        : {
            clusterId: "c",
            info,
            configuration: initialConfiguration([0]),
            state,
            segmentList: null,
            fileSizeAndChecksum: { size: 1, checksum: 0 },
          },
    log: { base, entries: [...entries] },
    descriptionsOfRepairs: [],
  };
}

/** Returns a disk on which the store has reported entries 1 and 2 and the hard state as persisted. */
function newDisk(): ExpectedDisk {
  const disk = new ExpectedDisk();
  persist(disk, group(HARD_STATE, [{ kind: "append", entries: [noop(1, 1), noop(2, 3)] }]));
  return disk;
}

function persist(disk: ExpectedDisk, done: PendingDiskWrites): void {
  disk.onPersistBegin(done);
  disk.onPersisted(done);
}

function recover(disk: ExpectedDisk, files: RecoveredStorage, damaged = false): void {
  disk.onRecovered(files, damaged);
}

test("P1: everything that the store reported as persisted must be recovered", () => {
  const lost = [
    recovered(HARD_STATE, [noop(1, 1)]),
    recovered(HARD_STATE, []),
    recovered(HARD_STATE, [noop(1, 1), noop(2, 2)]),
    recovered(INITIAL_HARD_STATE, [noop(1, 1), noop(2, 3)]),
  ];
  for (const files of lost) expect(() => recover(newDisk(), files)).toThrow(/durable|were/);
});

test("E2: a persisted vote must be the same after a restart", () => {
  const entries = [noop(1, 1), noop(2, 3)];
  const vote = (currentTerm: number, votedFor: number | null): RecoveredStorage =>
    recovered({ ...HARD_STATE, currentTerm, votedFor }, entries);
  for (const files of [vote(3, 2), vote(3, null), vote(4, 2)]) {
    expect(() => recover(newDisk(), files)).toThrow(/vote/);
  }
  const voting = newDisk();
  voting.onPersistBegin(group({ ...HARD_STATE, currentTerm: 4, votedFor: 2 }, []));
  recover(voting, vote(4, 2));
});

test("more entries than reported may be recovered, and count as persisted from then on", () => {
  const lucky = newDisk();
  recover(lucky, recovered(HARD_STATE, [noop(1, 1), noop(2, 3), noop(3, 3)]));
  expect(lucky.termAt(3)).toBe(3);
  expect(() => recover(lucky, recovered(HARD_STATE, [noop(1, 1), noop(2, 3)]))).toThrow(/entry 3/);
});

test("entries that are being truncated may be lost", () => {
  const truncating = newDisk();
  truncating.onPersistBegin(group(null, [{ kind: "truncate", from: 2 }]));
  expect(truncating.termAt(2)).toBeUndefined();
  recover(truncating, recovered(HARD_STATE, [noop(1, 1)]));
});

test("P4: when the end of the log was lost, the server recovers the entries before that", () => {
  const files = recovered(HARD_STATE, [noop(1, 1)]);
  const cut = newDisk();
  cut.onLogTailLost();
  recover(cut, files);
  expect([cut.hasDurableEntry(2, 3), cut.isOnCurrentOrLostDisk(2, 3)]).toEqual([false, true]);
  expect(() => recover(cut, recovered(HARD_STATE, []))).toThrow("entry 1 of term 1 was durable");
  const changed = newDisk();
  changed.onLogTailLost();
  expect(() => recover(changed, recovered(HARD_STATE, [noop(1, 3)]))).toThrow(
    "entry 1 of term 1 was durable",
  );
});

const SECOND: LogPosition = { index: 2, term: 3 };
const NINTH: LogPosition = { index: 9, term: 3 };

/** Returns the same disk with a snapshot of both entries. */
function compacted(): ExpectedDisk {
  const disk = newDisk();
  persist(disk, group(null, [{ kind: "compact", snapshot: SECOND, through: 2 }]));
  return disk;
}

test("S2: log entries may be discarded only when a persisted snapshot contains them", () => {
  const files = recovered(HARD_STATE, [], { snapshot: SECOND, base: SECOND });
  recover(compacted(), files);
  const going = newDisk();
  going.onPersistBegin(group(null, [{ kind: "compact", snapshot: SECOND, through: 2 }]));
  recover(going, files);
  const first = { index: 1, term: 1 };
  const lost = recovered(HARD_STATE, [], { snapshot: first, base: first });
  expect(() => recover(newDisk(), lost)).toThrow("entry 2 of term 3 was durable");
});

test("S1: a persisted snapshot must be recovered, unless files are damaged and the log holds every entry", () => {
  const without = recovered(HARD_STATE, [noop(1, 1), noop(2, 3)]);
  expect(() => recover(compacted(), without)).toThrow("snapshot 2 was durable");
  recover(compacted(), without, true);
  expect(() => recover(compacted(), recovered(HARD_STATE, [noop(1, 1)]), true)).toThrow("entry 2");
});

test("S2: there must be no gap between the snapshot and the log", () => {
  const third = { index: 3, term: 3 };
  const files = recovered(HARD_STATE, [noop(4, 3)], { snapshot: SECOND, base: third });
  expect(() => recover(compacted(), files)).toThrow("gap");
  expect(() => recover(newDisk(), recovered(HARD_STATE, [], { snapshot: SECOND }))).toThrow("gap");
});

test("P4: a log whose end was lost must still reach the snapshot", () => {
  const cut = compacted();
  cut.onLogTailLost();
  const files = recovered(HARD_STATE, [noop(1, 1)], { snapshot: SECOND });
  expect(() => recover(cut, files, true)).toThrow("gap");
});

test("S1: an interrupted installation leaves either the whole log or the snapshot", () => {
  const installing = (): ExpectedDisk => {
    const disk = newDisk();
    disk.onPersistBegin(group(null, [{ kind: "install", snapshot: NINTH }]));
    return disk;
  };
  recover(installing(), recovered(HARD_STATE, [noop(1, 1), noop(2, 3)]));
  recover(installing(), recovered(HARD_STATE, [], { snapshot: NINTH, base: NINTH }));
  expect(() => recover(installing(), recovered(HARD_STATE, [noop(1, 1)]))).toThrow("entry 2");
});

test("S3: after an installation the disk holds the entries of the snapshot and none after it", () => {
  const installed = newDisk();
  persist(installed, group(null, [{ kind: "append", entries: [noop(10, 3)] }]));
  persist(installed, group(null, [{ kind: "install", snapshot: NINTH }]));
  expect([
    installed.hasDurableEntry(5, 2),
    installed.hasDurableEntry(9, 3),
    installed.hasDurableEntry(10, 3),
  ]).toEqual([true, true, false]);
});

test("P9: entries of a lost disk count for earlier commits until the server has caught up", () => {
  const disk = newDisk();
  disk.onDiskReplaced({ currentTerm: 9, votedFor: 0, abstainsUntil: { index: 1, term: 9 } });
  expect([disk.hasDurableEntry(2, 3), disk.isOnCurrentOrLostDisk(2, 3)]).toEqual([false, true]);
  persist(disk, group({ currentTerm: 9, votedFor: 0, abstainsUntil: null }, []));
  expect(disk.isOnCurrentOrLostDisk(2, 3)).toBe(false);
});

test("P14: a rebuild may change the entries before a snapshot only if the snapshot contradicted the log", () => {
  const committed = [noop(1, 1), noop(2, 2), noop(3, 2)];
  const rebuiltAfter = (snapshot: LogPosition) => {
    const disk = newDisk();
    persist(disk, group(null, [{ kind: "append", entries: [noop(3, 3)] }]));
    disk.onRebuilt(HARD_STATE, snapshot);
    disk.onRecovered(recovered(HARD_STATE, [], { snapshot, base: snapshot }), true);
    return () => disk.onRecovered(recovered(HARD_STATE, committed), true);
  };
  expect(rebuiltAfter({ index: 3, term: 2 })).not.toThrow();
  expect(rebuiltAfter({ index: 3, term: 3 })).toThrow("entry 2 of term 3 was durable, recovered: 2");
});

const rebuiltWith = (abstention: Partial<HardState>, entries: readonly Entry[]) => () => {
  const [disk, hardState] = [newDisk(), { ...HARD_STATE, ...abstention }];
  persist(disk, group(hardState, []));
  disk.onRebuilt(hardState);
  recover(disk, recovered(hardState, entries), true);
};

test("P17: a rebuild may cut off only entries that the abstention covers", () => {
  const passed = { abstainsUntil: { index: 1, term: 1 }, hasLostEnd: true } as const;
  expect(rebuiltWith(passed, [noop(1, 1), noop(2, 3)])).not.toThrow();
  expect(rebuiltWith(passed, [noop(1, 1)])).toThrow("entry 2");
  expect(rebuiltWith({ abstainsUntil: { index: 9, term: 1 } }, [noop(1, 1)])).not.toThrow();
  expect(rebuiltWith({ abstainsUntil: { index: 1, term: 4 } }, [noop(1, 1)])).not.toThrow();
  for (const term of [1, 3])
    expect(rebuiltWith({ abstainsUntil: { index: 1, term } }, [noop(1, 1)])).toThrow("entry 2");
});

/** The steps of SnapshotTaker, with a fake core. snapshot-taker.test.ts has whole servers. */
import { expect, test } from "bun:test";
import { RaftKvError } from "../../../../src/base/errors.ts";
import { LogFeedForBackups } from "../../../../src/engine/node/feed/log-feed.ts";
import { SnapshotTaker } from "../../../../src/engine/node/snapshots/snapshot-taker.ts";
import type { RaftStatus } from "../../../../src/engine/raft/status.ts";
import type { LogPosition } from "../../../../src/engine/raft/snapshot-position.ts";
import { put } from "../../kv/command-arbitrary.ts";
import { applyAll } from "../../kv/machines.ts";
import { MEMBERS } from "../../storage/sample-log.ts";
import { RAISE } from "../../storage/sample-member.ts";
import { FakeContext } from "../fake-context.ts";
import { tidy } from "../../kv/stores.ts";

/** An entry counts 100 bytes when it is applied, and 32 in the log. Each step of the disk takes 1 ms; a snapshot has three. */
class Server extends FakeContext {
  readonly snapshots = { entries: 1000, bytes: 1000, keepEntries: 0 };
  readonly status = { id: 0, configuration: MEMBERS, snapshotIndex: 0, firstLogIndex: 1, lastLogIndex: 0 };
  /** The last discarded entry of each compaction. */
  readonly discarded: number[] = [];
  readonly raft = {
    minReachableMatchIndex: Infinity,
    status: () => this.status,
    configurationAt: () => MEMBERS,
    termAt: () => 1,
    compact: (snapshot: LogPosition, through: number) => {
      if (snapshot.index <= this.status.snapshotIndex) return false;
      this.status.snapshotIndex = snapshot.index;
      this.discarded.push(through);
      const writes = [{ kind: "compact", snapshot, through: 0 }] as const;
      void this.storage.persist({ hardState: null, writes }).then(() => this.taker.onPersisted());
      return true;
    },
  };
  readonly taker = new SnapshotTaker(this.context, new LogFeedForBackups(this.context));

  /** Applies entries in one turn, and lets time pass. Returns how many snapshots were begun so far. */
  async turn(entries: number, afterMs = 10): Promise<number> {
    for (let count = 0; count < entries; count++) {
      applyAll(this.machine, [null]);
      this.taker.recordAppliedBytes(36);
    }
    this.status.lastLogIndex = this.machine.appliedIndex;
    this.taker.startSnapshotIfDue(this.status as RaftStatus);
    await this.pass(afterMs);
    return this.storage.prepareCount;
  }

  /** Returns whether a frozen state keeps compacted changes in memory. */
  holdsHistory(): boolean {
    applyAll(this.machine, [
      put("k", "1"),
      put("k", "2"),
      { kind: "compact", revision: 3, request: null, routed: null },
    ]);
    tidy(this.machine.store);
    return this.machine.store.history.length > 1;
  }
}

test("the bytes of the log count from the last snapshot on, also if that came from the leader", async () => {
  const server = new Server();
  expect([await server.turn(9), await server.turn(1), await server.turn(9)]).toEqual([0, 1, 1]);
  server.taker.abandonSnapshot();
  expect([await server.turn(9), await server.turn(1)]).toEqual([1, 2]);
});

test.each([
  ["all followers have them", 0, Infinity, 100],
  ["`keepEntries` allows", 3, Infinity, 97],
  ["half of `bytes` allows", 50, Infinity, 95],
  ["a follower has them", 0, 92, 92],
  ["`bytes` allows for a follower that is far behind", 0, 1, 90],
])("S2: entries are discarded as far as %s", async (_, keepEntries, minReachableMatchIndex, through) => {
  const server = new Server();
  Object.assign(server.snapshots, { keepEntries, bytes: 320 });
  server.raft.minReachableMatchIndex = minReachableMatchIndex;
  server.storage.oldestIndexWithinBytesOf = (index, maxBytes) => index + 1 - maxBytes / 32;
  await server.turn(100);
  expect([server.discarded, server.wakes]).toEqual([[through], 1]);
});

test("S2: a log that is shorter than `keepEntries` stays whole", async () => {
  const server = new Server();
  server.snapshots.keepEntries = 50;
  await server.turn(10);
  expect(server.discarded).toEqual([0]);
});

test.each([
  ["is dropped after five seconds without writes", 2_000_000, 0, Infinity, [7]],
  ["is dropped in spite of a few writes", 2_000_000, 2, Infinity, [17]],
  ["stays during many writes", 2_000_000, 200, Infinity, []],
  ["stays while a follower needs it", 2_000_000, 0, 3, []],
  ["stays if it is small itself", 1_000_000, 0, Infinity, []],
])("G5: the log of a small store %s", async (_, logBytes, entries, minReachableMatchIndex, discarded) => {
  const server = new Server();
  Object.assign(server.snapshots, { entries: Infinity, bytes: Infinity, keepEntries: 4096 });
  server.storage.logBytes = logBytes;
  server.raft.minReachableMatchIndex = minReachableMatchIndex;
  applyAll(server.machine, [RAISE]);
  expect(await server.turn(6, 1000)).toBe(0);
  for (let second = 1; second <= 5; second++) await server.turn(entries, 1000);
  await server.turn(0);
  expect(server.discarded).toEqual(discarded);
});

test("a quiet server keeps its log if it is told to", async () => {
  const server = new Server();
  Object.assign(server.snapshots, { entries: Infinity, bytes: Infinity, keepsEntriesWhenIdle: true });
  server.storage.logBytes = 2_000_000;
  applyAll(server.machine, [RAISE]);
  await server.turn(6, 1000);
  for (let second = 1; second <= 6; second++) await server.turn(0, 1000);
  expect(server.discarded).toEqual([]);
});

test.each([0, 1, 2])(
  "a snapshot that is stopped after %d steps ends with the next one, and leaves nothing",
  async (steps) => {
    const server = new Server();
    await server.turn(10, steps);
    expect(
      await server.outcomeOf(
        server.taker.stop().then(() => server.storage.prepared),
        1,
      ),
    ).toBeNull();
    expect([server.discarded, server.events, server.failures]).toEqual([[], [], []]);
    expect(await server.turn(10)).toBe(1);
    expect(await server.outcomeOf(server.taker.takeNow())).toBe("unavailable");
  },
);

test("stopping does not wait for the write that puts a snapshot to use, and keeps the file for it", async () => {
  const server = new Server();
  server.storage.delayMs = null;
  await server.turn(10);
  expect(server.holdsHistory()).toBe(false);
  expect(await server.outcomeOf(server.taker.stop())).toBeUndefined();
  expect(server.storage.prepared).not.toBeNull();
});

test.each<[string, (server: Server) => unknown]>([
  ["is interrupted before its file exists", ({ taker }) => taker.abandonSnapshot()],
  ["the core does not need", ({ status }) => (status.snapshotIndex = 10)],
])("S4: a snapshot that %s is deleted", async (_, change) => {
  const server = new Server();
  const turn = server.turn(10);
  change(server);
  expect([await turn, server.storage.prepared, server.events, server.failures]).toEqual([1, null, [], []]);
});

test("S2: a snapshot counts as taken only when it is in use, and not with an earlier write", async () => {
  const server = new Server();
  await server.turn(10);
  server.storage.delayMs = null;
  await server.turn(10);
  server.taker.onPersisted();
  expect([await server.turn(10), server.events]).toEqual([2, ["snapshotTaken"]]);
});

test("P6: a failed snapshot frees its state, and is retried after five seconds, or at once for a caller", async () => {
  const server = new Server();
  server.storage.fullForSnapshots = true;
  expect([await server.turn(10, 5000), await server.turn(0, 1), await server.turn(0)]).toEqual([1, 1, 2]);
  expect(server.holdsHistory()).toBe(false);
  const taken = server.taker.takeNow().catch(({ code }: RaftKvError) => code);
  expect([server.wakes, await server.turn(0), await server.outcomeOf(taken)]).toEqual([1, 3, "diskFull"]);
});

test("P6: no snapshot begins while the log waits for disk space, nor afterwards for a caller that was refused", async () => {
  const server = new Server();
  await server.turn(1);
  const taken = server.taker.takeNow();
  server.taker.onDiskFull();
  expect([await server.outcomeOf(taken), await server.turn(0)]).toEqual(["diskFull", 0]);
  void server.diskSpace.waitToRetryWrite(new RaftKvError("diskFull", "ENOSPC"));
  expect(await server.turn(10)).toBe(0);
});

test("P5: an I/O error deletes the snapshot and stops the server", async () => {
  const server = new Server();
  const error = new RaftKvError("io", "EIO");
  const writer = await server.storage.prepareSnapshot({ index: 10, term: 1 }, MEMBERS);
  server.storage.prepareSnapshot = async () => ({ ...writer, finish: () => Promise.reject(error) });
  await server.turn(10);
  expect([server.storage.prepared, server.events, server.failures]).toEqual([null, [], [error]]);
});

test("a server that has applied nothing takes no snapshot", async () => {
  const server = new Server();
  expect(await server.outcomeOf(server.taker.takeNow())).toBe("unavailable");
});

test("the event loop gets a turn after each section, however fast the disk is", async () => {
  const server = new Server();
  server.clock.defer = () => {};
  await server.turn(10);
  expect(server.storage.prepared).toBe("unfinished");
});

const MIB = 2 ** 20;

/** Returns a server that takes checkpoints only for lack of disk space. */
function serverWith(availableBytes: number, logBytes: number): Server {
  const server = new Server();
  Object.assign(server.snapshots, {
    entries: Infinity,
    bytes: Infinity,
    keepEntries: 4096,
    keepsEntriesWhenIdle: true,
  });
  server.diskSpace.availableBytes = availableBytes;
  server.storage.logBytes = logBytes;
  applyAll(server.machine, [RAISE]);
  return server;
}

test.each([
  ["is dropped if it exceeds half of the space on a tight disk", 2 * MIB, MIB + 1, [7]],
  ["stays up to half of the space on a tight disk", 2 * MIB, MIB, []],
  ["stays if the disk is not tight", 256 * MIB, 200 * MIB, []],
])("I8: the log %s", async (_, availableBytes, logBytes, discarded) => {
  const server = serverWith(availableBytes, logBytes);
  await server.turn(6);
  expect(server.discarded).toEqual(discarded);
});

test.each([
  [1, 50],
  [0, 5000],
])("I8: with %d new entries, a tight disk gets its next checkpoint after %d ms", async (entries, pauseMs) => {
  const server = serverWith(MIB, MIB);
  expect(await server.turn(6, pauseMs - 1)).toBe(1);
  expect(await server.turn(entries, 1)).toBe(1);
  expect(await server.turn(0)).toBe(2);
});

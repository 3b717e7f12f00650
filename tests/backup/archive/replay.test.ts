import { expect, mock, test, spyOn } from "bun:test";
import { readArchivedHistory, writeLogObject } from "../../../src/backup/archive/archive-objects.ts";
import { formatObjectName } from "../../../src/backup/archive/layout.ts";
import { archivedEntriesAfter } from "../../../src/backup/archive/log-reading.ts";
import { ArchiveReplay } from "../../../src/backup/archive/replay.ts";
import { ScratchFile } from "../../../src/backup/archive/scratch-file.ts";
import { requireDefined } from "../../../src/base/assert.ts";
import { temporaryDirectory } from "../../cli/temporary-directory.ts";
import { countedReading } from "./counted-reading.ts";
import { memoryArchive, NO_IDS, puts, SampleCluster } from "./sample-archive.ts";
import { logName } from "./sample-names.ts";
import * as files from "node:fs/promises";

test("a replay follows terms, members and compactions, hides those from a history, and reports its progress", async () => {
  const { store } = memoryArchive();
  const cluster = new SampleCluster(store);
  await cluster.write(...puts(1)).base();
  await cluster.write(...puts(2), { kind: "compact", revision: 3, ...NO_IDS }).log(2);
  const configuration = [{ id: 7, address: "h:1", voter: true }];
  const entries = [{ index: 4, term: 5, payload: { kind: "configuration", configuration } }] as const;
  await writeLogObject(store, { clusterId: "one", entries, revision: 3, firstTimeMs: 0, timeMs: 0 });
  const { bases, logs } = requireDefined(
    (await readArchivedHistory(store, "one")).spans[0],
    "there is a span",
  );
  const onProgress = mock();
  using reading = countedReading(store);
  await using replay = requireDefined(
    await ArchiveReplay.open({ ...reading, onProgress }, requireDefined(bases[0], "a base"), new Map()),
    "it is intact",
  );
  expect(replay.snapshotHeader).toMatchObject({
    position: { index: 1, term: 1 },
    configuration: [{ id: 0 }],
  });
  await replay.replayUpTo(logs, { kind: "entry", index: 2 }, new Map());
  expect([2, 3, 4].map((revision) => replay.isRevisionOfLastEntry(revision))).toEqual([false, true, false]);
  await replay.replayUpTo(logs, { kind: "entry", index: 3 }, new Map());
  expect(replay.undoCompactionsAndGetStore().compactedRevision).toBe(replay.baseCompactedRevision);
  expect(await replay.replayUpTo(logs, { kind: "entry", index: 5 }, new Map())).toBe(false);
  expect(replay.snapshotHeader).toMatchObject({ position: { index: 4, term: 5 }, configuration });
  expect(replay.stateMachine.state.store.compactedRevision).toBe(3);
  expect([...new Set(onProgress.mock.calls.flat())]).toEqual([
    "reading the base of revision 2: 0 MiB",
    "applying the log: revision 3",
  ]);
});

test.each([
  [1, 10, 32],
  [1, 2 ** 21, 4],
  [2 ** 13, 10, 2],
])("of objects with %d entries and %d bytes, %d are read ahead", async (count, size, ahead) => {
  const { raw } = memoryArchive();
  const first = 100_000;
  const names = Array.from({ length: 40 }, (_, at) =>
    logName(first + 1 + at * count, first + (at + 1) * count),
  );
  const logs = names.map((each) => Object.assign({ name: formatObjectName(each), size }, each));
  raw.isDown = true;
  await expect(archivedEntriesAfter(raw, logs, first, new Map()).next()).rejects.toThrow("injected");
  expect(raw.callLog).toHaveLength(ahead);
});

test("objects that are read ahead stay compressed until their turn", async () => {
  const { raw, store } = memoryArchive();
  const cluster = new SampleCluster(store).write(...puts(1, 2, 3, 4));
  for (const index of [1, 2, 3, 4]) await cluster.log(index, index);
  const logs = (await readArchivedHistory(store, "one")).objects.filter((each) => each.kind === "log");
  using fetch = spyOn(raw, "get");
  using decompress = spyOn(Bun, "zstdDecompressSync");
  const counts = [];
  for await (const _ of archivedEntriesAfter(store, logs, 0, new Map())) {
    await Bun.sleep(0);
    counts.push([fetch.mock.calls.length, decompress.mock.calls.length]);
  }
  expect(counts).toEqual([1, 2, 3, 4].map((count) => [4, count]));
});

test("the log is read from the fewest objects, and ends at a gap", async () => {
  const { store } = memoryArchive();
  const cluster = new SampleCluster(store).write(...puts(1, 2, 3, 4, 5, 6, 7, 8));
  for (const [first, last] of [
    [1, 2],
    [2, 4],
    [3, 4],
    [4, 6],
    [6, 6],
    [8, 8],
  ] as const)
    await cluster.log(first, last);
  const logs = (await readArchivedHistory(store, "one")).objects.filter((each) => each.kind === "log");
  const batches = await Array.fromAsync(archivedEntriesAfter(store, logs, 1, new Map()));
  expect(batches.map((batch) => batch.map(({ index }) => index))).toEqual([
    [2, 3, 4],
    [5, 6],
  ]);
});

test.each([true, false])(
  "a scratch file is private and has no name, unless it may be moved: %p",
  async (keepsName) => {
    await using directory = await temporaryDirectory();
    using open = spyOn(files, "open");
    const file = await ScratchFile.create(directory.path, keepsName);
    expect(open.mock.lastCall?.[2]).toBe(keepsName ? undefined : 0o600);
    expect(await files.readdir(directory.path)).toHaveLength(Number(keepsName));
    await file.close();
    expect(await files.readdir(directory.path)).toEqual([]);
  },
);

test.each([
  ["ENOSPC", "diskFull"],
  ["EIO", "io"],
])("%s of a scratch file is %s, and a file that is not synced is not moved", async (cause, code) => {
  const fail = (): never => {
    throw Object.assign(new Error(cause), { code: cause });
  };
  const file = new ScratchFile("d", {
    append: fail,
    readInto: fail,
    sync: async () => fail(),
    rename: async () => {},
    close: async () => {},
  });
  expect(() => file.append(Buffer.of(1))).toThrow("a temporary file in d");
  await expect(file.startSyncAndGetRenameFunction()("to")).rejects.toMatchObject({ code });
});

/** Preparing, receiving and using snapshots, and the order of the writes. */
import { expect, test } from "bun:test";

import type { KvState } from "../../../../src/engine/kv/state/kv-state.ts";
import { LOG_ORIGIN, type LogPosition } from "../../../../src/engine/raft/snapshot-position.ts";
import { MemoryDisk, type FileOperation } from "../../../../src/sim/world/memory-file-system.ts";
import { createServerStorage, openServerStorage } from "../../../../src/engine/storage/server-storage.ts";
import { readSnapshotFile } from "../../../../src/engine/storage/snapshot/snapshot-file.ts";
import type { Storage } from "../../../../src/engine/storage/storage.ts";
import { stateDigest } from "../../../../src/sim/checks/state-digest.ts";
import { onBothFileSystems } from "../fs/both-file-systems.ts";
import {
  append,
  compact,
  group,
  IDENTITY,
  install,
  MEMBERS,
  puts,
  readServer,
  refusal,
  SPREAD,
  term,
  truncate,
} from "../sample-log.ts";
import { digestOf, leaderSnapshot, machineAt, prepareSnapshot } from "../sample-snapshot.ts";

const SMALL = { maxLogFileBytes: 400 };
const ENTRIES = puts(1, 20, 1, 60);

/** Lets a server receive a complete snapshot. */
async function receive(storage: Storage, position: LogPosition) {
  const { info, bytes } = await leaderSnapshot(position);
  const incoming = await storage.receiveSnapshot(info);
  expect(incoming.nextOffset).toBe(0);
  await incoming.append(bytes.subarray(0, 100));
  await incoming.append(bytes.subarray(100));
  expect(incoming.nextOffset).toBe(info.totalBytes);
  const content = await incoming.finish();
  expect([content.info, content.configuration]).toEqual([info, MEMBERS]);
  expect(digestOf(content)).toBe(stateDigest(machineAt(position, [], position.index)));
  return { incoming, info, bytes };
}

onBothFileSystems((fresh) => {
  /** Returns an open storage with 20 entries in several segments. */
  async function storeOfTwenty() {
    const { fs, directory } = await fresh();
    await createServerStorage(fs, directory, IDENTITY);
    const { storage } = await openServerStorage(fs, directory, 1, SMALL);
    await storage.persist(group(term(3), append(...ENTRIES)));
    const names = async () => (await fs.listDirectory(`${directory}/server_1`)) ?? [];
    return { fs, directory, storage, names };
  }

  test("S2, S5: a compaction puts a snapshot to use and deletes the log files that it covers", async () => {
    const { fs, directory, storage, names } = await storeOfTwenty();
    const segments = (await names()).filter((name) => name.startsWith("log-")).length;
    await prepareSnapshot(storage, { index: 12, term: 1 }, ENTRIES);
    expect([storage.snapshotInfo, await storage.openSnapshot()]).toEqual([null, null]);
    await storage.persist(group(null, compact(12, 1, 9)));
    expect(storage.snapshotInfo?.position).toEqual({ index: 12, term: 1 });
    await prepareSnapshot(storage, { index: 20, term: 1 }, ENTRIES);
    await storage.persist(group(null, compact(20, 1), append(...puts(21, 1, 3))));
    await storage.close();
    const left = await names();
    expect(left.filter((name) => name.startsWith("snapshot-"))).toEqual(["snapshot-20.jsonl"]);
    expect(left.filter((name) => name.startsWith("log-")).length).toBeLessThan(Math.min(3, segments));
    const { snapshot, log } = await readServer(fs, directory, SMALL);
    expect(digestOf(snapshot)).toBe(stateDigest(machineAt(LOG_ORIGIN, ENTRIES, 20)));
    expect(snapshot?.info).toEqual(storage.snapshotInfo ?? expect.anything());
    expect(log.entries).toEqual([...ENTRIES, ...puts(21, 1, 3)].slice(log.base.index));
    expect(log.base.term).toBe(1);
  });

  test("S3, S5: an installed snapshot replaces the whole log", async () => {
    const { fs, directory, storage, names } = await storeOfTwenty();
    const { info } = await receive(storage, { index: 40, term: 2 });
    expect(storage.snapshotInfo).toBeNull();
    await storage.persist(group(null, install(info), append(...puts(41, 2, 3))));
    expect(storage.snapshotInfo).toEqual(info);
    await storage.close();
    expect(await names()).toEqual([
      "lock",
      "log-0000000000000041.bin",
      "snapshot-40.jsonl",
      "state-copy.json",
      "synced-end",
    ]);
    const { snapshot, log, descriptionsOfRepairs } = await readServer(fs, directory, SMALL);
    expect(snapshot?.info).toEqual(info);
    expect(log).toEqual({ base: info.position, entries: puts(41, 2, 3) });
    expect(descriptionsOfRepairs).toEqual([]);
  });

  test("S6: an open snapshot can be read to its end after a newer one has replaced it", async () => {
    const { storage } = await storeOfTwenty();
    const { info, bytes } = await receive(storage, { index: 30, term: 2 });
    await storage.persist(group(null, install(info)));
    const source = await storage.openSnapshot();
    expect(source?.info).toEqual(info);
    const next = await receive(storage, { index: 35, term: 2 });
    await storage.persist(group(null, install(next.info)));
    expect(Buffer.from((await source?.read(0, 100)) ?? "")).toEqual(Buffer.from(bytes.subarray(0, 100)));
    expect(Buffer.from((await source?.read(100, bytes.length)) ?? "")).toEqual(
      Buffer.from(bytes.subarray(100)),
    );
    expect((await source?.read(bytes.length, 100))?.length).toBe(0);
    await source?.close();
    await storage.close();
  });

  test("S1, S4: one snapshot is prepared while another is received; both can be abandoned and begun again", async () => {
    const { storage, names } = await storeOfTwenty();
    const before = await names();
    const writer = await prepareSnapshot(storage, { index: 12, term: 1 }, ENTRIES);
    const { incoming } = await receive(storage, { index: 30, term: 2 });
    expect(await names()).toEqual([...before, "snapshot-12.jsonl.tmp", "snapshot-30.jsonl.part"].toSorted());
    for (let times = 0; times < 2; times++) await Promise.all([writer.abandon(), incoming.abandon()]);
    expect(await names()).toEqual(before);
    await prepareSnapshot(storage, { index: 12, term: 1 }, ENTRIES);
    await storage.persist(group(null, compact(12, 1, 0)));
    await storage.close();
    expect(await names()).toEqual([...before, "snapshot-12.jsonl"].toSorted());
  });

  test("S5: a received snapshot that differs from the announced one is refused, and the store goes on", async () => {
    const { fs, directory, storage } = await storeOfTwenty();
    const { info, bytes } = await leaderSnapshot({ index: 30, term: 2 });
    const foreign = await leaderSnapshot({ index: 30, term: 2 }, "cluster-b");
    const flipped = Buffer.from(bytes).fill(0x41, 200, 201);
    const wrong = [
      [info, bytes.subarray(0, -1), "corruption"],
      [info, Buffer.concat([bytes, Buffer.alloc(1)]), "corruption"],
      [info, flipped, "corruption"],
      [{ ...info, position: { index: 31, term: 2 } }, bytes, "corruption"],
      [{ ...info, position: { index: 30, term: 1 } }, bytes, "corruption"],
      [{ ...info, checksum: "00000000" }, bytes, "corruption"],
      [foreign.info, foreign.bytes, "failedPrecondition"],
    ] as const;
    for (const [announced, sent, code] of wrong) {
      const incoming = await storage.receiveSnapshot(announced);
      const error = await refusal(incoming.append(sent).then(() => incoming.finish()));
      expect([error.code, error.message]).toEqual([code, error.message]);
      await incoming.abandon();
    }
    await storage.persist(group(null, append(...puts(21, 1, 1))));
    await storage.close();
    expect((await readServer(fs, directory, SMALL)).log.entries).toHaveLength(21);
  });

  test.each([
    ["that was replaced", { currentTerm: 8, votedFor: 1, abstainsUntil: { index: 1, term: 8 } }],
    [
      "that will be added to a cluster",
      { currentTerm: 8, votedFor: 1, abstainsUntil: { index: 41, term: 1 } },
    ],
  ])("P9: a server %s keeps abstaining until its hard state says otherwise", async (_, hardState) => {
    const { fs, directory } = await fresh();
    await createServerStorage(fs, directory, IDENTITY, { hardState });
    const { storage, recovered } = await openServerStorage(fs, directory, 1);
    expect(recovered.hardState).toEqual(hardState);
    await storage.persist(group({ ...hardState, currentTerm: 9, votedFor: null }));
    await storage.persist(group({ currentTerm: 9, votedFor: null, abstainsUntil: null }));
    await storage.close();
    expect((await readServer(fs, directory)).hardState).toEqual(term(9));
  });

  test("S5: a new server can begin with a snapshot", async () => {
    const { fs, directory } = await fresh();
    const position = { index: 30, term: 4 };
    const snapshot = { position, configuration: SPREAD, state: await stateAt(position) };
    await createServerStorage(fs, directory, IDENTITY, { hardState: term(4), snapshot });
    const { storage, recovered } = await openServerStorage(fs, directory, 1);
    expect(recovered.snapshot?.info.position).toEqual(snapshot.position);
    expect(recovered.snapshot?.configuration).toEqual(SPREAD);
    expect(digestOf(recovered.snapshot)).toBe(stateDigest(machineAt(snapshot.position, [], 30)));
    expect(recovered.log).toEqual({ base: snapshot.position, entries: [] });
    await storage.persist(group(term(5), append(...puts(31, 1, 5))));
    await storage.close();
    expect((await readServer(fs, directory)).log.entries).toEqual(puts(31, 1, 5));
  });
});

/** Returns the state in a leader's snapshot. */
async function stateAt(position: LogPosition): Promise<KvState> {
  const fs = new MemoryDisk().mount();
  await fs.writeFile("/snapshot", (await leaderSnapshot(position)).bytes);
  return (await readSnapshotFile(fs, "/snapshot")).state;
}

/** Returns a store with four entries in segments of one entry, and records the calls of its file system. */
async function watched(plan: (operation: FileOperation) => string | null = () => null) {
  const operations: FileOperation[] = [];
  const disk = new MemoryDisk();
  const fs = disk.mount((operation) => {
    operations.push(operation);
    const message = plan(operation);
    return message === null ? null : { kind: "refuse", message };
  });
  await createServerStorage(fs, "raft_state", IDENTITY);
  const { storage } = await openServerStorage(fs, "raft_state", 1, { maxLogFileBytes: 1 });
  await storage.persist(group(term(2), append(...puts(1, 4, 1))));
  return { disk, storage, operations };
}

/** Returns the operations as text, for example "sync log 5": the segment or snapshot with index 5. */
function textOf(operations: readonly FileOperation[]): string {
  const words = operations.map(({ name, path }) => {
    if (path.endsWith("/synced-end")) return `${name.replace("append.", "")} mark`;
    if (path.endsWith("/state-copy.json")) return `${name} copy`;
    const [, kind, index, ending = ""] = /(log|snapshot)-0*([0-9]+)\.(?:bin|jsonl?)(.*)/.exec(path) ?? [];
    return kind === undefined ? name : `${name.replace("append.", "")} ${kind} ${index}${ending}`;
  });
  return words.join(", ");
}

const NAME_SNAPSHOT = "writeFile, syncFile, syncDirectory, rename, syncDirectory, writeFile copy";

test("P2, S2: a snapshot and its name are durable before the state file names it; old files are deleted after that", async () => {
  const { storage, operations } = await watched();
  await prepareSnapshot(storage, { index: 1, term: 1 }, puts(1, 4, 1));
  await storage.persist(group(null, compact(1, 1)));
  operations.length = 0;
  await prepareSnapshot(storage, { index: 3, term: 1 }, puts(1, 4, 1));
  expect(textOf(operations)).toEndWith("sync snapshot 3.tmp, close snapshot 3.tmp");
  operations.length = 0;
  await storage.persist(group(null, compact(3, 1)));
  const expected = [
    `rename snapshot 3.tmp, ${NAME_SNAPSHOT}, removeFile snapshot 1`,
    "removeFile log 2, removeFile log 3, overwrite mark",
  ];
  expect(textOf(operations)).toBe(expected.join(", "));
});

test("S2: entries are durable before a snapshot that covers them is used", async () => {
  const { storage, operations } = await watched();
  await prepareSnapshot(storage, { index: 5, term: 1 }, puts(1, 5, 1));
  operations.length = 0;
  await storage.persist(group(null, append(...puts(5, 1, 1)), compact(5, 1, 0)));
  const words = textOf(operations);
  expect(words.indexOf("sync log 5")).toBeLessThan(words.indexOf("rename snapshot 5.tmp"));
});

test("P2, S2: an install replaces the names of the log by that of the snapshot, and then deletes the log", async () => {
  const { storage, operations } = await watched();
  await storage.persist(group(null, truncate(2)));
  const { info } = await receive(storage, { index: 9, term: 2 });
  operations.length = 0;
  await storage.persist(group(null, install(info)));
  const expected = `rename snapshot 9.part, ${NAME_SNAPSHOT}, close log 1, removeFile log 1, overwrite mark`;
  expect(textOf(operations)).toBe(expected);
});

test("P5, P6: a snapshot fails on a full disk, and the log goes on; a failed sync is an io error", async () => {
  for (const [failing, message, code] of [
    ["append.append", "ENOSPC: no space", "diskFull"],
    ["append.append", "EIO: bad sector", "io"],
    ["append.sync", "ENOSPC: no space", "io"],
  ] as const) {
    let armed = false;
    const { disk, storage } = await watched(({ name, path }) =>
      armed && name === failing && path.includes("snapshot-") ? message : null,
    );
    const writer = await storage.prepareSnapshot({ index: 2, term: 1 }, MEMBERS);
    armed = true;
    const error = await refusal(writer.append(`{"retryCapacity":9}`).then(() => writer.finish()));
    expect(error.code).toBe(code);
    await writer.abandon();
    await storage.persist(group(null, append(...puts(5, 1, 1))));
    disk.crash();
    const { log, snapshot } = await readServer(disk.mount(), "raft_state");
    expect([log.entries.length, snapshot]).toEqual([5, null]);
  }
});

test("S3: an assertion fails if a snapshot to use is older, unfinished or missing", async () => {
  const bug = expect.objectContaining({ name: "AssertionError" });
  for (const write of [compact(3, 1), compact(2, 2), compact(2, 1, 3), compact(9, 1)]) {
    const { storage } = await watched();
    await prepareSnapshot(storage, { index: 2, term: 1 }, puts(1, 4, 1));
    await expect(storage.persist(group(null, write))).rejects.toThrow(bug);
  }
  const { storage } = await watched();
  await expect(storage.persist(group(null, compact(2, 1)))).rejects.toThrow(bug);
  const second = (await watched()).storage;
  await prepareSnapshot(second, { index: 3, term: 1 }, puts(1, 4, 1));
  await second.persist(group(null, compact(3, 1)));
  await prepareSnapshot(second, { index: 2, term: 1 }, puts(1, 4, 1));
  await expect(second.persist(group(null, compact(2, 1)))).rejects.toThrow(bug);
});

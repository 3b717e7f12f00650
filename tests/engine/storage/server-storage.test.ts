import { expect, test } from "bun:test";

import { array, assert as holds, property, integer, oneof, record } from "fast-check";

import type { PendingDiskWrites } from "../../../src/engine/raft/batch.ts";
import type { Entry } from "../../../src/engine/raft/entry.ts";
import { LOG_ORIGIN } from "../../../src/engine/raft/snapshot-position.ts";
import { MemoryDisk, type FileOperation } from "../../../src/sim/world/memory-file-system.ts";
import { COMMIT_HINT_FILE } from "../../../src/engine/storage/log/commit-files.ts";
import { readEndMark } from "../../../src/engine/storage/log/end-mark.ts";
import { makeDirectoryDurably } from "../../../src/engine/storage/fs/durable-files.ts";
import type { LogOptions } from "../../../src/engine/storage/log/disk-log.ts";
import {
  createServerStorage,
  eraseServer,
  openServerStorage,
} from "../../../src/engine/storage/server-storage.ts";
import { longTest } from "../../long-test.ts";
import { onBothFileSystems } from "./fs/both-file-systems.ts";
import {
  append,
  compact,
  contents,
  group,
  IDENTITY,
  killedServer,
  noop,
  put,
  puts,
  readServer,
  refusal,
  term,
  truncate,
  writeServer,
} from "./sample-log.ts";
import { prepareSnapshot } from "./sample-snapshot.ts";

const SMALL = { maxLogFileBytes: 300 };

onBothFileSystems((fresh) => {
  test("a new server starts empty", async () => {
    const { fs, directory } = await fresh();
    const stateDir = `${directory}/deep/raft_state`;
    await createServerStorage(fs, stateDir, IDENTITY);
    expect(await readServer(fs, stateDir)).toEqual({
      identity: IDENTITY,
      hardState: term(0),
      snapshot: null,
      log: { base: LOG_ORIGIN, entries: [] },
      descriptionsOfRepairs: [],
    });
    expect(await fs.listDirectory(stateDir)).toEqual(["server_1", "server_1.json"]);
    expect(await fs.listDirectory(`${stateDir}/server_1`)).toEqual(["lock", "state-copy.json", "synced-end"]);
  });

  test("P1: a restart finds what was persisted, across segments and truncations", async () => {
    const { fs, directory } = await fresh();
    await writeServer(
      fs,
      directory,
      [
        group(term(1, 1), append(noop(1, 1), ...puts(2, 9, 1, 60))),
        group(term(3), truncate(4), append(noop(4, 3))),
        group(null, append(...puts(5, 12, 3, 60)), truncate(12), append(...puts(12, 3, 3))),
        group(term(4, 0)),
      ],
      SMALL,
    );
    const found = await readServer(fs, directory, SMALL);
    expect(found.hardState).toEqual(term(4, 0));
    expect(found.log.entries).toEqual([
      noop(1, 1),
      ...puts(2, 2, 1, 60),
      noop(4, 3),
      ...puts(5, 7, 3, 60),
      ...puts(12, 3, 3),
    ]);
    expect(found.descriptionsOfRepairs).toEqual([]);
    const names = (await fs.listDirectory(`${directory}/server_1`)) ?? [];
    expect(names.length).toBeGreaterThan(4);
  });

  test("a restart continues the log, also with another segment size", async () => {
    const { fs, directory } = await fresh();
    await createServerStorage(fs, directory, IDENTITY);
    const written: Entry[] = [];
    for (const maxLogFileBytes of [1, 300, 1_000_000, 500]) {
      const { storage, recovered } = await openServerStorage(fs, directory, 1, { maxLogFileBytes });
      expect(recovered.log.entries).toEqual(written);
      const more = puts(written.length + 1, 5, maxLogFileBytes === 1 ? 1 : 2, 100);
      await storage.persist(group(term(2), append(...more)));
      written.push(...more);
      await storage.close();
    }
    expect((await readServer(fs, directory)).log.entries).toEqual(written);
  });

  test("I1: every string is read back as it was written", async () => {
    const { fs, directory } = await fresh();
    const strings = [
      "__proto__",
      "constructor",
      "\0",
      "\n",
      '"\\',
      "😀",
      "\ud800",
      "",
      "x".repeat(1_000_000),
    ];
    const entries = strings.map((text, at) => put(at + 1, 1, text, text));
    await writeServer(fs, directory, [group(term(1), append(...entries))]);
    expect((await readServer(fs, directory)).log.entries).toEqual(entries);
  });

  test("P10: the files of a running server can be neither opened nor erased", async () => {
    const { fs, directory } = await fresh();
    await createServerStorage(fs, directory, IDENTITY);
    const { storage } = await openServerStorage(fs, directory, 1);
    for (const call of [openServerStorage, eraseServer]) {
      const error = await refusal(call(fs, directory, 1));
      expect(error.code).toBe("failedPrecondition");
      expect(error.message).toContain(`${directory}/server_1`);
    }
    await storage.persist(group(term(1), append(noop(1, 1))));
    await storage.close();
    expect((await readServer(fs, directory)).log.entries).toEqual([noop(1, 1)]);
  });

  test("P7: a server cannot be created again before it is erased", async () => {
    const { fs, directory } = await fresh();
    await writeServer(fs, directory, [group(term(1), append(noop(1, 1)))]);
    const before = await contents(fs, directory);
    const error = await refusal(createServerStorage(fs, directory, { ...IDENTITY, clusterId: "cluster-b" }));
    expect(error.code).toBe("failedPrecondition");
    expect(await contents(fs, directory)).toEqual(before);
    await eraseServer(fs, directory, 1);
    await createServerStorage(fs, directory, { ...IDENTITY, clusterId: "cluster-b" });
    expect((await readServer(fs, directory)).identity.clusterId).toBe("cluster-b");
  });

  test("erasing removes the files of one server and no others", async () => {
    const { fs, directory } = await fresh();
    const other = { ...IDENTITY, serverId: 2 };
    await createServerStorage(fs, directory, other);
    await writeServer(fs, directory, [group(term(1), append(...puts(1, 20, 1)))], SMALL);
    const foreign = [
      "server_1.log",
      "server_11.json",
      "cluster.json",
      "server_1/notes.txt",
      "server_1/log-1.bin",
      "server_1/snapshot-7.jsonl.bak",
      "server_1/snapshot-07.jsonl",
    ];
    for (const name of foreign) await fs.writeFile(`${directory}/${name}`, Buffer.from("foreign"));
    const snapshots = ["snapshot-7.jsonl", "snapshot-9.jsonl.tmp", "snapshot-12.jsonl.part"];
    for (const name of [
      "server_1.json.tmp",
      `server_1/${COMMIT_HINT_FILE}`,
      ...snapshots.map((each) => `server_1/${each}`),
    ]) {
      await fs.writeFile(`${directory}/${name}`, Buffer.from("ours"));
    }
    await eraseServer(fs, directory, 1);
    await eraseServer(fs, directory, 1);
    const left = Object.keys(await contents(fs, directory)).map((path) => path.slice(directory.length + 1));
    const kept = ["server_2.json", "server_2/lock"];
    expect(left.toSorted()).toEqual([...foreign, ...kept].toSorted());
    for (const name of foreign.filter((each) => each.startsWith("server_1/"))) {
      await fs.removeFile(`${directory}/${name}`);
    }
    await eraseServer(fs, directory, 1);
    expect(await fs.listDirectory(directory)).not.toContain("server_1");
    await eraseServer(fs, `${directory}/no/such/directory`, 1);
  });

  longTest("random writes and restarts have the same effect as on an array", async () => {
    const step = record({
      from: integer({ min: 1, max: 30 }),
      count: integer({ min: 0, max: 12 }),
      length: oneof(integer({ min: 1, max: 40 }), integer({ min: 300, max: 1500 })),
      restart: integer({ min: 0, max: 3 }),
    });
    await holds(
      property(array(step, { maxLength: 12 }), async (steps) => {
        const { fs, directory } = await fresh();
        await createServerStorage(fs, directory, IDENTITY);
        let { storage } = await openServerStorage(fs, directory, 1, SMALL);
        let expected: readonly Entry[] = [];
        for (const [at, { from, count, length, restart }] of steps.entries()) {
          const cut = from <= expected.length ? [truncate(from)] : [];
          const kept = expected.slice(0, from - 1);
          const added = puts(kept.length + 1, count, at + 1, length);
          await storage.persist(group(term(at + 1), ...cut, append(...added)));
          expected = [...kept, ...added];
          if (restart > 0) continue;
          await storage.close();
          storage = (await openServerStorage(fs, directory, 1, SMALL)).storage;
        }
        await storage.close();
        expect((await readServer(fs, directory)).log.entries).toEqual(expected);
      }),
      { numRuns: 8 },
    );
  });
});

/** Returns a storage, and records the calls of its file system. `plan` returns the error of a call that shall fail. */
async function watched(plan: (operation: FileOperation) => string | null, options: LogOptions = SMALL) {
  const operations: FileOperation[] = [];
  const disk = new MemoryDisk();
  await killedServer([group(term(1), append(...puts(1, 3, 1)))], {}, disk);
  const fs = disk.mount((operation) => {
    operations.push(operation);
    const message = plan(operation);
    return message === null ? null : { kind: "refuse", message };
  });
  const { storage } = await openServerStorage(fs, "raft_state", 1, options);
  operations.length = 0;
  return { disk, storage, operations };
}

const GROUP: PendingDiskWrites = group(term(2), truncate(3), append(...puts(3, 12, 2, 80)));

test("P5: after a failed write or sync, the storage writes nothing more", async () => {
  const { storage, operations } = await watched(() => null);
  await storage.persist(GROUP);
  const calls = operations.map(({ name }) => name);
  expect(calls).toContain("append.sync");
  expect(calls).toContain("syncDirectory");
  for (const [at, { path }] of operations.entries()) {
    let counted = 0;
    let armed = false;
    const failing = await watched(() => (armed && counted++ === at ? "EIO: input/output error" : null));
    armed = true;
    if (path.endsWith("/state-copy.json")) {
      // The copy may lag, so its failure stops nothing.
      await failing.storage.persist(GROUP);
      continue;
    }
    const first = await refusal(failing.storage.persist(GROUP));
    expect([first.code, first.message]).toEqual(["io", expect.stringContaining("EIO")]);
    const before = failing.operations.length;
    await expect(failing.storage.persist(group(term(3)))).rejects.toThrow("none after one that was rejected");
    expect(failing.operations.length).toBe(before);
  }
});

test("P5: a failed sync acknowledges nothing, and a power loss does not harm earlier entries", async () => {
  let armed = false;
  const { disk, storage } = await watched(({ name }) =>
    armed && name === "append.sync" ? "EIO: bad sector" : null,
  );
  armed = true;
  expect((await refusal(storage.persist(group(null, append(...puts(4, 2, 1)))))).code).toBe("io");
  disk.crash();
  expect((await readServer(disk.mount(), "raft_state")).log.entries).toEqual(puts(1, 3, 1));
});

test("P5, P6: a server that was killed on a full disk starts with everything acknowledged", async () => {
  for (const bytes of [0, 1, 40, 100]) {
    let full = false;
    const disk = new MemoryDisk();
    await writeServer(disk.mount(), "raft_state", [group(term(1), append(...puts(1, 3, 1)))]);
    const mount = disk.mount(({ name }) =>
      full && name === "append.append" ? { kind: "short", bytes, message: "ENOSPC: no space left" } : null,
    );
    const { storage } = await openServerStorage(mount, "raft_state", 1);
    full = true;
    expect((await refusal(storage.persist(group(null, append(...puts(4, 2, 1)))))).message).toContain(
      "ENOSPC",
    );
    disk.killProcess(mount);
    const found = await readServer(disk.mount(), "raft_state");
    expect(found.log.entries.slice(0, 3)).toEqual(puts(1, 3, 1));
    expect(found.log.entries.length).toBeLessThan(5);
  }
});

test("a group costs one write, one sync and the unsynced mark, however long the log is", async () => {
  const { storage, operations } = await watched(() => null, {});
  for (const first of [4, 14, 24]) {
    operations.length = 0;
    await storage.persist(group(null, append(...puts(first, 10, 1))));
    expect(textOf(operations)).toBe("append 1, sync 1, overwrite mark");
  }
});

test("the hard state is durable before the log changes", async () => {
  const { storage, operations } = await watched(() => null);
  await storage.persist(group(term(2, 1), append(noop(4, 2))));
  expect(textOf(operations)).toBe(`${REPLACE_STATE}, append 1, pad 1, sync 1, overwrite mark`);
});

/** Returns the operations as text, for example "sync 4": the segment that begins with entry 4. */
function textOf(operations: readonly FileOperation[]): string {
  const words = operations.map(({ name, path }) => {
    if (path.endsWith("/synced-end")) return `${name.replace("append.", "")} mark`;
    if (path.endsWith("/state-copy.json")) return `${name} copy`;
    const firstIndex = /log-0*([0-9]+)/.exec(path)?.[1];
    return firstIndex === undefined ? name : `${name.replace("append.", "")} ${firstIndex}`;
  });
  return words.join(", ");
}

test("P5: creating or opening a storage that fails at any operation leaves no file open", async () => {
  for (let failing = 0, failed = true; failed; failing++) {
    const disk = new MemoryDisk();
    let open = 0;
    let number = 0;
    const fs = disk.mount(({ name }) => {
      if (name === "append.close") open--;
      else if (number++ === failing) return { kind: "refuse", message: "EIO: bad sector" };
      else if (name === "openAppend") open++;
      return null;
    });
    await createServerStorage(fs, "raft_state", IDENTITY)
      .then(() => fs.writeFile("raft_state/server_1/snapshot-3.jsonl.tmp", Buffer.of(1)))
      .then(() => fs.writeFile("raft_state/server_1.json.tmp", Buffer.of(1)))
      .then(() => openServerStorage(fs, "raft_state", 1))
      .then(
        ({ storage }) => storage.close(),
        () => {},
      );
    failed = number > failing;
    expect([failing, open]).toEqual([failing, 0]);
  }
});

test("P2: the directories of a new server are durable, even if a killed process had created some of them", async () => {
  for (const dies of [0, 1, 2, 3, 4, 5, 6, 7, 8]) {
    const disk = new MemoryDisk();
    const first = disk.mount(({ sequenceNumber }) =>
      sequenceNumber === dies ? { kind: "die", when: "after" } : null,
    );
    await makeDirectoryDurably(first, "a/b/c").catch(() => {});
    disk.killProcess(first);
    await makeDirectoryDurably(disk.mount(), "a/b/c/d");
    await createServerStorage(disk.mount(), "a/b/c/d", IDENTITY);
    disk.crash();
    expect((await readServer(disk.mount(), "a/b/c/d")).identity).toEqual(IDENTITY);
  }
});

const REPLACE_STATE = "writeFile, syncFile, rename, syncDirectory, writeFile copy";

test("P2: a new segment is durable before the state file names it, and is named before it gets an entry", async () => {
  const { storage, operations } = await watched(() => null, { maxLogFileBytes: 1 });
  await storage.persist(group(null, append(...puts(4, 1, 1))));
  const created = "openAppend 4, append 4, writeFile, syncFile, sync 4, syncDirectory";
  const named = "rename, syncDirectory, writeFile copy";
  expect(textOf(operations)).toBe(`${created}, ${named}, close 1, append 4, sync 4, overwrite mark`);
});

test("P2: a truncation removes segments from the state file before it deletes them", async () => {
  const { storage, operations } = await watched(() => null, { maxLogFileBytes: 1 });
  await storage.persist(group(null, append(...puts(4, 2, 1))));
  operations.length = 0;
  await storage.persist(group(null, truncate(2)));
  const cut = "close 5, openAppend 1, removeFile 4, removeFile 5, truncate 1, sync 1";
  expect(textOf(operations)).toBe(`overwrite mark, sync mark, ${REPLACE_STATE}, ${cut}, overwrite mark`);
});

test("E1: an assertion fails on a changed vote, a lower term or a gap in the log", async () => {
  const wrong = [
    [group(term(5, 1)), group(term(5, 2))],
    [group(term(5, 1)), group(term(5, null))],
    [group(term(5)), group(term(4))],
    [group(null, append(noop(5, 1)))],
    [group(null, append(noop(4, 2)))],
    [group(null, truncate(4))],
    [group(null, truncate(0))],
  ];
  for (const groups of wrong) {
    const { storage } = await watched(() => null);
    const last = groups.pop() ?? group(null);
    for (const persist of groups) await storage.persist(persist);
    await expect(storage.persist(last)).rejects.toThrow(expect.objectContaining({ name: "AssertionError" }));
  }
});

test("P2: a server in directories that an operator has just created survives a power loss, and so does erasing it", async () => {
  const disk = new MemoryDisk();
  await disk.mount().makeDirectory("raft_state/server_1");
  await createServerStorage(disk.mount(), "raft_state", IDENTITY);
  disk.crash(() => false);
  expect((await readServer(disk.mount(), "raft_state")).identity).toEqual(IDENTITY);
  await eraseServer(disk.mount(), "raft_state", 1);
  disk.crash(() => false);
  expect(await disk.mount().listDirectory("raft_state")).toEqual([]);
});

test("P12: a power loss does not give a new server the commit hint of an earlier one", async () => {
  const disk = new MemoryDisk();
  const hint = `raft_state/server_1/${COMMIT_HINT_FILE}`;
  await disk.mount().makeDirectory("raft_state/server_1");
  await disk.mount().writeFile(hint, Buffer.from("earlier"));
  disk.crash(() => true);
  await createServerStorage(disk.mount(), "raft_state", IDENTITY);
  disk.crash(() => false);
  expect(disk.mount().exists(hint)).toBe(false);
});

/** Returns a running server with one entry, which is killed after its next operation of this name on a path with this ending. */
async function killedAfter(name: FileOperation["name"], path: string) {
  const disk = new MemoryDisk();
  await createServerStorage(disk.mount(), "raft_state", IDENTITY);
  let isArmed = false;
  const mount = disk.mount((operation) =>
    isArmed && operation.name === name && operation.path.endsWith(path)
      ? { kind: "die", when: "after" }
      : null,
  );
  const { storage } = await openServerStorage(mount, "raft_state", 1);
  await storage.persist(group(term(1), append(noop(1, 1))));
  isArmed = true;
  return { disk, mount, storage };
}

test("E2, P2: a vote that a starting server has read survives a power loss", async () => {
  const { disk, mount, storage } = await killedAfter("rename", ".json.tmp");
  await refusal(storage.persist(group(term(2, 0))));
  disk.killProcess(mount);
  const { recovered } = await openServerStorage(disk.mount(), "raft_state", 1);
  expect(recovered.hardState).toEqual(term(2, 0));
  disk.crash();
  expect((await readServer(disk.mount(), "raft_state")).hardState).toEqual(term(2, 0));
});

test("S1: the log is durable up to a snapshot before the state file names the snapshot", async () => {
  const { disk, storage } = await killedAfter("syncDirectory", "raft_state");
  await prepareSnapshot(storage, { index: 2, term: 1 }, [noop(1, 1), noop(2, 1)]);
  await refusal(storage.persist(group(null, append(noop(2, 1)), compact(2, 1, 0))));
  disk.crash();
  expect((await readServer(disk.mount(), "raft_state")).log.entries).toHaveLength(2);
});

test("P17: the end mark is durable before a server that has caught up votes again", async () => {
  const disk = new MemoryDisk();
  const fs = disk.mount();
  const hardState = { ...term(1), abstainsUntil: { index: 1, term: 1 } };
  await createServerStorage(fs, "state", IDENTITY, { hardState });
  const { storage } = await openServerStorage(fs, "state", IDENTITY.serverId);
  await storage.persist(group(null, append(noop(1, 1))));
  await storage.persist(group(term(1)));
  const afterPowerCut = disk.copyDurableState().mount();
  expect(await readEndMark(afterPowerCut, "state/server_1", IDENTITY.clusterId)).toMatchObject({ index: 1 });
  await storage.close();
});

test("P17: a server that has caught up waits for space for its end mark before it votes again", async () => {
  const disk = new MemoryDisk();
  let isFull = false;
  const fs = disk.mount(({ name }) =>
    isFull && name === "append.overwrite" ? { kind: "refuse", message: "ENOSPC: no space" } : null,
  );
  const hardState = { ...term(1), abstainsUntil: { index: 1, term: 1 } };
  await createServerStorage(fs, "state", IDENTITY, { hardState });
  const whenFull = async () => {
    isFull = false;
  };
  const { storage } = await openServerStorage(fs, "state", IDENTITY.serverId, { whenFull });
  isFull = true;
  await storage.persist(group(null, append(noop(1, 1))));
  await storage.persist(group(term(1)));
  const afterPowerCut = disk.copyDurableState().mount();
  expect(await readEndMark(afterPowerCut, "state/server_1", IDENTITY.clusterId)).toMatchObject({ index: 1 });
  await storage.close();
});

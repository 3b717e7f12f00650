/** What stays behind when an operation on the files of a server ends or fails. */
import { expect, test } from "bun:test";
import { MemoryDisk, type FileFaultChooser } from "../../../../src/sim/world/memory-file-system.ts";
import { restoredInitialState } from "../../../../src/engine/storage/recovery/restored-state.ts";
import { TempFileWriter } from "../../../../src/engine/storage/fs/draft-file.ts";
import {
  createServerStorage,
  eraseServer,
  openServerStorage,
} from "../../../../src/engine/storage/server-storage.ts";
import { readSnapshotFile } from "../../../../src/engine/storage/snapshot/snapshot-file.ts";
import { SnapshotFileWriter } from "../../../../src/engine/storage/snapshot/snapshot-writer.ts";
import { DIRECTORY, FIRST, STATE } from "./damaged-server.ts";
import {
  append,
  contents,
  group,
  IDENTITY,
  killedServer,
  MEMBERS,
  noop,
  readServer,
  refusal,
  term,
  truncate,
} from "../sample-log.ts";
import { HEADER, writeSnapshot } from "../sample-snapshot.ts";
import { longTest } from "../../../long-test.ts";

/** Returns a disk with a server that has one entry. */
async function diskWithServer(): Promise<MemoryDisk> {
  const disk = new MemoryDisk();
  await killedServer([group(term(1), append(noop(1, 1)))], {}, disk);
  return disk;
}

function failing(operation: string, message = "EIO"): FileFaultChooser {
  return ({ name }) => (name === operation ? { kind: "refuse", message } : null);
}

async function beginningFromBackup() {
  const fs = new MemoryDisk().mount();
  await writeSnapshot(fs, "/backup");
  return restoredInitialState(await readSnapshotFile(fs, "/backup"), {
    clusterId: "restored",
    members: MEMBERS,
  });
}

longTest("P5: whichever operation fails, every file is closed and the lock is released", async () => {
  const beginning = await beginningFromBackup();
  for (let at = 0, hasFailed = true; hasFailed; at++) {
    const disk = new MemoryDisk();
    let [open, count] = [0, 0];
    const fs = disk.mount(({ name, path }) => {
      if (name.endsWith(".close")) open--;
      // The copy of the state file may lag, so a failed write of it stops nothing.
      else if (name === "writeFile" && path.endsWith("/state-copy.json")) return null;
      else if (count++ === at) return { kind: "refuse", message: "EIO" };
      else if (name.startsWith("open")) open++;
      return null;
    });
    const live = async (): Promise<void> => {
      await createServerStorage(fs, "raft_state", IDENTITY, beginning);
      const { storage } = await openServerStorage(fs, "raft_state", 1, { maxLogFileBytes: 1 });
      await storage.persist(group(null, append(noop(6, 2), noop(7, 2)))).finally(() => storage.close());
      await readServer(fs, "raft_state");
      await eraseServer(fs, "raft_state", 1);
    };
    hasFailed = await live().then(
      () => false,
      () => true,
    );
    expect({ at, open, hasFailed }).toEqual({ at, open: 0, hasFailed: count > at });
    await eraseServer(disk.mount(), "raft_state", 1);
  }
});

test("P2: a server that was restored from a backup survives a power loss", async () => {
  const disk = new MemoryDisk();
  await createServerStorage(disk.mount(), "raft_state", IDENTITY, await beginningFromBackup());
  disk.crash();
  expect(await readServer(disk.mount(), "raft_state")).toMatchObject({
    hardState: term(2),
    log: { base: HEADER.position },
  });
});

test("P6: a snapshot whose header does not fit leaves no file", async () => {
  const fs = new MemoryDisk().mount(failing("append.append", "ENOSPC"));
  await refusal(SnapshotFileWriter.create(fs, "/snapshot", HEADER));
  expect(fs.exists("/snapshot")).toBe(false);
});

test("S6: a large draft is synced after every 4 MiB, and closed once before it is deleted", async () => {
  const names: string[] = [];
  const draft = await TempFileWriter.create(
    new MemoryDisk().mount(({ name }) => {
      names.push(name.replace("append.", ""));
      return null;
    }),
    "/draft",
  );
  for (const bytes of [2 ** 22 - 1, 1, 1]) await draft.append(Buffer.alloc(bytes));
  await draft.abandon();
  expect(names.slice(2).join(" ")).toBe("append append sync append close removeFile");
});

test("P7: after a power loss while it is erased, a server is whole or has no state file", async () => {
  for (let at = 0, isErased = false; !isErased; at++) {
    const disk = await diskWithServer();
    const fs = disk.mount(({ sequenceNumber }) =>
      sequenceNumber === at ? { kind: "die", when: "before" } : null,
    );
    isErased = await eraseServer(fs, "raft_state", 1).then(
      () => true,
      () => false,
    );
    disk.crash(({ path }) => !path.endsWith(STATE));
    if (disk.mount().exists(STATE))
      expect((await readServer(disk.mount(), "raft_state")).log.entries).toHaveLength(1);
  }
});

test("P2: erased files do not return after a power loss, even if their directory stays", async () => {
  const disk = await diskWithServer();
  await disk.mount().writeFile(`${DIRECTORY}/notes.txt`, Buffer.of());
  await eraseServer(disk.mount(), "raft_state", 1);
  disk.crash();
  expect([STATE, FIRST].filter((path) => disk.mount().exists(path))).toEqual([]);
});

test("P1, P3: what a start has found and repaired survives a power loss", async () => {
  const disk = await diskWithServer();
  const fs = disk.mount();
  await fs.writeFile(`${DIRECTORY}/snapshot-9.jsonl.tmp`, Buffer.of());
  await fs.syncDirectory(DIRECTORY);
  const log = await fs.openAppend(FIRST);
  await log.append("torn");
  await log.sync();
  expect((await readServer(fs, "raft_state")).descriptionsOfRepairs).toHaveLength(2);
  const repaired = await contents(fs, "raft_state");
  disk.crash();
  // The copy of the state file is never synced.
  const copy = { [`${DIRECTORY}/state-copy.json`]: expect.any(String) };
  expect(await contents(disk.mount(), "raft_state")).toEqual({ ...repaired, ...copy });
});

test("P6: a start neither waits for disk space nor needs any to keep an intact log", async () => {
  const disk = await diskWithServer();
  const options = { whenFull: () => Promise.reject(new Error("it waits")) };
  const opened = openServerStorage(disk.mount(failing("openAppend", "ENOSPC")), "raft_state", 1, options);
  expect((await refusal(opened)).code).toBe("diskFull");
  await readServer(disk.mount(failing("append.truncate", "ENOSPC")), "raft_state");
});

test("P5: a write that fails for another reason than space is neither undone nor repeated", async () => {
  const fs = (await diskWithServer()).mount(failing("append.append"));
  const { storage } = await openServerStorage(fs, "raft_state", 1, {
    whenFull: () => Promise.reject(new Error("it waits")),
  });
  const { operationCount } = fs;
  await refusal(storage.persist(group(null, append(noop(2, 1)))));
  expect(fs.operationCount).toBe(operationCount + 1);
});

test("P1: a truncated segment that a crash has left is deleted by the next start", async () => {
  const disk = await diskWithServer();
  const { storage } = await openServerStorage(disk.mount(failing("removeFile")), "raft_state", 1);
  await refusal(storage.persist(group(term(2), truncate(1))));
  disk.crash();
  expect(await readServer(disk.mount(), "raft_state")).toMatchObject({
    log: { entries: [] },
    descriptionsOfRepairs: [expect.stringContaining(FIRST)],
  });
});

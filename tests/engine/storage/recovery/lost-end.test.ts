import { expect, test } from "bun:test";
import { initialConfiguration } from "../../../../src/engine/raft/configuration.ts";
import {
  truncateDamagedLogTail,
  restoreStateFile,
} from "../../../../src/engine/storage/rebuild/local-repair.ts";
import { forceNewClusterOnDisk } from "../../../../src/engine/storage/recovery/forced-cluster.ts";
import { replaceLostStateFile } from "../../../../src/engine/storage/rebuild/lost-state.ts";
import { readRecoverableState } from "../../../../src/engine/storage/rebuild/recoverable-state.ts";
import {
  END_MARK_FILE,
  logFileName,
  segmentFileName,
  STATE_COPY_FILE,
} from "../../../../src/engine/storage/server-files.ts";
import { createServerStorage, openServerStorage } from "../../../../src/engine/storage/server-storage.ts";
import { MemoryDisk } from "../../../../src/sim/world/memory-file-system.ts";
import { append, contents, group, IDENTITY, puts, readServer, term, truncate } from "../sample-log.ts";
import { FILES, STATE_DIR } from "../sample-member.ts";
import { expectRefused, FIRST, read, recordStart, STATE } from "./damaged-server.ts";
import { EndMark, readEndMark } from "../../../../src/engine/storage/log/end-mark.ts";

const END = { index: 10, term: 2 };

/** A member writes ten entries, and its mark is last synced at the eighth. */
async function ended(how: "stop" | "kill" | "powerCut", voters = [0, 1, 2]) {
  const disk = new MemoryDisk();
  await createServerStorage(disk.mount(), STATE_DIR, { ...IDENTITY, members: initialConfiguration(voters) });
  const { storage } = await openServerStorage(disk.mount(), STATE_DIR, 1);
  await storage.persist(group(term(2, 0), append(...puts(1, 8, 2))));
  await storage.saveCommitIndex({ index: 8, term: 2 }, false);
  await storage.persist(group(null, append(...puts(9, 2, 2))));
  if (how === "stop") await storage.saveCommitIndex(END, true);
  if (how === "kill") disk.killAllProcesses();
  else disk.crash();
  const fs = disk.mount();
  const intact = await read(fs, FIRST);
  const loseFrom = (index: number, fill = 0) =>
    fs.writeFile(FIRST, Buffer.from(intact).fill(fill, recordStart(intact, index)));
  return { disk, fs, intact, loseFrom };
}

test.each([
  ["stop", 0],
  ["kill", 0],
  ["kill", 0xff],
] as const)(
  "P17: after a %s, a log whose end is filled with %d abstains until it has that end again",
  async (how, fill) => {
    const { disk, fs, loseFrom } = await ended(how);
    await loseFrom(7, fill);
    await expectRefused(fs, "corruption", FIRST, "readable up to entry 6", "synced up to entry 10");
    expect(await truncateDamagedLogTail(fs, FILES)).toBe(true);
    disk.crash();
    const { hardState, log } = await readServer(disk.mount(), STATE_DIR);
    expect([hardState, log.entries]).toEqual([
      { ...term(2, 0), abstainsUntil: END, hasLostEnd: true },
      puts(1, 6, 2),
    ]);
  },
);

/** A member has lost the entries from 7 on, and has repaired its log. `former` is its state file from before. */
async function abstaining() {
  const { disk, fs, loseFrom } = await ended("kill");
  const former = await read(fs, STATE);
  await loseFrom(7);
  await truncateDamagedLogTail(fs, FILES);
  return { disk, fs, former };
}

test.each([
  ["a kill", 0],
  ["a kill", 1],
  ["a power cut", 0],
  ["a power cut", 1],
])(
  "P17: a state file from before the log lost its end does not let the member vote, after %s and %d starts",
  async (how, starts) => {
    const { disk, fs: before, former } = await abstaining();
    if (starts > 0) await openServerStorage(before, STATE_DIR, 1);
    if (how === "a kill") disk.killAllProcesses();
    else disk.crash();
    const fs = disk.mount();
    await fs.writeFile(STATE, former);
    await expectRefused(fs, "corruption", STATE, "older copy", "must not vote");
    expect((await readRecoverableState(fs, FILES, 1)).stateFileContent).toBeNull();
    expect(await replaceLostStateFile(fs, FILES, 2)).toBe(true);
    const { hardState } = await readServer(fs, STATE_DIR);
    expect(hardState).toMatchObject({ abstainsUntil: END, hasLostEnd: true });
  },
);

test.each(["current", "outdated", "empty"] as const)(
  "P17: a member that has caught up starts, if the copy of its state file still abstains and its mark is %s",
  async (mark) => {
    const { disk, fs } = await abstaining();
    const { storage } = await openServerStorage(fs, STATE_DIR, 1);
    const copyPath = `${FILES.directory}/${STATE_COPY_FILE}`;
    const markPath = `${FILES.directory}/${END_MARK_FILE}`;
    const [oldCopy, oldMark] = [await read(fs, copyPath), await read(fs, markPath)];
    await storage.persist(group(null, append(...puts(7, 4, 2))));
    await storage.persist(group(term(2, 0)));
    disk.crash();
    const rebooted = disk.mount();
    await rebooted.writeFile(copyPath, oldCopy);
    if (mark !== "current") await rebooted.writeFile(markPath, mark === "empty" ? Buffer.of() : oldMark);
    expect((await readRecoverableState(rebooted, FILES, 1)).stateFileContent).not.toBeNull();
    expect((await readServer(rebooted, STATE_DIR)).hardState).toEqual(term(2, 0));
  },
);

test("P17: if a member catches up and loses its end again, a copy that still abstains does not discredit its state file", async () => {
  const { disk, fs } = await abstaining();
  const { storage } = await openServerStorage(fs, STATE_DIR, 1);
  const copyPath = `${FILES.directory}/${STATE_COPY_FILE}`;
  const [oldCopy, oldLog] = [await read(fs, copyPath), await read(fs, FIRST)];
  await storage.persist(group(null, append(...puts(7, 4, 2))));
  await storage.persist(group(term(2, 0)));
  disk.killAllProcesses();
  const restarted = disk.mount();
  await restarted.writeFile(copyPath, oldCopy);
  await restarted.writeFile(FIRST, oldLog);
  await expectRefused(restarted, "corruption", FIRST, "synced up to entry 10");
  expect(await truncateDamagedLogTail(restarted, FILES)).toBe(true);
});

test("P17: with a mark that may lag, is missing or is outdated, the files stay as they are", async () => {
  const [afterPowerCut, withoutMark, withOldMark] = [
    await ended("powerCut"),
    await ended("kill"),
    await ended("kill"),
  ];
  await withoutMark.fs.removeFile(`${FILES.directory}/${END_MARK_FILE}`);
  await (
    await EndMark.open(withOldMark.fs, FILES.directory, IDENTITY.clusterId, { index: 2, term: 2 })
  ).recordCleanStop();
  for (const { fs, intact, loseFrom } of [afterPowerCut, withoutMark, withOldMark]) {
    await loseFrom(7);
    expect(await truncateDamagedLogTail(fs, FILES)).toBe(false);
    await expectRefused(fs, "corruption", "synced up to entry 8");
    await fs.writeFile(FIRST, intact);
    expect((await readServer(fs, STATE_DIR)).hardState).toEqual(term(2, 0));
  }
});

test("P17: one of two voters goes on only when the other one vouches for the lost entries", async () => {
  const { fs, loseFrom } = await ended("kill", [0, 1]);
  await loseFrom(7);
  expect([await truncateDamagedLogTail(fs, FILES), await truncateDamagedLogTail(fs, FILES, true)]).toEqual([
    false,
    true,
  ]);
  expect((await readServer(fs, STATE_DIR)).hardState).toEqual(term(2, 0));
});

test("P17: a mark that is deleted while the member runs is written again", async () => {
  const { fs } = await ended("kill");
  const { storage } = await openServerStorage(fs, STATE_DIR, 1);
  await fs.removeFile(`${FILES.directory}/${END_MARK_FILE}`);
  await storage.saveCommitIndex(END, false);
  expect(await readEndMark(fs, FILES.directory, IDENTITY.clusterId)).toEqual({
    ...END,
    coversAllAckedEntries: true,
  });
});

test("P17: garbage after the marked end costs nothing, also at the only voter", async () => {
  const { fs, intact } = await ended("stop", [1]);
  await fs.writeFile(
    FIRST,
    Buffer.concat([intact.subarray(0, recordStart(intact, 11)), Buffer.alloc(99, 0xff)]),
  );
  expect(await truncateDamagedLogTail(fs, FILES)).toBe(true);
  expect(await readServer(fs, STATE_DIR)).toMatchObject({
    hardState: term(2, 0),
    log: { entries: puts(1, 10, 2) },
  });
});

test("P17: entries that a leader has removed are not missed after a power loss", async () => {
  const { disk, fs } = await ended("stop");
  const { storage } = await openServerStorage(fs, STATE_DIR, 1);
  await storage.persist(group(term(3), truncate(9)));
  disk.crash();
  expect((await readServer(disk.mount(), STATE_DIR)).log.entries).toHaveLength(8);
});

test("P17: the only voter changes nothing until the loss is accepted, and then keeps the damaged log", async () => {
  const { fs, loseFrom } = await ended("stop", [1]);
  await loseFrom(7);
  const [before, damaged] = [await contents(fs, STATE_DIR), await read(fs, FIRST)];
  expect([
    await truncateDamagedLogTail(fs, FILES),
    await restoreStateFile(fs, FILES),
    await contents(fs, STATE_DIR),
  ]).toEqual([false, false, before]);
  await expectRefused(fs, "corruption", "--force-new-cluster");
  const forced = await forceNewClusterOnDisk(fs, STATE_DIR, 1, {
    newClusterId: "b",
    revisionBump: 0,
    nowMs: 0,
    checkBeforeChangingFiles: async () => {},
  });
  expect(forced).toMatchObject({
    keyCount: 6,
    lostLogTailMessage: expect.stringContaining("synced up to entry 10"),
  });
  expect(await read(fs, `${FILES.directory}/set-aside-1/server_1/${logFileName(1)}`)).toEqual(damaged);
  expect((await readServer(fs, STATE_DIR)).identity.clusterId).toBe("b");
});

test("P9: only the only voter takes its state file from the copy", async () => {
  for (const voters of [[1], [0, 1, 2]]) {
    const { fs } = await ended("kill", voters);
    const intact = await read(fs, STATE);
    await fs.writeFile(STATE, Buffer.alloc(intact.length));
    expect([await restoreStateFile(fs, FILES), intact.equals(await read(fs, STATE))]).toEqual(
      Array(2).fill(voters.length === 1),
    );
  }
});

test("E1: a state file from before a vote is refused", async () => {
  const { fs } = await ended("kill");
  const { storage } = await openServerStorage(fs, STATE_DIR, 1);
  await storage.persist(group(term(3)));
  const older = await read(fs, STATE);
  await storage.persist(group(term(3, 2)));
  await storage.close();
  await fs.writeFile(STATE, older);
  await expectRefused(fs, "corruption", "older copy");
});

test("P15: accepting a lost end keeps later segments, and the intact log when it is put back afterwards", async () => {
  const { fs, intact, loseFrom } = await ended("kill", [1]);
  await loseFrom(7);
  await fs.writeFile(`${FILES.directory}/${segmentFileName(1, "values")}`, Buffer.from("lost values"));
  await forceNewClusterOnDisk(fs, STATE_DIR, 1, {
    newClusterId: "b",
    revisionBump: 0,
    nowMs: 0,
    checkBeforeChangingFiles: async () => {},
  });
  await fs.writeFile(FIRST, intact);
  await readServer(fs, STATE_DIR);
  const aside = (number: number, name: string) =>
    read(fs, `${FILES.directory}/set-aside-${number}/server_1/${name}`);
  expect(String(await aside(1, segmentFileName(1, "values")))).toBe("lost values");
  expect(await aside(3, logFileName(1))).toEqual(intact);
});

test("P17: one member cannot vouch for a log that names three voters", async () => {
  const { fs, loseFrom } = await ended("powerCut");
  await loseFrom(7);
  const before = await contents(fs, STATE_DIR);
  expect([await truncateDamagedLogTail(fs, FILES, true), await contents(fs, STATE_DIR)]).toEqual([
    false,
    before,
  ]);
});

test("P17: a local repair changes nothing in intact files, or in files with other damage", async () => {
  const { fs } = await ended("stop", [1]);
  expect([await restoreStateFile(fs, FILES), await truncateDamagedLogTail(fs, FILES)]).toEqual([
    false,
    false,
  ]);
  await fs.removeFile(FIRST);
  await fs.removeFile(STATE);
  expect([await restoreStateFile(fs, FILES), await truncateDamagedLogTail(fs, FILES)]).toEqual([
    false,
    false,
  ]);
});

test("P17: a crash at any step of cutting a lost end leaves a member that abstains", async () => {
  for (let step = 0, isDone = false; !isDone; step++) {
    const { disk, fs, loseFrom } = await ended("stop");
    await loseFrom(7, 0xff);
    await fs.syncFile(FIRST);
    isDone = await truncateDamagedLogTail(
      disk.mount(({ sequenceNumber }) => (sequenceNumber === step ? { kind: "die", when: "after" } : null)),
      FILES,
    ).catch(() => false);
    disk.crash();
    await truncateDamagedLogTail(disk.mount(), FILES);
    expect([step, (await readServer(disk.mount(), STATE_DIR)).hardState.abstainsUntil]).toEqual([step, END]);
  }
});

test("P17: a last log file that may not be read is no lost end, so forcing does not drop it", async () => {
  const { disk, fs } = await ended("kill");
  const refusing = disk.mount(({ name, path }) =>
    /^(?:readFile|openRead)/.test(name) && path === FIRST
      ? { kind: "refuse", message: "EACCES: permission denied" }
      : null,
  );
  await expect(readServer(refusing, STATE_DIR)).rejects.toMatchObject({ code: "io" });
  const forcing = {
    newClusterId: "forced",
    revisionBump: 0,
    nowMs: 0,
    checkBeforeChangingFiles: async () => {},
  };
  await expect(forceNewClusterOnDisk(refusing, STATE_DIR, 1, forcing)).rejects.toMatchObject({ code: "io" });
  expect((await readServer(fs, STATE_DIR)).log.entries).toEqual(puts(1, 10, 2));
});

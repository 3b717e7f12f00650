/** What is made from the files of a stopped server: a cluster of one, and a backup. */
import { describe, expect, test } from "bun:test";
import { encodeMessage } from "../../../../src/base/protobuf/message-writer.ts";
import { Random } from "../../../../src/base/random.ts";
import { MAX_SUPPORTED_CLUSTER_VERSION } from "../../../../src/engine/kv/cluster-version.ts";
import type { Command } from "../../../../src/engine/kv/commands/command.ts";
import { encodeCopiedKeyVersion } from "../../../../src/engine/kv/standby/items.ts";
import { EMPTY_STANDBY_UPDATE, type StandbyUpdate } from "../../../../src/engine/kv/standby/standby-step.ts";
import type { KvState } from "../../../../src/engine/kv/state/kv-state.ts";
import { FULL_KEY_RANGE } from "../../../../src/engine/kv/store/revision-store.ts";
import { readBackupFile, type Backup } from "../../../../src/backup/backup-file.ts";
import { openStoppedServerForBackup } from "../../../../src/engine/storage/snapshot/directory-backup.ts";
import type { FileSystem } from "../../../../src/engine/storage/fs/file-system.ts";
import {
  forceNewClusterOnDisk,
  type ForceNewClusterOptions,
} from "../../../../src/engine/storage/recovery/forced-cluster.ts";
import { restoredInitialState } from "../../../../src/engine/storage/recovery/restored-state.ts";
import { createServerStorage, openServerStorage } from "../../../../src/engine/storage/server-storage.ts";
import { findBestSurvivor } from "../../../../src/engine/storage/recovery/stopped-server.ts";
import { MemoryDisk, type FileOperation } from "../../../../src/sim/world/memory-file-system.ts";
import { leasesDigest } from "../../../../src/sim/checks/state-digest.ts";
import { scan } from "../../kv/scan.ts";
import { putMany } from "../../kv/command-arbitrary.ts";
import { changesFrom, pairOf, type Pair } from "../../kv/stores.ts";
import { recordedDisk, replay } from "../releases/recorded.ts";
import { append, configuration, group, IDENTITY, MEMBERS, put, SPREAD, term } from "../sample-log.ts";
import { FILES, Member, NO_IDS, RAISE, snapshotFiles, STATE_DIR, watchOpenFiles } from "../sample-member.ts";
import { longTest } from "../../../long-test.ts";

const FORCING: ForceNewClusterOptions = {
  newClusterId: "forced",
  revisionBump: 0,
  nowMs: 0,
  checkBeforeChangingFiles: async () => {},
};
const ALONE = [{ id: 1, address: "", voter: true }];

function writes(keys: string, value: string): Command {
  return putMany([...keys].map((key) => [key, `${key}${value}`.padEnd(60, ".")]));
}

async function putAt(member: Member, key: string, timeMs: number): Promise<void> {
  await member.write({ kind: "put", key, value: "", timeMs, author: `10.0.0.${timeMs % 7}`, ...NO_IDS });
}

/** Returns the keys and the history. */
function readable({ store }: Pick<KvState, "store">): unknown {
  const found: Pair[] = [];
  scan(store, FULL_KEY_RANGE, store.revision, (version) => found.push(pairOf(version)));
  return [
    store.revision,
    found,
    changesFrom(store, store.compactedRevision).map(({ modRevision, key, value }) => [
      modRevision,
      key,
      value,
    ]),
  ];
}

/** Resolves to the disk of a member that was killed with entries after its checkpoint, and to what it had. */
async function survivor(): Promise<{ readonly disk: MemoryDisk; readonly expected: unknown }> {
  const disk = new MemoryDisk();
  const member = await Member.create(disk.mount());
  for (const command of [RAISE, writes("abcdefg", "1"), writes("ab", "2")]) await member.write(command);
  await member.checkpoint();
  await member.write(writes("axyz", "3"));
  await member.write({ kind: "compact", revision: 3, ...NO_IDS });
  await member.write(writes("bz", "4"));
  await member.tidy();
  const expected = readable(member.machine);
  disk.crash(() => true);
  return { disk, expected };
}

async function backupOf(fs: FileSystem, stateDir: string, id: number): Promise<Backup> {
  await using backup = await openStoppedServerForBackup(fs, stateDir, id);
  const elsewhere = new MemoryDisk().mount();
  await elsewhere.writeFile("/backup", Buffer.concat(await Array.fromAsync(backup.chunks())));
  return readBackupFile(elsewhere, "/backup");
}

/** Forces a cluster, and resolves to the most disk space that was in use meanwhile. */
async function peakBytesOf(disk: MemoryDisk, revisionBump: number): Promise<number> {
  let peak = 0;
  const fs = disk.mount(() => ((peak = Math.max(peak, disk.usedBytes)), null));
  await forceNewClusterOnDisk(fs, STATE_DIR, 1, { ...FORCING, revisionBump });
  return peak;
}

describe("B5: a forced cluster", () => {
  test("B2: keeps the history that its jump compacts, and needs no disk space for that", async () => {
    const { disk, expected } = await survivor();
    const withoutHistory = await peakBytesOf(disk.copyDurableState(), 0);
    const stateFileBytes = (await disk.mount().readFile(FILES.stateFile))?.length ?? 0;
    expect(await peakBytesOf(disk, 1000)).toBeLessThan(withoutHistory + 2 * stateFileBytes);
    disk.crash();
    const kept = await backupOf(disk.mount(), `${FILES.directory}/set-aside-1`, 1);
    expect(readable(kept.state)).toEqual(expected);
  });

  test("has the whole log, a new id and one voter, and keeps the segments of the checkpoint", async () => {
    const { disk, expected } = await survivor();
    const written: string[] = [];
    const fs = disk.mount(({ name, path }) => (name === "append.append" && written.push(path), null));
    const { named: before } = await snapshotFiles(fs);
    const openFiles = watchOpenFiles(fs);
    const forced = await forceNewClusterOnDisk(fs, STATE_DIR, 1, FORCING);
    expect(forced).toMatchObject({
      lastPosition: { index: 6 },
      keyCount: 10,
      formerCluster: { otherMembers: [{ id: 0 }, { id: 2 }] },
    });
    expect(before.filter((name) => written.includes(`${FILES.directory}/${name}`))).toEqual([]);
    const { found, named } = await snapshotFiles(fs);
    expect([found, openFiles]).toEqual([named, []]);
    disk.crash();
    const { storage, recovered } = await openServerStorage(disk.mount(), STATE_DIR, 1);
    expect(recovered).toMatchObject({
      identity: { clusterId: "forced", members: ALONE, formerClusters: [IDENTITY.clusterId] },
      snapshot: { configuration: ALONE },
      descriptionsOfRepairs: [],
    });
    await storage.close();
    expect(readable((await Member.start(disk.mount())).machine)).toEqual(expected);
  });

  test("is made with the copy of a damaged state file, also with an outdated one", async () => {
    const fs = new MemoryDisk().mount();
    const path = `${FILES.directory}/state-copy.json`;
    const member = await Member.create(fs);
    await member.write(RAISE);
    const outdated = Buffer.from((await fs.readFile(path)) ?? []);
    await member.write(writes("abc", "1"));
    await member.write(writes("d", "2"));
    await member.checkpoint();
    await member.storage.close();
    await fs.writeFile(FILES.stateFile, Buffer.from("{"));
    await fs.writeFile(path, outdated);
    const refusing = { ...FORCING, checkBeforeChangingFiles: () => Promise.reject(new Error("refused")) };
    await expect(forceNewClusterOnDisk(fs, STATE_DIR, 1, refusing)).rejects.toThrow("refused");
    expect(await fs.readFile(FILES.stateFile)).toHaveLength(1);
    expect(await forceNewClusterOnDisk(fs, STATE_DIR, 1, FORCING)).toMatchObject({ keyCount: 4 });
  });

  longTest(
    "P1: after a power loss or a full disk at each step, the server starts, and can be forced again",
    async () => {
      const { disk: original, expected } = await survivor();
      const operations: FileOperation[] = [];
      const counting = original.copyDurableState().mount((operation) => (operations.push(operation), null));
      await forceNewClusterOnDisk(counting, STATE_DIR, 1, FORCING);
      for (const { sequenceNumber, name } of operations) {
        if (/^read|close$|^openRead$|^listDirectory$/.test(name)) continue;
        for (const share of [0, 0.5, 1, "full"] as const) {
          const [disk, random] = [original.copyDurableState(), new Random(sequenceNumber)];
          // A copy begins with nothing synced.
          disk.crash(() => true);
          const fault =
            share === "full"
              ? ({ kind: "refuse", message: "ENOSPC: full" } as const)
              : ({ kind: "die", when: "after" } as const);
          const fs = disk.mount((each) => (each.sequenceNumber === sequenceNumber ? fault : null));
          await forceNewClusterOnDisk(fs, STATE_DIR, 1, FORCING).catch((error: unknown) =>
            expect(error).toMatchObject({ code: expect.stringMatching(/^(io|diskFull)$/) }),
          );
          disk.crash(() => share === "full" || random.chance(share));
          expect(readable((await Member.start(disk.copyDurableState().mount())).machine)).toEqual(expected);
          await forceNewClusterOnDisk(disk.mount(), STATE_DIR, 1, { ...FORCING, newClusterId: "again" });
          disk.crash();
          expect(readable((await Member.start(disk.mount())).machine)).toEqual(expected);
        }
      }
    },
  );

  test("B2: a bump compacts all earlier revisions, and one that is too large changes nothing", async () => {
    const { disk, expected } = await survivor();
    const fs = disk.mount();
    const tooLarge = forceNewClusterOnDisk(fs, STATE_DIR, 1, { ...FORCING, revisionBump: 2 ** 52 });
    await expect(tooLarge).rejects.toMatchObject({ code: "invalidArgument" });
    expect(readable(await backupOf(fs, STATE_DIR, 1).then(({ state }) => state))).toEqual(expected);
    await forceNewClusterOnDisk(fs, STATE_DIR, 1, { ...FORCING, revisionBump: 1000 });
    const member = await Member.start(fs);
    await member.tidy();
    expect(member.machine.store).toMatchObject({ revision: 1005, compactedRevision: 1005, keyCount: 10 });
    expect(member.machine.store.get("a")).toMatchObject({ modRevision: 4 });
  });

  test("makes a voter of a learner that is still catching up, at its address", async () => {
    const fs = new MemoryDisk().mount();
    const hardState = { ...term(1), abstainsUntil: { index: 9, term: 1 } };
    await createServerStorage(fs, STATE_DIR, { ...IDENTITY, serverId: 7, members: [] }, { hardState });
    await expect(forceNewClusterOnDisk(fs, STATE_DIR, 7, FORCING)).rejects.toThrow(
      "not yet received the entry",
    );
    const { storage } = await openServerStorage(fs, STATE_DIR, 7);
    await storage.persist(group(null, append(put(1, 1, "k", "v"), configuration(2, 1, SPREAD))));
    await expect(forceNewClusterOnDisk(fs, STATE_DIR, 7, FORCING)).rejects.toThrow(
      "another process has locked it",
    );
    await storage.close();
    expect(await forceNewClusterOnDisk(fs, STATE_DIR, 7, FORCING)).toMatchObject({
      wasCatchingUp: true,
      keyCount: 1,
    });
    expect(await replay(fs, STATE_DIR, 7)).toMatchObject({
      hardState: { abstainsUntil: null },
      snapshot: { configuration: [{ id: 7, address: "[2001:db8::7]:9008", voter: true }] },
    });
  });
});

test("V4: a log that raises the cluster version too far gives neither a backup nor a forced cluster", async () => {
  const disk = new MemoryDisk();
  const member = await Member.create(disk.mount());
  await member.write({
    kind: "clusterInfo",
    change: { kind: "version", version: MAX_SUPPORTED_CLUSTER_VERSION + 1 },
    ...NO_IDS,
  });
  disk.killAllProcesses();
  await expect(backupOf(disk.mount(), STATE_DIR, 1)).rejects.toThrow("too old for its cluster");
  await expect(forceNewClusterOnDisk(disk.mount(), STATE_DIR, 1, FORCING)).rejects.toThrow(
    "too old for its cluster",
  );
});

test("B5: a backup of a directory has the whole log, and only reads", async () => {
  const { disk, expected } = await survivor();
  const used = new Set<string>();
  const fs = disk.mount(({ name }) => (used.add(name), null));
  const openFiles = watchOpenFiles(fs);
  const backup = await backupOf(fs, STATE_DIR, 1);
  expect(readable(backup.state)).toEqual(expected);
  expect([backup.info.position, openFiles]).toEqual([{ index: 6, term: 1 }, []]);
  expect([...used].filter((name) => !/^(read|openRead|listDirectory|lock)/.test(name))).toEqual([]);
  await Member.start(disk.mount());
  await expect(backupOf(fs, STATE_DIR, 1)).rejects.toThrow("server 1 is running");
});

test.each([0, 1000])(
  "H3: a restored and a forced cluster keep the stamps, with a bump of %d",
  async (bump) => {
    const disk = new MemoryDisk();
    const member = await Member.create(disk.mount());
    await member.write({ kind: "clusterInfo", change: { kind: "version", version: 3 }, ...NO_IDS });
    // The time of each revision is its number. Keys stay in the first, the third and the newest block.
    const kept = [2, 130, 200];
    for (let at = 2; at <= 200; at++) {
      await putAt(member, kept.includes(at) ? `k${at}` : "k200", at);
      if (at !== 150) continue;
      await member.write({ kind: "compact", revision: 140, ...NO_IDS });
      await member.tidy();
      await member.checkpoint();
    }
    disk.crash(() => true);
    const fs = disk.mount();
    const backups = [await backupOf(fs, STATE_DIR, 1)];
    const running = await Member.start(disk.copyDurableState().mount());
    await running.checkpoint();
    await fs.writeFile("/backup", await running.backup());
    backups.push(await readBackupFile(fs, "/backup"));
    await forceNewClusterOnDisk(fs, STATE_DIR, 1, { ...FORCING, revisionBump: bump });
    const members = [await Member.start(fs)];
    for (const backup of backups) {
      backup.state.store.jumpToRevision(backup.state.store.revision + bump);
      const beginning = restoredInitialState(backup, IDENTITY);
      members.push(await Member.create(new MemoryDisk().mount(), undefined, beginning));
    }
    const revisions = bump === 0 ? [...kept, 141, 191, 192] : kept;
    for (const each of members) {
      await putAt(each, "new", 1);
      await each.tidy();
      await each.checkpoint();
      await each.storage.close();
      const { stamps } = (await Member.start(each.fs)).machine.store;
      expect(revisions.map((at) => stamps.at(at))).toEqual(
        revisions.map((at) => ({ timeMs: at, author: `10.0.0.${at % 7}` })),
      );
      expect(stamps.at(201 + bump)).toEqual({ timeMs: 200, author: "10.0.0.1" });
    }
  },
);

test.each(["d319305", "08cada9"])(
  "O1: the files of %s give a backup and a forced cluster",
  async (commit) => {
    const original = await recordedDisk(commit);
    for (const stateDir of ["/log-only", "/snapshots"]) {
      const { machine } = await replay(original.copyDurableState().mount(), stateDir, 0);
      const fs = original.copyDurableState().mount();
      const { state: saved } = await backupOf(fs, stateDir, 0);
      await forceNewClusterOnDisk(fs, stateDir, 0, FORCING);
      const { recovered } = await openServerStorage(fs, stateDir, 0);
      for (const state of [saved, recovered.snapshot?.state as KvState]) {
        expect(readable(state)).toEqual(readable(machine));
        expect(leasesDigest(state.store.leases)).toBe(leasesDigest(machine.store.leases));
        expect(state.auth.users).toEqual(machine.auth.users);
      }
    }
  },
);

test("the survivor of a directory is the intact server with the latest term, and then the longest log", async () => {
  const fs = new MemoryDisk().mount();
  const logs = [
    [1, 1, 1, 1],
    [1, 2],
    [1, 2, 2],
    [1, 2, 2, 2],
  ];
  for (const [serverId, terms] of logs.entries()) {
    await createServerStorage(
      fs,
      STATE_DIR,
      { ...IDENTITY, serverId, members: MEMBERS },
      { hardState: term(2) },
    );
    const { storage } = await openServerStorage(fs, STATE_DIR, serverId);
    await storage.persist(group(null, append(...terms.map((each, at) => put(at + 1, each, "k", "v")))));
    await storage.close();
  }
  await fs.writeFile(`${STATE_DIR}/server_3.json`, Buffer.from("{"));
  expect(await findBestSurvivor(fs, STATE_DIR)).toEqual({ id: 3, unreadableServerReasons: [] });
  await fs.writeFile(`${STATE_DIR}/server_3/state-copy.json`, Buffer.from("{"));
  expect(await findBestSurvivor(fs, STATE_DIR)).toEqual({
    id: 2,
    unreadableServerReasons: [expect.stringContaining("server_3.json")],
  });
  await expect(findBestSurvivor(fs, "/missing")).rejects.toThrow("no server has its files here");
});

test("P1: a forced checkpoint without new segments is durable before the state file names it", async () => {
  const disk = new MemoryDisk();
  const member = await Member.create(disk.mount());
  for (const command of [RAISE, writes("abc", "1")]) await member.write(command);
  await member.checkpoint();
  const expected = readable(member.machine);
  disk.crash(() => true);
  const fs = disk.mount(({ renameDestination }) =>
    renameDestination === FILES.stateFile ? { kind: "die", when: "after" } : null,
  );
  await expect(forceNewClusterOnDisk(fs, STATE_DIR, 1, FORCING)).rejects.toMatchObject({ code: "io" });
  disk.crash(({ path }) => path.endsWith(FILES.stateFile));
  const { recovered } = await openServerStorage(disk.copyDurableState().mount(), STATE_DIR, 1);
  expect(recovered.identity.clusterId).toBe("forced");
  expect(readable((await Member.start(disk.mount())).machine)).toEqual(expected);
});

describe.each([0, 1, 2, 3])(
  "B5: a standby that was killed with a checkpoint after step %d",
  (checkpointed) => {
    /** Its third step replaces the store, with values too large to stay in memory. After the takeover, a client writes. */
    async function killedStandby() {
      const versions = [..."abcdefghij"].map((key, at) =>
        encodeCopiedKeyVersion(
          encodeMessage([
            [1, key],
            [2, at + 2],
            [3, at + 2],
            [4, 1],
            [5, key.repeat(300_000)],
          ]),
        ),
      );
      const steps: Partial<StandbyUpdate>[] = [
        { action: "claim" },
        { action: "stage", items: Buffer.concat(versions) },
        { action: "load", parts: 1, revision: 11 },
        { action: "open", revision: 11 },
      ];
      const disk = new MemoryDisk();
      const member = await Member.create(disk.mount());
      await member.write({
        kind: "clusterInfo",
        change: { kind: "version", version: MAX_SUPPORTED_CLUSTER_VERSION },
        ...NO_IDS,
      });
      for (const [at, fields] of steps.entries()) {
        const step = { ...EMPTY_STANDBY_UPDATE, agent: 7, sequence: at + 1, ...fields };
        await member.write({ kind: "standby", step, ...NO_IDS });
        if (step.sequence === checkpointed) await member.checkpoint();
      }
      await member.write(writes("z", "1"));
      const expected = readable(member.machine);
      disk.crash(() => true);
      return { disk, expected };
    }

    test("has all keys in a forced cluster", async () => {
      const { disk, expected } = await killedStandby();
      expect(await forceNewClusterOnDisk(disk.mount(), STATE_DIR, 1, FORCING)).toMatchObject({
        keyCount: 11,
      });
      disk.crash();
      expect(readable((await Member.start(disk.mount())).machine)).toEqual(expected);
    });

    test("has all keys in a backup of its directory", async () => {
      const { disk, expected } = await killedStandby();
      const { state } = await backupOf(disk.mount(), STATE_DIR, 1);
      expect(state.store.keyCount).toBe(11);
      expect(readable(state)).toEqual(expected);
    });
  },
);

import { describe, expect, test } from "bun:test";
import { mkdtempDisposable, utimes } from "node:fs/promises";
import { tmpdir } from "node:os";
import { listArchivedHistories } from "../../../../src/backup/archive/archive-objects.ts";
import { openArchivedState } from "../../../../src/backup/archive/archived-state.ts";
import { chooseHistoryToRestore } from "../../../../src/backup/archive/choice.ts";
import { verifyArchivedHistory } from "../../../../src/backup/archive/verification.ts";
import { DirectoryStore } from "../../../../src/backup/objects/directory-store.ts";
import { EnvelopeStore } from "../../../../src/backup/objects/envelope.ts";
import { readJsonLines } from "../../../../src/backup/json-lines.ts";
import { KvStateLoader } from "../../../../src/engine/kv/state/kv-state-loader.ts";
import { KvStateMachine } from "../../../../src/engine/kv/state-machine.ts";
import { initialConfiguration } from "../../../../src/engine/raft/configuration.ts";
import { readBackupFile } from "../../../../src/backup/backup-file.ts";
import { inspectLog, inspectSnapshot } from "../../../../src/backup/inspection.ts";
import { OsFileSystem } from "../../../../src/engine/storage/fs/os-file-system.ts";
import { eraseServer } from "../../../../src/engine/storage/server-storage.ts";
import { readFileInChunks } from "../../../../src/engine/storage/snapshot/snapshot-file.ts";
import { readIdentities } from "../../../../src/engine/storage/state-file.ts";
import { encodeTextRecord } from "../../../../src/engine/storage/text-record.ts";
import { inspectStateDirectory } from "../../../../src/frontend/supervisor/inspection.ts";
import { stateDigest } from "../../../../src/sim/checks/state-digest.ts";
import { scan } from "../../kv/scan.ts";
import { longTest } from "../../../long-test.ts";
import { recordedDisk, replay } from "./recorded.ts";

const DISKS = {
  d319305: await recordedDisk("d319305"),
  "08cada9": await recordedDisk("08cada9"),
  c2b57a4: await recordedDisk("c2b57a4"),
  aa9af30c: await recordedDisk("aa9af30c"),
  afa4fc6c: await recordedDisk("afa4fc6c"),
  "95f98a20": await recordedDisk("95f98a20"),
  "08ae288b": await recordedDisk("08ae288b"),
  fe22a866: await recordedDisk("fe22a866"),
  "9f757db6": await recordedDisk("9f757db6"),
};
const bytes = (text: string): string => Buffer.from(text).toString("latin1");
const FIRST_KEYS = {
  greeting: "hello",
  plain: "second",
  routed: "second",
  empty: "",
  [bytes("schlüssel")]: "second",
  [bytes("鍵")]: bytes("\0\n😀"),
};

function keysOf(machine: KvStateMachine): object {
  const keys: Record<string, string> = {};
  scan(
    machine.store,
    { start: "", end: null },
    machine.revision,
    ({ key, value }) => void (keys[key] = value),
  );
  return keys;
}

function put(machine: KvStateMachine, key: string, value: string, requestId: number): string {
  const ids = { request: { clientId: 1, requestId }, routed: null };
  return machine.apply(machine.appliedIndex + 1, {
    kind: "put",
    key: bytes(key),
    value: bytes(value),
    ...ids,
  }).kind;
}

function expectRetryIds(machine: KvStateMachine): void {
  expect(put(machine, "plain", "first", 1)).toBe("repeated");
  expect(put(machine, "schlüssel", "é😀", 2)).toBe("repeated");
  expect(put(machine, "schlüssel", "another", 2)).toBe("applied");
}

describe.each([
  "d319305",
  "08cada9",
  "c2b57a4",
  "aa9af30c",
  "afa4fc6c",
  "95f98a20",
  "08ae288b",
  "fe22a866",
  "9f757db6",
] as const)("the files of %s", (commit) => {
  const disk = DISKS[commit];
  const allKeys = { ...FIRST_KEYS, counter: "12", ...(commit === "d319305" ? {} : { leased: "yes" }) };
  const segments = {
    d319305: 0,
    "08cada9": 0,
    c2b57a4: 1,
    aa9af30c: 2,
    afa4fc6c: 2,
    "95f98a20": 2,
    "08ae288b": 2,
    fe22a866: 2,
    "9f757db6": 2,
  }[commit];
  // From format 5 on, each server lays out its segments in its own way.
  const stateOf = ({ machine }: { machine: KvStateMachine }): unknown =>
    segments > 0 ? stateDigest(machine) : [...machine.openFrozenView().sections()].join();

  test.each([
    ["/log-only", [0, 1, 2], FIRST_KEYS, 1],
    ["/snapshots", [0, 1, 2, 3], allKeys, 3],
  ])(
    "O1, O2: %s opens with keys, members and retry ids, alike on all servers",
    async (path, ids, keys, kinds) => {
      const fs = disk.copyDurableState().mount();
      expect((await readIdentities(fs, path)).map(({ serverId }) => serverId)).toEqual([...ids]);
      const servers = await Promise.all(ids.map((id) => replay(fs, path, id)));
      expect(new Set(servers.map(({ snapshot }) => snapshot?.info.position.index)).size).toBe(kinds);
      for (const { machine, log, snapshot, identity } of servers) {
        expect(keysOf(machine)).toEqual(keys);
        expectRetryIds(machine);
        const logged = log.entries.flatMap(({ payload }) =>
          payload.kind === "configuration" ? [payload.configuration] : [],
        );
        const members = logged.at(-1) ?? snapshot?.configuration ?? identity.members;
        expect(members).toMatchObject(ids.map((id) => ({ id, voter: true })));
        expect<unknown>(log.entries).toEqual(servers[0]?.log.entries.slice(log.base.index));
      }
      expect(new Set(servers.map(stateOf)).size).toBe(1);
    },
  );

  test("O2: an uncommitted entry stays in the log, where a leader can replace it", async () => {
    const fs = disk.copyDurableState().mount();
    const [leader, follower] = [await replay(fs, "/uncommitted", 0), await replay(fs, "/uncommitted", 1)];
    expect(leader.machine.get("greeting")).toBe("never committed");
    expect(leader.log.entries.at(-1)?.index).toBe(follower.machine.appliedIndex + 1);
    expect(leader.snapshot?.info.position.index).toBe(follower.machine.appliedIndex);
  });

  test("O1: backups and exports open", async () => {
    const fs = disk.copyDurableState().mount();
    for (const path of commit === "d319305" ? ["/backup"] : ["/backup", "/etcdctl-backup"]) {
      const machine = new KvStateMachine();
      await using backup = await readBackupFile(fs, path);
      machine.restore(backup.state);
      expect(stateDigest(machine)).toBe(stateDigest((await replay(fs, "/snapshots", 0)).machine));
      expectRetryIds(machine);
    }
    const lines = (await Array.fromAsync(readJsonLines(readFileInChunks(fs, "/export")))).flat();
    expect(Object.fromEntries(lines.map(({ key, value }) => [key, value]))).toEqual(allKeys);
  });

  test("an inspection finds no damage, and only reads", async () => {
    const fs = disk
      .copyDurableState()
      .mount(({ name }) => (/read|list/i.test(name) ? null : { kind: "die", when: "before" }));
    const { sound, cluster, servers } = await inspectStateDirectory(fs, "/snapshots", new Set());
    expect([sound, cluster?.members]).toEqual([true, initialConfiguration([0, 1, 2, 3])]);
    expect<unknown>(servers[1]?.files.map(({ content }) => content?.kind)).toEqual([
      "state",
      "snapshot",
      "log",
      ...Array.from({ length: segments }, () => ["keys", "values"]).flat(),
    ]);
    const { entries, damage } = await inspectLog(fs, servers[1]?.files[2]?.path ?? "");
    expect([entries.length, damage]).toEqual([
      {
        d319305: 27,
        "08cada9": 32,
        c2b57a4: 33,
        aa9af30c: 32,
        afa4fc6c: 33,
        "95f98a20": 34,
        "08ae288b": 33,
        fe22a866: 33,
        "9f757db6": 34,
      }[commit],
      null,
    ]);
  });

  test("a new cluster erases them", async () => {
    const fs = disk.copyDurableState().mount();
    await eraseServer(fs, "/snapshots", 1);
    expect(await fs.listDirectory("/snapshots/server_1")).toBeNull();
  });
});

test.each([
  "08cada9",
  "c2b57a4",
  "aa9af30c",
  "afa4fc6c",
  "95f98a20",
  "08ae288b",
  "fe22a866",
  "9f757db6",
] as const)("O1: %s keeps its history, leases and users", async (commit) => {
  const { store, auth } = (await replay(DISKS[commit].copyDurableState().mount(), "/snapshots", 1)).machine;
  expect(store.getAtRevision("deleted", store.revision - 1)?.value).toBe("soon");
  expect(store.getAtRevision("counter", store.get("counter")?.createRevision ?? 0)?.value).toBe("1");
  expect(store.leases.get(store.get("leased")?.lease ?? 0n)?.ttlSeconds).toBe(3600);
  expect(auth.users.get("alice")?.roles).toEqual(["readers"]);
});

longTest.each([
  ["aa9af30c", 32, 1_798_371_795_572],
  ["afa4fc6c", 33, 1_798_533_865_328],
  // Only the record of an idle period covers each of these times.
  ["95f98a20", 34, 1_798_747_173_100],
  ["08ae288b", 33, 1_798_919_898_920],
  ["fe22a866", 33, 1_799_154_631_536],
  ["9f757db6", 34, 1_799_422_484_228],
] as const)(
  "O1: the archive of %s gives the hashes and the state that its cluster had",
  async (commit, index, timeMs) => {
    const fs = DISKS[commit].copyDurableState().mount();
    await using files = await mkdtempDisposable(`${tmpdir()}/raftkv-release-`);
    await new Bun.Archive(await Bun.file(`${import.meta.dir}/${commit}.tar.gz`).bytes()).extract(files.path);
    // A record of an idle period counts only up to its file's time, which tar has cut to whole seconds.
    const later = new Date(timeMs + 60_000);
    for (const path of new Bun.Glob("archive/*/quiet/*").scanSync(files.path))
      await utimes(`${files.path}/${path}`, later, later);
    const store = new EnvelopeStore(new DirectoryStore(new OsFileSystem(), `${files.path}/archive`));
    const reading = { store, scratchDirectory: tmpdir(), wallMs: () => later.getTime() };
    const cluster = chooseHistoryToRestore(store.location, await listArchivedHistories(store), null, null);
    expect(await verifyArchivedHistory(reading, cluster)).toMatchObject({
      problems: [],
      lastPositionWithMatchingHash: { index },
    });
    await using state = await openArchivedState(reading, null, { kind: "time", timeMs });
    expect(stateDigest(state.replay.stateMachine)).toBe(
      stateDigest((await replay(fs, "/snapshots", 1)).machine),
    );
  },
);

test("the keys of d319305 have revision 1, which stays readable after writes and a snapshot", async () => {
  const { machine } = await replay(DISKS.d319305.copyDurableState().mount(), "/snapshots", 0);
  put(machine, "counter", "13", 9);
  const loader = new KvStateLoader(machine.appliedIndex);
  for (const section of machine.openFrozenView().sections())
    expect(loader.loadSectionOrReturnError(section)).toBeNull();
  const store = loader.finish()?.store;
  expect(store?.getAtRevision("counter", 1)).toMatchObject({ value: "12", modRevision: 1, version: 1 });
  expect(store?.get("counter")).toMatchObject({ value: "13", createRevision: 1, modRevision: 2, version: 2 });
});

test("O4: a log, a backup and an export of a newer format are refused as newer", async () => {
  const fs = DISKS["08cada9"].copyDurableState().mount();
  await fs.writeFile("/newer", Buffer.concat([encodeTextRecord('{"format":99}'), Buffer.alloc(5000)]));
  for (const inspect of [inspectLog, inspectSnapshot]) {
    expect((await inspect(fs, "/newer")).damage?.code).toBe("newer");
  }
  await fs.writeFile("/newer", Buffer.from('{"format":2}\n'));
  await expect(Array.fromAsync(readJsonLines(readFileInChunks(fs, "/newer")))).rejects.toThrow(
    "A newer raftkv",
  );
});

import { expect, test } from "bun:test";
import { hash } from "node:crypto";
import * as fc from "fast-check";
import { RaftKvError } from "../../src/base/errors.ts";
import { ProtoFields } from "../../src/base/protobuf/proto-fields.ts";
import type { AuthChange } from "../../src/engine/kv/auth/auth-change.ts";
import type { Command, CommandContent } from "../../src/engine/kv/commands/command.ts";
import { singleKeyRange } from "../../src/engine/kv/key-range.ts";
import { NO_LEASE, type KeyVersion } from "../../src/engine/kv/key-version.ts";
import type { UsageLimit } from "../../src/engine/kv/limits.ts";
import { KvStateMachine } from "../../src/engine/kv/state-machine.ts";
import { FULL_KEY_RANGE, type RevisionStore } from "../../src/engine/kv/store/revision-store.ts";
import { readBackupFile, type Backup } from "../../src/backup/backup-file.ts";
import {
  streamBboltFile,
  boltEntryOf,
  type Buckets,
  type FileChunk,
} from "../../src/etcd-files/bbolt/bulk-writer.ts";
import { BoltReader } from "../../src/etcd-files/bbolt/reader.ts";
import { BUCKETS, KEYS_IN_CLUSTER_BUCKET } from "../../src/etcd-files/schema.ts";
import { convertedCluster, convertedMembers } from "../../src/etcd-files/converted-cluster.ts";
import { openEtcdDirectory } from "../../src/etcd-files/data-directory.ts";
import { streamEtcdSnapshot } from "../../src/etcd-files/snapshot-export.ts";
import { inspectSnapshot } from "../../src/backup/inspection.ts";
import { MemoryDisk } from "../../src/sim/world/memory-file-system.ts";
import { stateDigest } from "../../src/sim/checks/state-digest.ts";
import { scan } from "../engine/kv/scan.ts";
import { put } from "../engine/kv/command-arbitrary.ts";
import { Stamped } from "../engine/kv/history/stamped.ts";
import { applyAll, machineAfter } from "../engine/kv/machines.ts";
import { tidy } from "../engine/kv/stores.ts";
import { HEADER } from "../engine/storage/sample-snapshot.ts";
import { longTest } from "../long-test.ts";
import { etcdDisk } from "./recorded.ts";

const LEASES = [7n, -5n, 2n ** 63n - 1n];
const ARGON2 = "$argon2id$v=19$m=19456,t=2,p=1$c2FsdA$aGFzaA";

function command(content: CommandContent): Command {
  return { ...content, request: null, routed: null } as Command;
}

function auth(...changes: readonly AuthChange[]): readonly Command[] {
  return changes.map((change) => command({ kind: "auth", change }));
}

const USERS = auth(
  { kind: "addRole", role: "r" },
  { kind: "grantPermission", role: "r", range: { start: "a", end: null }, access: "read" },
  { kind: "grantPermission", role: "r", range: singleKeyRange("\xff"), access: "write" },
  { kind: "addUser", user: "root", passwordHash: ARGON2 },
  { kind: "addUser", user: "ann", passwordHash: null },
  { kind: "grantRole", user: "root", role: "root" },
  { kind: "grantRole", user: "ann", role: "r" },
  { kind: "enable", tokenKey: "key" },
);

const anyKey = fc.constantFrom("a", "b", "c", "\0", "\xff\xfe", "k".repeat(40_000));
const anyValue = fc
  .constantFrom(0, 1, 127, 2000, 4040, 5000, 300_000)
  .map((length) => "\x80v".repeat(length).slice(length));
const anyLease = fc.constantFrom(...LEASES);

/** A number compacts so many revisions before the present one. */
const anyStep: fc.Arbitrary<Command | number | "bump"> = fc.oneof(
  fc
    .tuple(anyKey, anyValue, fc.nat(3))
    .map(([key, value, id]) => put(key, value, { request: [id, value.length], routed: [id, key.length, 1] })),
  fc
    .array(fc.record({ key: anyKey, value: anyValue }), { minLength: 1, maxLength: 4 })
    .map((writes) => command({ kind: "putMany", writes })),
  fc
    .tuple(anyKey, anyValue, anyLease)
    .map(([key, value, lease]) =>
      command({ kind: "operation", operation: { kind: "put", key, value, lease, wantsFormer: false } }),
    ),
  anyKey.map((start) =>
    command({
      kind: "operation",
      operation: { kind: "delete", range: { start, end: "d" }, wantsFormer: false },
    }),
  ),
  anyLease.map((lease) => command({ kind: "grantLease", lease, ttlSeconds: 60 })),
  anyLease.map((lease) => command({ kind: "revokeLease", lease })),
  fc.oneof({ arbitrary: fc.nat(4), weight: 3 }, fc.constant("bump" as const)),
);

function take(machine: KvStateMachine, step: Command | number | "bump"): void {
  const { store } = machine;
  if (step === "bump") store.setRevisionsAfterLoad(store.revision + 5e9, store.revision + 5e9);
  else if (typeof step !== "number") applyAll(machine, [step]);
  else if (store.revision - step > store.compactedRevision) store.compact(store.revision - step);
}

/** Calls `meanwhile` after each step. */
function exported(machine: KvStateMachine, meanwhile: () => void = () => {}): Buffer {
  const state = machine.openFrozenViewWithHistory();
  const chunks: FileChunk[] = [];
  for (const chunk of streamEtcdSnapshot(
    { ...HEADER, position: { index: machine.appliedIndex, term: 2 } },
    state,
  )) {
    if (chunk !== null) chunks.push(chunk);
    meanwhile();
  }
  state.store.release();
  const file = Buffer.concat(chunks.map(({ bytes }) => bytes));
  expect(chunks[0]?.remainingFileBytes).toBe(file.length - 32 - (chunks[0]?.bytes.length ?? 0));
  expect(file.subarray(-32).toString("hex")).toBe(hash("sha256", file.subarray(0, -32)));
  return file;
}

async function imported(file: Buffer): Promise<Backup> {
  const fs = new MemoryDisk().mount();
  await fs.writeFile("/backup", file);
  return readBackupFile(fs, "/backup");
}

async function readerOf(bytes: Buffer): Promise<BoltReader> {
  const fs = new MemoryDisk().mount();
  await fs.writeFile("/db", bytes);
  const file = await fs.openRead("/db");
  if (file === null) throw new Error("no file");
  return new BoltReader("/db", file);
}

function fileOf(buckets: Buckets): Buffer {
  return Buffer.concat([...streamBboltFile(buckets, 100)].flatMap((chunk) => chunk?.bytes ?? []));
}

function shown({ key, value, createRevision, modRevision, version, lease }: KeyVersion): string {
  const content = value === null ? "deleted" : Bun.hash(value);
  return [Bun.hash(key), content, createRevision, modRevision, version, lease].join(" ");
}

/** Returns what reads and watches can see. */
function visible(store: RevisionStore): unknown {
  const { revision, compactedRevision } = store;
  const oldest: string[] = [];
  scan(store, FULL_KEY_RANGE, Math.max(1, compactedRevision), (version) => oldest.push(shown(version)));
  const changes = Array.from(store.history.versionsInRevisionRange(compactedRevision, revision), shown);
  const leased = LEASES.map((id) => [...(store.leases.get(id)?.keys ?? [])].toSorted());
  return { revision, compactedRevision, oldest, changes, leased };
}

longTest(
  "O1: any state comes back whole from etcd's format, whatever is written, compacted and collected meanwhile",
  async () => {
    const steps = fc.array(anyStep, { maxLength: 25, size: "max" });
    await fc.assert(
      fc.property(fc.boolean(), fc.boolean(), steps, steps, async (isOld, hasUsers, before, later) => {
        const machine = new KvStateMachine(8, { segmentBytes: 4096, chunkBytes: 1024, stepKeys: 2 });
        const writes = ["b", "old"].map((key) => ({ key, value: "0" }));
        applyAll(machine, [
          isOld ? command({ kind: "baseWrites", writes, fingerprint: "" }) : null,
          ...(hasUsers ? USERS : []),
        ]);
        for (const step of before) take(machine, step);
        machine.store.leases.setRemainingSeconds(7n, 30);
        const [digest, expected] = [stateDigest(machine), visible(machine.store)];
        const rest = [...later];
        const file = exported(machine, () => {
          for (const step of rest.splice(0, 10)) take(machine, step);
          tidy(machine.store);
        });
        await using backup = await imported(file);
        expect(visible(backup.state.store)).toEqual(expected);
        const copy = new KvStateMachine();
        copy.restore(backup.state);
        expect(stateDigest(copy)).toBe(digest);
        expect(backup).toMatchObject({ clusterId: HEADER.clusterId, configuration: HEADER.configuration });
      }),
      { numRuns: 60 },
    );
  },
);

longTest(
  "keys from before the compacted revision are sorted in steps, and their pages are dense",
  async () => {
    const count = 9000;
    const machine = machineAfter(
      Array.from({ length: count }, (_, n) => put(`${(n * 7919) % count}`, "v".repeat(2100))),
    );
    machine.store.compact(machine.revision);
    let steps = 0;
    const file = exported(machine, () => (steps += 1));
    expect(file.length / (count * 2100)).toBeLessThan(1.07);
    expect(steps).toBeGreaterThan(file.length / 2 ** 18 + count / 1024);
    await using backup = await imported(file);
    expect(visible(backup.state.store)).toEqual(visible(machine.store));
  },
);

test.each([0, 1, 2, 119, 120, 121, 122, 240])(
  "a bucket of %d leaves is read back in order",
  async (count) => {
    const keys = Array.from({ length: count }, (_, n) => `${n}`.padStart(4, "0"));
    const bolt = await readerOf(
      fileOf({ b: () => keys.map((key) => boltEntryOf(key, Buffer.alloc(4050, key))) }),
    );
    expect(Array.from(bolt.items("b"), ({ key, value }) => `${key} ${value.subarray(0, 4)}`)).toEqual(
      keys.map((key) => `${key} ${key}`),
    );
  },
);

test("an inspection names the users who need a new password for etcd", async () => {
  const fs = new MemoryDisk().mount();
  const passwordHash = `$2b$10$${"a".repeat(53)}`;
  await fs.writeFile(
    "/backup",
    exported(machineAfter([...USERS, ...auth({ kind: "addUser", user: "bob", passwordHash })])),
  );
  expect((await inspectSnapshot(fs, "/backup")).content).toMatchObject({ usersWithoutBcrypt: ["root"] });
});

test("only a user without a password has etcd's option no_password", async () => {
  const bolt = await readerOf(exported(machineAfter(USERS)));
  const options = Array.from(bolt.items(BUCKETS.users), ({ key, value }) => {
    return `${key} ${new ProtoFields(value).messageField(4).integerField(1)}`;
  });
  expect(options).toEqual(["ann 1", "root 0"]);
});

test("G6: a damaged value ends the snapshot before its hash", () => {
  const machine = machineAfter([put("a", "value")]);
  const [segment] = machine.store.segments.all();
  if (segment === undefined) throw new Error("no segment");
  segment.seal();
  segment.values.markWritten(segment.values.size);
  segment.values.file = {
    readInto: (target, at, length) => void target.fill(0, at, at + length),
    throwCorruption() {
      throw new RaftKvError("corruption", "a value is damaged");
    },
  };
  expect(() => exported(machine)).toThrow("a value is damaged");
});

test("the bucket of RaftKV counts after a bump by etcdutl, and not after etcd has run", async () => {
  const machine = machineAfter([...USERS, put("a", "1", { request: [1, 1] })]);
  const original = await readerOf(exported(machine));
  /** Resolves to the cluster id and root's hash, after these buckets were replaced. */
  const foundWith = async (changed: Buckets): Promise<unknown> => {
    const kept = [...Object.values(BUCKETS), "raftkv"].map((name) => [name, () => entriesIn(original, name)]);
    await using backup = await imported(fileOf({ ...Object.fromEntries(kept), ...changed }));
    return [backup.clusterId, backup.state.auth.users.get("root")?.passwordHash];
  };
  const bucketsAfter = async (change: () => void, ...names: readonly string[]): Promise<Buckets> => {
    change();
    const bolt = await readerOf(exported(machine));
    return Object.fromEntries(names.map((name) => [name, () => entriesIn(bolt, name)]));
  };
  const [fresh, stale] = [
    [HEADER.clusterId, ARGON2],
    ["etcd", null],
  ];
  expect(
    await foundWith({ cluster: () => [boltEntryOf(KEYS_IN_CLUSTER_BUCKET.version, Buffer.from("3.7.0"))] }),
  ).toEqual(stale);
  expect(await foundWith(await bucketsAfter(() => take(machine, "bump"), "key", "meta"))).toEqual(fresh);
  const write = command({
    kind: "operation",
    operation: { kind: "put", key: "b", value: "", lease: NO_LEASE, wantsFormer: false },
  });
  expect(await foundWith(await bucketsAfter(() => take(machine, write), "key", "meta"))).toEqual(stale);
  expect(
    await foundWith(await bucketsAfter(() => applyAll(machine, auth({ kind: "disable" })), "auth")),
  ).toEqual(stale);
});

function entriesIn(bolt: BoltReader, bucket: string): ReturnType<typeof boltEntryOf>[] {
  return Array.from(bolt.items(bucket), ({ key, value }) =>
    boltEntryOf(key.toString("latin1"), Buffer.from(value)),
  );
}

test("B8: a data directory that etcdutl has made from the file keeps passwords that only RaftKV can check", async () => {
  const fs = (await etcdDisk("3.7.4", "/restored")).mount();
  await fs.writeFile("/restored/member/snap/db", exported(machineAfter(USERS)).subarray(0, -32));
  await using etcd = await openEtcdDirectory(fs, "/restored");
  expect((await etcd.readState(() => {})).auth.users.get("root")?.passwordHash).toBe(ARGON2);
});

test("B8: a data directory that etcdutl has made from the file keeps the limits, at a cluster version that knows them", async () => {
  const limit: UsageLimit = { scope: "prefix", name: "a/", keys: 1, isDryRun: false };
  const machine = new KvStateMachine();
  machine.setInitialClusterVersion(3);
  applyAll(machine, [command({ kind: "clusterInfo", change: { kind: "limit", limit } })]);
  const fs = (await etcdDisk("3.7.4", "/restored")).mount();
  await fs.writeFile("/restored/member/snap/db", exported(machine).subarray(0, -32));
  await using etcd = await openEtcdDirectory(fs, "/restored");
  const { state } = convertedCluster(etcd, convertedMembers(etcd, false), await etcd.readState(() => {}));
  expect(state.clusterInfo).toMatchObject({ limits: [limit], version: 5 });
});

function seenIn(machine: Stamped): unknown {
  return [FULL_KEY_RANGE, singleKeyRange("old")].map((range) => machine.changes({ range }));
}

test("B8, H3: a snapshot keeps times and authors, also those of keys from before the compaction", async () => {
  const machine = new Stamped();
  machine.put("old", "", 1, "10.0.0.1 ann");
  for (let at = 3; at < 400; at++) machine.put("k", "", at, `10.0.0.${at % 3}`);
  machine.compact(250);
  const expected = seenIn(machine);
  const restored = new Stamped();
  restored.restore((await imported(exported(machine, () => machine.put("later", "", 500)))).state);
  expect(seenIn(restored)).toEqual(expected);
  expect([restored.clusterTimeMs, restored.store.stamps.at(2)?.author]).toEqual([399, "10.0.0.1 ann"]);
});

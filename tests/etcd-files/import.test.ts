import { describe, expect, test } from "bun:test";
import { Tokens } from "../../src/auth/tokens.ts";
import { encodeMessage } from "../../src/base/protobuf/message-writer.ts";
import { streamBboltFile, boltEntryOf } from "../../src/etcd-files/bbolt/bulk-writer.ts";
import type { AuthState } from "../../src/engine/kv/auth/auth-state.ts";
import { requireDefined } from "../../src/base/assert.ts";
import { Random } from "../../src/base/random.ts";
import { FULL_KEY_RANGE, type RevisionStore } from "../../src/engine/kv/store/revision-store.ts";
import { initialConfiguration } from "../../src/engine/raft/configuration.ts";
import { readBackupFile } from "../../src/backup/backup-file.ts";
import {
  BRANCH_ELEMENT_OFFSETS,
  BRANCH_PAGE_FLAG,
  FREELIST_PAGE_FLAG,
  LEAF_ELEMENT_OFFSETS,
  META_OFFSETS,
  META_PAGE_FLAG,
  PAGE_HEADER_OFFSETS,
  PAGE_HEADER_BYTES,
} from "../../src/etcd-files/bbolt/page.ts";
import { BoltReader } from "../../src/etcd-files/bbolt/reader.ts";
import { BUCKETS, KEYS_IN_CLUSTER_BUCKET, KEYS_IN_META_BUCKET } from "../../src/etcd-files/schema.ts";
import type { FileSystem } from "../../src/engine/storage/fs/file-system.ts";
import { restoredInitialState } from "../../src/engine/storage/recovery/restored-state.ts";
import { createServerStorage, openServerStorage } from "../../src/engine/storage/server-storage.ts";
import type { KvState } from "../../src/engine/kv/state/kv-state.ts";
import { MemoryDisk } from "../../src/sim/world/memory-file-system.ts";
import { scan } from "../engine/kv/scan.ts";
import { longTest } from "../long-test.ts";
import { bytesOf, etcdDisk, VERSIONS } from "./recorded.ts";

/** The freelist page id of a file without a freelist. bbolt then scans for free pages when it opens the file. */
const NO_FREELIST = 0xffff_ffff_ffff_ffffn;

const PAGE_BYTES = 4096;
const IDENTITY = { clusterId: "new", serverId: 0, members: initialConfiguration([0]) };

/** Restores a file, and resolves to the state that a start of the server finds. */
async function restored(fs: FileSystem, path: string, bump = 0, directory = "/state"): Promise<KvState> {
  {
    await using backup = await readBackupFile(fs, path);
    backup.state.store.jumpToRevision(backup.state.store.revision + bump);
    await createServerStorage(fs, directory, IDENTITY, restoredInitialState(backup, IDENTITY));
  }
  const { storage, recovered } = await openServerStorage(fs, directory, 0);
  await storage.close(true);
  if (recovered.snapshot === null) throw new Error("no snapshot");
  return recovered.snapshot.state;
}

/** Returns the keys as etcdctl prints them in JSON. */
function keysAt(store: RevisionStore, revision: number): object[] {
  const keys: object[] = [];
  scan(store, FULL_KEY_RANGE, revision, ({ key, value, createRevision, modRevision, version, lease }) => {
    keys.push({
      key: btoa(key),
      create_revision: createRevision,
      mod_revision: modRevision,
      version,
      ...(value === "" ? {} : { value: btoa(value) }),
      ...(lease === 0n ? {} : { lease: Number(lease) }),
    });
  });
  return keys;
}

async function answersIn(fs: FileSystem): Promise<object[][]> {
  const lines = (await bytesOf(fs, "/answers.jsonl")).toString().trim().split("\n");
  return lines.map((line) => JSON.parse(line).kvs ?? []);
}

describe.each([...VERSIONS])("a snapshot of etcd %s", (version) => {
  test.each(["/snapshot.db", "/b/member/snap/db"])(
    "%s has the keys that etcd had at each revision",
    async (path) => {
      const fs = (await etcdDisk(version)).mount();
      const { store } = await restored(fs, path);
      expect([store.compactedRevision, store.revision]).toEqual([6, 14]);
      const answers = await answersIn(fs);
      expect(answers.map((_, at) => keysAt(store, 6 + at))).toEqual(answers);
      const changes = [...store.history.versionsInRevisionRange(7, 14)];
      expect(changes.length).toBe(5 + 100 + 12 + 1);
      expect(Array.from(store.leases.all(), ({ ttlSeconds, keys }) => [ttlSeconds, [...keys]])).toEqual([
        [9000, ["leased"]],
        [7000, []],
      ]);
    },
  );

  test("has users with their passwords, and roles", async () => {
    const { auth } = await restored((await etcdDisk(version)).mount(), "/snapshot.db");
    expect([auth.isEnabled, auth.isRoot("root"), [...auth.users.keys()]]).toEqual([
      true,
      true,
      ["ann", "robot", "root"],
    ]);
    expect(await Bun.password.verify("pässword", auth.users.get("ann")?.passwordHash ?? "")).toBe(true);
    expect(auth.users.get("robot")?.passwordHash).toBeNull();
    expect(auth.users.get("ann")?.roles).toEqual(["reader"]);
    expect(auth.roles.get("reader")).toEqual([
      { range: { start: "many/", end: "many0" }, access: "read" },
      { range: { start: "old", end: "old\0" }, access: "readWrite" },
      { range: { start: "x", end: null }, access: "write" },
    ]);
  });

  test("B2 can be restored with a bump", async () => {
    const fs = (await etcdDisk(version)).mount();
    const { store } = await restored(fs, "/snapshot.db", 500);
    expect([store.compactedRevision, store.revision]).toEqual([514, 514]);
    expect(keysAt(store, 514)).toEqual((await answersIn(fs)).at(-1) ?? []);
  });

  test("is refused if it is cut short, or differs from its SHA-256", async () => {
    const fs = (await etcdDisk(version, "/snapshot.db")).mount();
    const bytes = await bytesOf(fs, "/snapshot.db");
    for (const size of [
      20,
      100,
      PAGE_BYTES,
      3 * PAGE_BYTES,
      bytes.length - PAGE_BYTES - 32,
      bytes.length - 1,
    ]) {
      await fs.writeFile("/cut", bytes.subarray(0, size));
      await expect(readBackupFile(fs, "/cut")).rejects.toThrow("cut short");
    }
    await fs.writeFile("/changed", bytes.with(bytes.indexOf("49995000"), 0));
    await expect(readBackupFile(fs, "/changed")).rejects.toThrow("does not match its SHA-256");
  });
});

test("a revision that etcdutl has bumped stays, and the compaction that it has begun is completed", async () => {
  const fs = (await etcdDisk("3.7.4")).mount();
  const { store } = await restored(fs, "/restored/member/snap/db");
  expect([store.compactedRevision, store.revision, store.history.length]).toEqual([1014, 1014, 0]);
  expect(keysAt(store, 1014)).toEqual((await answersIn(fs)).at(-1) ?? []);
});

describe("a database without a SHA-256", async () => {
  const fs = (await etcdDisk("3.7.4", "/snapshot.db")).mount();
  const sound = (await bytesOf(fs, "/snapshot.db")).subarray(0, -32);
  const pages = Array.from({ length: sound.length / PAGE_BYTES }, (_, id) => id);

  test("is refused if a page is its own child", async () => {
    const bytes = Buffer.from(sound);
    for (const id of pages.filter(
      (each) => sound.readUInt16LE(each * PAGE_BYTES + PAGE_HEADER_OFFSETS.flags) === BRANCH_PAGE_FLAG,
    )) {
      bytes.writeBigUInt64LE(BigInt(id), id * PAGE_BYTES + PAGE_HEADER_BYTES + BRANCH_ELEMENT_OFFSETS.child);
    }
    await fs.writeFile("/cyclic", bytes);
    await expect(readBackupFile(fs, "/cyclic")).rejects.toThrow(/byte \d+: page \d+ is used twice/);
  });

  test.each(["authEnabled", "authUsers", "lease"])("is refused if the name %s is damaged", async (name) => {
    const text = sound.toString("latin1").replaceAll(name, `${name.slice(0, -1)}~`);
    await fs.writeFile("/renamed", Buffer.from(text, "latin1"));
    await expect(readBackupFile(fs, "/renamed")).rejects.toMatchObject({ code: "corruption" });
  });

  longTest("with random damage is refused, or gives a server that starts", async () => {
    let refused = 0;
    for (let seed = 1; seed <= 400; seed++) {
      const random = new Random(seed);
      const bytes = Buffer.from(sound);
      for (let left = 1 + random.int(0, 3); left > 0; left--) {
        // Headers and elements are at the beginning of a page.
        const at =
          random.int(0, pages.length - 1) * PAGE_BYTES +
          random.int(0, [31, 255, PAGE_BYTES - 1][seed % 3] ?? 0);
        bytes[at] = seed % 2 === 0 ? random.int(0, 255) : (bytes[at] ?? 0) ^ (1 << random.int(0, 7));
      }
      await fs.writeFile("/fuzzed", bytes);
      const backup = await readBackupFile(fs, "/fuzzed").catch((error: unknown) => {
        expect(error).toMatchObject({ name: "RaftKvError", message: expect.stringMatching(/^\/fuzzed: /) });
        return null;
      });
      await backup?.[Symbol.asyncDispose]();
      if (backup === null) refused += 1;
      else expect((await restored(fs, "/fuzzed", 0, `/state-${seed}`)).store.revision).toBe(14);
    }
    expect(refused).toBeGreaterThan(100);
  });

  test("has the layout that page.ts and schema.ts describe", async () => {
    await fs.writeFile("/sound", sound);
    const file = await fs.openRead("/sound");
    const bolt = file && new BoltReader("/sound", file);
    expect(bolt?.get(BUCKETS.cluster, KEYS_IN_CLUSTER_BUCKET.version)?.value.toString()).toBe("3.7.0");
    expect(sound.readUInt16LE(PAGE_HEADER_OFFSETS.flags)).toBe(META_PAGE_FLAG);
    const freelist = sound.readBigUInt64LE(PAGE_HEADER_BYTES + META_OFFSETS.freelist);
    const flags =
      freelist === NO_FREELIST
        ? FREELIST_PAGE_FLAG
        : sound.readUInt16LE(Number(freelist) * PAGE_BYTES + PAGE_HEADER_OFFSETS.flags);
    expect(flags).toBe(FREELIST_PAGE_FLAG);
  });
});

test.each([0, 0xffff])("a leaf that claims %d items is refused, not skipped", async (count) => {
  const entries = Array.from({ length: 200 }, (_, n) =>
    boltEntryOf(`${1000 + n}`, Buffer.from(`value ${n}`.padEnd(100))),
  );
  const bytes = Buffer.concat(
    [...streamBboltFile({ items: () => entries }, 1000)].flatMap((chunk) => chunk?.bytes ?? []),
  );
  const page = Math.floor(bytes.indexOf("value 100") / PAGE_BYTES) * PAGE_BYTES;
  bytes.writeUInt16LE(count, page + PAGE_HEADER_OFFSETS.count);
  const fs = new MemoryDisk().mount();
  await fs.writeFile("/db", bytes);
  const bolt = new BoltReader("/db", requireDefined(await fs.openRead("/db"), "it was written"));
  expect(() => [...bolt.items("items")]).toThrow(`byte ${page}: this is not a page of a tree`);
});

test.each([
  ["is not marked as a bucket", LEAF_ELEMENT_OFFSETS.flags],
  ["is too short for a bucket", LEAF_ELEMENT_OFFSETS.valueLength],
])("an item of the root that %s is refused", async (_, field) => {
  const bytes = Buffer.concat(
    [...streamBboltFile({ items: () => [] }, 1000)].flatMap((chunk) => chunk?.bytes ?? []),
  );
  const root = Number(bytes.readBigUInt64LE(PAGE_HEADER_BYTES + META_OFFSETS.root));
  bytes.writeUInt32LE(0, root * PAGE_BYTES + PAGE_HEADER_BYTES + field);
  const fs = new MemoryDisk().mount();
  await fs.writeFile("/db", bytes);
  const file = requireDefined(await fs.openRead("/db"), "it was written");
  expect(() => new BoltReader("/db", file)).toThrow("this is not a bucket");
});

test("B2: databases that differ in one value have different checksums", async () => {
  const fs = (await etcdDisk("3.7.4", "/snapshot.db")).mount();
  const text = (await bytesOf(fs, "/snapshot.db")).subarray(0, -32).toString("latin1");
  const checksumWith = async (value: string): Promise<string> => {
    await fs.writeFile("/db", Buffer.from(text.replaceAll("49995000", value), "latin1"));
    await using backup = await readBackupFile(fs, "/db");
    return backup.info.checksum;
  };
  const checksum = await checksumWith("49995000");
  expect(await checksumWith("49995000")).toBe(checksum);
  expect(await checksumWith("49995001")).not.toBe(checksum);
});

test("a database with pages of 64 KiB has the same keys", async () => {
  const fs = (await etcdDisk("3.7.4", "/answers")).mount();
  // The buckets of snapshot.db, copied by bbolt's Compact.
  await fs.writeFile(
    "/large",
    Bun.gunzipSync(await Bun.file(`${import.meta.dir}/pages-of-64k.db.gz`).bytes()),
  );
  const { store } = await restored(fs, "/large");
  const answers = await answersIn(fs);
  expect(answers.map((_, at) => keysAt(store, 6 + at))).toEqual(answers);
});

describe("a database with other items", () => {
  type Items = readonly (readonly [key: string, value: Buffer])[];

  /** Restores snapshot.db after changing the items of a bucket. */
  async function changed(bucket: string, change: (items: Items) => Items): Promise<KvState> {
    const fs = (await etcdDisk("3.7.4", "/snapshot.db")).mount();
    const bolt = new BoltReader("", requireDefined(await fs.openRead("/snapshot.db"), "it was recorded"));
    const buckets = Object.values(BUCKETS).map((name) => {
      const items = Array.from(
        bolt.items(name),
        ({ key, value }) => [key.toString("latin1"), value] as const,
      );
      const entries = (name === bucket ? change(items) : items).map(([key, value]) =>
        boltEntryOf(key, value),
      );
      return [name, () => entries] as const;
    });
    const chunks = [...streamBboltFile(Object.fromEntries(buckets), 1000)].flatMap(
      (chunk) => chunk?.bytes ?? [],
    );
    await fs.writeFile("/changed", Buffer.concat(chunks));
    return restored(fs, "/changed");
  }

  test("keeps the remaining time of a lease", async () => {
    const lease = encodeMessage([
      [1, -1n],
      [2, 900],
      [3, 300],
    ]);
    const { store } = await changed(BUCKETS.lease, (items) => [...items, ["\xff".repeat(8), lease]]);
    expect(store.leases.get(-1n)).toMatchObject({ ttlSeconds: 900, remainingSeconds: 300 });
  });

  test("is refused if a change is missing", async () => {
    await expect(changed(BUCKETS.key, (items) => items.toSpliced(50, 1))).rejects.toThrow(
      "changes before revision 12 are missing",
    );
  });

  test.each(["3.8.0", "4.0.0"])("is refused if etcd %s wrote it", async (version) => {
    const newer = (items: Items): Items =>
      items.map(([key, value]) => [
        key,
        key === KEYS_IN_META_BUCKET.storageVersion ? Buffer.from(version) : value,
      ]);
    await expect(changed(BUCKETS.meta, newer)).rejects.toThrow(`etcd "${version}" wrote it`);
  });

  test("is refused if a permission has an unknown type", async () => {
    const role = encodeMessage([
      [1, "reader"],
      [
        2,
        encodeMessage([
          [1, 3],
          [2, "a"],
        ]),
      ],
    ]);
    await expect(changed(BUCKETS.roles, () => [["reader", role]])).rejects.toThrow(
      "this item of authRoles is damaged",
    );
  });

  test.each([0, 1])("keeps the hash of a user only without the option no_password: %d", async (option) => {
    const hash = `$2a$04$${"a".repeat(53)}`;
    const root = encodeMessage([
      [1, "root"],
      [2, hash],
      [3, "root"],
      [4, encodeMessage([[1, option]])],
    ]);
    const { auth } = await changed(BUCKETS.users, () => [["root", root]]);
    expect(auth.users.get("root")?.passwordHash).toBe(option === 0 ? hash : null);
  });

  test("accepts no token while no user has a password, because anybody could derive its key", async () => {
    const root = encodeMessage([
      [1, "root"],
      [3, "root"],
      [4, encodeMessage([[1, 1]])],
    ]);
    const machine = { auth: (await changed(BUCKETS.users, () => [["root", root]])).auth };
    const tokens = new Tokens(machine, () => 0, 1000);
    const early = tokens.issue("root", machine.auth.revision);
    expect(() => tokens.userForToken(early)).toThrow("invalid auth token");
    machine.auth = machine.auth.withChange({
      kind: "addUser",
      user: "ann",
      passwordHash: "salted",
    }) as AuthState;
    expect(() => tokens.userForToken(early)).toThrow("invalid auth token");
    expect(tokens.userForToken(tokens.issue("ann", machine.auth.revision))).toBe("ann");
  });
});

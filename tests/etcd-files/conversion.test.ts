import { describe, expect, test } from "bun:test";
import { requireDefined } from "../../src/base/assert.ts";
import { encodeMessage } from "../../src/base/protobuf/message-writer.ts";
import { ProtoFields } from "../../src/base/protobuf/proto-fields.ts";
import { Random } from "../../src/base/random.ts";
import { META_OFFSETS, metaChecksum, PAGE_HEADER_BYTES } from "../../src/etcd-files/bbolt/page.ts";
import { needsConversion, replaceEtcdFiles } from "../../src/etcd-files/conversion-files.ts";
import {
  convertedInitialState,
  convertedCluster,
  convertedMembers,
  type ConvertedCluster,
} from "../../src/etcd-files/converted-cluster.ts";
import { openEtcdDirectory } from "../../src/etcd-files/data-directory.ts";
import { classifyWalEntry } from "../../src/etcd-files/logged-change.ts";
import type { FileSystem } from "../../src/engine/storage/fs/file-system.ts";
import { createServerStorage, openServerStorage } from "../../src/engine/storage/server-storage.ts";
import { longTest } from "../long-test.ts";
import { appendToLog, grant, LOG, revoke } from "./logged-requests.ts";
import { bytesOf, etcdDisk, VERSIONS } from "./recorded.ts";

async function clusterIn(fs: FileSystem, path: string, isAlone = false): Promise<ConvertedCluster> {
  await using etcd = await openEtcdDirectory(fs, path);
  return convertedCluster(etcd, convertedMembers(etcd, isAlone), await etcd.readState(() => {}));
}

/** Does what a start does, apart from asking the other members. */
async function convert(
  fs: FileSystem,
  path: string,
  meanwhile = async (): Promise<void> => {},
): Promise<void> {
  if (!(await needsConversion(fs, path))) return;
  await using etcd = await openEtcdDirectory(fs, path);
  const cluster = convertedCluster(etcd, convertedMembers(etcd, false), await etcd.readState(() => {}));
  await meanwhile();
  await replaceEtcdFiles(fs, etcd, () =>
    createServerStorage(fs, path, cluster.identity, convertedInitialState(cluster, cluster.state.auth)),
  );
}

/** Expects that member b is converted. */
async function expectServer(fs: FileSystem): Promise<void> {
  expect(await fs.listDirectory("/b")).toEqual([
    "member",
    "member.before-raftkv",
    "server_1",
    "server_1.json",
  ]);
  expect(`${await bytesOf(fs, "/b/member")}`).toContain("etcdctl snapshot save");
  expect(await needsConversion(fs, "/b")).toBe(false);
  const { storage, recovered } = await openServerStorage(fs, "/b", 1);
  expect(recovered.snapshot?.state.store.get("old")).toMatchObject({ value: "4", modRevision: 14 });
  await storage.close();
}

function etcdFilesIn(fs: FileSystem, directory: string): Promise<readonly Buffer[]> {
  return Promise.all(["snap/db", LOG].map((name) => bytesOf(fs, `${directory}/${name}`)));
}

describe.each([...VERSIONS])("data directories of etcd %s", (version) => {
  test("that were stopped one after the other give one cluster, with their members", async () => {
    const fs = (await etcdDisk(version)).mount();
    const clusters = await Promise.all(["/a", "/b", "/c"].map((path) => clusterIn(fs, path)));
    expect(clusters.map(({ identity }) => identity.serverId)).toEqual([0, 1, 2]);
    expect(new Set(clusters.map(({ identity }) => identity.clusterId)).size).toBe(1);
    const snapshot = clusters[0] && convertedInitialState(clusters[0], clusters[0].state.auth).snapshot;
    expect(snapshot?.configuration).toEqual(
      [0, 1, 2, 3].map((id) => ({ id, address: `127.0.0.1:2380${id + 1}`, voter: id < 3 })),
    );
    expect([...(snapshot?.state.clusterInfo.members.values() ?? [])].slice(2)).toEqual([
      {
        name: "c",
        peerUrls: ["http://127.0.0.1:23803"],
        clientUrls: ["http://127.0.0.1:23793"],
        isLearner: false,
      },
      { name: "", peerUrls: ["http://127.0.0.1:23804"], clientUrls: [], isLearner: true },
    ]);
    expect(clusters[0]?.sourceDescription).toStartWith("revision 14, ");
    expect((await clusterIn(fs, "/behind")).sourceDescription).toStartWith("revision 13, ");
    expect((await clusterIn(fs, "/c", true)).identity.members).toEqual([
      { id: 0, address: "127.0.0.1:23803", voter: true },
    ]);
  });

  test("that a restore has made have its members, not those of the snapshot", async () => {
    const { identity, state } = await clusterIn((await etcdDisk(version, "/restored")).mount(), "/restored");
    expect(identity.members).toEqual([{ id: 0, address: "localhost:2380", voter: true }]);
    expect(state.store.keyCount).toBe(93);
  });

  test("are refused if only the log has a write, or if the log is not found", async () => {
    const fs = (await etcdDisk(version, "/killed")).mount();
    await expect(openEtcdDirectory(fs, "/killed", "/killed-wal")).rejects.toThrow(
      /has a write that its database lacks.*etcdctl snapshot save/,
    );
    await expect(openEtcdDirectory(fs, "/killed")).rejects.toThrow("give --wal-dir");
  });
});

describe("a conversion", async () => {
  const before = await etcdDisk("3.7.4", "/b/");
  const original = await etcdFilesIn(before.mount(), "/b/member");

  longTest("O3 survives a crash at every step, and leaves etcd's files unchanged", async () => {
    const whole = before.copyDurableState().mount();
    await convert(whole, "/b");
    for (let step = 0; step < whole.operationCount; step++) {
      const [disk, random] = [before.copyDurableState(), new Random(step)];
      // The names of a copy are not durable yet.
      disk.crash(() => true);
      const dying = disk.mount(({ sequenceNumber }) =>
        sequenceNumber === step ? { kind: "die", when: "after" } : null,
      );
      await convert(dying, "/b").catch(() => {});
      // This disk decides on each name by itself, but a rename is atomic.
      const isRenamed = random.chance(0.5);
      disk.crash(({ path }) => (/^\/b\/(member|converting)/.test(path) ? isRenamed : random.chance(0.5)));
      const fs = disk.mount();
      await convert(fs, "/b");
      await expectServer(fs);
      expect(await etcdFilesIn(fs, "/b/member.before-raftkv")).toEqual(original);
    }
  });

  test("O3 makes the new name of etcd's files durable before the mark takes the old one", async () => {
    const disk = before.copyDurableState();
    disk.crash(() => true);
    const dying = disk.mount(({ name, path }) =>
      name === "rename" && path === "/b/converting" ? { kind: "die", when: "after" } : null,
    );
    await expect(convert(dying, "/b")).rejects.toThrow();
    disk.crash(({ path }) => path !== "/b/member.before-raftkv");
    expect(await etcdFilesIn(disk.mount(), "/b/member.before-raftkv")).toEqual(original);
  });

  test.each([0, 100, 10_000, 25_000])(
    "O3 with only %d free bytes leaves nothing, and can be repeated",
    async (bytes) => {
      const disk = before.copyDurableState();
      const fs = disk.mount();
      disk.capacityBytes = disk.usedBytes + bytes;
      await expect(convert(fs, "/b")).rejects.toMatchObject({ code: "diskFull" });
      expect(await fs.listDirectory("/b")).toEqual(["member"]);
      disk.capacityBytes = Infinity;
      await convert(fs, "/b");
      await expectServer(fs);
    },
  );

  test("O5 is refused if only the log has the end of a lease, whose id was then granted again", async () => {
    const fs = before.copyDurableState().mount();
    const { state, sourceDescription } = await clusterIn(fs, "/b");
    const { id } = requireDefined(state.store.leases.all().next().value, "the recording has a lease");
    await appendToLog(fs, `/b/member/${LOG}`, [grant(77n), revoke(77n)]);
    expect((await clusterIn(fs, "/b")).sourceDescription).toBe(sourceDescription);
    await appendToLog(fs, `/b/member/${LOG}`, [revoke(id), grant(id)]);
    await expect(clusterIn(fs, "/b")).rejects.toThrow("has a write that its database lacks (entry 1000;");
  });

  test("W5 gives a lease its whole time, because another member may know of a renewal", async () => {
    await using etcd = await openEtcdDirectory(before.copyDurableState().mount(), "/b");
    const imported = await etcd.readState(() => {});
    imported.store.leases.grant(77n, 900);
    imported.store.leases.setRemainingSeconds(77n, 10);
    const { state } = convertedCluster(etcd, convertedMembers(etcd, false), imported);
    expect(state.store.leases.get(77n)).toMatchObject({ ttlSeconds: 900, remainingSeconds: null });
  });

  test("does not promise that etcd starts on damaged files", async () => {
    const fs = before.copyDurableState().mount();
    await fs.writeFile("/b/member/snap/db", (await bytesOf(fs, "/b/member/snap/db")).subarray(0, 9000));
    await expect(convert(fs, "/b")).rejects.toThrow(/etcd may not start on them either.*a sound member/);
  });

  test("is undone if etcd writes meanwhile", async () => {
    const fs = before.copyDurableState().mount();
    const log = await bytesOf(fs, `/b/member/${LOG}`);
    const grow = (): Promise<void> =>
      fs.writeFile(`/b/member/${LOG}`, log.fill(1, log.indexOf(Buffer.alloc(64), 64)));
    await expect(convert(fs, "/b", grow)).rejects.toThrow("etcd is still writing");
    expect(await fs.listDirectory("/b")).toEqual(["member"]);
  });

  test("is undone if etcd begins another file of its log meanwhile", async () => {
    const fs = before.copyDurableState().mount();
    const begin = (): Promise<void> =>
      fs.writeFile("/b/member/wal/0000000000000001-0000000000001000.wal", Buffer.alloc(64));
    await expect(convert(fs, "/b", begin)).rejects.toThrow("etcd is still writing");
    expect(await fs.listDirectory("/b")).toEqual(["member"]);
  });

  test("is undone if etcd commits to its database meanwhile", async () => {
    const fs = before.copyDurableState().mount();
    const database = await bytesOf(fs, "/b/member/snap/db");
    const meta = database.subarray(PAGE_HEADER_BYTES);
    meta.writeBigUInt64LE(meta.readBigUInt64LE(META_OFFSETS.transaction) + 2n, META_OFFSETS.transaction);
    meta.writeBigUInt64LE(metaChecksum(meta), META_OFFSETS.checksum);
    const commit = (): Promise<void> => fs.writeFile("/b/member/snap/db", database);
    await expect(convert(fs, "/b", commit)).rejects.toThrow("etcd is still writing");
    expect(await fs.listDirectory("/b")).toEqual(["member"]);
  });

  test("O3 can be repeated after a crash at every step of undoing it", async () => {
    const small = await etcdDisk("3.7.4", "/b/member/snap/db");
    const etcd = { path: "/b", requireUnchanged: () => Promise.reject(new Error("etcd is still writing")) };
    for (let step = 0, isDone = false; !isDone; step++) {
      const disk = small.copyDurableState();
      const fs = disk.mount(({ sequenceNumber }) =>
        sequenceNumber === step ? { kind: "die", when: "after" } : null,
      );
      const create = (): Promise<void> =>
        createServerStorage(fs, "/b", { clusterId: "c", serverId: 1, members: [] });
      await expect(replaceEtcdFiles(fs, etcd, create)).rejects.toThrow();
      isDone = fs.operationCount <= step;
      disk.crash(() => true);
      expect(await needsConversion(disk.mount(), "/b")).toBe(true);
    }
  });

  test("is refused if the log ends before its first snapshot record", async () => {
    const fs = before.copyDurableState().mount();
    const log = await bytesOf(fs, `/b/member/${LOG}`);
    const after = (start: number): number =>
      start + 8 + log.readUInt32LE(start) + (log.readUInt8(start + 7) & 7);
    // The first two records are a checksum and the metadata.
    await fs.writeFile(`/b/member/${LOG}`, log.subarray(0, after(after(0))));
    await expect(convert(fs, "/b")).rejects.toThrow("the log has no beginning");
  });

  test("is refused if a file in the middle of the log is missing", async () => {
    const fs = before.copyDurableState().mount();
    await fs.writeFile("/b/member/wal/0000000000000002-0000000000001000.wal", Buffer.alloc(64));
    await expect(convert(fs, "/b")).rejects.toThrow("a file of the log is missing");
  });

  test("is not repeated when etcd's files are put back beside the server's", async () => {
    const fs = before.copyDurableState().mount();
    await convert(fs, "/b");
    await fs.removeFile("/b/member");
    await fs.rename("/b/member.before-raftkv", "/b/member");
    await expect(convert(fs, "/b")).rejects.toThrow("each may have writes that the other lacks");
    expect(await fs.listDirectory("/b")).toEqual(["member", "server_1", "server_1.json"]);
  });

  longTest("refuses a log with random damage, unless that changes nothing", async () => {
    const fs = before.copyDurableState().mount();
    const [{ sourceDescription }, log] = [await clusterIn(fs, "/b"), await bytesOf(fs, `/b/member/${LOG}`)];
    let refused = 0;
    for (let seed = 1; seed <= 100; seed++) {
      const random = new Random(seed);
      const at = random.int(0, seed % 2 === 0 ? 2000 : log.indexOf(Buffer.alloc(64), 64));
      await fs.writeFile(`/b/member/${LOG}`, log.with(at, (log[at] ?? 0) ^ (1 << random.int(0, 7))));
      const outcome = await clusterIn(fs, "/b").catch((error: unknown) => error);
      refused += Number(outcome instanceof Error);
      expect(outcome).toMatchObject(
        outcome instanceof Error ? { code: "failedPrecondition" } : { sourceDescription },
      );
    }
    expect(refused).toBeGreaterThan(80);
  });
});

/** Returns what an entry changes whose request has this field. */
function of(field: number, request: Buffer): unknown {
  return classifyWalEntry(
    new ProtoFields(
      encodeMessage([
        [
          4,
          encodeMessage([
            [1, 9],
            [field, request],
          ]),
        ],
      ]),
    ),
  );
}

function v2Put(path: string): Buffer {
  return encodeMessage([
    [2, "PUT"],
    [3, path],
  ]);
}

test("an entry of etcd's log counts as a write unless it is known to be something else", () => {
  const message = encodeMessage([
    [1, 5],
    [2, 7],
  ]);
  expect([4, 5, 6, 1100, 12_345].map((field) => of(field, message))).toEqual(
    ["keys", "keys", "keys", "write", "write"].map((kind) => ({ kind })),
  );
  expect([
    of(1012, message),
    of(2, v2Put("/0/version")),
    classifyWalEntry(new ProtoFields(Buffer.alloc(0))),
  ]).toEqual([null, null, null]);
  expect([of(7, message), of(8, message), of(9, message), of(2, v2Put("/1/key"))]).toEqual([
    { kind: "compaction", revision: 5 },
    { kind: "lease", id: 7n, isGrant: true },
    { kind: "lease", id: 5n, isGrant: false },
    { kind: "v2" },
  ]);
});

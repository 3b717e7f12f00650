import { describe, expect, test } from "bun:test";
import { convertedCluster, convertedMembers } from "../../src/etcd-files/converted-cluster.ts";
import { openEtcdDirectory, type EtcdDirectory } from "../../src/etcd-files/data-directory.ts";
import type { FileSystem } from "../../src/engine/storage/fs/file-system.ts";
import { readBackupFile } from "../../src/backup/backup-file.ts";
import { longTest } from "../long-test.ts";
import { bytesOf, etcdDisk } from "./recorded.ts";

const STAGES = [
  "alone",
  "added",
  "learner",
  "promoted",
  "updated",
  "refused",
  "unstarted",
  "removed",
  "forced",
];
const RECORDINGS = [
  ...["log", "mixed", "snapshot"].flatMap((mode) => STAGES.map((stage, at) => `/${mode}/${at}-${stage}`)),
  "/mixed/9-restored",
];

/** Returns the lines of "etcdctl member list". */
function listOf({ members }: EtcdDirectory): readonly string[] {
  return Array.from(members, ([id, { name, peerUrls, clientUrls, isLearner }]) =>
    [id, name === "" ? "unstarted" : "started", name, peerUrls, clientUrls, isLearner].join(", "),
  ).toSorted();
}

async function votersIn(fs: FileSystem, path: string): Promise<readonly string[]> {
  await using etcd = await openEtcdDirectory(fs, path);
  return convertedMembers(etcd, false).members.flatMap(({ voter, address }) => (voter ? [address] : []));
}

describe.each(["3.4.23", "3.5.16", "3.6.5", "3.7.4"])("etcd %s", async (version) => {
  const fs = (await etcdDisk(`members-${version}`)).mount();

  longTest.each(RECORDINGS)(
    "every member of %s finds the members that etcd lists, and one cluster",
    async (stage) => {
      const listed = `${await bytesOf(fs, `${stage}/members`)}`.trim().split("\n").toSorted();
      const started = listed.map((line) => line.split(", ")).filter(([, state]) => state === "started");
      const voters = started.filter((fields) => fields[5] === "false").map((fields) => fields[3]?.slice(7));
      const origins = new Set<string>();
      for (const [, , name] of started) {
        await using etcd = await openEtcdDirectory(fs, `${stage}/${name}`);
        expect(listOf(etcd)).toEqual(listed);
        expect(voters.toSorted()).toEqual([...(await votersIn(fs, etcd.path))]);
        origins.add(
          convertedCluster(etcd, convertedMembers(etcd, false), await etcd.readState(() => {}))
            .sourceDescription,
        );
      }
      expect(origins.size).toBe(1);
    },
  );

  test("a restored member that has never run waits for the others", async () => {
    const voters = [4, 5, 6].map((number) => `127.0.0.1:2380${number}`);
    for (const name of ["d", "e", "f"]) expect(await votersIn(fs, `/restored/${name}`)).toEqual(voters);
  });
});

test("a member of 3.5 is refused if its snapshot of Raft is damaged: the database lacks the names", async () => {
  const directory = "/snapshot/3-promoted/a";
  const fs = (await etcdDisk("members-3.5.16", directory)).mount();
  const names = (await fs.listDirectory(`${directory}/member/snap`)) ?? [];
  const path = `${directory}/member/snap/${names.findLast((name) => name.endsWith(".snap"))}`;
  const file = await bytesOf(fs, path);
  await fs.writeFile(path, file.with(file.indexOf("23803"), 0x33));
  await expect(openEtcdDirectory(fs, directory)).rejects.toThrow(`${path} is missing or damaged`);
  await fs.removeFile(path);
  await expect(openEtcdDirectory(fs, directory)).rejects.toThrow(`${path} is missing or damaged`);
});

test("voters without a name are waited for if they are a majority", async () => {
  const fs = (await etcdDisk("members-3.5.16", "/log/3-promoted/a")).mount();
  await using etcd = await openEtcdDirectory(fs, "/log/3-promoted/a");
  const votersWithout = (names: readonly string[]): number => {
    const members = new Map(
      Array.from(etcd.members, ([id, each]) => [
        id,
        names.includes(each.name) ? { ...each, name: "" } : each,
      ]),
    );
    return convertedMembers({ ...etcd, members }, false).members.filter(({ voter }) => voter).length;
  };
  expect([votersWithout(["c"]), votersWithout(["b", "c"])]).toEqual([2, 3]);
});

test("members with one peer address are refused", async () => {
  const fs = (await etcdDisk("members-3.5.16", "/log/1-added/a")).mount();
  await using etcd = await openEtcdDirectory(fs, "/log/1-added/a");
  const peerUrls = ["http://127.0.0.1:2380"];
  const members = new Map(Array.from(etcd.members, ([id, each]) => [id, { ...each, peerUrls }]));
  expect(() => convertedMembers({ ...etcd, members }, false)).toThrow("two members have the peer address");
});

test("a snapshot of 3.5.16 has its keys, and none of the members of its stale bucket", async () => {
  const fs = (await etcdDisk("members-3.5.16", "/snapshot.db")).mount();
  await using backup = await readBackupFile(fs, "/snapshot.db");
  const { state, configuration } = backup;
  expect([state.store.keyCount > 10, configuration, state.clusterInfo.members.size]).toEqual([true, [], 0]);
});

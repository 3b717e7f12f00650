import { describe, expect, test } from "bun:test";
import { requireDefined } from "../../src/base/assert.ts";
import { encodeMessage } from "../../src/base/protobuf/message-writer.ts";
import { streamBboltFile, boltEntryOf } from "../../src/etcd-files/bbolt/bulk-writer.ts";
import { BoltReader } from "../../src/etcd-files/bbolt/reader.ts";
import { convertedCluster, convertedMembers } from "../../src/etcd-files/converted-cluster.ts";
import { openEtcdDirectory, type EtcdDirectory } from "../../src/etcd-files/data-directory.ts";
import { BUCKETS, KEYS_IN_META_BUCKET } from "../../src/etcd-files/schema.ts";
import { appendToLog, grant, LOG, type LoggedRequest } from "./logged-requests.ts";
import { bytesOf, etcdDisk } from "./recorded.ts";

const [NOSPACE, CORRUPT] = [1, 2];
const FENCE = 0x52414654_00000001n;
const MEMBER = "/log/7-removed/a";

function alarm(action: number, type: number, id = FENCE): LoggedRequest {
  return [
    10,
    encodeMessage([
      [1, action],
      [2, id],
      [3, type],
    ]),
  ];
}

const REQUESTS: Readonly<Record<string, LoggedRequest>> = {
  list: alarm(0, 0),
  fence: alarm(1, CORRUPT),
  disarm: alarm(2, CORRUPT),
  full: alarm(1, NOSPACE),
  freed: alarm(2, NOSPACE),
  put: [4, encodeMessage([[1, "key"]])],
  compact: [7, encodeMessage([[1, 999]])],
  grant: grant(77n),
  user: [1100, encodeMessage([[1, "name"]])],
};

describe.each(["3.4.23", "3.7.4"])("a fence of etcd %s", async (version) => {
  const disk = await etcdDisk(`members-${version}`, "/log/");

  /** `log` has names of REQUESTS, and "|" at the index of the database. `alarmed`: the ids of its alarms CORRUPT. */
  async function open(log: string, alarmed: readonly bigint[] = [FENCE]): Promise<EtcdDirectory> {
    const fs = disk.copyDurableState().mount();
    const words = log.split(" ");
    const requests = words.filter((word) => word !== "|").map((word) => requireDefined(REQUESTS[word], word));
    await appendToLog(fs, `${MEMBER}/member/${LOG}`, requests);

    const path = `${MEMBER}/member/snap/db`;
    const bolt = new BoltReader(path, requireDefined(await disk.mount().openRead(path), "it was recorded"));
    const index = Buffer.alloc(8);
    index.writeUInt32BE(999 + words.indexOf("|"), 4);
    const copyOf = (bucket: string) => () =>
      Array.from(bolt.items(bucket), ({ key, value }) =>
        boltEntryOf(
          key.toString("latin1"),
          `${key}` === KEYS_IN_META_BUCKET.index ? index : Buffer.from(value),
        ),
      );
    const keys = alarmed.map((id) =>
      encodeMessage([
        [1, id],
        [2, CORRUPT],
      ]).toString("latin1"),
    );
    const buckets = {
      ...Object.fromEntries(Object.values(BUCKETS).map((name) => [name, copyOf(name)])),
      [BUCKETS.alarm]: () => keys.toSorted().map((key) => boltEntryOf(key, Buffer.alloc(0))),
    };
    const chunks = [...streamBboltFile(buckets, 1000)].filter((chunk) => chunk !== null);
    await fs.writeFile(path, Buffer.concat(chunks.map(({ bytes }) => bytes)));
    return openEtcdDirectory(fs, MEMBER);
  }

  test.each([
    "|",
    "fence | put grant compact",
    "| fence list put fence put",
    "| put user fence put",
    "full fence | full put",
    "fence disarm | put fence put",
    "| fence put disarm fence put",
    "fence | put disarm",
  ])("O5 is dropped if the log ends with: %s", async (log) => {
    await using etcd = await open(log);
    const { state } = convertedCluster(etcd, convertedMembers(etcd, false), await etcd.readState(() => {}));
    expect([etcd.areWritesFenced, state.clusterInfo.alarms]).toEqual([true, []]);
  });

  test.each([
    ["| put", 1000],
    ["fence | user put", 1001],
    ["fence | put disarm put", 1003],
    ["fence | disarm put fence put", 1002],
    ["| fence disarm put fence put", 1002],
    ["| disarm put fence", 1001],
    ["fence full | put", 1002],
    ["full fence freed | grant", 1003],
    ["full fence freed | fence put", 1004],
  ])("O5 does not excuse a write that it may have let pass: %s", async (log, entry) => {
    await expect(open(log)).rejects.toThrow(new RegExp(`lacks \\(entry ${entry};.*--abort`));
  });

  test("O5 that is only in the log does not excuse the writes before it", async () => {
    await expect(open("| put fence", [])).rejects.toThrow("lacks (entry 1000;");
  });

  test("does not hide an alarm of a present, a removed or an unknown member", async () => {
    const listed = `${await bytesOf(disk.mount(), "/log/6-unstarted/members")}`.match(/^\w+/gm) ?? [];
    expect(listed).toHaveLength(4);
    for (const id of ["0", ...listed])
      await expect(open("fence |", [FENCE, BigInt(`0x${id}`)])).rejects.toThrow("has the alarm CORRUPT");
  });
});

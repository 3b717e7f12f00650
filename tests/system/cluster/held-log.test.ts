/** Old log files of real members, with the default settings: what they are held for. */
import { expect } from "bun:test";
import { readdir } from "node:fs/promises";
import { join } from "node:path";
import { isLogFile, isSegmentFile } from "../../../src/engine/storage/server-files.ts";
import { bytes, EtcdApi } from "../../conformance/any-etcd/etcd-api.ts";
import { Deployment } from "../../harness/deployment.ts";
import { waitFor } from "../../harness/waiting.ts";
import { longTest } from "../../long-test.ts";

const MEGABYTE = Buffer.alloc(1_000_000, "v");

function apiOf(members: Deployment, n: number): EtcdApi {
  const api = new EtcdApi(members.clientAddress(n));
  members.defer(() => api.close());
  return api;
}

async function write(api: EtcdApi, megabytes: number): Promise<void> {
  for (let n = 0; n < megabytes; n++) await api.call("KV/Put", { key: bytes(`k${n}`), value: MEGABYTE });
}

longTest("S7: a follower that has missed several checkpoints catches up from the log files", async () => {
  await using members = await Deployment.create({ style: "etcd" });
  await members.bootstrap([0, 1, 2]);
  const { id: leader } = await members.leader(3);
  const follower = (leader + 1) % 3;
  await members.hasCaughtUp(follower, 3);
  await members.kill([follower]);
  await write(apiOf(members, leader), 100);
  await waitFor(
    "the log no longer has its entries",
    async () => (await members.status(leader)).firstLogIndex > 50,
  );
  const returned = await members.start(follower, { peers: [0, 1, 2] });
  expect(await apiOf(members, follower).call("KV/Range", { key: bytes("k99") })).toMatchObject({
    count: "1",
  });
  returned.signal("SIGTERM");
  expect((await returned.ended).output).not.toMatch(/snapshotReceiving|installed/);
});

longTest(
  "P15: a single member that was killed keeps the last copy of an old, silently damaged value",
  async () => {
    await using members = await Deployment.create({ style: "etcd" });
    await members.start(0);
    const victim = { key: bytes("victim"), value: Buffer.alloc(1000, "w") };
    await apiOf(members, 0).call("KV/Put", victim);
    // A start checks only the newest 64 MiB of values.
    await write(apiOf(members, 0), 110);
    await members.kill([0]);
    const directory = join(members.dataDirectory(0), "server_0");
    const names = (await readdir(directory)).toSorted();
    const file = Bun.file(join(directory, names.filter(isSegmentFile)[1] ?? ""));
    const content = Buffer.from(await file.bytes());
    await Bun.write(file, content.with(content.indexOf("wwww"), 0));
    await members.start(0);
    const oldest = join(directory, names.find(isLogFile) ?? "");
    await waitFor("the oldest log file is deleted", async () => !(await Bun.file(oldest).exists()));
    const { kvs } = await apiOf(members, 0).call("KV/Range", { key: victim.key });
    expect(kvs[0]?.value).toEqual(victim.value);
  },
);

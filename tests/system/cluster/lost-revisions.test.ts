/** What a client sees that knows a revision which a restore or a force has given up. */
import { expect } from "bun:test";
import { cp, rm } from "node:fs/promises";
import { Deployment } from "../../harness/deployment.ts";
import { longTest } from "../../long-test.ts";

const KEY = btoa("k");

async function put(cluster: Deployment, value: string): Promise<number> {
  return Number((await cluster.call(0, "kv/put", { key: KEY, value: btoa(value) })).header.revision);
}

async function save(cluster: Deployment, file: string): Promise<void> {
  const saved = await cluster.run("snapshot", "save", file, "--address", cluster.clientAddress(0));
  expect(saved.code, saved.stderr).toBe(0);
}

async function restore(cluster: Deployment, members: readonly number[], ...flags: string[]): Promise<void> {
  await cluster.kill(members);
  for (const n of members) await rm(cluster.dataDirectory(n), { recursive: true });
  await cluster.bootstrap(members, { flags });
}

/** Resolves to the first response of a watch after "created". */
async function resumeWatch(cluster: Deployment, n: number, lastSeen: number): Promise<object> {
  const request = { create_request: { key: KEY, start_revision: lastSeen + 1 } };
  const response = await cluster.post(n, "watch", request, AbortSignal.timeout(60_000));
  let text = "";
  for await (const chunk of response.body ?? []) {
    text += Buffer.from(chunk).toString();
    if (text.split("\n").length > 2) break;
  }
  return JSON.parse(text.split("\n")[1] ?? "").result;
}

longTest(
  "B2: plain restores give out no revision twice, and all members end a watch of a lost one",
  async () => {
    await using cluster = await Deployment.create({ style: "etcd" });
    const members = [0, 1, 2];
    await cluster.bootstrap(members);
    await put(cluster, "saved");
    await save(cluster, "first");
    for (const backup of ["first", "first", "latest", "first"]) {
      await save(cluster, "latest");
      const lost = await put(cluster, "lost");
      await restore(cluster, members, `--restore=${backup}`);
      const ranges = await Promise.all(members.map((n) => cluster.call(n, "kv/range", { key: KEY })));
      const revision = ranges[0]?.header.revision;
      expect(Number(revision)).toBeGreaterThan(lost);
      for (const n of members) {
        expect(ranges[n]).toMatchObject({
          header: { revision },
          kvs: [{ value: btoa("saved"), mod_revision: "2" }],
        });
        expect(await resumeWatch(cluster, n, lost)).toMatchObject({
          canceled: true,
          compact_revision: revision,
        });
      }
    }
  },
);

longTest("B2: a plain force gives out no revision of the writes that the survivor lacks", async () => {
  await using cluster = await Deployment.create({ style: "etcd" });
  const [directory, copy] = [cluster.dataDirectory(0), `${cluster.directory}/copy`];
  await cluster.start(0);
  await put(cluster, "kept");
  await cluster.stop([0]);
  await cp(directory, copy, { recursive: true });
  await cluster.start(0);
  const lost = await put(cluster, "lost");
  await cluster.kill([0]);
  await cluster.start(0, { dataDirectory: copy, flags: ["--force-new-cluster"] });
  expect(await put(cluster, "new")).toBeGreaterThan(lost);
  expect(await resumeWatch(cluster, 0, lost)).toMatchObject({ canceled: true });
});

longTest("B2: a restore with --bump-revision 0 has the history of the backup", async () => {
  await using cluster = await Deployment.create({ style: "etcd" });
  await cluster.start(0);
  const [revision, last] = [await put(cluster, "old"), await put(cluster, "new")];
  await save(cluster, "backup");
  await restore(cluster, [0], "--restore=backup", "--bump-revision=0");
  expect(await cluster.call(0, "kv/range", { key: KEY, revision })).toMatchObject({
    header: { revision: String(last) },
    kvs: [{ value: btoa("old") }],
  });
});

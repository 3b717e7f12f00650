/** A usual mistake in a recovery is noticed by watchers and by `raftkv check`. */
import { renameSync } from "node:fs";
import { expect } from "bun:test";
import { EtcdApi } from "../../conformance/any-etcd/etcd-api.ts";
import { Deployment } from "../../harness/deployment.ts";
import { waitFor } from "../../harness/waiting.ts";
import { longTest } from "../../long-test.ts";

const key = btoa("k");

/** Opens a watch, and resolves to a function that reads its next response. */
async function watch(api: EtcdApi, startRevision: number) {
  const watching = api.watch();
  watching.ask("k", { start_revision: startRevision });
  expect(await watching.stream.next()).toMatchObject({ created: true, canceled: false });
  return () => watching.stream.next();
}

longTest("a watcher is cancelled as compacted when a restore is taken back", async () => {
  await using cluster = await Deployment.create({ style: "etcd" });
  using clients = new DisposableStack();
  await cluster.start(0);
  await cluster.call(0, "kv/put", { key });
  await cluster.run("snapshot", "save", "backup", "--address", cluster.clientAddress(0));
  await cluster.stop([0]);
  await cluster.start(0, { flags: ["--restore=backup"], dataDirectory: "restored" });
  const known = Number((await cluster.call(0, "kv/put", { key })).header.revision);
  await cluster.stop([0]);
  await cluster.start(0);

  const api = clients.adopt(new EtcdApi(cluster.clientAddress(0)), (client) => client.close());
  for (const revision of [known + 1, 1_000_002]) {
    const { canceled, compact_revision } = await (await watch(api, revision))();
    expect([canceled, Number(compact_revision)]).toEqual([true, 2]);
  }
  const near = await watch(api, 4);
  for (let count = 0; count < 2; count++) await cluster.call(0, "kv/put", { key });
  expect((await near()).events).toHaveLength(1);
});

longTest("a frontend cancels its watches as compacted when StartRaft replaces the cluster", async () => {
  await using cluster = await Deployment.create();
  using clients = new DisposableStack();
  await cluster.startFrontend();
  await cluster.startRaft(1);
  await cluster.put("k", "old");
  const next = await watch(
    clients.adopt(new EtcdApi(cluster.frontendAddress), (client) => client.close()),
    0,
  );
  await cluster.startRaft(1);
  const { canceled, compact_revision } = await next();
  expect([canceled, Number(compact_revision)]).toEqual([true, 1]);
});

longTest(
  "B4: check reports --restore beside existing data only if the flag is new at this start",
  async () => {
    await using cluster = await Deployment.create({ style: "etcd" });
    const address = ["--address", cluster.clientAddress(0)];
    const isReportedWith = async (...flags: string[]): Promise<boolean> => {
      await cluster.stop([0]);
      await cluster.start(0, { flags });
      await waitFor("the member reports its vitals", async () => (await cluster.status(0)).vitals);
      return (await cluster.run("check", ...address)).stdout.includes("nothing was restored");
    };
    expect(await isReportedWith()).toBe(false);
    await cluster.run("snapshot", "save", "backup", ...address);
    expect(await isReportedWith("--restore=backup")).toBe(true);
    await cluster.stop([0]);
    renameSync(cluster.dataDirectory(0), `${cluster.dataDirectory(0)}.old`);
    expect(await isReportedWith("--restore=backup")).toBe(false);
    expect(await isReportedWith("--restore=backup")).toBe(false);
    expect(await isReportedWith("--restore=another")).toBe(true);
    expect(await isReportedWith()).toBe(false);
  },
);

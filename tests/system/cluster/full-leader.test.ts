import { expect } from "bun:test";
import { Deployment } from "../../harness/deployment.ts";
import { CAN_INJECT, failCalls } from "../../harness/failing-disk.ts";
import { waitFor } from "../../harness/waiting.ts";
import { needs } from "../../needs.ts";

const peers = [0, 1, 2];
const key = btoa("key");

needs("strace and the right to mount", CAN_INJECT).longTest(
  "P6: writes and deletes go on when the leader's disk fills during a checkpoint that a follower needs",
  async () => {
    await using cluster = await Deployment.create({ style: "etcd" });
    const checkpoint = (n: number) => cluster.server(n).call("TakeSnapshot", { anyServer: true }, 30_000);
    await cluster.bootstrap(peers);
    await waitFor("a put", () => cluster.call(2, "kv/put", { key }));
    await cluster.stop([2]);
    const { lastLogIndex } = await cluster.leader([0, 1]);
    await waitFor("no log has the entries that m2 lacks", async () => {
      for (let count = 0; count < 8; count++)
        await cluster.call(0, "kv/put", { key, value: "AAAA".repeat(300_000) });
      for (const n of [0, 1]) await checkpoint(n);
      // A start keeps no log for a follower.
      await cluster.stop([0, 1]);
      await Promise.all([0, 1].map((n) => cluster.start(n, { peers })));
      return (await cluster.leader([0, 1])).firstLogIndex > lastLogIndex + 1;
    });
    await waitFor("a put", () => cluster.call(0, "kv/put", { key }));

    const { id } = await cluster.leader([0, 1]);
    const paths = [`${cluster.dataDirectory(id)}/server_${id}.json.tmp`];
    const end = await failCalls(cluster.process(id).pid, { calls: "writes", code: "ENOSPC", paths });
    await checkpoint(id);
    expect(await cluster.status(id)).toMatchObject({ diskFull: true });
    cluster.launch(2, { peers });
    await waitFor("a put at the full leader's cluster", () => cluster.call(1 - id, "kv/put", { key }));
    expect(await cluster.call(1 - id, "kv/deleterange", { key })).toMatchObject({ deleted: "1" });
    await end();
  },
);

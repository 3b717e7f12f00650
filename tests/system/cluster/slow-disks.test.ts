import { expect } from "bun:test";
import { Deployment } from "../../harness/deployment.ts";
import { CAN_INJECT, delaySyncs } from "../../harness/failing-disk.ts";
import { waitFor } from "../../harness/waiting.ts";
import { needs } from "../../needs.ts";

const peers = [0, 1, 2];
const key = btoa("key");

needs("strace and the right to mount", CAN_INJECT).longTest(
  "E17: writes go on after the leader's death, although one fsync outlasts the election timeout",
  async () => {
    await using cluster = await Deployment.create({ style: "etcd" });
    await cluster.bootstrap(peers, { flags: ["--heartbeat-interval=30", "--election-timeout=150"] });
    await waitFor("a put", () => cluster.call(0, "kv/put", { key }));
    const { id } = await cluster.leader(peers);
    const others = peers.filter((n) => n !== id);
    const ends = await Promise.all(others.map((n) => delaySyncs(cluster.process(n).pid, 400)));
    cluster.defer(async () => void (await Promise.all(ends.map((end) => end()))));
    await cluster.kill([id]);

    const successor = await cluster.leader(others);
    await waitFor("a put", () => cluster.call(successor.id, "kv/put", { key, value: btoa("after") }));
    expect(await cluster.call(successor.id, "kv/range", { key })).toMatchObject({
      kvs: [{ value: btoa("after") }],
    });
  },
);

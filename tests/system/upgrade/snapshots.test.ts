import { expect } from "bun:test";
import { Deployment } from "../../harness/deployment.ts";
import { earlierRelease, EXECUTABLE } from "../../harness/programs.ts";
import { waitFor } from "../../harness/waiting.ts";
import { longTest } from "../../long-test.ts";

const peers = [0, 1, 2];
const flags = ["--snapshot-count=10"];
const KEYS = 60;
const valueOf = (n: number) => Buffer.alloc(300_000, `value ${n}`).toBase64();

for (const isLeaderOld of [false, true])
  longTest(
    `S6: ${isLeaderOld ? "a leader" : "a follower"} of release 0.8 takes part in a snapshot transfer of many chunks`,
    async () => {
      const old = { peers, flags, program: earlierRelease("9f757db6") };
      const present = { peers, flags, program: EXECUTABLE };
      await using cluster = await Deployment.create({ style: "etcd" });
      const call = (n: number, path: string, body: object) =>
        waitFor(path, () => cluster.call(n, path, body));
      await cluster.bootstrap(peers, old);
      await call(0, "kv/put", { key: btoa("first") });
      await cluster.stop([2]);
      if (!isLeaderOld) {
        await cluster.stop([0, 1]);
        await Promise.all([0, 1].map((n) => cluster.start(n, present)));
      }
      // A failed comparison adds to the log but not to the store, which makes the snapshot the cheaper way to catch up.
      const compare = [{ key: btoa("absent"), target: "VERSION", version: 1 }];
      const padding = { compare, success: [{ request_put: { key: btoa("absent"), value: valueOf(0) } }] };
      for (let n = 0; n < KEYS; n += 1) {
        await call(0, "kv/txn", padding);
        await call(0, "kv/put", { key: btoa(`key${n}`), value: valueOf(n) });
      }
      for (const n of [0, 1])
        await waitFor(
          "the idle member drops its log",
          async () => (await cluster.status(n)).firstLogIndex > 2 * KEYS,
        );
      // A restarted member holds no log for the absent one.
      await cluster.stop([0, 1]);
      await Promise.all([0, 1].map((n) => cluster.start(n, isLeaderOld ? old : present)));
      await cluster.start(2, isLeaderOld ? present : old);
      await call(2, "kv/range", { key: btoa("first") });
      for (let n = 0; n < KEYS; n += 1) {
        const answer = await call(2, "kv/range", { key: btoa(`key${n}`), serializable: true });
        expect(answer).toMatchObject({ kvs: [{ value: valueOf(n) }] });
      }
      const logs = () => peers.map((n) => cluster.process(n).output()).join("");
      await waitFor("the leader logs the transfer", () => logs().includes("snapshotSent"));
      expect(logs()).not.toContain("snapshotRefused");
    },
  );

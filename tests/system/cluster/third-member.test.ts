/** A small or distant member is kept from leading by a longer election timeout, as with etcd. */
import { expect } from "bun:test";
import { Deployment } from "../../harness/deployment.ts";
import { longTest } from "../../long-test.ts";

const ALL = [0, 1, 2];

for (const signal of ["SIGKILL", "SIGTERM"] as const) {
  longTest(
    `E16: after ${signal} for the leader, the member with the shorter election timeout leads`,
    async () => {
      await using cluster = await Deployment.create({ style: "etcd" });
      await cluster.bootstrap(ALL);
      await cluster.stop([0]);
      await cluster.leader([1, 2]);
      await cluster.start(0, { peers: ALL, flags: ["--election-timeout=20000"] });
      await cluster.call(0, "kv/put", { key: btoa("k") });
      for (const id of ALL) await cluster.hasCaughtUp(id, ALL.length);
      const { id: leader } = await cluster.leader(ALL);
      const other = leader === 1 ? 2 : 1;
      await cluster.stop([leader], signal);
      expect((await cluster.leader([0, other])).id).toBe(other);
    },
  );
}

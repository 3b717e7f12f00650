/** A server that cannot serve a write says so at once, and says that nothing was written. */
import { expect } from "bun:test";
import { Deployment } from "../../harness/deployment.ts";
import { PATIENT } from "../../harness/settings.ts";
import { waitFor } from "../../harness/waiting.ts";
import { longTest } from "../../long-test.ts";

longTest("a write at a frontend without a cluster is an outage, and no unknown outcome", async () => {
  await using cluster = await Deployment.create();
  await cluster.startFrontend();
  for (const command of ["put a b", "put a b --ttl 5", "put a b --if-revision 0", "delete a", "role add r"]) {
    const { code, stderr } = await cluster.run(...command.split(" "), "--address", cluster.frontendAddress);
    expect([command, code, stderr]).toEqual([command, 3, expect.stringContaining("raftkv new-cluster")]);
  }
});

for (const role of ["follower", "leader"])
  longTest(
    `a removed ${role} ends its clients' streams, and refuses them until it is added again`,
    async () => {
      await using cluster = await Deployment.create({ settings: PATIENT });
      await cluster.bootstrap([0, 1, 2]);
      const removed = ((await cluster.leader(3)).id + Number(role === "follower")) % 3;
      const at = (id: number): readonly string[] => ["--address", cluster.clientAddress(id % 3)];
      const request = { create_request: { key: btoa("k") } };
      const watch = await cluster.post(removed, "watch", request, new AbortController().signal);

      expect(await cluster.run("member", "remove", String(removed), ...at(removed + 1))).toMatchObject({
        code: 0,
      });
      expect(await watch.text()).toContain('{"error":{"code":14');
      expect(await cluster.run("put", "k", "v", ...at(removed))).toMatchObject({
        code: 3,
        stderr: expect.stringContaining("(no leader): nothing was done"),
      });

      const added = await cluster.run(
        "member",
        "add",
        String(removed),
        "--at",
        cluster.address(removed),
        ...at(removed + 1),
      );
      expect(added).toMatchObject({ code: 0 });
      await waitFor("the member serves again", () => cluster.call(removed, "kv/put", { key: btoa("k") }));
    },
  );

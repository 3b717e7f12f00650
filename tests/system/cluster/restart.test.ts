/** What a restarted member answers before it has heard a leader. */
import { expect } from "bun:test";
import { bytes, EtcdApi, failure } from "../../conformance/any-etcd/etcd-api.ts";
import { Deployment } from "../../harness/deployment.ts";
import { waitFor } from "../../harness/waiting.ts";
import { longTest } from "../../long-test.ts";

const RANGE = { key: bytes("a"), serializable: true };
const LOCAL_CALLS = [
  ["KV/Range", RANGE],
  ["KV/Txn", { success: [{ request_range: RANGE }] }],
  ["Maintenance/Status", {}],
  ["Maintenance/Hash", {}],
  ["Maintenance/HashKV", {}],
  ["Cluster/MemberList", {}],
] as const;

longTest(
  "P12: a member without a quorum serves all it had after a clean stop, and nothing older after a crash",
  async () => {
    const deployment = await Deployment.create();
    const address = deployment.address(0);
    const statusOf = async (path: string): Promise<number> =>
      (await fetch(`http://${address}${path}`, { keepalive: false })).status;
    let client = new EtcdApi(address);
    const restart = async (signal: "SIGTERM" | "SIGKILL"): Promise<void> => {
      client.close();
      await deployment.stop([0], signal);
      await waitFor("the server has ended", async () => deployment.pids(0).length === 0);
      await deployment.start(0);
      client = new EtcdApi(address);
    };
    try {
      await deployment.bootstrap([0, 1]);
      await waitFor("a put", async () => (await client.put("a", "1").catch(() => 0)) > 0);
      const { kvs, header } = await client.call("KV/Range", { key: bytes("a") });
      const served = { kvs, header: { revision: header.revision } };
      await deployment.kill([1]);

      await restart("SIGTERM");
      expect(await client.call("KV/Range", RANGE)).toMatchObject(served);

      await restart("SIGKILL");
      expect(await deployment.getOn(0, "a")).toBe("1");
      // This does not make up for the crash.
      await restart("SIGTERM");
      const snapshot = failure(client.snapshot());
      const calls = [
        ...LOCAL_CALLS.map(([name, request]) => client.call(name, request)),
        client.watch().create("a"),
      ];
      for (const error of await Promise.all(calls.map(failure))) {
        expect(error).toBe("14 this member has not caught up since its start: there is no leader");
      }
      expect(await snapshot).toContain("has no leader, so its data may be old");
      const probes = ["/livez", "/health?serializable=true", "/metrics", "/readyz", "/health"];
      expect(await Promise.all(probes.map(statusOf))).toEqual([200, 200, 200, 503, 503]);

      await deployment.start(1);
      await waitFor("the member is ready", async () => (await statusOf("/readyz")) === 200);
      expect(await client.call("KV/Range", RANGE)).toMatchObject(served);
    } finally {
      client.close();
      await deployment.close();
    }
  },
);

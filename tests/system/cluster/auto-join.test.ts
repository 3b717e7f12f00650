import { expect } from "bun:test";
import { ANONYMOUS_PLAINTEXT_DIALER } from "../../../src/net/dialer.ts";
import { RpcClient } from "../../../src/net/rpc-client.ts";
import { Deployment } from "../../harness/deployment.ts";
import { waitFor } from "../../harness/waiting.ts";
import { longTest } from "../../long-test.ts";

const FOUNDERS = [0, 1, 2];
const AUTO_JOIN = { peers: FOUNDERS, flags: ["--auto-join"] };
const PAIR = { key: btoa("key"), value: btoa("value") };

async function untilVoterWithData(cluster: Deployment, n: number): Promise<void> {
  await waitFor(`m${n} votes, and serves`, async () => {
    const { id, members } = await cluster.status(n);
    expect(await cluster.call(n, "kv/range", { key: PAIR.key })).toMatchObject({ kvs: [PAIR] });
    return members.some((member) => member.id === id && member.voter);
  });
}

longTest("a member joins with the secret, and after its removal waits, alive and not ready", async () => {
  await using cluster = await Deployment.create({ style: "etcd" });
  const probes = (): Promise<number[]> =>
    Promise.all(
      ["livez", "readyz"].map(async (path) => (await fetch(`${cluster.clientUrl(3)}/${path}`)).status),
    );
  const joining = cluster.launch(3, AUTO_JOIN);
  await cluster.bootstrap(FOUNDERS, AUTO_JOIN);
  await cluster.call(0, "kv/put", PAIR);
  await untilVoterWithData(cluster, 3);
  expect(await probes()).toEqual([200, 200]);

  const { member_id: ID } = (await cluster.call(3, "maintenance/status", {})).header;
  // A change is refused until the one before it is committed.
  await waitFor("m3 is removed", () => cluster.call(0, "cluster/member/remove", { ID }));
  await waitFor("m3 names the next step", () => joining.output().includes("To add it again"));
  expect(await probes()).toEqual([200, 503]);

  await waitFor("m3 is added", () =>
    cluster.call(0, "cluster/member/add", { peerURLs: [cluster.peerUrl(3)] }),
  );
  await untilVoterWithData(cluster, 3);
  expect((await joining.stop("SIGTERM")).code).toBe(0);
});

longTest("the agent of a backup finds the other members at the kind of port that it calls", async () => {
  await using cluster = await Deployment.create({ style: "etcd" });
  await cluster.bootstrap(FOUNDERS, AUTO_JOIN);
  for (const kind of ["peerUrl", "clientUrl"] as const) {
    const client = new RpcClient("Backup", new URL(cluster[kind](0)).host, ANONYMOUS_PLAINTEXT_DIALER);
    await waitFor(`m0 names each ${kind}`, async () => {
      const { clientUrls } = await client.call("ReadLog", {}, 10_000);
      expect(clientUrls).toEqual([cluster[kind](1), cluster[kind](2)]);
      return true;
    }).finally(() => client.close());
  }
});

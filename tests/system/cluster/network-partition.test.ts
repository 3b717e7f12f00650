/** Servers in network namespaces, each with its own IP address. Links between them are cut or slowed down. */
import { afterEach, expect } from "bun:test";
import { Deployment } from "../../harness/deployment.ts";
import { whyUnavailable } from "../../harness/network-namespaces.ts";
import { waitFor } from "../../harness/waiting.ts";
import { getOnce, linearizableGet, putAtLeader } from "../../harness/member-calls.ts";
import { PATIENT } from "../../harness/settings.ts";
import { needs } from "../../needs.ts";
import { afterLongTests, beforeLongTests } from "../../long-hooks.ts";
import { longTest } from "../../long-test.ts";

const IDS = [0, 1, 2];

const missing = whyUnavailable();

let cluster: Deployment;

async function healAndCheck(key: string, value: string): Promise<void> {
  cluster.network.heal();
  await cluster.leader(IDS);
  for (const id of IDS) expect(await linearizableGet(cluster, id, key)).toBe(value);
}

needs("network namespaces", missing === null).describe("network partitions", () => {
  beforeLongTests(async () => {
    cluster = await Deployment.create({ settings: PATIENT, namespaces: IDS.length });
    await cluster.bootstrap(IDS);
  });

  afterEach(() => cluster.network.heal());

  afterLongTests(() => cluster.close());

  longTest(
    "E8, L1: the majority elects a new leader, and the old one serves no linearizable read",
    async () => {
      const { id: old } = await cluster.leader(IDS);
      const others = IDS.filter((id) => id !== old);
      await putAtLeader(cluster, [old], "k", "1");
      for (const other of others) cluster.network.cut(old, other);
      await putAtLeader(cluster, others, "k", "2");
      await expect(getOnce(cluster, old, "k", "LINEARIZABLE")).rejects.toThrow();
      expect(await getOnce(cluster, old, "k", "LOCAL")).toBe("1");
      for (const id of others) expect(await linearizableGet(cluster, id, "k")).toBe("2");
      await healAndCheck("k", "2");
    },
  );

  longTest("E8, E9: a leader that can send but not receive steps down", async () => {
    const { id: old } = await cluster.leader(IDS);
    const others = IDS.filter((id) => id !== old);
    for (const other of others) cluster.network.cutOneWay(other, old);
    expect(await putAtLeader(cluster, others, "one way", "1")).not.toBe(old);
    await waitFor("the old leader steps down", async () => (await cluster.status(old)).role !== "leader");
    await healAndCheck("one way", "1");
  });

  longTest("R7, I4: a follower behind a slow link does not delay writes", async () => {
    const { id: leader } = await cluster.leader(IDS);
    const slow = (leader + 1) % IDS.length;
    const others = IDS.filter((id) => id !== slow);
    cluster.network.slow(slow, 64);
    // The link needs a minute for half of these values.
    const value = "v".repeat(50_000);
    for (let i = 0; i < 20; i += 1) await putAtLeader(cluster, others, "slow link", `${i}${value}`);
    // All writes are acknowledged. The cut keeps the follower's log as it is now.
    for (const other of others) cluster.network.cut(slow, other);
    const { commitIndex } = await cluster.leader(others);
    const { lastLogIndex } = await waitFor("the follower reports its log", () => cluster.status(slow));
    expect(lastLogIndex).toBeLessThan(commitIndex - 10);
    await healAndCheck("slow link", `19${value}`);
  });
});

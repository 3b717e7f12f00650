/** Servers in network namespaces, each with its own IP address. Links between them are cut or slowed down. */
import { afterAll, afterEach, beforeAll, expect, setDefaultTimeout, test } from "bun:test";
import { ManualCluster } from "../harness/manual-cluster.ts";
import { NetworkNamespaces, whyUnavailable } from "../harness/network-namespaces.ts";
import { waitFor } from "../harness/waiting.ts";
import { needs } from "../needs.ts";

setDefaultTimeout(300_000);

const PORT = 9001;
const IDS = [0, 1, 2];

const missing = whyUnavailable();

let network: NetworkNamespaces;
let cluster: ManualCluster;

async function healAndCheck(key: string, value: string): Promise<void> {
  network.heal();
  await cluster.leader(IDS);
  for (const id of IDS) expect(await cluster.get(id, key)).toBe(value);
}

needs("network namespaces", missing === null).describe("network partitions", () => {
  beforeAll(async () => {
    network = await NetworkNamespaces.create(IDS);
    cluster = await ManualCluster.create((id) => ({
      address: `${network.addressOf(id)}:${PORT}`,
      prefix: network.prefixOf(id),
    }));
    await cluster.bootstrap(IDS);
  });

  afterEach(() => network.heal());

  afterAll(async () => {
    await cluster.close();
    await network.close();
  });

  test("E8, L1: the majority elects a new leader, and the old one serves no linearizable read", async () => {
    const { id: old } = await cluster.leader(IDS);
    const others = IDS.filter((id) => id !== old);
    await cluster.put([old], "k", "1");
    for (const other of others) network.cut(old, other);
    await cluster.put(others, "k", "2");
    await expect(cluster.getOnce(old, "k", "LINEARIZABLE")).rejects.toThrow();
    expect(await cluster.getOnce(old, "k", "LOCAL")).toBe("1");
    for (const id of others) expect(await cluster.get(id, "k")).toBe("2");
    await healAndCheck("k", "2");
  });

  test("E8, E9: a leader that can send but not receive steps down", async () => {
    const { id: old } = await cluster.leader(IDS);
    const others = IDS.filter((id) => id !== old);
    for (const other of others) network.cutOneWay(other, old);
    expect(await cluster.put(others, "one way", "1")).not.toBe(old);
    await waitFor("the old leader steps down", async () => (await cluster.status(old)).role !== "leader");
    await healAndCheck("one way", "1");
  });

  test("R7, I4: a follower behind a slow link does not delay writes", async () => {
    const { id: leader } = await cluster.leader(IDS);
    const slow = (leader + 1) % IDS.length;
    const others = IDS.filter((id) => id !== slow);
    network.slow(slow, 64);
    // The link needs a minute for half of these values.
    const value = "v".repeat(50_000);
    for (let i = 0; i < 20; i += 1) await cluster.put(others, "slow link", `${i}${value}`);
    // All writes are acknowledged. The cut keeps the follower's log as it is now.
    for (const other of others) network.cut(slow, other);
    const { commitIndex } = await cluster.leader(others);
    const { lastLogIndex } = await waitFor("the follower reports its log", () => cluster.status(slow));
    expect(lastLogIndex).toBeLessThan(commitIndex - 10);
    await healAndCheck("slow link", `19${value}`);
  });
});

/** Calls get all the time that their clients allow, and no more. */
import { describe, expect, test } from "bun:test";
import type { ClusterSite } from "../../src/sim/lifecycle/site.ts";
import { bytes, failure, type Response } from "../conformance/any-etcd/etcd-api.ts";
import { leaderFirst, SimEtcdApi, startFrontend, withCluster } from "./simulated-cluster.ts";

const KEY = { key: bytes("k") };
const EXPIRED = "4 the deadline has passed";

/** Resolves to the outcome of a call, and how long it took. */
async function timed(call: Promise<unknown>): Promise<readonly [string, number]> {
  const beganMs = performance.now();
  const outcome = await call.then(
    () => "served",
    ({ message }: Error) => message,
  );
  return [outcome, Math.round((performance.now() - beganMs) / 10) * 10];
}

/** Leaves only one follower running. */
async function loseMajority(site: ClusterSite): Promise<void> {
  for (const machine of (await leaderFirst(site)).slice(0, 2)) machine.kill();
  await site.sleep(3000);
}

describe.each(["member", "frontend"])("at a %s", (kind) => {
  async function connect(site: ClusterSite, metadata = {}): Promise<SimEtcdApi> {
    const server = kind === "member" ? (await leaderFirst(site)).at(-1) : await startFrontend(site);
    const client = new SimEtcdApi(server ?? site.machines[0], metadata);
    await client.call("KV/Put", KEY);
    return client;
  }

  test("calls with a deadline of 5 ms are served", () =>
    withCluster(async (site) => {
      const client = await connect(site);
      client.timeoutMs = 5;
      await client.call("KV/Put", KEY);
      expect((await client.call("KV/Range", KEY)).kvs[0]?.version).toBe("2");
      expect(await client.callNative("FrontEnd", "Put", KEY)).toMatchObject({ code: "OK" });
      expect(await client.callNative("FrontEnd", "Get", KEY)).toMatchObject({ code: "OK", found: true });
    }));

  test("an expired deadline gives DEADLINE_EXCEEDED", () =>
    withCluster(async (site) => {
      const client = await connect(site);
      await loseMajority(site);
      client.timeoutMs = 300;
      for (const method of ["KV/Range", "KV/Put", "Lease/LeaseTimeToLive"])
        expect(await failure(client.call(method, KEY))).toStartWith("4 ");
    }));

  test("a read that waits for a majority ends at its deadline", () =>
    withCluster(async (site) => {
      const client = await connect(site);
      const hosts = site.machines.map(({ host }) => host);
      for (const host of hosts) site.network.unreachableHostsBySender.set(host, hosts);
      client.timeoutMs = 50;
      expect(await timed(client.call("KV/Range", KEY))).toEqual([EXPIRED, 50]);
    }));

  test("a call whose message never arrives ends at its deadline", () =>
    withCluster(async (site) => {
      const client = await connect(site);
      client.timeoutMs = 300;
      expect(await timed(client.stream<Response>("KV/Range").next())).toEqual([EXPIRED, 300]);
      const unfinished = client.stream<Response>("KV/Put");
      unfinished.send(KEY);
      expect(await timed(unfinished.next())).toEqual([EXPIRED, 300]);
    }));

  test("a serializable read with a short deadline needs no leader", () =>
    withCluster(async (site) => {
      const client = await connect(site);
      await site.sleep(500);
      await loseMajority(site);
      client.timeoutMs = 20;
      expect((await client.call("KV/Range", { ...KEY, serializable: true })).count).toBe("1");
    }));

  test("a call with hasleader does not wait for a leader that is long gone", () =>
    withCluster(async (site) => {
      const client = await connect(site, { hasleader: "true" });
      await loseMajority(site);
      const [first, second] = [
        await timed(client.call("KV/Range", KEY)),
        await timed(client.call("KV/Put", KEY)),
      ];
      expect([first[0], second[0]]).toEqual(Array(2).fill("14 etcdserver: no leader"));
      expect([first[1] < 1100, second[1] < 100]).toEqual([true, true]);
    }));
});

test("C7: a write that a frozen leader holds fails no earlier than its deadline", () =>
  withCluster(async (site) => {
    const client = new SimEtcdApi(await startFrontend(site));
    await client.call("KV/Put", KEY);
    for (const { host } of site.machines) site.isolatedHosts.add(host);
    client.timeoutMs = 200;
    expect(await timed(client.call("KV/Put", KEY))).toEqual([EXPIRED, 200]);
  }));

test("clients with short deadlines find the successor of a frozen leader", () =>
  withCluster(async (site) => {
    const client = new SimEtcdApi(await startFrontend(site));
    await client.call("KV/Put", KEY);
    site.isolatedHosts.add((await leaderFirst(site))[0].host);
    client.timeoutMs = 20;
    let failures = 0;
    while ((await timed(client.call("KV/Range", KEY)))[0] !== "served") failures += 1;
    expect(failures * client.timeoutMs).toBeLessThan(1000);
  }));

test("C7: etcd's Go client gets no DEADLINE_EXCEEDED that could come before its own, because it would repeat the write", () =>
  withCluster(async (site) => {
    const client = new SimEtcdApi(await startFrontend(site), { "user-agent": "grpc-go/1.80.0" });
    await client.call("KV/Put", KEY);
    for (const { host } of site.machines) site.isolatedHosts.add(host);
    client.timeoutMs = 200;
    expect(await timed(client.call("KV/Put", KEY))).toEqual([EXPIRED, 250]);
  }));

test("a serializable read at a frozen leader goes to its successor", () =>
  withCluster(async (site) => {
    const client = new SimEtcdApi(await startFrontend(site));
    await client.call("KV/Put", KEY);
    site.isolatedHosts.add((await leaderFirst(site))[0].host);
    client.timeoutMs = 700;
    const { header } = await client.call("KV/Range", { ...KEY, serializable: true });
    expect(header.member_id).toBe(String((await client.call("Maintenance/Status")).leader));
  }));

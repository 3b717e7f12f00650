/** A waiter whose call fails must leave the queue. Its key would otherwise hold the lock until its lease ends. */
import { expect, spyOn, test } from "bun:test";
import { StoreAccess } from "../../../../src/api/calls/store-access.ts";
import { ANSWER_LOST_ERROR } from "../../../../src/net/wire/write-errors.ts";
import { bytes, failure } from "../../../conformance/any-etcd/etcd-api.ts";
import { leaderFirst, SimEtcdApi, startFrontend, withCluster } from "../../../frontend/simulated-cluster.ts";
import { holdLock, queueAt, WAITER } from "./held-lock.ts";

test.each(["leader", "follower"])("a %s that stops removes the keys of its waiters", (role) =>
  withCluster(async (site) => {
    const [leader, follower = leader] = await leaderFirst(site);
    const [stopping, other] = role === "leader" ? [leader, follower] : [follower, leader];
    const waiting = (await holdLock(stopping)).start("Lock/Lock", WAITER);
    await site.sleep(100);
    expect(await queueAt(other)).toEqual(["lock/1", "lock/2"]);
    await stopping.stop();
    expect(await queueAt(other)).toEqual(["lock/1"]);
    expect(await failure(waiting.next())).toBe("14 etcdserver: server stopped");
  }),
);

test("a waiter goes on waiting if its member has lost the answer to its joining", () =>
  withCluster(async (site) => {
    const client = await holdLock(site.machines[0]);
    const { write } = StoreAccess.prototype;
    using _ = spyOn(StoreAccess.prototype, "write").mockImplementationOnce(async function (
      this: StoreAccess,
      ...args
    ) {
      await write.apply(this, args);
      throw ANSWER_LOST_ERROR;
    });
    const granted = client.call("Lock/Lock", WAITER).then(({ key }) => key.toString(), String);
    await site.sleep(100);
    await client.call("Lease/LeaseRevoke", { ID: 1 });
    expect(await granted).toBe("lock/2");
  }));

test("a call whose answer was lost does not undo what its client has proclaimed since", () =>
  withCluster(async (site) => {
    const client = new SimEtcdApi(site.machines[0]);
    const campaign = { name: bytes("vote"), lease: 1, value: bytes("old") };
    await client.call("Lease/LeaseGrant", { ID: 1, TTL: 600 });
    const proclaimed = Promise.withResolvers<void>();
    const { write } = StoreAccess.prototype;
    using _ = spyOn(StoreAccess.prototype, "write").mockImplementationOnce(async function (
      this: StoreAccess,
      ...args
    ) {
      await write.apply(this, args);
      await proclaimed.promise;
      throw ANSWER_LOST_ERROR;
    });
    const first = client.call("Election/Campaign", campaign).catch(String);
    await site.sleep(100);
    const { leader } = await client.call("Election/Campaign", campaign);
    await client.call("Election/Proclaim", { leader, value: bytes("new") });
    proclaimed.resolve();
    await first;
    const { kv } = await client.call("Election/Leader", { name: campaign.name });
    expect(kv?.value.toString()).toBe("new");
  }));

test("a Campaign whose answer was lost does not win with the value of an earlier one", () =>
  withCluster(async (site) => {
    const client = new SimEtcdApi(site.machines[0]);
    const campaign = { name: bytes("vote"), lease: 1, value: bytes("old") };
    await client.call("Lease/LeaseGrant", { ID: 1, TTL: 600 });
    await client.call("Election/Campaign", campaign);
    using _ = spyOn(StoreAccess.prototype, "write").mockRejectedValueOnce(ANSWER_LOST_ERROR);
    const second = client.call("Election/Campaign", { ...campaign, value: bytes("new") });
    expect(await second.then(() => "won", String)).toContain("request timed out");
    const { kv } = await client.call("Election/Leader", { name: campaign.name });
    expect(kv?.value.toString()).toBe("old");
  }));

test("a frontend that stops cancels the calls of its waiters", () =>
  withCluster(async (site) => {
    const frontend = await startFrontend(site);
    (await holdLock(frontend)).start("Lock/Lock", WAITER);
    await site.sleep(100);
    expect(await queueAt(site.machines[0])).toEqual(["lock/1", "lock/2"]);
    await frontend.stop();
    await site.sleep(100);
    expect(await queueAt(site.machines[0])).toEqual(["lock/1"]);
  }));

test("a waiter that has failed with 'no leader' leaves the queue when the leader is back", () =>
  withCluster(async (site) => {
    const [leader, follower = leader] = await leaderFirst(site);
    await holdLock(leader);
    const waiting = new SimEtcdApi(follower, { hasleader: "true" }).start("Lock/Lock", WAITER);
    await site.sleep(100);
    const { unreachableHostsBySender } = site.network;
    for (const { host } of site.machines) unreachableHostsBySender.set(host, [follower.host]);
    expect(await failure(waiting.next())).toBe("14 etcdserver: no leader");
    expect(await queueAt(leader)).toEqual(["lock/1", "lock/2"]);
    unreachableHostsBySender.clear();
    await site.sleep(5000);
    expect(await queueAt(leader)).toEqual(["lock/1"]);
  }));

test("a waiter that has failed with 'no leader' at a frontend leaves the queue when the leader is back", () =>
  withCluster(async (site) => {
    const frontend = await startFrontend(site);
    await holdLock(frontend);
    const waiting = new SimEtcdApi(frontend, { hasleader: "true" }).start("Lock/Lock", WAITER);
    await site.sleep(100);
    const { unreachableHostsBySender } = site.network;
    const hosts = site.machines.map(({ host }) => host);
    for (const host of hosts) unreachableHostsBySender.set(host, hosts);
    expect(await failure(waiting.next())).toBe("14 etcdserver: no leader");
    await site.sleep(10_000);
    unreachableHostsBySender.clear();
    await site.sleep(10_000);
    expect(await queueAt(frontend)).toEqual(["lock/1"]);
  }));

/** All calls with one lease share one key, so a cancelled call also removes the key of a call that still waits. */
import { expect, test } from "bun:test";
import { bytes } from "../../../conformance/any-etcd/etcd-api.ts";
import { SimEtcdApi, withCluster } from "../../../frontend/simulated-cluster.ts";
import { holdLock, queueAt, WAITER } from "./held-lock.ts";

test.each(["Lock/Lock", "Election/Campaign"])(
  "%s succeeds although another call with its living lease is cancelled",
  (method) =>
    withCluster(async (site) => {
      const client = await holdLock(site.machines[0]);
      const [cancelled, waiting] = [client.start(method, WAITER), client.start(method, WAITER)];
      await site.sleep(100);
      cancelled.cancel();
      await site.sleep(100);
      await client.call("Lock/Unlock", { key: bytes("lock/1") });
      const { key, leader } = await waiting.next();
      expect([String(key ?? leader.key), await queueAt(site.machines[0])]).toEqual(["lock/2", ["lock/2"]]);
    }),
);

test("a call on a dead connection does not join the queue again", () =>
  withCluster(async (site) => {
    const [member] = site.machines;
    (await holdLock(member)).start("Lock/Lock", WAITER);
    await site.sleep(100);
    site.network.blackholeConnections(site.clock.host);
    const retry = new SimEtcdApi(member).start("Lock/Lock", WAITER);
    await site.sleep(100);
    expect(await queueAt(member)).toEqual(["lock/1", "lock/2"]);
    retry.cancel();
    await site.sleep(1000);
    expect(await queueAt(member)).toEqual(["lock/1"]);
  }));

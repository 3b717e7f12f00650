/** All calls with one lease share one key, so a cancelled call also removes the key of a call that still waits. */
import { expect, test } from "bun:test";
import { KEY_REMOVED_ERROR, waitForSignOfLife } from "../../../../src/api/etcd/locks/rejoining.ts";
import { bytes } from "../../../conformance/any-etcd/etcd-api.ts";
import { SimEtcdApi, startFrontend, withCluster } from "../../../frontend/simulated-cluster.ts";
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

test("a call at a frontend joins the queue again", () =>
  withCluster(async (site) => {
    const client = await holdLock(await startFrontend(site));
    const [cancelled, waiting] = [client.start("Lock/Lock", WAITER), client.start("Lock/Lock", WAITER)];
    await site.sleep(100);
    cancelled.cancel();
    await site.sleep(100);
    await client.call("Lock/Unlock", { key: bytes("lock/1") });
    expect(String((await waiting.next()).key)).toBe("lock/2");
  }));

test.each(["member", "frontend"])(
  "a call on a dead connection to a %s does not join the queue again",
  (kind) =>
    withCluster(async (site) => {
      const server = kind === "member" ? site.machines[0] : await startFrontend(site);
      (await holdLock(server)).start("Lock/Lock", WAITER);
      await site.sleep(100);
      site.network.blackholeConnections(site.clock.host);
      const retry = new SimEtcdApi(server).start("Lock/Lock", WAITER);
      await site.sleep(100);
      expect(await queueAt(server)).toEqual(["lock/1", "lock/2"]);
      retry.cancel();
      await site.sleep(1000);
      expect(await queueAt(server)).toEqual(["lock/1"]);
    }),
);

test("a JSON call, whose client cannot be asked, joins the queue again only while it is young", async () => {
  const call = { connection: { isInProcess: true }, pingClient: (onAnswer: () => void) => onAnswer() };
  const ask = (ageMs: number) =>
    waitForSignOfLife({ call: call as never, signal: new AbortController().signal, ageMs: () => ageMs }).then(
      () => "joins",
      (error: unknown) => error,
    );
  expect([await ask(1000), await ask(1001)]).toEqual(["joins", KEY_REMOVED_ERROR]);
});

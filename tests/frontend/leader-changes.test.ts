/** A frontend while its cluster changes or lacks a leader. On a busy machine, real probes would time out. */
import { expect, test } from "bun:test";
import { ClientStream } from "../../src/net/grpc/client/client-stream.ts";
import type { GrpcClient } from "../../src/net/grpc/client/client.ts";
import { frameMessage } from "../../src/net/grpc/message.ts";
import { RPC } from "../../src/net/methods.ts";
import { RpcClient } from "../../src/net/rpc-client.ts";
import { bytes } from "../conformance/any-etcd/etcd-api.ts";
import { leaderFirst, SimEtcdApi, startFrontend, withCluster } from "./simulated-cluster.ts";

/** An encoded HealthCheckResponse. */
const SERVING = "\x08\x01";

/** Returns the first response of Health/Watch, which the frontend answers itself. */
async function healthOf(grpc: GrpcClient): Promise<string> {
  const stream = new ClientStream(grpc, RPC.Health.Watch.path, { timeoutMs: 1000 });
  stream.call.send(frameMessage(Buffer.alloc(0)), true);
  const { value } = await stream[Symbol.asyncIterator]().next();
  stream.call.cancel();
  return String(value);
}

test("an idle frontend stays healthy when another server takes the leadership", () =>
  withCluster(async (site) => {
    const [leader, next = leader] = await leaderFirst(site);
    const { grpc } = new SimEtcdApi(await startFrontend(site));
    await site.sleep(100);
    expect(await healthOf(grpc)).toBe(SERVING);
    const { header } = await new SimEtcdApi(next).call("Maintenance/Status");
    await new SimEtcdApi(leader).call("Maintenance/MoveLeader", { targetID: header.member_id });
    expect((await leaderFirst(site))[0].host).toBe(next.host);
    expect(await healthOf(grpc)).toBe(SERVING);
  }));

test("reads with consistency LOCAL are served without a leader", () =>
  withCluster(async (site) => {
    const { machines, network } = site;
    const frontend = await startFrontend(site);
    await new SimEtcdApi(frontend).call("KV/Put", { key: bytes("k"), value: bytes("v") });
    await site.sleep(500);
    const hosts = machines.map(({ host }) => host);
    for (const host of hosts) network.unreachableHostsBySender.set(host, hosts);
    await site.sleep(3000);
    for (const machine of machines) expect((await site.statusOf(machine))?.role).not.toBe("leader");

    const client = new RpcClient("FrontEnd", frontend.address, site.authenticator.dialer);
    for (const machine of machines) {
      const { value } = await client.call("Get", { key: bytes("k"), consistency: "LOCAL" }, 1000);
      expect(String(value)).toBe("v");
      machine.kill();
    }
  }));

test("W9: a cancelled Campaign does not overwrite the value of a later one with the same lease", () =>
  withCluster(async (site) => {
    const frontend = await startFrontend(site);
    const [leader, follower = leader] = await leaderFirst(site);
    const direct = new SimEtcdApi(follower);
    const name = bytes("election");
    const { ID: lease } = await direct.call("Lease/LeaseGrant", { TTL: 100 });
    const { leader: holder } = await direct.call("Election/Campaign", { name });
    const cancelled = new SimEtcdApi(frontend).start("Election/Campaign", {
      name,
      lease,
      value: bytes("old"),
    });
    await site.sleep(500);
    site.network.unreachableHostsBySender.set(
      frontend.host,
      site.machines.map(({ host }) => host),
    );
    await site.sleep(4000);
    cancelled.cancel();
    await direct.call("Election/Resign", { leader: holder });
    await direct.call("Election/Campaign", { name, lease, value: bytes("new") });
    site.network.unreachableHostsBySender.clear();
    await site.sleep(10_000);
    expect(String((await direct.call("Election/Leader", { name })).kv.value)).toBe("new");
  }));

test.each(["is killed", "is cut off"])(
  "W9: a cancelled Lock leaves the queue, although the leader %s at that moment",
  (what) =>
    withCluster(async (site) => {
      const frontend = await startFrontend(site);
      const [leader, follower = leader] = await leaderFirst(site);
      const direct = new SimEtcdApi(follower);
      const name = bytes("lock");
      const queued = async () =>
        (await direct.call("KV/Range", { key: bytes("lock/"), range_end: bytes("lock0") })).kvs.length;
      await direct.call("Lock/Lock", { name });
      const cancelled = new SimEtcdApi(frontend).start("Lock/Lock", { name });
      await site.sleep(500);
      expect(await queued()).toBe(2);

      const others = [frontend, ...site.machines].filter((each) => each !== leader).map(({ host }) => host);
      site.network.unreachableHostsBySender.set(leader.host, others);
      for (const host of others) site.network.unreachableHostsBySender.set(host, [leader.host]);
      cancelled.cancel();
      if (what === "is killed") leader.kill();
      await site.sleep(10_000);
      expect(await queued()).toBe(1);
    }),
);

test("after MoveLeader, the next call goes to the new leader", () =>
  withCluster(async (site) => {
    const [leader, next = leader] = await leaderFirst(site);
    const client = new SimEtcdApi(await startFrontend(site));
    const { member_id: targetID } = (await new SimEtcdApi(next).call("Maintenance/Status")).header;
    await client.call("Maintenance/MoveLeader", { targetID });
    expect((await client.call("Maintenance/Status")).header.member_id).toBe(targetID);
  }));

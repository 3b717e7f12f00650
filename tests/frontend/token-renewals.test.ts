/** W11: a token stays valid while it is used, whichever member leads. */
import { describe, expect, test } from "bun:test";
import type { ClusterSite } from "../../src/sim/lifecycle/site.ts";
import { bytes, failure, type Response } from "../conformance/any-etcd/etcd-api.ts";
import {
  killLeader,
  leaderFirst,
  logIn,
  SimEtcdApi,
  startFrontend,
  TOKEN_LIFETIME_MS,
  withCluster,
} from "./simulated-cluster.ts";

const INVALID_TOKEN = "16 etcdserver: invalid auth token";
const KEY = { key: bytes("k") };

/** Repeats `use` for longer than a token lives without it. */
async function keepBusy(site: ClusterSite, use: () => Promise<unknown>): Promise<void> {
  for (let uses = 0; uses < 6; uses++) {
    await use();
    await site.sleep(TOKEN_LIFETIME_MS / 4);
  }
}

test("at a member, a token lives as long as it is used, and no longer", () =>
  withCluster(async (site) => {
    const client = new SimEtcdApi(site.machines[0], { token: await logIn(site) });
    await keepBusy(site, () => client.call("KV/Put", KEY));
    await site.sleep(TOKEN_LIFETIME_MS);
    expect(await failure(client.call("KV/Put", KEY))).toBe(INVALID_TOKEN);
  }));

test("a member that asks the others for its client vouches for the token", () =>
  withCluster(async (site) => {
    const client = new SimEtcdApi(site.machines[0], { token: await logIn(site) });
    await keepBusy(site, () => client.call("KV/Range", KEY));
    const { members } = await client.callNative("Journal", "Events", {});
    expect(members.map(({ error }) => error)).toEqual(["", "", ""]);
  }));

describe("at a frontend", () => {
  test.each([true, false])(
    "a busy client outlives the leader; the frontend has the secret: %p",
    (hasSecret) =>
      withCluster(async (site) => {
        const client = new SimEtcdApi(await startFrontend(site, { hasSecret }), { token: await logIn(site) });
        await keepBusy(site, () => client.call("KV/Put", KEY));
        await killLeader(site);
        expect((await client.call("Auth/AuthStatus")).enabled).toBe(true);
        expect((await client.call("KV/Range", KEY)).kvs[0]?.version).toBe("6");
        await site.sleep(TOKEN_LIFETIME_MS + 100);
        expect(await failure(client.call("KV/Range", KEY))).toBe(INVALID_TOKEN);
      }),
  );

  test("a busy client outlives two leaders in a row", () =>
    withCluster(async (site) => {
      const client = new SimEtcdApi(await startFrontend(site), { token: await logIn(site) });
      for (let uses = 0; uses < 2; uses++) await client.call("KV/Put", KEY);
      await site.sleep(TOKEN_LIFETIME_MS - 1000);
      const [first] = await leaderFirst(site);
      first.kill();
      for (let uses = 0; uses < 2; uses++) await client.call("KV/Put", KEY);
      first.start();
      await site.sleep(100);
      await killLeader(site);
      expect((await client.call("KV/Range", KEY)).count).toBe("1");
    }));

  test("a client that only renews its lease outlives the leader", () =>
    withCluster(async (site) => {
      const client = new SimEtcdApi(await startFrontend(site), { token: await logIn(site) });
      const { ID } = await client.call("Lease/LeaseGrant", { TTL: 10 });
      const renewals = client.stream<Response>("Lease/LeaseKeepAlive");
      const renew = async (): Promise<void> => {
        renewals.send({ ID });
        expect((await renewals.next()).TTL).toBe("10");
      };
      await keepBusy(site, renew);
      await killLeader(site);
      await renew();
    }));

  test("a busy client outlives a restart of the frontend", () =>
    withCluster(async (site) => {
      const [frontend, token] = [await startFrontend(site), await logIn(site)];
      const client = new SimEtcdApi(frontend, { token });
      await keepBusy(site, () => client.call("KV/Put", KEY));
      await frontend.stop();
      expect((await new SimEtcdApi(await startFrontend(site), { token }).call("KV/Range", KEY)).count).toBe(
        "1",
      );
    }));

  test("a call that needs no login does not revive an expired token", () =>
    withCluster(async (site) => {
      const client = new SimEtcdApi(await startFrontend(site), { token: await logIn(site) });
      await leaderFirst(site);
      await site.sleep(TOKEN_LIFETIME_MS);
      await keepBusy(site, () => client.callNative("FrontEnd", "WhoAmI", {}));
      expect(await failure(client.call("KV/Range", KEY))).toBe(INVALID_TOKEN);
    }));
});

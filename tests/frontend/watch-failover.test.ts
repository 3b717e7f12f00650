/** What a watch stream at a frontend gets when the leader dies. */
import { describe, expect, test } from "bun:test";
import type { ClusterSite } from "../../src/sim/lifecycle/site.ts";
import { bytes, failure, prefix, shown, type WatchResponse } from "../conformance/any-etcd/etcd-api.ts";
import {
  administer,
  FRAGMENT_BYTES,
  killLeader,
  leaderFirst,
  logIn,
  SimEtcdApi,
  startFrontend,
  TOKEN_LIFETIME_MS,
  withCluster,
  type SimStream,
} from "./simulated-cluster.ts";

type Watches = SimStream<WatchResponse>;

const CANNOT_RESUME = "14 the leader has changed, and cannot continue this stream: watch again";
const INVALID_TOKEN = "etcdserver: invalid auth token";

/** Asks for a watch, and returns the next response. */
async function create(watches: Watches, key: string, more: object = {}): Promise<string> {
  watches.send({ create_request: { key: bytes(key), ...more } });
  return shown(await watches.next());
}

test("the id of an ended watch is not given to another one", () =>
  withCluster(async (site) => {
    const watches: Watches = new SimEtcdApi(await startFrontend(site)).stream("Watch/Watch");
    expect([await create(watches, "a"), await create(watches, "b")]).toEqual(["0 created", "1 created"]);
    watches.send({ cancel_request: { watch_id: 1 } });
    expect(shown(await watches.next())).toBe("1 canceled");
    await killLeader(site);
    expect(await create(watches, "c")).toBe("2 created");
    await administer(site, "KV/Put", [1, "c"]);
    expect(shown(await watches.next())).toBe("2: put c= @2");
  }));

describe("between two fragments", () => {
  /** The response for these keys is larger than all buffers between the leader and the client. */
  const KEYS = Array.from({ length: 30 }, (_, n) => `big/${n + 10}`);

  /** Watch 1 has one fragment of its response when the leader dies. Then watch 0 gets an event. */
  async function interruptResponse(site: ClusterSite, compacts = false) {
    const frontend = await startFrontend(site);
    const client = new SimEtcdApi(frontend);
    for (const key of KEYS)
      await client.call("KV/Put", { key: bytes(key), value: Buffer.alloc(FRAGMENT_BYTES) });
    const watches: Watches = new SimEtcdApi(frontend).stream("Watch/Watch");
    await create(watches, "small");
    await create(watches, "big/", { ...prefix("big/"), prev_kv: true, fragment: true });
    await client.call("KV/DeleteRange", prefix("big/"));
    const first = await watches.next();
    // A compaction after the leader's death would race with the frontend's new watch.
    if (compacts) {
      const { header } = await client.call("KV/Put", { key: bytes("other") });
      await client.call("KV/Compact", { revision: header.revision });
    }
    await killLeader(site);
    const { revision } = (await client.call("KV/Put", { key: bytes("small") })).header;
    return { watches, first, revision };
  }

  test("W1: the rest of the response comes before the events of other watches", () =>
    withCluster(async (site) => {
      const { watches, first, revision } = await interruptResponse(site);
      const responses = [first];
      while (responses.at(-1)?.fragment === true) responses.push(await watches.next());
      expect(responses.flatMap(({ events }) => events.map(({ kv }) => kv.key.toString()))).toEqual(KEYS);
      expect(shown(await watches.next())).toBe(`0: put small= @${revision}`);
    }));

  test("the stream ends if the rest of the response has been compacted", () =>
    withCluster(async (site) => {
      const { watches } = await interruptResponse(site, true);
      const readFragments = async (): Promise<void> => {
        while ((await watches.next()).fragment);
      };
      expect(await failure(readFragments())).toBe(CANNOT_RESUME);
    }));
});

/** Returns a stream whose watch 0, of the key "k", is older than its token. */
async function outliveToken(site: ClusterSite, server: { readonly address: string }): Promise<Watches> {
  const watches: Watches = new SimEtcdApi(server, { token: await logIn(site) }).stream("Watch/Watch");
  expect(await create(watches, "k")).toBe("0 created");
  await site.sleep(TOKEN_LIFETIME_MS);
  return watches;
}

describe("with an expired token", () => {
  test("a watch goes on", () =>
    withCluster(async (site) => {
      const watches = await outliveToken(site, await startFrontend(site));
      await killLeader(site);
      await administer(site, "KV/Put", [1, "k"]);
      expect(shown(await watches.next())).toBe("0: put k= @2");
    }));

  test("an observer of an election goes on", () =>
    withCluster(async (site) => {
      const client = new SimEtcdApi(await startFrontend(site), { token: await logIn(site) });
      await administer(site, "Lease/LeaseGrant", [1, 3600], [2, 1]);
      await administer(site, "KV/Put", [1, "election/1"], [2, "before"], [3, 1]);
      const observer = client.start("Election/Observe", { name: bytes("election") });
      expect((await observer.next()).kv.value.toString()).toBe("before");
      await site.sleep(TOKEN_LIFETIME_MS);
      await killLeader(site);
      await administer(site, "KV/Put", [1, "election/1"], [2, "after"], [3, 1]);
      expect((await observer.next()).kv.value.toString()).toBe("after");
    }));

  test("a waiter for a lock, and an observer of an election without a leader, go on", () =>
    withCluster(async (site) => {
      const client = new SimEtcdApi(await startFrontend(site), { token: await logIn(site) });
      await administer(site, "Lease/LeaseGrant", [1, 3600], [2, 1]);
      await administer(site, "KV/Put", [1, "lock/1"], [3, 1]);
      const waiter = client.start("Lock/Lock", { name: bytes("lock") });
      const observer = client.start("Election/Observe", { name: bytes("election") });
      await site.sleep(TOKEN_LIFETIME_MS + 1000);
      await killLeader(site);
      await administer(site, "KV/DeleteRange", [1, "lock/1"]);
      await administer(site, "KV/Put", [1, "election/1"], [2, "first"], [3, 1]);
      expect((await waiter.next()).key.toString()).toStartWith("lock/");
      expect((await observer.next()).kv.value.toString()).toBe("first");
    }));

  test.each(["member", "frontend"])("a new watch on the same stream is refused at a %s", (kind) =>
    withCluster(async (site) => {
      const [leader, follower = leader] = await leaderFirst(site);
      const watches = await outliveToken(site, kind === "member" ? follower : await startFrontend(site));
      await killLeader(site);
      expect(await create(watches, "other")).toBe(
        `-1 created canceled (rpc error: code = Unauthenticated desc = ${INVALID_TOKEN})`,
      );
    }),
  );

  test.each(["member", "frontend"])("a client that sends raftkv-resumes to a %s is refused", (kind) =>
    withCluster(async (site) => {
      const server = kind === "member" ? site.machines[0] : await startFrontend(site);
      const client = new SimEtcdApi(server, { token: await logIn(site), "raftkv-resumes": "1" });
      await site.sleep(TOKEN_LIFETIME_MS);
      expect([
        await create(client.stream("Watch/Watch"), "k"),
        await failure(client.call("Election/Observe", { name: bytes("election") })),
        await failure(client.call("KV/Range", { key: bytes("k") })),
      ]).toEqual(Array(3).fill(expect.stringContaining(INVALID_TOKEN)));
    }),
  );

  test("a watch ends when its user's password changes, also after it was resumed", () =>
    withCluster(async (site) => {
      const watches = await outliveToken(site, await startFrontend(site));
      await killLeader(site);
      await administer(site, "Auth/UserChangePassword", [1, "alice"], [2, "another"]);
      await administer(site, "KV/Put", [1, "k"]);
      expect(shown(await watches.next())).toStartWith("0 canceled");
    }));

  test("a watch is not resumed if its user's password has changed during the failover", () =>
    withCluster(async (site) => {
      const frontend = await startFrontend(site);
      const watches = await outliveToken(site, frontend);
      site.isolatedHosts.add(frontend.host);
      await killLeader(site);
      await administer(site, "Auth/UserChangePassword", [1, "alice"], [2, "another"]);
      await administer(site, "KV/Put", [1, "k"]);
      site.isolatedHosts.clear();
      expect(await failure(watches.next())).toBe(CANNOT_RESUME);
    }));

  test("a frontend without the cluster's secret ends the stream, so that the client logs in again", () =>
    withCluster(async (site) => {
      const watches = await outliveToken(site, await startFrontend(site, { hasSecret: false }));
      await killLeader(site);
      expect(await failure(watches.next())).toBe(CANNOT_RESUME);
    }));
});

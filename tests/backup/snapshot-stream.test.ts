/** S9: a snapshot is one stream, at a member and through a frontend, in virtual time. */
import { describe, expect, test } from "bun:test";
import { RemoteSourceMembers } from "../../src/backup/agent/sources.ts";
import { SnapshotCall, type DownloadableSnapshot } from "../../src/backup/download/snapshot-call.ts";
import { verifySnapshot } from "../../src/backup/download/snapshot-download.ts";
import { requireDefined } from "../../src/base/assert.ts";
import type { Dialer } from "../../src/net/dialer.ts";
import type { ClusterSite } from "../../src/sim/lifecycle/site.ts";
import { SimDialer } from "../../src/sim/world/os/sim-dialer.ts";
import { countRoundTrips, moveClientAway } from "../frontend/far-client.ts";
import {
  administer,
  leaderFirst,
  logIn,
  SimEtcdApi,
  startFrontend,
  TOKEN_LIFETIME_MS,
  withCluster,
} from "../frontend/simulated-cluster.ts";

const ROUND_TRIP_MS = 300;
const VALUE = Buffer.alloc(500_000, "v");

function chunksOf(snapshot: DownloadableSnapshot): AsyncGenerator<Uint8Array> {
  return snapshot.chunks(new AbortController().signal);
}

function recordCalls(site: ClusterSite): ReadonlySet<string> {
  const paths = new Set<string>();
  site.network.onCallArrived = ({ path }) => void (/Snapshot|Base/.test(path) && paths.add(path));
  return paths;
}

async function take(site: ClusterSite, address: string, token?: string): Promise<DownloadableSnapshot> {
  const plain = new SimDialer(site.clock);
  const dialer: Dialer = token === undefined ? plain : plain.withCredentials(() => [["token", token]]);
  // Only `address` is open to this client.
  using call = new SnapshotCall(dialer, address, { anyServer: true, withoutLeader: false });
  const snapshot = await call.receive({ memberAddress: "closed:1", leaderId: 0 }, 2000);
  return requireDefined(snapshot, "the leader takes the snapshot");
}

describe.each(["member", "frontend"])("S9: at a %s", (kind) => {
  /** Stores `megabytes`, and resolves to the address for the client. */
  async function fill(site: ClusterSite, megabytes: number): Promise<string> {
    moveClientAway(site, 0.2);
    const [leader] = await leaderFirst(site);
    const client = new SimEtcdApi(leader);
    for (let n = 0; n < 2 * megabytes; n++)
      await client.call("KV/Put", { key: Buffer.from([n]), value: VALUE });
    return (kind === "member" ? leader : await startFrontend(site)).address;
  }

  test("a far command gets 6 MB in one call and a few round trips", () =>
    withCluster(async (site) => {
      const address = await fill(site, 6);
      const calls = recordCalls(site);
      moveClientAway(site, ROUND_TRIP_MS);
      const trips = await countRoundTrips(ROUND_TRIP_MS, async () => {
        using snapshot = await take(site, address);
        expect(Buffer.concat(await Array.fromAsync(chunksOf(snapshot))).length).toBeGreaterThan(6e6);
      });
      expect([...calls]).toEqual(["/raft.Backup/StreamSnapshot"]);
      expect(trips).toBeLessThanOrEqual(4);
    }));

  test("a far agent gets a base of 6 MB in one call and a few round trips", () =>
    withCluster(async (site) => {
      const sources = new RemoteSourceMembers([await fill(site, 6)], new SimDialer(site.clock), null);
      const source = requireDefined(sources.all[0], "there is a source");
      const calls = recordCalls(site);
      moveClientAway(site, ROUND_TRIP_MS);
      const { clusterId } = await source.call("ReadLog", {}, 5000);
      const trips = await countRoundTrips(ROUND_TRIP_MS, async () => {
        using base = await source.takeBase(clusterId, 5000, 5000);
        await Array.fromAsync(verifySnapshot("a member", base.head, base.chunks));
      });
      expect([...calls]).toEqual(["/raft.Backup/StreamBase"]);
      expect(trips).toBeLessThanOrEqual(2);
    }));

  test("the timeout measures silence", () =>
    withCluster(async (site) => {
      const address = await fill(site, 1);
      // One chunk takes longer than the timeout.
      moveClientAway(site, ROUND_TRIP_MS, 20_000);
      using slow = await take(site, address);
      await Array.fromAsync(chunksOf(slow));
      using cut = await take(site, address);
      site.network.blackholeConnections(site.clock.host);
      const beganMs = performance.now();
      expect(await Array.fromAsync(chunksOf(cut)).catch((error: unknown) => error)).toMatchObject({
        code: "unavailable",
        message: expect.stringContaining("no answer in time"),
      });
      expect(performance.now() - beganMs).toBeWithin(2000, 2000 + ROUND_TRIP_MS);
    }));

  test("a slow download keeps its login, and ends when its user loses the right", () =>
    withCluster(async (site) => {
      const address = await fill(site, 24);
      const token = await logIn(site);
      expect(await take(site, address).catch(String)).toMatch(/user/);
      using snapshot = await take(site, address, token);
      const chunks = chunksOf(snapshot);
      for (let n = 0; n < 8; n++) {
        await chunks.next();
        await site.sleep(TOKEN_LIFETIME_MS / 4);
      }
      // The member has sent no more than the windows allow, so the rest is refused.
      await administer(site, "Auth/UserRevokeRole", [1, "alice"], [2, "root"]);
      expect(await Array.fromAsync(chunks).catch(String)).toContain("no role of the user alice permits");
    }));
});

test("N6: the members of a cluster across sites tell an agent that they are up to date", () =>
  withCluster(async (site) => {
    site.network.latencyUs = () => 500 * ROUND_TRIP_MS;
    await site.sleep(15_000);
    for (const member of await leaderFirst(site))
      expect(await new SimEtcdApi(member).callNative("Backup", "ReadLog", {})).toMatchObject({
        isCurrent: true,
      });
  }));

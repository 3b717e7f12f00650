import { expect, spyOn, test } from "bun:test";
import { openArchiveSource } from "../../../src/backup/restore-source.ts";
import type { ServerIdentity } from "../../../src/engine/storage/identity.ts";
import { ADDRESS_CONFLICT_MARKER_FILE } from "../../../src/engine/storage/server-files.ts";
import { CallingClusterTracker } from "../../../src/server/lifecycle/facts/callers.ts";
import {
  NO_CLUSTER_TOKEN_OR_BACKUP,
  type ManualMembershipIntent,
} from "../../../src/server/lifecycle/model/intent.ts";
import * as restoring from "../../../src/server/lifecycle/steps/restoring.ts";
import { countedReading } from "../../backup/archive/counted-reading.ts";
import { memoryArchive, tenPuts } from "../../backup/archive/sample-archive.ts";
import { ALONE, REJOINED, call, serve, startsWithoutServing } from "./scripted-member.ts";
import { ScriptedPeers, voters } from "./steps/scripted-peers.ts";

const start = startsWithoutServing();
const CLAIM = { clusterId: "c", id: 0, members: voters(0, 1, 2) };
const CALLED = "cluster c is running, and calls this server";
const YIELDING: ServerIdentity = { clusterId: "own", serverId: 0, members: voters(0), yieldsToClaims: true };

const MISDIRECTED = {
  ...CLAIM,
  members: CLAIM.members.with(0, { id: 0, address: "other.test:2380", voter: true }),
};

function bootstrapping(intent: Partial<ManualMembershipIntent> = {}) {
  const peers = new ScriptedPeers();
  return {
    peers,
    created: start(peers, { howToCreateFiles: ALONE, rejoinsIfListedByCluster: true, ...intent }),
  };
}

test("N2: a new single member at a reused IP address ignores the calls for its former owner", async () => {
  const { peers, created } = bootstrapping();
  await call(peers, "RequestVote", { clusterId: "c" });
  await call(peers, "Claim", MISDIRECTED);
  expect(await peers.outcomeOf(created, 3300)).toMatchObject({ yieldsToClaims: true });
});

test("P19: a new single member yields to a claim for its own name", async () => {
  const { peers, created } = bootstrapping({ ownAddresses: ["other.test:2380"] });
  peers.setBoth({ members: MISDIRECTED.members });
  await peers.pass(2500);
  await call(peers, "Claim", MISDIRECTED);
  expect(await peers.outcomeOf(created, 15_000)).toMatchObject(REJOINED);
});

test("P19: a single member with --auto-rejoin listens for three seconds, and yields to later claims", async () => {
  const { peers, created } = bootstrapping();
  await call(peers, "RequestVote", {});
  expect(await peers.outcomeOf(created, 2900)).toBe("pending");
  expect(await peers.outcomeOf(created, 300)).toMatchObject({ yieldsToClaims: true });
  expect(peers.linesWith("warn")).toEqual([]);
});

test("P19: a single member without --auto-rejoin does not listen, but yields to later claims", async () => {
  const { peers, created } = bootstrapping({ rejoinsIfListedByCluster: false });
  expect(await peers.outcomeOf(created, 100)).toMatchObject({ members: voters(0) });
  expect(await created).toMatchObject({ yieldsToClaims: true });
});

test("P19: a valid claim ends the bootstrap", async () => {
  const { peers, created } = bootstrapping();
  for (const members of [voters(0), voters(1, 2)])
    expect(await call(peers, "Claim", { ...CLAIM, members })).toContain("a claim lists");
  await call(peers, "Claim", { ...CLAIM, members: voters(0, 1) });
  expect(await peers.outcomeOf(created, 300)).toMatchObject(REJOINED);
});

test.each(["added", "lost"] as const)(
  "P19: a member that was %s and reaches no peer can be claimed",
  async (kind) => {
    const { peers, created } = bootstrapping({ howToCreateFiles: { kind } });
    await peers.pass(5000);
    // A cluster claims only a server that answers Status.
    expect(await call(peers, "Status", {})).toMatchObject({ clusterId: "" });
    await call(peers, "Claim", CLAIM);
    expect(await peers.outcomeOf(created, 300)).toMatchObject(REJOINED);
  },
);

test("an added member that no cluster claims exits, and does not take its own answer for a peer's", async () => {
  const { peers, created } = bootstrapping({
    howToCreateFiles: { kind: "added" },
    ownAddresses: ["m0:1", "m0:2380"],
  });
  expect(await peers.outcomeOf(created, 11_000)).toContain("no other member responds");
});

test("P19, N2: a new single member waits until twelve seconds after the last call of a cluster that sent no claim", async () => {
  const { peers, created } = bootstrapping();
  for (let calls = 0; calls < 2; calls++) {
    await call(peers, "RequestVote", { clusterId: "c" });
    expect(await peers.outcomeOf(created, 11_900)).toBe("pending");
  }
  expect(await peers.outcomeOf(created, 1200)).toMatchObject({ yieldsToClaims: true });
  expect(peers.linesWith("warn")).toEqual([
    expect.stringContaining(CALLED),
    expect.stringContaining("another cluster has called"),
  ]);
});

test("P19: a single member restores no backup after a call, because it would not yield to a later claim", async () => {
  const { store } = memoryArchive();
  await tenPuts(store);
  const source = { open: async () => store, clusterId: null, restorePoint: null };
  const backup = await openArchiveSource(source, countedReading(store));
  using _ = spyOn(restoring, "openBackup").mockResolvedValue(backup);
  const { peers, created } = bootstrapping({
    howToCreateFiles: { ...ALONE, origin: { ...NO_CLUSTER_TOKEN_OR_BACKUP, backupPath: "archive" } },
  });
  await call(peers, "RequestVote", { clusterId: "c" });
  expect([await peers.outcomeOf(created, 20_000), peers.linesWith(CALLED).length]).toEqual(["pending", 1]);
  await call(peers, "Claim", MISDIRECTED);
  expect(await peers.outcomeOf(created, 2000)).toMatchObject({ members: voters(0) });
});

test("P19: a claimed server waits for the members of the claim, and never bootstraps again", async () => {
  const { peers, created } = bootstrapping({ ownAddresses: ["m0:1"] });
  peers.down(1, 2);
  await call(peers, "Claim", CLAIM);
  expect(await peers.outcomeOf(created, 20_000)).toBe("pending");
  expect(peers.linesWith("cluster c has no leader that answers")).toHaveLength(1);
  peers.set(2, {});
  expect(await peers.outcomeOf(created, 2000)).toBe("pending");
  expect(peers.linesWith("waiting to rejoin")).toHaveLength(1);
  peers.set(1, {});
  expect(await peers.outcomeOf(created, 2000)).toMatchObject(REJOINED);
  expect(peers.linesWith("will rejoin")).not.toBeEmpty();
});

test.each<[string, Partial<ServerIdentity>, boolean, number[], boolean, boolean]>([
  ["has bootstrapped alone", {}, true, [0], true, true],
  ["has no --auto-rejoin", {}, false, [0], true, false],
  ["has further members", {}, true, [0, 1], true, false],
  ["was restored", { yieldsToClaims: undefined as never }, true, [0], true, false],
  ["was forced from that cluster", { formerClusters: ["c"] }, true, [0], false, false],
  ["is of that cluster", { clusterId: "c" }, true, [0], false, false],
])("P19: a claim at a running member that %s", async (_, fields, rejoinsIfListed, ids, logs, ends) => {
  const peers = new ScriptedPeers();
  const { fs, filePaths } = peers.server;
  const identity = { ...YIELDING, ...fields };
  peers.own.configuration = voters(...ids);
  const { running, claim } = await serve(peers, identity, { rejoinsIfListedByCluster: rejoinsIfListed });
  await claim(MISDIRECTED, "m1");
  expect(await peers.outcomeOf(running, 1100)).toBe("pending");
  await claim(CLAIM, "m1");
  expect(await peers.outcomeOf(running, 1100)).toContain(ends ? "remove --auto-rejoin" : "pending");
  expect(fs.exists(`${filePaths.directory}/${ADDRESS_CONFLICT_MARKER_FILE}`)).toBe(ends);
  expect(peers.linesWith("another cluster lists").length > 0).toBe(logs);
  await claim({ ...CLAIM, clusterId: identity.clusterId, members: [] }, "m1");
  expect(peers.linesWith("a duplicate of this member")).toHaveLength(1);
});

test("P19: a claim that no member of its cluster confirms does not stop a new cluster of one", async () => {
  const peers = new ScriptedPeers();
  peers.own.configuration = voters(0);
  peers.down(1, 2);
  const { running, claim } = await serve(peers, {
    ...YIELDING,
    bootstrappedAtMs: peers.server.system.nowEpochMs(),
  });
  await claim(CLAIM, "m1");
  expect(await peers.outcomeOf(running, 5000)).toBe("pending");
  peers.set(1, {});
  await claim(CLAIM, "m1");
  expect(await peers.outcomeOf(running, 5000)).toContain("belongs to cluster c");
});

test("P19: a past claim does not stop a cluster that shrinks to one member", async () => {
  const peers = new ScriptedPeers();
  const { running, claim } = await serve(peers, YIELDING, { rejoinsIfListedByCluster: true });
  await claim(CLAIM, "m1");
  await peers.pass(2000);
  peers.own.configuration = voters(0);
  expect(await peers.outcomeOf(running, 2000)).toBe("pending");
});

test.each([[[]], [[1]], [[0, 2]]])("P19: a claim of member 1 that lists the members %j is refused", (ids) => {
  const { clock, server } = new ScriptedPeers();
  const callers = new CallingClusterTracker(clock, server.authenticator.dialer.network.resolver);
  const claim = (members: readonly number[]): boolean =>
    callers.acceptClaimRequest({ clusterId: "c", id: 1, members: voters(...members) }, []);
  expect(() => claim(ids)).toThrow("a claim lists the claimed member and its sender");
  expect(callers.takeClaimRequest()).toBeNull();
  claim([0, 1]);
  expect([callers.takeClaimRequest()?.id, callers.takeClaimRequest(), callers.recordedCallCount]).toEqual([
    1,
    null,
    1,
  ]);
});

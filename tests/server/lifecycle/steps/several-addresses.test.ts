/** One address that is down, or leads to another member or cluster, neither blocks nor ends a start. */
import { expect, test } from "bun:test";
import { formatPeers } from "../../../../src/base/config/peers.ts";
import { discoverClusterFromSeeds } from "../../../../src/frontend/seed-search.ts";
import { callMemberOnce } from "../../../../src/net/probe.ts";
import { bootstrap } from "../../../../src/server/lifecycle/steps/bootstrap.ts";
import { BOOTSTRAP, JOINED, REJOINED, startsWithoutServing } from "../scripted-member.ts";
import { ScriptedPeers, voters } from "./scripted-peers.ts";

const start = startsWithoutServing();
const FLAGS = { flagNamesForMismatchError: "flags" };
const STRANGER = { clusterId: "other", role: "leader", term: 99, lastApplied: 999, members: voters(7, 8) };
const contacts = ["m1:2380", "m2:2380"];
/** The server under test, at m0, has the highest id. */
const AS_LAST = voters(1, 2, 0).map(({ address }, id) => ({ id, address, voter: true }));

function waitingWithoutFirst(rejoinsIfListed: boolean = true) {
  const peers = new ScriptedPeers({ peerAddressesFromFlags: contacts });
  peers.down(1);
  peers.set(2, { id: 1, members: AS_LAST.slice(0, 2) });
  const started = start(peers, {
    howToCreateFiles: { ...BOOTSTRAP, id: 2, members: AS_LAST },
    rejoinsIfListedByCluster: rejoinsIfListed,
  });
  return { peers, started };
}

test("a waiting member joins after its `member add` while the first member is down", async () => {
  const { peers, started } = waitingWithoutFirst();
  expect(await peers.outcomeOf(started, 15_000)).toBe("pending");
  peers.set(2, { members: AS_LAST, unstarted: AS_LAST.slice(2), role: "leader" });
  expect(await peers.outcomeOf(started, 3000)).toMatchObject(JOINED);
});

test.each([
  [false, 9000],
  [true, 3000],
])(
  "P9: a listed first member with --auto-rejoin (%p) takes an id that is %d ms late",
  async (rejoins, lateMs) => {
    const { peers, started } = waitingWithoutFirst(rejoins);
    await peers.pass(100);
    peers.set(2, { members: AS_LAST });
    expect(await peers.outcomeOf(started, lateMs)).toBe("pending");
    const id = { clusterId: "c", peers: formatPeers(AS_LAST) };
    void callMemberOnce(peers.server.authenticator.privilegedDialer, "m0:2380", "Bootstrap", id, 1000);
    expect(await peers.outcomeOf(started, 100)).toMatchObject({ clusterId: "c", members: AS_LAST });
  },
);

test("P9: a listed first member that gets no id rejoins", async () => {
  const { peers, started } = waitingWithoutFirst();
  await peers.pass(100);
  peers.set(2, { members: AS_LAST });
  expect(await peers.outcomeOf(started, 5000)).toBe("pending");
  expect(peers.linesWith("will rejoin")).not.toBeEmpty();
  peers.set(1, { id: 0, members: AS_LAST });
  expect(await peers.outcomeOf(started, 2000)).toMatchObject(REJOINED);
});

test("P19: a claim reaches a waiting member whose flags name no running one", async () => {
  const { peers, started } = waitingWithoutFirst();
  const members = [...AS_LAST, ...voters(3)];
  peers.down(2);
  peers.set(3, { members });
  await peers.pass(100);
  void callMemberOnce(
    peers.server.authenticator.privilegedDialer,
    "m0:2380",
    "Claim",
    { clusterId: "c", id: 2, members },
    1000,
  );
  expect(await peers.outcomeOf(started, 5000)).toBe("pending");
  expect(peers.linesWith("will rejoin")).not.toBeEmpty();
});

test.each([
  ["answers as server 2", { id: 2 }],
  ["already runs cluster other", STRANGER],
  ["waits for another cluster", { peers: formatPeers(voters(7, 8)) }],
])("a bootstrap waits out an address that %s", async (why, stale) => {
  const peers = new ScriptedPeers();
  const members = voters(0, 1, 2);
  const waiting = { clusterId: "", members: [], peers: formatPeers(members) };
  peers.setBoth(waiting);
  peers.set(1, stale);
  const created = bootstrap(peers.server, { ...FLAGS, members }, peers.stop);
  expect(await peers.outcomeOf(created, 1000)).toBe("pending");
  expect([peers.linesWith(why).length, peers.requestsOf("Bootstrap")]).toEqual([1, []]);
  peers.set(1, { ...waiting, id: 1 });
  expect(await peers.outcomeOf(created, 1000)).toBeUndefined();
});

test.each<[string, (peers: ScriptedPeers) => Promise<unknown>]>([
  ["etcd's flags", (peers) => start(peers, { howToCreateFiles: { kind: "added" } })],
  ["--auto-rejoin", (peers) => start(peers, { howToCreateFiles: BOOTSTRAP, rejoinsIfListedByCluster: true })],
  ["--join", (peers) => start(peers, { howToCreateFiles: { kind: "join", id: 0, contacts } })],
])(
  "with %s, an added member finds its cluster beside the leader of another one, and joins",
  async (_, begin) => {
    const peers = new ScriptedPeers({ peerAddressesFromFlags: contacts });
    peers.set(2, STRANGER);
    peers.down(1);
    const found = begin(peers);
    expect(await peers.outcomeOf(found, 1000)).toBe("pending");
    peers.set(1, { unstarted: voters(0) });
    expect(await peers.outcomeOf(found, 2000)).toMatchObject(JOINED);
    expect(peers.requestsOf("ReadIndex")).toMatchObject([{ host: 1, clusterId: "c" }]);
  },
);

test("P10: a frontend takes the cluster that lists its addresses or has most of them, and never guesses", async () => {
  const peers = new ScriptedPeers();
  const seeds = voters(1, 2, 3).map(({ address }) => ({ id: null, address }));
  const ask = () =>
    peers.outcomeOf(discoverClusterFromSeeds(peers.server.authenticator.dialer, seeds, 1000), 100);
  peers.set(2, STRANGER);
  expect(await ask()).toMatchObject({ clusterId: "c" });
  peers.set(2, { members: voters(2) });
  expect(await ask()).toMatchObject({ code: "failedPrecondition" });
  peers.set(3, {});
  expect(await ask()).toMatchObject({ clusterId: "c" });
});

import { expect, test } from "bun:test";
import { formatPeers } from "../../../src/base/config/peers.ts";
import { createServerStorage } from "../../../src/engine/storage/server-storage.ts";
import { readMembershipRecord } from "../../../src/server/lifecycle/facts/own-files.ts";
import {
  AUTOMATIC,
  BOOTSTRAP,
  CONTACTS,
  IDENTITY,
  JOINED,
  REJOINED,
  startsWithoutServing,
} from "./scripted-member.ts";
import { ScriptedPeers, voters } from "./steps/scripted-peers.ts";

const start = startsWithoutServing();
const AUTO_REJOIN = { howToCreateFiles: BOOTSTRAP, rejoinsIfListedByCluster: true };
const WAITING = { clusterId: "", members: [], peers: formatPeers(BOOTSTRAP.members) };

test.each<[string, (peers: ScriptedPeers) => unknown, object]>([
  ["without data rejoins", () => {}, REJOINED],
  ["that was only added joins", (peers) => peers.setBoth({ unstarted: voters(0) }), JOINED],
  [
    "of a new cluster bootstraps",
    (peers) => peers.setBoth(WAITING),
    { clusterId: expect.stringContaining("-") },
  ],
  [
    "with data keeps it",
    ({ server }) => createServerStorage(server.fs, "/state", { ...IDENTITY, incarnation: 5 }),
    { incarnation: 5 },
  ],
])("a member %s", async (_, prepare, identity) => {
  const peers = new ScriptedPeers({ peerAddressesFromFlags: CONTACTS });
  await prepare(peers);
  expect(await peers.outcomeOf(start(peers, AUTO_REJOIN), 100)).toMatchObject(identity);
});

test.each<[string, (peers: ScriptedPeers) => void]>([
  ["cannot bootstrap: cluster c is running", (peers) => peers.setBoth({ members: voters(1, 2) })],
  [
    "was started with other flags",
    (peers) => peers.setBoth({ ...WAITING, peers: formatPeers(voters(0, 1)) }),
  ],
  ["with 2 voters", (peers) => peers.setBoth({ members: voters(0, 1) })],
  ["it is already running", (peers) => peers.set(0, {})],
])("P9: the start does not wait after %p", async (why, prepare) => {
  const peers = new ScriptedPeers({ peerAddressesFromFlags: CONTACTS });
  prepare(peers);
  expect(await peers.outcomeOf(start(peers, AUTO_REJOIN), 100)).toContain(why);
});

test("a cluster that responds late is rejoined, and a refusal is waited out", async () => {
  const peers = new ScriptedPeers({ peerAddressesFromFlags: CONTACTS });
  peers.down(1, 2);
  const started = start(peers, AUTO_REJOIN);
  await peers.pass(100);
  peers.set(1, {});
  expect(await peers.outcomeOf(started, 3000)).toBe("pending");
  expect(peers.linesWith("waiting to rejoin").at(-1)).toContain("a majority of the voters must be running");
  peers.set(2, {});
  expect(await peers.outcomeOf(started, 2000)).toMatchObject(REJOINED);
});

test("a voter that rejoins with --auto-join says so, and is recorded as a member", async () => {
  const peers = new ScriptedPeers({ peerAddressesFromFlags: CONTACTS });
  const members = [0, 1, 2].map((id) => ({
    name: `m${id}`,
    address: `m${id}:2380`,
    url: `http://m${id}:2380`,
  }));
  const intent = { ...AUTOMATIC, peers: { ...AUTOMATIC.peers, initialMembers: async () => members } };
  expect(await peers.outcomeOf(start(peers, intent), 5000)).toMatchObject(REJOINED);
  expect(peers.linesWith("will rejoin")).toHaveLength(1);
  expect(await readMembershipRecord(peers.server, "c", 0)).toMatchObject({ standing: "member" });
});

test("the wait ends with a stop", async () => {
  const peers = new ScriptedPeers({ peerAddressesFromFlags: CONTACTS });
  peers.down(2);
  const code = start(peers, AUTO_REJOIN).catch((error: { code: string }) => error.code);
  await peers.pass(100);
  peers.stopping.abort();
  expect(await peers.outcomeOf(code, 2000)).toBe("unavailable");
});

test.each([true, false])(
  "a member that rejoins warns that nothing was restored only if it has --restore: %p",
  async (hasRestoreFlag) => {
    const peers = new ScriptedPeers({
      peerAddressesFromFlags: CONTACTS,
      restoreFlag: hasRestoreFlag ? "backup" : null,
    });
    expect(await peers.outcomeOf(start(peers, AUTO_REJOIN), 100)).toMatchObject(REJOINED);
    expect(peers.linesWith("nothing was restored: the data comes from")).toHaveLength(hasRestoreFlag ? 1 : 0);
  },
);

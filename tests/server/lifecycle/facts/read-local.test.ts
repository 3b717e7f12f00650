import { expect, test } from "bun:test";
import { ForcedStartMarker } from "../../../../src/server/lifecycle/facts/force-mark.ts";
import { initialConfiguration } from "../../../../src/engine/raft/configuration.ts";
import {
  ADDRESS_CONFLICT_MARKER_FILE,
  DAMAGE_MARKER_FILE,
  DIVERGED_MARKER_FILE,
  EARLIER_INCARNATION_MARKER_FILE,
} from "../../../../src/engine/storage/server-files.ts";
import { createServerStorage } from "../../../../src/engine/storage/server-storage.ts";
import { findServerIdInDirectory } from "../../../../src/server/lifecycle/facts/read-local.ts";
import type { ManualMembershipIntent } from "../../../../src/server/lifecycle/model/intent.ts";
import { BOOTSTRAP, CONTACTS, IDENTITY, JOINED, REJOINED, startsWithoutServing } from "../scripted-member.ts";
import { ScriptedPeers, voters } from "../steps/scripted-peers.ts";

const start = startsWithoutServing();

test.each<[string, Partial<ManualMembershipIntent>, string[]]>([
  ["intact", {}, [ADDRESS_CONFLICT_MARKER_FILE]],
  ["intact", { rejoinsIfListedByCluster: true }, []],
  ["damaged", {}, [DAMAGE_MARKER_FILE]],
  ["retired", {}, [DAMAGE_MARKER_FILE, EARLIER_INCARNATION_MARKER_FILE]],
  [
    "remove --auto-rejoin",
    { rejoinsIfListedByCluster: true },
    [EARLIER_INCARNATION_MARKER_FILE, ADDRESS_CONFLICT_MARKER_FILE],
  ],
  ["history", {}, [EARLIER_INCARNATION_MARKER_FILE, DIVERGED_MARKER_FILE]],
  ["--bootstrap", { id: 1 }, []],
  ["intact", { forceNewCluster: { revisionBump: 0 } }, [DIVERGED_MARKER_FILE]],
])("a start finds %p with the intent %j and the marks %j", async (found, intent, marks) => {
  const peers = new ScriptedPeers();
  const { fs, filePaths } = peers.server;
  peers.down(1, 2);
  await createServerStorage(fs, "/state", IDENTITY);
  const outcome = async (): Promise<string> => {
    for (const mark of marks) await fs.writeFile(`${filePaths.directory}/${mark}`, Buffer.of());
    return peers.outcomeOf(
      start(peers, intent).then(({ condition }) => condition),
      1000,
    );
  };
  expect(await outcome()).toContain(found);
  await new ForcedStartMarker(fs, "/state", 0).write();
  expect(await outcome()).toContain(intent.forceNewCluster ? "history" : found);
});

test.each<ManualMembershipIntent["howToCreateFiles"]>([
  BOOTSTRAP,
  { kind: "join", id: 0, contacts: CONTACTS },
  { kind: "rejoin", id: 0, clusterId: "c", members: IDENTITY.members },
])(
  "P7: a server that has files starts with them and asks no other server, in spite of $kind",
  async (creation) => {
    const peers = new ScriptedPeers({ peerAddressesFromFlags: CONTACTS });
    const { fs, filePaths } = peers.server;
    await createServerStorage(fs, "/state", IDENTITY);
    const before = await fs.readFile(filePaths.stateFile);
    expect(
      await peers.outcomeOf(start(peers, { howToCreateFiles: creation, rejoinsIfListedByCluster: true })),
    ).toMatchObject(IDENTITY);
    expect([await fs.readFile(filePaths.stateFile), peers.requestsOf("Status")]).toEqual([before, []]);
  },
);

test("a data directory names its member, also with a damaged state file, unless it is one of config.ini", async () => {
  const { fs } = new ScriptedPeers().server;
  expect(await findServerIdInDirectory(fs, "/a")).toBeNull();
  await createServerStorage(fs, "/a", IDENTITY);
  expect(await findServerIdInDirectory(fs, "/a")).toBe(0);
  await fs.writeFile("/a/server_0.json", Buffer.from("damaged"));
  expect(await findServerIdInDirectory(fs, "/a")).toBe(0);
  for (const serverId of [0, 1]) await createServerStorage(fs, "/b", { ...IDENTITY, serverId });
  await createServerStorage(fs, "/c", { ...IDENTITY, members: initialConfiguration([0]) });
  for (const directory of ["/b", "/c"])
    await expect(findServerIdInDirectory(fs, directory)).rejects.toThrow("addresses are in config.ini");
});

test.each([
  ["added", "it was not added", JOINED],
  ["lost", "has no member with this peer URL", REJOINED],
] as const)(
  "a member that was %s finds its id at the leader, whose answer is final",
  async (kind, why, identity) => {
    const peers = new ScriptedPeers({ peerAddressesFromFlags: CONTACTS });
    const intent = { ownAddresses: ["m7:2380"], howToCreateFiles: { kind } };
    expect(await peers.outcomeOf(start(peers, intent), 100)).toContain(why);
    peers.set(1, { members: voters(1, 2, 7), unstarted: voters(7) });
    peers.answers.Reincarnate = () => ({ index: 20, term: 3, members: voters(1, 2, 7) });
    expect(await peers.outcomeOf(start(peers, intent), 100)).toMatchObject({ ...identity, serverId: 7 });
  },
);

test("without a leader, the search for an id ends after ten seconds or with a stop", async () => {
  const peers = new ScriptedPeers({ peerAddressesFromFlags: CONTACTS });
  const search = (): Promise<unknown> =>
    start(peers, { ownAddresses: ["m7:2380"], howToCreateFiles: { kind: "lost" } });
  peers.down(1);
  const found = search();
  expect(await peers.outcomeOf(found, 9900)).toBe("pending");
  expect(await peers.outcomeOf(found, 400)).toContain("has no member with this peer URL");
  expect(peers.requestsOf("Status").length).toBeWithin(45, 55);
  peers.down(2);
  expect(await peers.outcomeOf(search(), 10_400)).toContain("no other member responds");
  peers.clock.setTimer(100, () => peers.stopping.abort());
  expect(await peers.outcomeOf(search(), 400)).toContain("stopped before");
});

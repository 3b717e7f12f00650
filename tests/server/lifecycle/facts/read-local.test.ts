import { expect, test } from "bun:test";
import { ForceMark } from "../../../../src/server/lifecycle/facts/force-mark.ts";
import { initialConfiguration } from "../../../../src/engine/raft/configuration.ts";
import {
  CLAIMED_MARK,
  DAMAGE_MARK,
  OTHER_HISTORY_MARK,
  RETIRED_MARK,
} from "../../../../src/engine/storage/server-files.ts";
import { createServerStorage } from "../../../../src/engine/storage/server-storage.ts";
import type { ServerOptions } from "../../../../src/server/options.ts";
import {
  findAddedMember,
  findLostMember,
  serverIn,
} from "../../../../src/server/lifecycle/steps/locating.ts";
import { chooseStart, gatherFacts } from "../../../../src/server/lifecycle/model/decide.ts";
import { ScriptedPeers, voters } from "../steps/scripted-peers.ts";

const IDENTITY = { clusterId: "c", serverId: 0, members: voters(0, 1, 2) };

test.each<[string, Partial<ServerOptions>, string[]]>([
  ["resume", {}, [CLAIMED_MARK]],
  ["resume", { autoRejoins: true }, []],
  ["rebuild", {}, [DAMAGE_MARK]],
  ["rejoin", {}, [DAMAGE_MARK, RETIRED_MARK]],
  ["refuse", { autoRejoins: true }, [RETIRED_MARK, CLAIMED_MARK]],
  ["refuse", {}, [RETIRED_MARK, OTHER_HISTORY_MARK]],
  ["create", { id: 1 }, []],
  ["create", { creation: { kind: "convert" } as never }, [OTHER_HISTORY_MARK]],
  ["force", { forced: { bump: 0 } }, [OTHER_HISTORY_MARK]],
])("the start is to %s with the flags %j and the marks %j", async (step, flags, marks) => {
  const { fs, files, process } = new ScriptedPeers().server;
  await createServerStorage(fs, "/state", IDENTITY);
  for (const mark of marks) await fs.writeFile(`${files.directory}/${mark}`, Buffer.of());
  const choose = async (): Promise<string> =>
    chooseStart(await gatherFacts(fs, { ...process.options, ...flags }));
  expect(await choose()).toBe(step);
  await new ForceMark(fs, "/state", 0).set();
  expect(await choose()).toBe(step === "force" ? "refuse" : step);
});

test("a data directory names its member, also with a damaged state file, unless it is one of config.ini", async () => {
  const { fs } = new ScriptedPeers().server;
  expect(await serverIn(fs, "/a")).toBeNull();
  await createServerStorage(fs, "/a", IDENTITY);
  expect(await serverIn(fs, "/a")).toBe(0);
  await fs.writeFile("/a/server_0.json", Buffer.from("damaged"));
  expect(await serverIn(fs, "/a")).toBe(0);
  for (const serverId of [0, 1]) await createServerStorage(fs, "/b", { ...IDENTITY, serverId });
  await createServerStorage(fs, "/c", { ...IDENTITY, members: initialConfiguration([0]) });
  for (const directory of ["/b", "/c"])
    await expect(serverIn(fs, directory)).rejects.toThrow("addresses are in config.ini");
});

function searching() {
  const peers = new ScriptedPeers();
  const search = {
    clock: peers.clock,
    own: ["m7:2380"],
    contacts: ["m1:2380", "m2:2380"],
    stop: peers.stop,
    dialer: peers.server.authenticator.dialer,
  };
  return { peers, search };
}

test("a member finds its id at the server that has applied most, and a leader's answer is final", async () => {
  const { peers, search } = searching();
  expect(await peers.outcomeOf(findAddedMember(search), 10)).toContain("it was not added");
  peers.set(2, { lastApplied: 9, members: voters(1, 2, 7), unstarted: voters(7) });
  expect(await peers.outcomeOf(findAddedMember(search), 10)).toMatchObject({
    id: 7,
    creation: { kind: "join" },
  });
  expect(await peers.outcomeOf(findLostMember(search), 10)).toMatchObject({
    id: 7,
    creation: { kind: "rejoin", members: voters(1, 2, 7) },
  });
});

test("without a leader, the search for an id ends after ten seconds or with a stop", async () => {
  const { peers, search } = searching();
  peers.down(1);
  const found = findLostMember(search);
  expect(await peers.outcomeOf(found, 9900)).toBe("pending");
  expect(await peers.outcomeOf(found, 200)).toContain("has no member with this peer URL");
  expect(peers.requestsOf("Status").length).toBeWithin(190, 210);
  peers.down(2);
  peers.stopping.abort();
  expect(await peers.outcomeOf(findLostMember(search), 10)).toContain("no other member responds");
});

import { expect, mock, test } from "bun:test";
import { setMemberFilesAside } from "../../../../src/server/lifecycle/facts/own-files.ts";
import { readLocalState } from "../../../../src/server/lifecycle/facts/read-local.ts";
import {
  type StartupFacts,
  EMPTY_SURVEY,
  NO_REMEMBERED_FACTS,
  type SurveyedPeer,
  replicaStateFromLogEnd,
  requireOwnFiles,
} from "../../../../src/server/lifecycle/model/facts.ts";
import type { PlatformState } from "../../../../src/server/lifecycle/model/platform.ts";
import {
  type PersistedDecision,
  persistLifecycleDecision,
} from "../../../../src/server/lifecycle/steps/marking.ts";
import { AUTOMATIC, IDENTITY, createFiles } from "../scripted-member.ts";
import { ScriptedPeers } from "./scripted-peers.ts";

const address = "m1:2380";
const REFUSE: PersistedDecision = { kind: "refuseOrder", text: "c@3:empty", needsRead: false };
const ANSWERS: readonly SurveyedPeer[] = [
  { ...replicaStateFromLogEnd("d", { index: 1, term: 1 }), address },
  { kind: "silent", address: "m2:2380" },
];

async function factsOf(peers: ScriptedPeers): Promise<StartupFacts> {
  const local = await createFiles(peers, { ...IDENTITY, formerClusters: ["a", "b"] });
  const survey = { ...EMPTY_SURVEY, peers: ANSWERS };
  return {
    intent: AUTOMATIC,
    local,
    survey,
    rememberedFacts: NO_REMEMBERED_FACTS,
    waitedForPeersOrPlatformMs: 0,
    leaderlessMs: 0,
  };
}

test.each<[PersistedDecision, string, object]>([
  [{ kind: "giveUp", standing: "outdated" }, "goes on", { standing: "outdated", contacts: [address] }],
  [REFUSE, "goes on", { refusedOrder: REFUSE.text, standing: "member", condition: "intact" }],
  [{ kind: "fence", why: "claimed", address }, "server_0/claimed", { condition: "claimed" }],
  [{ kind: "fence", why: "rival", address }, "cluster b by force, too", { condition: "forked" }],
  [
    { kind: "fence", why: "replaced", address },
    "cluster c with --force-new-cluster",
    { condition: "forked" },
  ],
])("the step %j outlasts a power loss", async (step, outcome, local) => {
  const peers = new ScriptedPeers();
  expect(
    await persistLifecycleDecision(peers.server, step, await factsOf(peers)).then(() => "goes on", String),
  ).toContain(outcome);
  peers.disk.crash();
  expect(await readLocalState({ ...peers.server, fs: peers.disk.mount() }, AUTOMATIC)).toMatchObject(local);
});

test("B7: a member gives way even if its disk takes no mark, but an order is void only when that is saved", async () => {
  const peers = new ScriptedPeers();
  const facts = await factsOf(peers);
  const place = { ...peers.server, fs: peers.disk.mount(() => ({ kind: "refuse", message: "EIO" })) };
  await persistLifecycleDecision(place, { kind: "giveUp", standing: "replaced" }, facts);
  await expect(
    persistLifecycleDecision(place, { kind: "fence", why: "replaced", address }, facts),
  ).rejects.toThrow("this member stops");
  await expect(persistLifecycleDecision(place, REFUSE, facts)).rejects.toThrow("EIO");
});

test("B9: on a platform, the record has the refused order", async () => {
  const peers = new ScriptedPeers();
  const view = { clusterRecord: { clusterId: "c" } } as PlatformState;
  const platform = { read: async () => view, compareAndSwapClusterRecord: mock(async () => true) };
  const facts = {
    ...(await factsOf(peers)),
    intent: { ...AUTOMATIC, platform },
    survey: { ...EMPTY_SURVEY, platformState: view },
  };
  await persistLifecycleDecision(peers.server, REFUSE, facts);
  expect(platform.compareAndSwapClusterRecord).toHaveBeenCalledWith(view.clusterRecord, {
    clusterId: "c",
    refused: REFUSE.text,
  });
});

test.each([true, false])(
  "files that were put away show an earlier cluster if they were complete (%p)",
  async (isComplete) => {
    const peers = new ScriptedPeers();
    const facts = await factsOf(peers);
    await persistLifecycleDecision(peers.server, { kind: "giveUp", standing: "replaced" }, facts);
    await setMemberFilesAside(peers.server, isComplete ? requireOwnFiles(facts) : null);
    const earlier = isComplete ? { clusterId: "c", addresses: [address] } : null;
    expect(await readLocalState(peers.server, AUTOMATIC)).toMatchObject({
      kind: "empty",
      clusterOfSetAsideFiles: earlier,
    });
  },
);

import { expect, test } from "bun:test";
import { RaftKvError } from "../../../../src/base/errors.ts";
import { CallingClusterTracker } from "../../../../src/server/lifecycle/facts/callers.ts";
import { StartupFactCollector } from "../../../../src/server/lifecycle/facts/observer.ts";
import { readReplicaStateFromFiles } from "../../../../src/server/lifecycle/facts/read-local.ts";
import { EMPTY_SURVEY, type OwnFilesState } from "../../../../src/server/lifecycle/model/facts.ts";
import type { Platform } from "../../../../src/server/lifecycle/model/platform.ts";
import { AUTOMATIC, CONTACTS, createFiles, optionsOf } from "../scripted-member.ts";
import { ScriptedPeers, voters } from "../steps/scripted-peers.ts";

const SILENT_PLATFORM: Platform = {
  read: () => new Promise(() => {}),
  compareAndSwapClusterRecord: async () => false,
};

async function observing(platform: Platform | null = null) {
  const peers = new ScriptedPeers();
  const options = { ...optionsOf(peers, {}), intent: { ...AUTOMATIC, platform } };
  const observer = new StartupFactCollector(
    options,
    () => peers.server,
    new CallingClusterTracker(peers.clock, options.dialer.network.resolver),
  );
  const local = await createFiles(peers);
  const observe = async () => {
    const survey = observer.survey(local, EMPTY_SURVEY, { extraAddressesToAsk: CONTACTS });
    await peers.outcomeOf(survey, 100);
    return observer.decideFromSurvey(local, await survey).facts;
  };
  return { peers, local, observer, observe };
}

test.each([
  ["OK", [1, 2], true],
  ["NOT_LEADER", [1, 2], false],
  ["OK", [0, 1, 2], false],
])("a leader that confirms with %s, and then lists %j, shows a removal: %p", async (code, ids, isRemoved) => {
  const { peers, observe } = await observing();
  peers.setBoth({ members: voters(1, 2) });
  peers.answers.ReadIndex = () => {
    peers.setBoth({ members: voters(...ids) });
    return { code, index: 0 };
  };
  expect((await observe()).survey?.isOwnRemovalConfirmed).toBe(isRemoved);
});

test.each([
  [{}, false],
  [{ role: "follower", leaderId: 2 }, true],
  [{ clusterId: "d" }, true],
])("only a leader of the own cluster ends the time without one: %j", async (status, isLeaderless) => {
  const { peers, observe } = await observing();
  peers.set(1, status);
  await peers.pass(1000);
  expect((await observe()).leaderlessMs >= 1000).toBe(isLeaderless);
});

test.each([
  ["empty", null],
  ["starting", SILENT_PLATFORM],
])("a member that does not say where it waits is %s", async (kind, platform) => {
  const { peers, observe } = await observing(platform);
  peers.setBoth({ clusterId: "" });
  peers.set(2, { waitingAt: "m2:2380" });
  expect((await observe()).survey?.peers).toMatchObject([{ kind }, { kind: "empty" }]);
});

test("a cluster that has answered stays known while it is silent", async () => {
  const { peers, observe } = await observing();
  await observe();
  peers.down(1, 2);
  expect((await observe()).rememberedFacts.lastSeenCluster).toMatchObject({
    clusterId: "c",
    addresses: CONTACTS,
  });
});

test("a silent platform is given up after three seconds", async () => {
  const { peers, observer } = await observing(SILENT_PLATFORM);
  expect(await peers.outcomeOf(observer.readDesiredMembers(), 3100)).toMatchObject({
    platformState: null,
    memberLookupFailure: "no answer within 3000 ms",
  });
});

test.each<[Partial<OwnFilesState>, boolean]>([
  [{}, true],
  [{ condition: "retired" }, false],
  [{ startupPhase: "repairing" }, false],
])("examined files with %j may vote: %p", async (fields, mayVote) => {
  const peers = new ScriptedPeers();
  const log = await readReplicaStateFromFiles(peers.server, { ...(await createFiles(peers)), ...fields });
  expect(log).toMatchObject({ mayVote, isBlank: false, members: voters(0, 1, 2) });
});

test.each([
  ["opened", true],
  ["closed", false],
] as const)("with %s files, a member reads its platform in spite of a backoff: %p", async (phase, reads) => {
  const { peers, observer, local } = await observing({
    ...SILENT_PLATFORM,
    async read(poll) {
      if (poll !== undefined) throw new RaftKvError("unavailable", "backing off");
      return { desiredMemberCount: 1, clusterRecord: null, recoveryOrderText: "" };
    },
  });
  const decision = observer.decide({ ...local, startupPhase: phase });
  await peers.outcomeOf(decision, 10_000);
  expect((await decision).facts.survey?.platformState !== null).toBe(reads);
});

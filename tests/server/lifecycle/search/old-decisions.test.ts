/** Shows that the search finds wrong decisions. Each is a wrapper around `decide`. The first three are those of release 0.5, and the last four those of 0.6. */
import { expect } from "bun:test";
import { decide } from "../../../../src/server/lifecycle/model/decide.ts";
import {
  type StartupFacts,
  type ReplicaState,
  type SurveyedPeer,
  NO_REMEMBERED_FACTS,
  ownReplicaState,
} from "../../../../src/server/lifecycle/model/facts.ts";
import { asAutoJoinIntent } from "../../../../src/server/lifecycle/model/intent.ts";
import type { StartupStep } from "../../../../src/server/lifecycle/model/step.ts";
import { isPeerDiskStateUnknown } from "../../../../src/server/lifecycle/model/verdict.ts";
import { longTest } from "../../../long-test.ts";
import { type Scenario, scenarioOf } from "./scenarios.ts";
import { search } from "./search.ts";

function bootstrapsInSpiteOfOrder(facts: StartupFacts): StartupStep {
  const unordered = decide({
    ...facts,
    intent: { ...asAutoJoinIntent(facts.intent), recoveryOrderText: "" },
  });
  return unordered.kind === "bootstrap" ? unordered : decide(facts);
}

function servesWhenNamedAsLost(facts: StartupFacts): StartupStep {
  const step = decide(facts);
  return step.kind === "wait" && step.waitReason === "namedAsLost"
    ? { kind: "serve", advice: null, memberOfCompetingCluster: null }
    : step;
}

function asksOnlyFirstFive(facts: StartupFacts): StartupStep {
  const { local, survey } = facts;
  if (local.kind !== "empty" || survey === null) return decide(facts);
  const peers = survey.peers.filter(({ address }) => /^m[0-4]:/.test(address));
  return decide({ ...facts, rememberedFacts: NO_REMEMBERED_FACTS, survey: { ...survey, peers } });
}

function withoutTerm<T extends ReplicaState>(holder: T): T {
  return { ...holder, last: { index: holder.last.index, term: undefined } };
}

function ranksWithoutTerms(facts: StartupFacts): StartupStep {
  const { local, survey } = facts;
  const log = ownReplicaState(local);
  return decide({
    ...facts,
    local: local.kind === "files" && log !== null ? { ...local, logSummary: withoutTerm(log) } : local,
    survey: survey && {
      ...survey,
      peers: survey.peers.map((peer) => (peer.kind === "holder" ? withoutTerm(peer) : peer)),
    },
  });
}

function forcesAtEachStart(facts: StartupFacts): StartupStep {
  const { local } = facts;
  return decide(
    local.kind === "files" && local.lastForceNewClusterOutcome === "done"
      ? { ...facts, local: { ...local, lastForceNewClusterOutcome: "none" } }
      : facts,
  );
}

function waitsForAllMembers(facts: StartupFacts): StartupStep {
  const step = decide(facts);
  const missesOne = facts.survey?.peers.some(({ kind, address }) => kind === "silent" && address === "m0:1");
  return step.kind === "serve" && missesOne ? { kind: "wait", waitReason: "noLeader", advice: null } : step;
}

function namesOnlySilentMembers(facts: StartupFacts): StartupStep {
  const step = decide(facts);
  if (!("advice" in step) || step.advice?.remedy?.kind !== "force") return step;
  const lostMemberNames = step.advice.members.filter(isPeerDiskStateUnknown).map(({ name }) => name);
  return { ...step, advice: { ...step.advice, remedy: { ...step.advice.remedy, lostMemberNames } } };
}

function withHolders(
  facts: StartupFacts,
  change: (peer: SurveyedPeer & ReplicaState) => SurveyedPeer,
): StartupFacts {
  const { survey } = facts;
  const peers = survey?.peers.map((peer) => (peer.kind === "holder" ? change(peer) : peer)) ?? [];
  return { ...facts, survey: survey && { ...survey, peers } };
}

function yieldsToAnyMajority(facts: StartupFacts): StartupStep {
  const step = decide(withHolders(facts, (peer) => ({ ...peer, heldByOrder: undefined })));
  const text = asAutoJoinIntent(facts.intent).recoveryOrderText;
  const isCancelled =
    step.kind === "wait" && step.waitReason === "outvoted" && step.advice?.whyRecoveryOrderIsIgnored;
  return isCancelled && facts.local.kind === "files" && facts.local.refusedOrder !== text
    ? { kind: "refuseOrder", text, needsRead: false }
    : step;
}

function takesAddressForId(facts: StartupFacts): StartupStep {
  return decide(
    withHolders(facts, (peer) =>
      peer.members.some(({ address }) => address === peer.address)
        ? peer
        : { kind: "stranger", address: peer.address },
    ),
  );
}

function forgetsCancelledOrders(facts: StartupFacts): StartupStep {
  const { local } = facts;
  return decide(local.kind === "files" ? { ...facts, local: { ...local, cancelledOrderTerms: {} } } : facts);
}

const TWO_FAULTS_AT_REST = { timing: "atRest", bounds: { faults: 2, orders: 1 } } as const;

longTest.each<[string, RegExp, Partial<Scenario>]>([
  [
    "founders that bootstrap in spite of an order",
    /^rule 1: .* an order/,
    { decide: bootstrapsInSpiteOfOrder, faultKinds: ["lostDisk"], bounds: { faults: 2, orders: 1 } },
  ],
  [
    "members that serve while they are named as lost",
    /^rule 2: .* names it as lost/,
    { decide: servesWhenNamedAsLost },
  ],
  [
    "a member that waits beside its cluster",
    /^rule 7: .* no member prints a command/,
    { decide: asksOnlyFirstFive, members: [5, 6, 7], faultKinds: ["lostDisk"] },
  ],
  [
    "an order after a short partition",
    /^rule 7: .* short partition/,
    { decide: (facts) => decide({ ...facts, leaderlessMs: 10 * facts.leaderlessMs }) },
  ],
  [
    "a ranking without terms",
    /^rule 7: .* lacks writes/,
    {
      ...scenarioOf("automatic", 4, { faults: 3, orders: 0 }),
      decide: ranksWithoutTerms,
      timing: "atRest",
      faultKinds: ["partition", "crash"],
    },
  ],
  ["a flag that forces at each start", /^rule 5/, { intent: "manual", decide: forcesAtEachStart }],
  ["a majority that waits", /^rule 6/, { decide: waitsForAllMembers, faultKinds: ["partition"] }],
  [
    "an order that spares unmounted volumes",
    /^rule 2: .* acknowledges a write after the order/,
    { ...TWO_FAULTS_AT_REST, decide: namesOnlySilentMembers, faultKinds: ["lateMount"] },
  ],
  [
    "older copies that cancel an order",
    /^rule 7: .* has promised/,
    { ...TWO_FAULTS_AT_REST, decide: yieldsToAnyMajority, faultKinds: ["rollback", "crash"] },
  ],
  [
    "members that do not know each other after a move",
    /^rule 7: .* lacks writes/,
    { decide: takesAddressForId, bounds: { faults: 2, orders: 0 }, faultKinds: ["crash", "move"] },
  ],
  [
    "an unused order that holds a member",
    /^rule 6/,
    {
      timing: "atRest",
      bounds: { faults: 3, orders: 1 },
      decide: forgetsCancelledOrders,
      faultKinds: ["writtenOrder", "partition", "crash"],
    },
  ],
])("the search finds %s", (_, expected, changes) => {
  expect(search({ ...scenarioOf("automatic", 3, { faults: 1, orders: 1 }), ...changes }).violation).toMatch(
    expected,
  );
});

/** The pure functions around `decide`, and the parts of its steps that the decision tables do not show. */
import { expect, test } from "bun:test";
import {
  addressesToSurvey,
  factsAfterSurvey,
  factsAfterClaimRpc,
} from "../../../../src/server/lifecycle/model/contacts.ts";
import { decide } from "../../../../src/server/lifecycle/model/decide.ts";
import {
  EMPTY_SURVEY,
  NO_REMEMBERED_FACTS,
  type PeerState,
  type RememberedFacts,
  type SurveyedPeer,
} from "../../../../src/server/lifecycle/model/facts.ts";
import { asAutoJoinIntent } from "../../../../src/server/lifecycle/model/intent.ts";
import { formatRecoveryOrder, parseRecoveryOrder } from "../../../../src/server/lifecycle/model/order.ts";
import {
  STATE_REPORTED_IF_FILES_UNKNOWN,
  isFromOtherInstallation,
  stateToReportWhileWaiting,
} from "../../../../src/server/lifecycle/model/own-peer-state.ts";
import {
  addressForMemberName,
  memberNameInRecoveryOrders,
  peerNamed,
} from "../../../../src/server/lifecycle/model/platform.ts";
import {
  type RecoveryAdvice,
  type WaitReason,
  waitStep,
} from "../../../../src/server/lifecycle/model/step.ts";
import {
  AUTOMATIC,
  type Change,
  MANUAL,
  ON_PLATFORM,
  VIEW,
  changed,
  files,
  flags,
  log,
  order,
  peers,
  recalls,
  record,
  serving,
  set,
} from "./changes.ts";
import {
  FILES,
  NO_FILES,
  PLATFORM,
  addressOf,
  automatic,
  holder,
  leader,
  peerName,
  voters,
} from "./examples.ts";

const AT_M9 = { clusterId: "a", addresses: ["m9:1"] };

test.each<[string, number[], Change[]]>([
  ["the first names", [1, 2, 3, 4], []],
  [
    "the names after five founders",
    [1, 2, 3, 4, 5, 6],
    [set({ survey: { ...EMPTY_SURVEY, desiredMembers: [0, 1, 2, 3, 4].map(peerName) } })],
  ],
  ["its neighbours", [0, 1, 2, 3, 4, 7, 8, 9, 10, 11, 13, 14, 15, 16], [flags({ self: peerName(12) })]],
  [
    "its neighbours, with replaced files",
    [0, 1, 2, 3, 4, 5, 7, 8, 9, 10],
    [flags({ self: peerName(6) }), files({ standing: "replaced" })],
  ],
  ["no neighbours as a founder", [0, 1, 3, 4], [flags({ self: peerName(2) })]],
  ["no neighbours at a restart", [0, 1, 2, 3, 4], [flags({ self: peerName(12) }), files()]],
  ["the survivor", [1, 2, 3, 4, 9], [order("a:force:m9"), files()]],
  [
    "the survivor of any order, with replaced files",
    [1, 2, 3, 4, 9],
    [order("z:force:m9"), files({ standing: "replaced" })],
  ],
  ["no survivor of a past order", [1, 2, 3, 4], [order("z:force:m9"), files()]],
  ["the members that have called", [1, 2, 3, 4, 9], [recalls({ lastSeenCluster: AT_M9 })]],
  [
    "the contacts of files that were put away",
    [1, 2, 3, 4, 9],
    [set({ local: { ...NO_FILES, clusterOfSetAsideFiles: AT_M9 } })],
  ],
  ["the contacts of its files", [1, 2, 3, 4, 9], [files({ contacts: ["m9:1"] })]],
  [
    "only what a platform names",
    [1, 2, 8],
    [set(ON_PLATFORM), order("a:force:m8"), files({ contacts: ["m9:1"] })],
  ],
])("a member asks %s", (_, expected, changes) => {
  const { intent, local, survey, rememberedFacts } = changed(AUTOMATIC, changes);
  const contacts = addressesToSurvey(
    asAutoJoinIntent(intent),
    local.kind === "etcd" ? NO_FILES : local,
    survey ?? EMPTY_SURVEY,
    rememberedFacts,
  );
  expect(new Set(contacts)).toEqual(new Set(expected.map(addressOf)));
});

test.each<[string, SurveyedPeer[], RememberedFacts["lastSeenCluster"]]>([
  ["a silent cluster", [], AT_M9],
  ["all members of a cluster without a leader", [holder(1)], { clusterId: "a", addresses: ["m9:1", "m1:1"] }],
  [
    "only the running members beside a leader",
    [leader(1), holder(2, { clusterId: "b" })],
    { clusterId: "a", addresses: ["m1:1"] },
  ],
  ["the last cluster", [holder(1, { clusterId: "b" })], { clusterId: "b", addresses: ["m1:1"] }],
])("a member recalls %s", (_, answers, cluster) => {
  const before = { ...NO_REMEMBERED_FACTS, lastSeenCluster: AT_M9, platformState: VIEW };
  expect(factsAfterSurvey(before, { ...EMPTY_SURVEY, peers: answers })).toEqual({
    ...before,
    lastSeenCluster: cluster,
  });
});

test("a member recalls a claim", () => {
  expect(
    factsAfterClaimRpc(NO_REMEMBERED_FACTS, { clusterId: "a", id: 0, members: voters(0, 9) }),
  ).toMatchObject({
    lastSeenCluster: AT_M9,
    ownAddressInOtherCluster: "m0:1",
  });
});

test.each<[string, WaitReason, Change[], Partial<PeerState>]>([
  ["files of etcd", "noLeader", [set({ local: { kind: "etcd" } })], STATE_REPORTED_IF_FILES_UNKNOWN],
  ["a manual intent", "listening", [set(MANUAL)], { kind: "empty" }],
  ["a manual intent", "called", [set(MANUAL)], { kind: "empty" }],
  ["a manual intent", "searching", [set(MANUAL)], STATE_REPORTED_IF_FILES_UNKNOWN],
  ["no files", "noLeader", [], { kind: "empty" }],
  ["foreign files", "otherCluster", [log()], { kind: "stopped" }],
  ["an unreadable log", "cannotRun", [files({ logSummary: "unreadable" })], { kind: "stopped" }],
  ["unrecorded files", "noLeader", [log(), record("b")], { kind: "stopped" }],
  [
    "files that do not tell their cluster",
    "noLeader",
    [files({ clusterId: "" }), record("b")],
    { kind: "starting", hasFiles: true },
  ],
  [
    "a pending restore",
    "noLeader",
    [files({ standing: "pending", replaces: "z" })],
    { kind: "starting", hasFiles: true },
  ],
  [
    "a pending force",
    "noLeader",
    [files({ standing: "pending", replaces: "z", forcedAt: { index: 1, term: 1 } })],
    { clusterId: "z", mayVote: false },
  ],
  [
    "a copy",
    "copy",
    [log({ members: [0, 1].map((id) => ({ id, voter: true, address: `x${id}:1` })) })],
    { mayVote: false, needsForce: true, members: [] },
  ],
])("the answer of a member with %s, which waits (%s)", (_, obstacle, changes, expected) => {
  expect(stateToReportWhileWaiting(changed(ON_PLATFORM, changes), waitStep(obstacle))).toMatchObject(
    expected,
  );
});

test.each<[string, Change[], Partial<RecoveryAdvice>]>([
  ["no order", [serving()], { whyRecoveryOrderIsIgnored: "", isMajorityUnreachable: false }],
  ["a silent majority", [serving(), peers()], { isMajorityUnreachable: true }],
  [
    "a mistyped order",
    [serving(), order("x")],
    { whyRecoveryOrderIsIgnored: expect.stringContaining("it must be") },
  ],
  [
    "a past order",
    [serving({ leaderId: 0 }), order("z:empty")],
    { whyRecoveryOrderIsIgnored: "the cluster is a now. Remove it", isMajorityUnreachable: false },
  ],
  [
    "an order without a cluster",
    [set(ON_PLATFORM), order("z:restore")],
    { whyRecoveryOrderIsIgnored: "no cluster is recorded" },
  ],
])("the advice for %s", (_, changes, advice) => {
  expect(decide(changed(AUTOMATIC, changes))).toMatchObject({ advice });
});

test("a restart that has not read its log gives no advice", () => {
  expect(decide(changed(AUTOMATIC, [files()]))).toMatchObject({ advice: null });
});

test("founders get their ids in the order of the list", () => {
  expect(decide(changed(AUTOMATIC, [flags({ self: peerName(1) })]))).toMatchObject({
    id: 1,
    members: voters(0, 1, 2),
  });
});

test.each([
  ["m1.kv.prod.svc:1", "kv.test.svc", true],
  ["m1.old.prod.svc:1", "kv.prod.svc", false],
  ["m1.kv:1", "kv.prod.svc", false],
  ["m1.kv.prod.svc:1", "kv", false],
])("files that list %s, at a pod in %s, are a copy: %p", (address, domain, expected) => {
  const intent = automatic(0, PLATFORM, "");
  const pods = { ...intent.peers, at: (id: number) => ({ ...peerName(id), address: `m${id}.${domain}:1` }) };
  expect(
    isFromOtherInstallation({ ...intent, peers: pods }, { ...FILES, savedMemberAddresses: [address, "x:1"] }),
  ).toBe(expected);
});

test.each([
  ["m12:1", "m12"],
  ["east:1", "first"],
  ["my_host:1", "my_host_1"],
  ["[::1]:1", "[__1]_1"],
])("an order names %s as %s", (address, name) => {
  const intent = automatic(0, null, "");
  const wanted = [{ name: "first", address: "east:1", url: "" }];
  expect(memberNameInRecoveryOrders(intent, wanted, address)).toBe(name);
  expect(addressForMemberName(intent, wanted, name)).toBe(address);
  expect(addressForMemberName(intent, wanted, "unknown")).toBeNull();
  expect(peerNamed(intent.peers, "x1")).toBeNull();
});

test.each(["a:empty", "a@0:restore", "a@2:force:m0", "a:force:m0:m1+m2"])(
  "the order %s keeps its text",
  (text) => {
    const parsed = parseRecoveryOrder(text);
    expect(parsed && formatRecoveryOrder(parsed)).toBe(text);
  },
);

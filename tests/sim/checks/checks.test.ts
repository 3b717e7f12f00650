import { expect, test } from "bun:test";
import { KvStateMachine } from "../../../src/engine/kv/state-machine.ts";
import { initialConfiguration, type Configuration } from "../../../src/engine/raft/configuration.ts";
import type { Entry } from "../../../src/engine/raft/entry.ts";
import { INITIAL_HARD_STATE } from "../../../src/engine/raft/hard-state.ts";
import type { RaftStatus } from "../../../src/engine/raft/status.ts";
import { LOG_ORIGIN } from "../../../src/engine/raft/snapshot-position.ts";
import { InvariantCheckers } from "../../../src/sim/checks/checks.ts";
import type { ObservedNode } from "../../../src/sim/checks/raft/raft-invariants.ts";
import { Timeline } from "../../../src/sim/world/timeline.ts";
import type { RecoveredStorage } from "../../../src/engine/storage/storage.ts";

function newChecks(initial: Configuration): InvariantCheckers {
  return new InvariantCheckers({
    timeline: new Timeline(),
    initialConfiguration: initial,
    maxCallsInRetryWindow: 9,
    leaseClockSpeedup: 1,
  });
}

const ALONE = initialConfiguration([0]);
const THREE = initialConfiguration([0, 1, 2]);

type Content = Entry["payload"];

const NOOP: Content = { kind: "noop" };

interface Log {
  readonly currentTerm: number;
  /** The entries, from index 1. */
  readonly entries: readonly (readonly [term: number, content: Content])[];
  readonly commitIndex: number;
}

/** Returns a leader with this log. The first entry of its term is its no-op. */
function leader(id: number, log: Log, configuration: Configuration): ObservedNode {
  const { currentTerm, commitIndex } = log;
  const entries = log.entries.map(([term, payload], at): Entry => ({
    index: at + 1,
    term,
    payload,
  }));
  const status: RaftStatus = {
    id,
    role: "leader",
    currentTerm,
    votedFor: id,
    leaderId: id,
    commitIndex,
    firstLogIndex: 1,
    firstCachedIndex: 1,
    lastLogIndex: entries.length,
    durableIndex: entries.length,
    noopIndex: entries.findIndex(({ term }) => term === currentTerm) + 1,
    snapshotIndex: 0,
    diskFull: false,
    diskStalled: false,
    abstains: false,
    hasRecentlyResigned: false,
    configuration,
    configurationIndex: 0,
    leaderTransferTarget: null,
  };
  return {
    status: () => status,
    entryAt: (index) => entries[index - 1] ?? { index, term: 0, payload: NOOP },
    termAt: (index) => (index === 0 ? 0 : (entries[index - 1]?.term ?? null)),
  };
}

function recovered(serverId: number, members: Configuration): RecoveredStorage {
  return {
    identity: { clusterId: "c", serverId, members },
    hardState: INITIAL_HARD_STATE,
    snapshot: null,
    log: { base: LOG_ORIGIN, entries: [] },
    descriptionsOfRepairs: [],
  };
}

/** Marks the log of server `id`, and its vote for itself, as durable. */
function makeDurable(checks: InvariantCheckers, id: number, checked: ObservedNode): void {
  const { currentTerm, lastLogIndex } = checked.status();
  const entries = Array.from({ length: lastLogIndex }, (_, at) => checked.entryAt(at + 1));
  checks.expectedDiskOf(id).onPersisted({
    hardState: { currentTerm, votedFor: id, abstainsUntil: null },
    writes: [{ kind: "append", entries }],
  });
}

/** Server 0 has committed an entry in term 7. Each server is the only member of its own configuration. */
function afterTermSeven(): InvariantCheckers {
  const checks = newChecks(ALONE);
  checks.onServerStarted(0, recovered(0, ALONE), false);
  checks.onServerStarted(1, recovered(1, initialConfiguration([1])), false);
  const first = leader(0, { currentTerm: 7, entries: [[7, NOOP]], commitIndex: 1 }, ALONE);
  makeDurable(checks, 0, first);
  checks.checkAfterEvent(first);
  return checks;
}

function ofTerm(checks: InvariantCheckers, term: number): ObservedNode {
  const log = { currentTerm: term, entries: [[term, NOOP]] as const, commitIndex: 0 };
  const checked = leader(1, log, initialConfiguration([1]));
  makeDurable(checks, 1, checked);
  return checked;
}

test("Leader Completeness: a leader of a later term must have every committed entry", () => {
  const checks = afterTermSeven();
  expect(() => checks.checkAfterEvent(ofTerm(checks, 8))).toThrow("without entry 1 of term 7");
});

test("E11: a server that was paused may win an earlier term without the entries committed since", () => {
  const checks = afterTermSeven();
  expect(() => checks.checkAfterEvent(ofTerm(checks, 6))).not.toThrow();
});

test("G11: a snapshot may lack only the answers that were reported as lost", () => {
  const { stateMachineChecker } = newChecks(ALONE);
  const routed = { routerId: 5, routerCall: 1, pending: 1 };
  const put = { kind: "put", key: "k", value: "v", request: null, routed } as const;
  stateMachineChecker.tryApplyToReferenceModel(1, put);
  const without = new KvStateMachine(9);
  without.apply(1, { ...put, routed: null });
  without.retryWindow.sessions.remember(1, routed, null);
  stateMachineChecker.onCachedResponseLost(2);
  expect(() => stateMachineChecker.checkState(0, without)).toThrow("is not the state after");
  stateMachineChecker.onCachedResponseLost(1);
  expect(() => stateMachineChecker.checkState(0, without)).not.toThrow();
});

test("State Machine Safety: a snapshot must have the committed position, state and members", () => {
  const checks = afterTermSeven();
  checks.stateMachineChecker.onNonCommandEntry(1);
  const [empty, other] = [new KvStateMachine(9), new KvStateMachine(9)];
  empty.skipNonCommandEntry(1);
  other.apply(1, { kind: "put", key: "k", value: "v", request: null, routed: null });
  expect(() => checks.stateMachineChecker.checkState(1, empty)).not.toThrow();
  expect(() => checks.stateMachineChecker.checkState(1, other)).toThrow("is not the state after");
  expect(() => checks.checkSnapshot(1, { index: 1, term: 7 }, ALONE)).not.toThrow();
  expect(() => checks.checkSnapshot(1, { index: 1, term: 6 }, ALONE)).toThrow("of term 6");
  expect(() => checks.checkSnapshot(1, { index: 2, term: 7 }, ALONE)).toThrow("committed there: nothing");
  expect(() => checks.checkSnapshot(1, { index: 1, term: 7 }, THREE)).toThrow("the members in snapshot 1");
});

test("P9: a server that lost its disk neither votes nor asks for votes until it has caught up", () => {
  const checks = afterTermSeven();
  checks.onDiskReplaced(1, { currentTerm: 9, votedFor: 1, abstainsUntil: { index: 1, term: 9 } });
  const request = { kind: "requestVote", term: 10, candidateId: 1, lastLogIndex: 0, lastLogTerm: 0 } as const;
  expect(() => checks.checkOwnVoteIfRequestVote(1, { ...request, preVote: true })).toThrow(
    "has not caught up",
  );
  const granted = { kind: "requestVoteReply", term: 10, voteGranted: true } as const;
  const asked = { ...request, candidateId: 0, preVote: false };
  expect(() => checks.checkReply(1, asked, granted, 10)).toThrow("has not caught up");
  const hardState = { currentTerm: 10, votedFor: null, abstainsUntil: null };
  const checked = ofTerm(afterTermSeven(), 10);
  expect(() => checks.onPersistBegin(1, { hardState, writes: [] }, checked)).toThrow(
    "abstains until 1(9) and votes again at 0(0)",
  );
});

test("E1: a server votes once per term, but a vote for itself ends with its files", () => {
  const checks = newChecks(THREE);
  const request = { kind: "requestVote", term: 7, lastLogIndex: 0, lastLogTerm: 0, preVote: false } as const;
  const granted = { kind: "requestVoteReply", term: 7, voteGranted: true } as const;
  const votes = (votedFor: number): void => {
    checks.expectedDiskOf(2).onPersisted({
      hardState: { currentTerm: 7, votedFor, abstainsUntil: null },
      writes: [],
    });
    if (votedFor === 2) checks.checkOwnVoteIfRequestVote(2, { ...request, candidateId: 2 });
    else checks.checkReply(2, { ...request, candidateId: votedFor }, granted, 7);
  };
  votes(2);
  checks.onDiskReplaced(2, { currentTerm: 6, votedFor: 2, abstainsUntil: null });
  votes(1);
  expect(() => votes(0)).toThrow("server 2 voted for 1 and for 0 in term 7");
});

/** Returns a function that checks a leader of three servers that has appended these configurations after its no-op. */
function changing(commitIndex: number, ...changes: readonly Configuration[]): () => void {
  const checks = newChecks(THREE);
  const log = (made: readonly Configuration[]): Log => ({
    currentTerm: 1,
    entries: [
      [1, NOOP],
      ...made.map((configuration) => [1, { kind: "configuration", configuration }] as const),
    ],
    commitIndex,
  });
  for (const { id } of THREE) checks.onServerStarted(id, recovered(id, THREE), false);
  const before = leader(0, log(changes.slice(0, -1)), changes.at(-2) ?? THREE);
  for (const { id } of THREE) {
    const last = leader(id, log(changes), changes.at(-1) ?? THREE);
    makeDurable(checks, id, last);
    const request = {
      kind: "requestVote",
      term: 1,
      candidateId: 0,
      lastLogIndex: 0,
      lastLogTerm: 0,
    } as const;
    const granted = { kind: "requestVoteReply", term: 1, voteGranted: true } as const;
    checks.expectedDiskOf(id).onPersisted({
      hardState: { currentTerm: 1, votedFor: 0, abstainsUntil: null },
      writes: [],
    });
    checks.checkReply(id, { ...request, preVote: false }, granted, 1);
  }
  checks.checkAfterEvent(before);
  return () => checks.checkAfterEvent(leader(0, log(changes), changes.at(-1) ?? THREE));
}

const FOURTH = { id: 3, address: "", voter: false };

test("M1, M2: a leader changes members only when its no-op and the previous change are committed", () => {
  const [first, second] = [[...THREE, FOURTH], THREE];
  expect(changing(1, first)).not.toThrow();
  expect(changing(0, first)).toThrow("(M1)");
  expect(changing(2, first, second)).not.toThrow();
  expect(changing(1, first, second)).toThrow("(M2)");
});

test("M5: a change affects one server, which joins as a non-voter and votes only after it has caught up", () => {
  expect(changing(1, [...THREE.slice(1), FOURTH])).toThrow("2 servers at once");
  expect(changing(1, [...THREE, { ...FOURTH, voter: true }])).toThrow("(M5)");
  const promoted = [...THREE, { ...FOURTH, voter: true }];
  expect(changing(2, [...THREE, FOURTH], promoted)).toThrow("which was added by entry 2 and has 0 entries");
});

test("M3: a server must use the latest configuration in its log", () => {
  const checks = afterTermSeven();
  const log = { currentTerm: 7, entries: [[7, NOOP]] as const, commitIndex: 1 };
  expect(() => checks.checkAfterEvent(leader(0, log, THREE))).toThrow("the latest in its log, at 0, is [0]");
});

test("L1 to L4: a read must see every write that was acknowledged before it", () => {
  const checks = afterTermSeven();
  const command = { kind: "put", key: "k", value: "v", request: null, routed: null } as const;
  checks.stateMachineChecker.onNonCommandEntry(1);
  const result = { kind: "applied", answer: { revision: 2, response: "" } } as const;
  checks.onApplied(0, 2, command, result);
  checks.clientResponseChecker.checkWriteAck(0, command, result, 2);
  expect(() =>
    checks.clientResponseChecker.checkRead(1, checks.clientResponseChecker.highestIndexAckedToClients, 2),
  ).not.toThrow();
  expect(() =>
    checks.clientResponseChecker.checkRead(1, checks.clientResponseChecker.highestIndexAckedToClients, 1),
  ).toThrow("entry 2 was acknowledged before the read");
});

test("L1, L3: a leader confirms a read index when a majority has replied to messages that it sent after the request", () => {
  const checks = newChecks(THREE);
  const status = leader(0, { currentTerm: 1, entries: [], commitIndex: 0 }, THREE).status();
  const request = {
    kind: "appendEntries",
    term: 1,
    leaderId: 0,
    prevLogIndex: 0,
    prevLogTerm: 0,
    entries: [],
    leaderCommit: 0,
    round: 1,
  } as const;
  const reply = {
    kind: "appendEntriesReply",
    term: 1,
    success: true,
    conflict: null,
    diskFull: false,
    diskStalled: false,
  } as const;
  const onEarlierReply = checks.readIndexChecker.onSend(0, 1, request);
  const { sentRequestCount } = checks.readIndexChecker;
  const onReply = checks.readIndexChecker.onSend(0, 1, request);
  onEarlierReply(reply);
  expect(() =>
    checks.readIndexChecker.checkMajorityConfirmedLeadership(status, sentRequestCount, true),
  ).toThrow("no majority of 0 1 2 has replied");
  onReply({ ...reply, term: 2 });
  expect(() =>
    checks.readIndexChecker.checkMajorityConfirmedLeadership(status, sentRequestCount, true),
  ).toThrow("no majority of 0 1 2 has replied");
  onReply(reply);
  expect(() =>
    checks.readIndexChecker.checkMajorityConfirmedLeadership(status, sentRequestCount, true),
  ).not.toThrow();
  expect(() =>
    checks.readIndexChecker.checkMajorityConfirmedLeadership(status, sentRequestCount, false),
  ).toThrow("does not lead");
});

/** Returns a function that starts server 1 after a repair has cut off its committed entry 2. Server 0 has `held` entries. */
function cutting(members: Configuration, held: number): () => void {
  const checks = newChecks(members);
  const entries = [1, 2].map((index): Entry => ({ index, term: 1, payload: NOOP }));
  for (const entry of entries) checks.committedLog.add(entry, 1);
  const withEntries = (id: number, count: number): RecoveredStorage => ({
    ...recovered(id, members),
    log: { base: LOG_ORIGIN, entries: entries.slice(0, count) },
  });
  for (const { id } of members) checks.onServerStarted(id, withEntries(id, id === 0 ? held : 2), false);
  return () => {
    checks.recordAndClassifyRepair(1, withEntries(1, 1));
    checks.onServerStarted(1, withEntries(1, 1), true);
  };
}

test("P17: a repair may cut the log without an abstention only if the only other voter has the committed entries", () => {
  const two = initialConfiguration([0, 1]);
  const withVoter = (id: number): Configuration => two.map((each) => ({ ...each, voter: each.id === id }));
  expect(cutting(withVoter(0), 2)).not.toThrow();
  expect(cutting(two, 2)).not.toThrow();
  for (const start of [cutting(two, 1), cutting(withVoter(1), 2), cutting(THREE, 2)])
    expect(start).toThrow("entry 2 of term 1 was durable");
});

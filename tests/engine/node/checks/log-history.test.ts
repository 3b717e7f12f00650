/** The comparison of two logs, and the guard's part in single messages. history-guard.test.ts has whole clusters. */
import { expect, mock, test } from "bun:test";
import { MAX_LINEAGE_SAMPLES, NO_LINEAGE } from "../../../../src/engine/kv/state/lineage.ts";
import { LogDivergenceGuard } from "../../../../src/engine/node/checks/history-guard.ts";
import {
  haveLogsDiverged,
  conflictsWithLeaderLog,
  LogSummaryReader,
} from "../../../../src/engine/node/checks/log-history.ts";
import type { NodeContext } from "../../../../src/engine/node/node-parts.ts";
import type { PeerReply, PeerRequest } from "../../../../src/engine/node/peer-message.ts";
import type { CommandOutcome } from "../../../../src/engine/node/pending-proposals.ts";
import type { Entry } from "../../../../src/engine/raft/entry.ts";
import type { AppendEntries, LogHistory } from "../../../../src/engine/raft/message.ts";
import { VirtualClock } from "../virtual-clock.ts";
import { MIN_VERSION_FOR_LINEAGE } from "../../../../src/engine/kv/cluster-version.ts";
import { encodeCommand } from "../../../../src/engine/kv/commands/command-codec.ts";
import { KvStateMachine } from "../../../../src/engine/kv/state-machine.ts";
import { put } from "../node-cluster.ts";

/** A log is such as "1a 2- 2b": the term of each entry, and its command or "-" for an election. */
class LoggedNode {
  log: string;
  readonly status = { role: "leader", currentTerm: 5, commitIndex: 0, firstLogIndex: 1 };
  readonly machine = { appliedIndex: 0, lineage: NO_LINEAGE, clusterInfo: { version: 4 } };
  readonly clock = new VirtualClock();
  readonly runId = 77;
  readonly raftOptions = { id: 0 };
  readonly onEvent = mock();
  readonly fail = mock();
  readonly transport = {
    send: mock((_to: number, _request: PeerRequest, _settle: (reply: PeerReply | null) => void) => {}),
  };
  readonly raft = {
    currentTerm: 5,
    status: () => ({
      ...this.status,
      firstCachedIndex: this.status.firstLogIndex,
      lastLogIndex: this.log.split(" ").length,
    }),
    termAt: (index: number) => Number(this.log.split(" ")[index - 1]?.[0] ?? 0),
    entryAt: mock((index: number): Entry => {
      const [term, text = ""] = this.log.split(" ")[index - 1] ?? "";
      return {
        index,
        term: Number(term),
        payload: text === "-" ? { kind: "noop" } : { kind: "command", command: Buffer.from(text) },
      };
    }),
  };

  constructor(log: string) {
    this.log = log;
  }

  get context(): NodeContext {
    return this as unknown as NodeContext;
  }
}

function historyOf(log: string, commitIndex = 0, term = 5): LogHistory {
  return { ...new LogSummaryReader(new LoggedNode(log).context).read(), commitIndex, term };
}

test("D5: a reader sums each entry once, until the tail is replaced", () => {
  const node = new LoggedNode("1a 1b");
  const reader = new LogSummaryReader(node.context);
  reader.read();
  node.log = "1a 1b 2-";
  expect(reader.read()).toMatchObject({
    coveredIndex: 3,
    terms: [
      { term: 2, first: 3, last: 3 },
      { term: 1, first: 1, last: 2 },
    ],
  });
  expect(node.raft.entryAt).toHaveBeenCalledTimes(3);
  node.log = "1a 3- 3c";
  expect(reader.read()).toEqual(historyOf(node.log));
});

test("D5: no entry is summed before version 4, or while a snapshot has replaced only the log", () => {
  const node = new LoggedNode("1a 1b 1c");
  node.machine.clusterInfo.version = 3;
  expect(new LogSummaryReader(node.context).read().coveredIndex).toBe(0);
  node.machine.clusterInfo.version = 4;
  node.status.firstLogIndex = 3;
  expect(new LogSummaryReader(node.context).read()).toMatchObject({
    coveredIndex: 0,
    terms: [{ first: 2, last: 3 }],
  });
});

test.each([
  ["a shorter log", historyOf("1a", 1), false, false],
  ["the same log", historyOf("1a 2- 2b", 3), false, false],
  ["an uncommitted entry of another term", historyOf("1a 1x", 1), false, false],
  ["a committed entry of another term", historyOf("1a 1x", 2), true, true],
  ["a committed entry that the leader has not committed", historyOf("1a 2- 3-", 3), false, true],
  ["another only entry of a term", historyOf("1x"), true, true],
  ["another entry with the same index and term", historyOf("1a 2- 2x"), true, true],
  ["the same term at later indexes", historyOf("1a 1x 1y 2-"), false, false],
  ["more committed entries", historyOf("1a 2- 2b 2c", 4), false, true],
  ["more committed entries, and a later term", historyOf("1a 2- 2b 2c", 4, 6), false, false],
  ["more entries of the leader's term", historyOf("1a 2- 2b 5-"), false, true],
  ["a fork, and a later term", historyOf("1x", 1, 6), true, true],
  ["no lineage", { ...historyOf("1a", 1), waypoints: [] }, true, true],
  [
    "forgotten waypoints",
    {
      ...historyOf("1x", 1),
      waypoints: Array.from({ length: MAX_LINEAGE_SAMPLES }, () => ({ index: 9, checksum: 1 })),
    },
    false,
    false,
  ],
])("D5: a member with %s", (_, member, isForked, refuses) => {
  const leader = historyOf("1a 2- 2b", 2);
  expect([
    haveLogsDiverged(member, leader),
    haveLogsDiverged(leader, member),
    conflictsWithLeaderLog(member, leader),
  ]).toEqual([isForked, isForked, refuses]);
});

test("D5: without a lineage, the terms of committed entries tell a fork", () => {
  const [first, second] = [historyOf("1a 2-", 2), historyOf("1a 3-", 2)];
  expect(haveLogsDiverged({ ...first, coveredIndex: 0 }, second)).toBe(true);
});

const [SAME, OTHER] = [historyOf("1a"), historyOf("1x")];
const HEARTBEAT = { kind: "appendEntries", term: 5, leaderId: 1 } as AppendEntries;
const replyWith = (history?: LogHistory) => ({ kind: "appendEntriesReply", history }) as PeerReply;

function guarded() {
  const node = new LoggedNode("1a");
  const execute = mock(async () => ({ result: {} }) as CommandOutcome);
  const guard = new LogDivergenceGuard(node.context, execute);
  /** Resolves to what member 1 has got. */
  async function exchange(reply: PeerReply | null, request: object = HEARTBEAT): Promise<object | undefined> {
    guard.wrappingTransport.send(1, request as PeerRequest, () => {});
    const [, sent, settle] = node.transport.send.mock.lastCall ?? [];
    settle?.(reply);
    return sent;
  }
  const admits = (fields: object): boolean =>
    guard.rejectIfDiverged({ ...HEARTBEAT, ...fields })?.catch(() => {}) === undefined;
  return { node, guard, execute, exchange, admits };
}

test("D5: a follower admits only the process, the term and the leader whose history it has accepted", async () => {
  const { admits, exchange } = guarded();
  expect([admits({}), admits({ runId: 8 }), admits({ runId: 8, history: SAME })]).toEqual([
    true,
    false,
    true,
  ]);
  expect(admits({ runId: 9, term: 4, history: SAME })).toBe(true);
  for (const kind of ["appendEntries", "snapshotChunk"])
    expect(
      [{}, { runId: 9 }, { term: 6 }, { leaderId: 2 }].map((each) => admits({ kind, runId: 8, ...each })),
    ).toEqual([true, false, false, false]);
  expect(admits({ kind: "snapshotChunk", runId: 9, term: 4 })).toBe(true);
  expect([undefined, 77, 8].map((runId) => admits({ kind: "readIndex", runId }))).toEqual([
    true,
    true,
    false,
  ]);
  expect(await exchange(null, { kind: "readIndex" })).toMatchObject({ runId: 8 });
  expect(await exchange(null, { kind: "snapshotChunk" })).toMatchObject({ runId: 77 });
  expect(await exchange(null, { kind: "timeoutNow" })).toEqual({ kind: "timeoutNow" });
});

test("D5: a forked candidate is reported once, for ten seconds or until it agrees", () => {
  const { node, guard, admits } = guarded();
  const mayStand = (history?: LogHistory): boolean =>
    admits({ kind: "requestVote", candidateId: 1, history });
  expect([undefined, SAME, OTHER, OTHER, OTHER].map(mayStand)).toEqual([true, true, false, false, false]);
  expect([node.onEvent.mock.calls.length, guard.recentlySawDivergedLogOf(1)]).toEqual([1, true]);
  node.clock.stall(10_000);
  expect(guard.recentlySawDivergedLogOf(1)).toBe(false);
  mayStand(OTHER);
  admits({ runId: 8, history: SAME });
  expect(guard.recentlySawDivergedLogOf(1)).toBe(false);
});

test("D5: a leader sends its history until it is accepted, and again after a lost reply or a refusal", async () => {
  const { exchange, execute } = guarded();
  for (const interruption of [null, replyWith(SAME), null]) {
    expect(await exchange(replyWith())).toMatchObject({ history: { checksum: SAME.checksum } });
    expect(await exchange(interruption)).toMatchObject({ history: undefined });
  }
  expect(execute).not.toHaveBeenCalled();
});

test("D5: a member is told that it is outvoted only after one committed alarm, and no longer when it agrees", async () => {
  const { node, guard, exchange, execute } = guarded();
  node.status.role = "follower";
  await exchange(replyWith(OTHER));
  node.status.role = "leader";
  execute.mockImplementationOnce(async () => ({}) as CommandOutcome);
  await Promise.all([exchange(replyWith(OTHER)), exchange(replyWith(OTHER))]);
  expect(await exchange(replyWith(OTHER))).toMatchObject({ history: { outvoted: undefined } });
  expect(await exchange(replyWith(OTHER))).toMatchObject({ history: { outvoted: OTHER.checksum } });
  expect([execute.mock.calls.length, guard.recentlySawDivergedLogOf(1)]).toEqual([2, true]);
  await exchange(replyWith(historyOf("1y")));
  await exchange(replyWith());
  expect([execute.mock.calls.length, guard.recentlySawDivergedLogOf(1)]).toEqual([3, false]);
  await exchange(null);
  expect(await exchange(null)).toMatchObject({ history: { outvoted: undefined } });
});

/** Returns the history of a member that has applied nothing, and whose only entry puts the value. */
function unapplied(value: string): LogHistory {
  const machine = new KvStateMachine();
  machine.setInitialClusterVersion(MIN_VERSION_FOR_LINEAGE);
  const entry: Entry = {
    index: 1,
    term: 1,
    payload: { kind: "command", command: encodeCommand(put("k", value)) },
  };
  const raft = {
    status: () => ({
      currentTerm: 1,
      commitIndex: 0,
      firstLogIndex: 1,
      firstCachedIndex: 1,
      lastLogIndex: 1,
    }),
    termAt: () => entry.term,
    entryAt: () => entry,
  } as unknown as NodeContext["raft"];
  return new LogSummaryReader({ raft, machine }).read();
}

test("D5: logs that differ in their first command are forked before it is applied", () => {
  expect(haveLogsDiverged(unapplied("a"), unapplied("a"))).toBe(false);
  expect(haveLogsDiverged(unapplied("a"), unapplied("b"))).toBe(true);
});

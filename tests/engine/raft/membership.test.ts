import { describe, expect, test } from "bun:test";
import {
  initialConfiguration,
  isSameConfiguration,
  MAX_MEMBERS,
  type ConfigurationChange,
} from "../../../src/engine/raft/configuration.ts";
import { TestServer } from "./harness.ts";
import {
  accepted,
  appendEntries,
  appendsIn,
  configurationEntry,
  installSnapshot,
  logOf,
  members,
  requestVote,
  voteReply,
} from "./raft-values.ts";

function add(id: number, address = ""): ConfigurationChange {
  return { kind: "add", id, address };
}
function promote(id: number): ConfigurationChange {
  return { kind: "promote", id };
}
function remove(id: number): ConfigurationChange {
  return { kind: "remove", id };
}

/** Makes a change and lets it be committed by all members. */
function commit(leader: TestServer, change: ConfigurationChange): void {
  expect(leader.changeMembership(change)).toMatchObject({ kind: "accepted" });
  leader.persist();
  leader.acceptAll();
  expect(leader.status.commitIndex).toBe(leader.status.lastLogIndex);
}

describe("configuration changes", () => {
  test("a late reply of a removed member does not count for a new one with its id", () => {
    const leader = new TestServer().lead();
    leader.changeMembership(add(3));
    leader.persist();
    const sent = leader.drainOutbox();
    for (const { to, request } of sent) if (to !== 2) leader.receive(to, request, accepted(1));
    commit(leader, remove(2));
    leader.changeMembership(add(2));
    for (const { to, request } of sent) if (to === 2) leader.receive(to, request, accepted(1));
    leader.drainOutbox();
    leader.tick(4);
    expect(appendsIn(leader.drainOutbox(), 2)[0]?.prevLogIndex).toBe(0);
  });

  test("M1: a change is refused until the leader's no-op is committed", () => {
    const leader = new TestServer().elect();
    expect(leader.changeMembership(add(3))).toEqual({ kind: "refused", why: "notReady" });
    leader.acceptAll();
    expect(leader.changeMembership(add(3))).toEqual({ kind: "accepted", index: 2, term: 1 });
  });

  test("M1: a single voter refuses changes until its no-op is durable", () => {
    const leader = new TestServer({ voters: [0] });
    leader.tick(10);
    leader.persist(1);
    expect(leader.status).toMatchObject({ role: "leader", commitIndex: 0 });
    expect(leader.changeMembership(add(1))).toEqual({ kind: "refused", why: "notReady" });
    leader.persist();
    expect(leader.changeMembership(add(1))).toMatchObject({ kind: "accepted" });
  });

  test("M1: a change is refused while a majority of the new voters lacks the no-op, since they may abstain from elections", () => {
    const leader = new TestServer().elect();
    const sent = leader.drainOutbox();
    for (const { to, request } of sent) if (to === 1) leader.receive(to, request, accepted(1));
    expect(leader.status.commitIndex).toBe(1);
    expect(leader.changeMembership(remove(1))).toEqual({ kind: "refused", why: "notReady" });
    for (const { to, request } of sent) if (to === 2) leader.receive(to, request, accepted(1));
    expect(leader.changeMembership(remove(1))).toMatchObject({ kind: "accepted" });
  });

  test("a member moves to an address that no other member has", () => {
    const leader = new TestServer().lead();
    commit(leader, { kind: "move", id: 1, address: "new:1" });
    expect(leader.status.configuration[1]).toEqual({ id: 1, address: "new:1", voter: true });
    expect(leader.changeMembership({ kind: "move", id: 2, address: "new:1" })).toMatchObject({
      why: "addressTaken",
    });
    expect(leader.changeMembership({ kind: "move", id: 7, address: "new:7" })).toMatchObject({
      why: "unknownMember",
    });
  });

  test("a follower that the majority depends on does not move", () => {
    const leader = new TestServer({ voters: [0, 1] }).lead();
    expect(leader.changeMembership({ kind: "move", id: 1, address: "new:1" })).toMatchObject({
      why: "noQuorum",
    });
    commit(leader, { kind: "move", id: 0, address: "new:0" });
  });

  test("M2: a change is refused while the previous one is uncommitted", () => {
    const leader = new TestServer().lead();
    expect(leader.changeMembership(add(3))).toMatchObject({ kind: "accepted" });
    expect(leader.changeMembership(add(4))).toEqual({ kind: "refused", why: "inProgress" });
    leader.persist();
    leader.acceptAll(1, 2);
    expect(leader.changeMembership(add(4))).toMatchObject({ kind: "accepted" });
  });

  test("M2: only a leader with free disk space accepts a change", () => {
    const server = new TestServer({ term: 1 });
    server.answerTo(appendEntries(1, [0, 0]));
    expect(server.changeMembership(add(3))).toEqual({ kind: "notLeader", leaderId: 1 });
    const leader = new TestServer().lead();
    leader.fillDisk();
    expect(leader.changeMembership(add(3))).toEqual({ kind: "diskFull" });
  });

  test("M2, M5: invalid changes are refused with their reason, and the configuration is unchanged", () => {
    const leader = new TestServer().lead();
    commit(leader, add(3, "a:1"));
    const refusals: readonly (readonly [ConfigurationChange, string])[] = [
      [add(2), "member"],
      [add(3), "member"],
      [add(4, "a:1"), "addressTaken"],
      [promote(9), "unknownMember"],
      [promote(2), "voter"],
      [remove(9), "unknownMember"],
    ];
    for (const [change, why] of refusals)
      expect(leader.changeMembership(change)).toEqual({ kind: "refused", why } as never);
    const alone = new TestServer({ voters: [0] }).elect();
    expect(alone.changeMembership(remove(0))).toEqual({ kind: "refused", why: "lastVoter" });
    expect(leader.status.configurationIndex).toBe(2);
  });

  test("M2: a cluster cannot have more than MAX_MEMBERS servers", () => {
    const voters = Array.from({ length: MAX_MEMBERS }, (_, id) => id);
    const leader = new TestServer({ voters }).lead();
    expect(leader.changeMembership(add(MAX_MEMBERS))).toEqual({ kind: "refused", why: "tooMany" });
  });

  test("M2: a change is refused if no majority of the new voters is reachable", () => {
    const leader = new TestServer().lead();
    for (let ticks = 0; ticks < 30; ticks += 1) {
      leader.tick();
      leader.acceptAll(1);
    }
    expect(leader.changeMembership(remove(1))).toEqual({ kind: "refused", why: "noQuorum" });
    expect(leader.changeMembership(remove(2))).toMatchObject({ kind: "accepted" });
  });

  test("M3: after a change is truncated, the previous configuration is in effect again", () => {
    const server = new TestServer({ term: 1 });
    const { entries, ...rest } = appendEntries(1, [0, 0], { terms: [1] });
    server.answerTo({ ...rest, entries: [...entries, configurationEntry(2, 1, members([0, 1], [2]))] });
    expect(server.status).toMatchObject({ configurationIndex: 2, configuration: members([0, 1], [2]) });
    server.answerTo(appendEntries(2, [1, 1], { terms: [2] }));
    expect(server.status).toMatchObject({ configurationIndex: 0, configuration: members([0, 1, 2]) });
    expect(server.events.filter(({ kind }) => kind === "configurationChanged")).toHaveLength(2);
    server.restart();
    expect(server.status.configurationIndex).toBe(0);
  });

  test("S5: a snapshot brings its configuration, which survives a restart", () => {
    const server = new TestServer({ configuration: [] });
    expect(server.status.configuration).toEqual([]);
    server.answerTo(installSnapshot(2, [7, 2], 1, members([1, 2], [0])));
    expect(server.status).toMatchObject({ configuration: members([1, 2], [0]), configurationIndex: 7 });
    server.restart();
    expect(server.status).toMatchObject({ configuration: members([1, 2], [0]), configurationIndex: 7 });
  });
});

describe("non-voters", () => {
  test("M5: receive only committed entries, and do not count for commits", () => {
    const leader = new TestServer().lead();
    commit(leader, add(3));
    leader.propose("a");
    leader.persist();
    const sent = leader.drainOutbox();
    expect([1, 2, 3].map((id) => appendsIn(sent, id).length)).toEqual([1, 1, 0]);
    for (const { to, request } of sent) if (to === 1) leader.receive(to, request, accepted(1));
    expect(leader.status.commitIndex).toBe(3);
    expect(appendsIn(leader.drainOutbox(), 3)[0]?.entries).toMatchObject([{ index: 3 }]);
  });

  test("M5: do not count for a leader's majority: a leader that reaches only non-voters steps down", () => {
    const leader = new TestServer().lead();
    commit(leader, add(3));
    for (let ticks = 0; ticks < 25; ticks += 1) {
      leader.tick();
      leader.acceptAll(3);
    }
    expect(leader.events.at(-1)).toMatchObject({ kind: "becameFollower", reason: "noQuorum" });
  });

  test("M5: do not stand for election and receive no vote requests", () => {
    const configuration = members([1, 2], [0]);
    const nonVoter = new TestServer({ configuration });
    nonVoter.tick(60);
    expect(nonVoter.status.role).toBe("follower");
    const voter = new TestServer({ id: 1, configuration });
    voter.tick(10);
    expect(voter.drainOutbox().map(({ to }) => to)).toEqual([2]);
  });

  test("M5, dissertation §4.2.2: vote if asked, because a newer configuration may have made them voters", () => {
    const server = new TestServer({ configuration: members([1, 2], [0]) });
    expect(server.answerTo(requestVote(1, 1, [0, 0]))).toEqual(voteReply(1, true));
  });

  test("M5: a server without a configuration does not stand for election, and follows any leader", () => {
    const server = new TestServer({ id: 5, configuration: [] });
    server.tick(60);
    expect(server.status).toMatchObject({ role: "follower", currentTerm: 0 });
    expect(server.answerTo(appendEntries(1, [0, 0], { terms: [1] }))).toEqual(accepted(1));
    expect(server.status.leaderId).toBe(1);
  });

  test("M5, dissertation §4.2.1: can be promoted once a round of replication took less than an election timeout", () => {
    const leader = new TestServer().lead();
    expect(leader.changeMembership(add(3))).toMatchObject({ kind: "accepted" });
    leader.persist();
    leader.acceptAll(1, 2);
    expect(leader.changeMembership(promote(3))).toEqual({ kind: "refused", why: "notCaughtUp" });
    // The first round, which starts at the beginning of the log, takes longer.
    for (let ticks = 0; ticks < 12; ticks += 1) {
      leader.tick();
      leader.acceptAll(1, 2);
    }
    leader.tick(3);
    leader.acceptAll();
    expect(leader.changeMembership(promote(3))).toEqual({ kind: "refused", why: "notCaughtUp" });
    leader.tick(3);
    leader.acceptAll();
    expect(leader.changeMembership(promote(3))).toMatchObject({ kind: "accepted" });
    expect(leader.status.configuration).toEqual(members([0, 1, 2, 3]));
  });

  test("M5: cannot be promoted while they store nothing, although they reply and had caught up before", () => {
    const leader = new TestServer().lead();
    leader.changeMembership(add(3));
    leader.persist();
    leader.acceptAll();
    leader.tick(3);
    leader.acceptAll();
    leader.propose("a");
    leader.persist();
    for (let ticks = 0; ticks < 20; ticks += 1) {
      for (const { to, request } of leader.drainOutbox()) {
        const isStored = to === 3 && request.kind === "appendEntries" && request.entries.length > 0;
        if (!isStored) leader.receive(to, request, accepted(1));
      }
      leader.tick();
    }
    expect(leader.changeMembership(promote(3))).toEqual({ kind: "refused", why: "notCaughtUp" });
  });
});

describe("removed servers", () => {
  test("M4: a leader that removes itself continues without counting itself, and steps down once the change is committed", () => {
    const leader = new TestServer().lead();
    expect(leader.changeMembership(remove(0))).toMatchObject({ kind: "accepted" });
    leader.persist();
    leader.acceptAll(1);
    expect(leader.status).toMatchObject({ role: "leader", commitIndex: 1 });
    leader.tick(3);
    leader.acceptAll(1, 2);
    expect(leader.events.slice(-2)).toEqual([
      { kind: "transferStarted", term: 1, to: 1 },
      { kind: "becameFollower", term: 1, reason: "removed" },
    ]);
    leader.tick(60);
    expect(leader.status).toMatchObject({ role: "follower", currentTerm: 1 });
  });

  test("M4: a removed leader commits pending proposals before it steps down, and accepts no new ones", () => {
    const leader = new TestServer().lead();
    leader.changeMembership(remove(0));
    leader.persist();
    const change = leader.drainOutbox();
    leader.propose("a");
    leader.persist();
    const command = leader.drainOutbox();
    for (const { to, request } of change) leader.receive(to, request, accepted(1));
    expect(leader.status).toMatchObject({ role: "leader", commitIndex: 2, leaderTransferTarget: 1 });
    expect(leader.propose("b")).toBe(false);
    for (const { to, request } of command) leader.receive(to, request, accepted(1));
    expect(leader.status).toMatchObject({ role: "follower", commitIndex: 3, lastLogIndex: 3 });
  });

  test("M4, dissertation §4.2.2: a server whose removal is uncommitted stands for election, without counting its own vote", () => {
    const log = [...logOf(1), configurationEntry(2, 1, members([1, 2]))];
    const server = new TestServer({ log });
    server.tick(10);
    const calls = server.drainOutbox();
    expect(calls.map(({ to }) => to)).toEqual([1, 2]);
    for (const { to, request } of calls.slice(0, 1)) server.receive(to, request, voteReply(2, true));
    expect(server.status.role).toBe("preCandidate");
    for (const { to, request } of calls.slice(1)) server.receive(to, request, voteReply(2, true));
    expect(server.status.role).toBe("candidate");
    const informed = new TestServer({ log });
    informed.answerTo(appendEntries(1, [2, 1], { leaderCommit: 2 }));
    informed.tick(60);
    expect(informed.status.role).toBe("follower");
  });

  test("M4: a leader sends nothing to a removed server and ignores its late replies", () => {
    const leader = new TestServer({ voters: [0, 1, 2, 3] }).lead();
    leader.propose("a");
    leader.persist();
    const sent = leader.drainOutbox();
    for (const { to, request } of sent) if (to === 1) leader.receive(to, request, accepted(1));
    leader.changeMembership(remove(3));
    leader.persist();
    for (const { to, request } of sent) if (to === 3) leader.receive(to, request, accepted(1));
    expect(leader.status.commitIndex).toBe(2);
    leader.drainOutbox();
    leader.tick(3);
    expect(new Set(leader.drainOutbox().map(({ to }) => to))).toEqual(new Set([1, 2]));
  });

  test("M4, Raft §5.4.1: a joining server abstains from elections until it holds what was committed when it asked to join", () => {
    const hardState = { currentTerm: 3, votedFor: 0, abstainsUntil: { index: 2, term: 1 } };
    const server = new TestServer({ configuration: [], hardState });
    expect(server.status.abstains).toBe(true);
    expect(server.answerTo(requestVote(4, 1, [9, 3]))).toEqual(voteReply(4, false));
    server.answerTo(appendEntries(4, [0, 0], { terms: [1], leaderCommit: 9 }));
    server.restart();
    expect(server.answerTo(requestVote(5, 1, [9, 3]))).toEqual(voteReply(5, false));
    server.answerTo(appendEntries(5, [1, 1], { terms: [3], leaderCommit: 9 }));
    expect(server.disk.hardState).toEqual({ currentTerm: 5, votedFor: null, abstainsUntil: null });
    expect(server.answerTo(requestVote(6, 1, [9, 3]))).toEqual(voteReply(6, true));
  });
});

test("configurations are in the order of their ids, and the same only if all members are", () => {
  const leader = new TestServer({ voters: [4, 0, 2] }).lead();
  commit(leader, add(1));
  expect(leader.status.configuration.map(({ id }) => id)).toEqual([0, 1, 2, 4]);
  const others = [
    members([0, 1]),
    members([0, 1, 2]),
    members([0, 2]),
    members([0], [1]),
    initialConfiguration([0, 1], String),
  ];
  expect(others.map((other) => isSameConfiguration(members([0, 1]), other))).toEqual([
    true,
    false,
    false,
    false,
    false,
  ]);
});

test("the only voter can remove a non-voter, and a member can move to its own address", () => {
  const leader = new TestServer({ voters: [0] }).elect();
  for (const change of [add(1, "a:1"), { kind: "move", id: 1, address: "a:1" } as const, remove(1)])
    commit(leader, change);
});

test("a follower does not move while the other one is unreachable", () => {
  const leader = new TestServer().lead();
  for (let ticks = 0; ticks < 20; ticks += 1) {
    leader.tick();
    leader.acceptAll(1);
  }
  expect(leader.changeMembership({ kind: "move", id: 1, address: "a:1" })).toMatchObject({ why: "noQuorum" });
  expect(leader.changeMembership({ kind: "move", id: 2, address: "a:1" })).toMatchObject({
    kind: "accepted",
  });
});

test("M5: a new member is probed at the end of the log, and no entries are kept for it before it replies", () => {
  const leader = new TestServer().lead();
  leader.changeMembership(add(3));
  expect(appendsIn(leader.drainOutbox(), 3)).toMatchObject([{ prevLogIndex: 2, entries: [] }]);
  expect(leader.runTurn((raft) => raft.minReachableMatchIndex)).toBe(1);
});

test("M5: a non-voter gets the committed entries only, also when later ones would fit the batch", () => {
  const leader = new TestServer({ configuration: members([0], [1]) });
  leader.tick(10);
  leader.persist();
  leader.acceptAll();
  for (const text of "ab") leader.propose(text);
  leader.persist(1);
  expect(appendsIn(leader.drainOutbox(), 1)).toMatchObject([{ entries: [{ index: 2 }] }]);
});

test.each([
  ["at once if no follower has disk space", true, 0],
  ["after an election timeout if its successor does not catch up", false, 20],
])("M4: a removed leader steps down %s", (_, diskFull, ticks) => {
  const leader = new TestServer().lead();
  leader.changeMembership(remove(0));
  const change = leader.drainOutbox();
  leader.propose("never acknowledged");
  leader.drainOutbox();
  for (const { to, request } of change) leader.receive(to, request, { ...accepted(1), diskFull });
  for (let tick = 0; tick < ticks; tick += 1) {
    leader.acceptAll();
    // After this, a heartbeat is due with the last tick.
    if (tick === ticks - 3) leader.runTurn((raft) => raft.handleProcessPause());
    leader.tick();
  }
  expect(leader.events.at(-1)).toEqual({ kind: "becameFollower", term: 1, reason: "removed" });
  expect(leader.drainOutbox()).toEqual([]);
});

import { describe, expect, test } from "bun:test";
import type { OutgoingRequest } from "../../../src/engine/raft/batch.ts";
import type { InstallSnapshot } from "../../../src/engine/raft/message.ts";
import { TestServer } from "./harness.ts";
import { textCommand } from "../../../src/sim/scenario/text-command.ts";
import {
  accepted,
  appendEntries,
  appendsIn,
  entriesOf,
  installReply,
  installSnapshot,
  logOf,
  members,
  refused,
  requestVote,
  shapeOf,
  voteReply,
} from "./raft-values.ts";

/** A leader of term 1 that has discarded entries 1 to 5. Follower 1 has the whole log, follower 2 has not replied. */
function leaderThatCompacted(): TestServer {
  const leader = new TestServer().elect();
  leader.propose("a", "b", "c", "d", "e");
  leader.persist();
  leader.acceptAll(1);
  expect(leader.compact(5)).toBe(true);
  leader.persist();
  leader.tick(3);
  return leader;
}

function snapshotsIn(requests: readonly OutgoingRequest[]): readonly InstallSnapshot[] {
  return requests.map(({ request }) => request).filter((request) => request.kind === "installSnapshot");
}

/** Empties the outbox and returns the only InstallSnapshot in it. */
function takeSnapshotSent(leader: TestServer): InstallSnapshot {
  const [request, ...others] = snapshotsIn(leader.drainOutbox());
  if (request === undefined || others.length > 0) throw new Error("not one snapshot was sent");
  return request;
}

/** A follower that has discarded entries 1 to 5. */
const makeWithBase = () => new TestServer({ base: { index: 5, term: 2 }, log: entriesOf(5, 2) });

describe("compaction", () => {
  test("S2: a snapshot and the removal of the entries that it replaces are one write", () => {
    const server = new TestServer({ voters: [0] });
    server.tick(10);
    server.persist();
    server.runTurn((raft) => {
      raft.propose(textCommand("a"));
      raft.compact({ index: 1, term: 1 }, 1);
    });
    expect(server.batches.at(-1)?.diskWrites?.writes).toMatchObject([
      { kind: "append" },
      { kind: "compact", snapshot: { index: 1, term: 1 }, through: 1 },
    ]);
    expect(server.status).toMatchObject({ snapshotIndex: 1, firstLogIndex: 2, lastLogIndex: 2 });
    expect(server.events.at(-1)).toEqual({ kind: "compacted", through: 1, snapshotIndex: 1 });
  });

  test("S3: a snapshot is rejected if there is one at least as new, also from a leader", () => {
    const server = new TestServer({ log: logOf(1, 1, 1) });
    server.answerTo(appendEntries(1, [3, 1], { leaderCommit: 3 }));
    expect([server.compact(1, 2), server.compact(2, 2), server.compact(1, 1)]).toEqual([true, false, false]);
    server.answerTo(installSnapshot(2, [9, 2]));
    expect(server.compact(3, 3)).toBe(false);
    expect(server.status).toMatchObject({ snapshotIndex: 9, firstLogIndex: 10 });
  });

  test("S2: entries for slow followers are kept; a later snapshot that keeps more entries does not bring any back", () => {
    const server = new TestServer({ log: logOf(1, 1, 1, 1) });
    server.answerTo(appendEntries(1, [4, 1], { leaderCommit: 4 }));
    server.compact(2, 3);
    server.compact(-4096, 4);
    server.persist();
    expect(server.status).toMatchObject({ snapshotIndex: 4, firstLogIndex: 3 });
    expect(server.batches.at(-2)?.diskWrites?.writes).toMatchObject([{ kind: "compact", through: 2 }]);
    expect(server.disk.entries).toEqual([...entriesOf(2, 1, 1)]);
  });

  test("S2: a snapshot of unapplied entries, or a compaction beyond the snapshot, throws", () => {
    const server = new TestServer({ log: logOf(1, 1, 1) });
    server.answerTo(appendEntries(1, [3, 1], { leaderCommit: 2 }));
    expect(() => server.compact(1, 3)).toThrow("has not been applied");
    expect(() => server.compact(2, 1)).toThrow("cannot go");
  });

  test("S1: a server killed during a compaction restarts with the old snapshot and log, or with the new ones", () => {
    for (const durable of [false, true]) {
      const server = new TestServer({ base: { index: 2, term: 1 }, log: entriesOf(2, 1, 1) });
      server.answerTo(appendEntries(1, [4, 1], { leaderCommit: 4 }));
      server.compact(4);
      if (durable) server.persist();
      server.restart();
      expect(server.status).toMatchObject(
        durable
          ? { snapshotIndex: 4, firstLogIndex: 5, lastLogIndex: 4, commitIndex: 4, durableIndex: 4 }
          : { snapshotIndex: 2, firstLogIndex: 3, lastLogIndex: 4, commitIndex: 2, durableIndex: 4 },
      );
    }
  });

  test("E3, Raft §5.4.1: without log entries, the snapshot's last entry decides on votes", () => {
    const server = new TestServer({ base: { index: 5, term: 3 } });
    expect(server.answerTo(requestVote(4, 2, [9, 2]))).toEqual(voteReply(4, false));
    expect(server.answerTo(requestVote(4, 2, [4, 3]))).toEqual(voteReply(4, false));
    expect(server.answerTo(requestVote(4, 2, [5, 3]))).toEqual(voteReply(4, true));
  });
});

describe("a leader whose follower needs discarded entries", () => {
  test("R7, Raft §7: sends its newest snapshot once, and only heartbeats until the follower replies", () => {
    const leader = leaderThatCompacted();
    expect(takeSnapshotSent(leader)).toEqual(installSnapshot(1, [6, 1], 0));
    leader.propose("f");
    leader.persist();
    leader.tick(6);
    const sent = leader.drainOutbox();
    expect(snapshotsIn(sent)).toEqual([]);
    expect(appendsIn(sent, 2).map(shapeOf)).toEqual(["0+0", "0+0"]);
  });

  test("R7, Raft §7: continues with the entries after the snapshot once it is installed", () => {
    const leader = leaderThatCompacted();
    const request = takeSnapshotSent(leader);
    leader.propose("f");
    leader.persist();
    leader.drainOutbox();
    leader.receive(2, request, installReply(1, true));
    expect(appendsIn(leader.drainOutbox(), 2).map(shapeOf)).toEqual(["6+1"]);
    expect(leader.status.commitIndex).toBe(6);
  });

  test("S6: after a failure, sends its newest snapshot with the next heartbeat", () => {
    for (const how of ["lost", "refused"] as const) {
      const leader = leaderThatCompacted();
      const sent = leader.drainOutbox();
      const [request] = snapshotsIn(sent);
      const [heartbeat] = appendsIn(sent, 2);
      if (request === undefined || heartbeat === undefined) throw new Error("nothing was sent");
      leader.propose("f");
      leader.persist();
      leader.acceptAll(1);
      leader.compact(7);
      if (how === "lost") leader.reportRequestLost(2, request);
      else leader.receive(2, request, installReply(1, false));
      leader.receive(2, heartbeat, accepted(1));
      expect(snapshotsIn(leader.drainOutbox())).toEqual([]);
      leader.tick(3);
      expect(takeSnapshotSent(leader).snapshot).toEqual({ index: 7, term: 1 });
    }
  });

  test("S6: ignores replies to earlier AppendEntries while the snapshot is outstanding", () => {
    const leader = new TestServer({ options: { maxBatchEntries: 1, maxInflight: 3 } }).lead();
    leader.propose("a", "b", "c", "d");
    leader.persist();
    const sent = leader.drainOutbox();
    const [first, second, third, ...others] = appendsIn(sent, 2);
    if (first === undefined || second === undefined || third === undefined) throw new Error("none were sent");
    expect(others).toEqual([]);
    for (const request of appendsIn(sent, 1)) leader.receive(1, request, accepted(1));
    leader.acceptAll(1);
    leader.compact(leader.appliedIndex);
    leader.receive(2, first, accepted(1));
    const request = takeSnapshotSent(leader);
    leader.receive(2, second, refused(1, [2, 1]));
    leader.reportRequestLost(2, third);
    leader.tick(6);
    expect(snapshotsIn(leader.drainOutbox())).toEqual([]);
    leader.receive(2, request, installReply(1, true));
    leader.propose("e");
    expect(appendsIn(leader.drainOutbox(), 2).map(shapeOf)).toEqual(["5+0", "5+1"]);
  });

  test("S6: sends the next snapshot if the follower needs entries that were discarded meanwhile", () => {
    const leader = leaderThatCompacted();
    const request = takeSnapshotSent(leader);
    leader.propose("f", "g");
    leader.persist();
    leader.acceptAll(1);
    leader.compact(8);
    leader.drainOutbox();
    leader.receive(2, request, installReply(1, true));
    expect(takeSnapshotSent(leader).snapshot).toEqual({ index: 8, term: 1 });
  });

  test("S3: ignores repeated replies and those to requests of an earlier term", () => {
    const leader = leaderThatCompacted();
    const request = takeSnapshotSent(leader);
    leader.receive(2, request, installReply(1, true));
    leader.receive(2, request, installReply(1, false));
    leader.reportRequestLost(2, request);
    leader.receive(2, { ...request, term: 0 }, installReply(1, true));
    leader.propose("f");
    expect(appendsIn(leader.drainOutbox(), 2).map(shapeOf)).toEqual(["6+0", "6+1"]);
  });

  test("E5: steps down if the reply has a higher term", () => {
    const leader = leaderThatCompacted();
    leader.receive(2, takeSnapshotSent(leader), installReply(7, false));
    expect(leader.status).toMatchObject({ role: "follower", currentTerm: 7 });
  });

  test("E8, S6: counts a follower as reachable during a long transfer, because it answers heartbeats", () => {
    const leader = leaderThatCompacted();
    for (let tick = 0; tick < 60; tick += 1) {
      leader.tick();
      for (const { to, request } of leader.drainOutbox()) {
        if (to === 2 && request.kind === "appendEntries") leader.receive(2, request, accepted(1));
      }
    }
    expect(leader.status.role).toBe("leader");
  });

  test("S6: starts again with a probe after another election", () => {
    const leader = leaderThatCompacted();
    const request = takeSnapshotSent(leader);
    leader.ask(appendEntries(2, [6, 1]));
    leader.persist();
    leader.elect();
    leader.drainOutbox();
    leader.receive(2, request, installReply(1, true));
    leader.tick(3);
    expect(snapshotsIn(leader.drainOutbox())).toEqual([]);
  });
});

describe("a follower that receives a snapshot", () => {
  test("S4, Raft figure 13: replaces its state and its whole log, and replies once the snapshot is durable", () => {
    const server = new TestServer({ log: logOf(1, 1, 1), term: 1 });
    const rpc = server.ask(installSnapshot(2, [7, 2]));
    expect(server.batches.at(-1)).toMatchObject({ snapshotToInstall: { index: 7, term: 2 }, committed: [] });
    expect(server.status).toMatchObject({
      leaderId: 1,
      commitIndex: 7,
      snapshotIndex: 7,
      firstLogIndex: 8,
      lastLogIndex: 7,
      durableIndex: 0,
    });
    expect(server.sentReplies.get(rpc)).toBeUndefined();
    server.persist();
    expect(server.sentReplies.get(rpc)).toEqual(installReply(2, true));
    expect(server.status.durableIndex).toBe(7);
    expect(server.disk).toMatchObject({ entries: [], snapshot: { index: 7, term: 2 } });
  });

  test("S4: in the turn of an install, only entries after the snapshot are returned as committed", () => {
    const server = new TestServer({ log: logOf(1, 1, 1, 1), term: 1 });
    server.runTurn((raft) => {
      server.passIncomingRequestToCore(raft, appendEntries(1, [4, 1], { leaderCommit: 4 }));
      server.passIncomingRequestToCore(raft, installSnapshot(1, [7, 1]));
      server.passIncomingRequestToCore(raft, appendEntries(1, [7, 1], { terms: [1, 1], leaderCommit: 8 }));
    });
    expect(server.batches.at(-1)).toMatchObject({
      snapshotToInstall: { index: 7 },
      committed: [{ index: 8 }],
    });
    expect(server.appliedIndex).toBe(8);
    server.persist();
    expect(server.disk.entries).toEqual([...entriesOf(7, 1, 1)]);
  });

  test("R8, S4: a late fsync of the replaced log acknowledges nothing after the install", () => {
    const server = new TestServer({ term: 1 });
    const old = server.ask(appendEntries(1, [0, 0], { terms: [1, 1, 1], leaderCommit: 1 }));
    const install = server.ask(installSnapshot(2, [2, 2]));
    const after = server.ask(appendEntries(2, [2, 2], { terms: [2] }));
    server.persist(1);
    expect(server.status.durableIndex).toBe(1);
    expect(server.sentReplies.size).toBe(0);
    server.persist(1);
    expect(server.sentReplies.get(install)).toEqual(installReply(2, true));
    expect(server.sentReplies.get(old)).toEqual(refused(2));
    expect(server.sentReplies.get(after)).toBeUndefined();
    server.persist(1);
    expect(server.sentReplies.get(after)).toEqual(accepted(2));
  });

  test("S4: a reply that was pending before the install leaves once its entries are durable", () => {
    const server = new TestServer({ term: 1 });
    const held = server.ask(appendEntries(1, [0, 0], { terms: [1, 1] }));
    const install = server.ask(installSnapshot(1, [5, 1]));
    server.persist(1);
    expect([server.sentReplies.get(held), server.sentReplies.get(install)]).toEqual([accepted(1), undefined]);
    server.persist(1);
    expect(server.sentReplies.get(install)).toEqual(installReply(1, true));
  });

  test("S3: only commits its entries if the log already holds the snapshot's last entry, and replies once they are durable", () => {
    const server = new TestServer({ term: 1 });
    server.ask(appendEntries(1, [0, 0], { terms: [1, 1, 1] }));
    const rpc = server.ask(installSnapshot(1, [2, 1]));
    expect(server.batches.at(-1)).toMatchObject({
      snapshotToInstall: null,
      committed: [{ index: 1 }, { index: 2 }],
    });
    expect(server.status).toMatchObject({ lastLogIndex: 3, commitIndex: 2, snapshotIndex: 0 });
    expect(server.sentReplies.get(rpc)).toBeUndefined();
    server.persist();
    expect(server.sentReplies.get(rpc)).toEqual(installReply(1, true));
  });

  test("S3, E4: refuses a snapshot from an earlier term, without resetting the election timer", () => {
    const server = new TestServer({ term: 2 });
    server.tick(9);
    expect(server.answerTo(installSnapshot(1, [5, 1]))).toEqual(installReply(2, false));
    server.tick();
    expect(server.status).toMatchObject({ role: "preCandidate", snapshotIndex: 0 });
  });

  test("E5, Raft §5.2: follows the sender if it is a candidate; a leader refuses and reports it as an event", () => {
    const candidate = new TestServer({ term: 1 });
    candidate.tick(10);
    expect(candidate.answerTo(installSnapshot(1, [5, 1]))).toEqual(installReply(1, true));
    expect(candidate.status).toMatchObject({ role: "follower", leaderId: 1 });
    const leader = new TestServer().lead();
    expect(leader.answerTo(installSnapshot(1, [5, 1]))).toEqual(installReply(1, false));
    expect(leader.events.at(-1)).toMatchObject({ kind: "refused", leaderId: 1 });
  });

  test("S1, S4: restarts with the old state or the new one if it is killed during an install, never with a mixture", () => {
    for (let count = 0; count <= 3; count += 1) {
      const server = new TestServer({ base: { index: 2, term: 1 }, log: entriesOf(2, 1, 1) });
      server.ask(appendEntries(1, [4, 1], { terms: [1], leaderCommit: 3 }));
      server.ask(installSnapshot(2, [9, 2]));
      server.ask(appendEntries(2, [9, 2], { terms: [2] }));
      if (count > 0) server.persist(count);
      server.restart();
      const last = [4, 5, 9, 10][count];
      const first = count < 2 ? { firstLogIndex: 3, commitIndex: 2 } : { firstLogIndex: 10, commitIndex: 9 };
      expect(server.status).toMatchObject({ lastLogIndex: last, ...first });
      expect(server.appliedIndex).toBe(server.status.snapshotIndex);
    }
  });
});

describe("an AppendEntries that overlaps discarded entries", () => {
  test("S4: is accepted, and only the entries after the base are stored", () => {
    const server = makeWithBase();
    expect(server.answerTo(appendEntries(2, [3, 1], { terms: [2, 2, 2, 2] }))).toEqual(accepted(2));
    expect(server.log).toEqual([...entriesOf(5, 2, 2)]);
    expect(server.answerTo(appendEntries(2, [1, 1], { terms: [1] }))).toEqual(accepted(2));
    expect(server.answerTo(appendEntries(2, [0, 0], { leaderCommit: 7 }))).toEqual(accepted(2));
    expect(server.status).toMatchObject({ commitIndex: 5, lastLogIndex: 7 });
  });

  test("R6: is refused and reported as an event if it contradicts the snapshot", () => {
    for (const request of [
      appendEntries(3, [3, 1], { terms: [1, 1] }),
      appendEntries(3, [5, 1], { terms: [3] }),
      appendEntries(3, [6, 1]),
    ]) {
      const server = makeWithBase();
      expect(server.answerTo(request)).toEqual(refused(3));
      expect(server.events.at(-1)).toMatchObject({ kind: "refused" });
      expect(server.log).toEqual([...entriesOf(5, 2)]);
    }
  });

  test("R10: is never refused with a conflict below the base, where everything matches", () => {
    const server = makeWithBase();
    expect(server.answerTo(appendEntries(3, [6, 3]))).toEqual(refused(3, [6, 2]));
    expect(server.answerTo(appendEntries(3, [9, 3]))).toEqual(refused(3, [7, 0]));
  });
});

test("S2: the log is kept for followers that can continue at its base, and not for those before it", () => {
  const leader = new TestServer().lead();
  for (const [through, replicated] of [
    [1, 1],
    [2, 3],
  ] as const) {
    leader.propose("a");
    leader.persist();
    leader.acceptAll(1);
    leader.compact(through);
    expect(leader.runTurn((raft) => raft.minReachableMatchIndex)).toBe(replicated);
  }
});

test.each([
  [1, "leader"],
  [0, "follower"],
] as const)(
  "E8: with nothing but a reply of term %d to its snapshot, the leader of term 1 is a %s",
  (term, role) => {
    const leader = leaderThatCompacted();
    const request = takeSnapshotSent(leader);
    leader.receive(2, request, installReply(term, true));
    leader.tick(19);
    expect(leader.status.role).toBe(role);
  },
);

test("an installed snapshot is reported, and then its configuration", () => {
  const server = new TestServer({ term: 1 });
  server.answerTo(installSnapshot(1, [7, 1], 1, members([0, 1])));
  expect(server.events.slice(1)).toMatchObject([
    { kind: "installed", index: 7 },
    { kind: "configurationChanged", index: 7 },
  ]);
});

import { expect, test } from "bun:test";
import { requireDefined } from "../../../../src/base/assert.ts";
import { LeaderCrashDetector } from "../../../../src/engine/node/checks/leader-watch.ts";
import type { PeerReply } from "../../../../src/engine/node/peer-message.ts";
import type { DisconnectReason } from "../../../../src/engine/node/transport.ts";
import type { MemberId } from "../../../../src/engine/raft/entry.ts";
import { TestServer } from "../../raft/harness.ts";
import { appendEntries } from "../../raft/raft-values.ts";

/** Server 0, which follows server 1. Its election timeout is 10 ticks, and heartbeats come every 3. */
class Follower {
  readonly server = new TestServer({});
  readonly connections = new Map<MemberId, (end: DisconnectReason) => void>();
  readonly questions: ((reply: PeerReply | null) => void)[] = [];
  attempts = 0;
  readonly watch = new LeaderCrashDetector({
    raft: this.server.runTurn((raft) => raft),
    raftOptions: { heartbeatTicks: 3 },
    tickMs: 50,
    runTicksSkippedWhileIdle: () => {},
    wake: () => {},
    transport: {
      send: (_to, _request, settle) => void this.questions.push(settle),
      connectToDetectPeerExit: (to, onEnd) => {
        this.attempts += 1;
        this.connections.set(to, onEnd);
        return () => void this.connections.delete(to);
      },
    },
  });

  constructor() {
    this.heartbeat();
    this.tick();
  }

  get follows(): boolean {
    return this.server.status.leaderId !== null;
  }

  heartbeat(term = 1, leaderId = 1): void {
    this.server.answerTo(appendEntries(term, [0, 0], { leaderId }));
  }

  /** Lets each attempt to connect end with `end`, if that is given. */
  tick(ticks = 1, end?: DisconnectReason): void {
    for (let i = 0; i < ticks; i += 1) {
      this.server.tick();
      this.watch.tick();
      if (end !== undefined && this.connections.has(1)) this.end(end);
    }
  }

  end(end: DisconnectReason): void {
    const onEnd = requireDefined(this.connections.get(1), "a connection to the leader");
    this.connections.delete(1);
    onEnd(end);
  }
}

test("E12: a closed connection and a refused one are evidence, also after a late message of the dead leader", () => {
  const follower = new Follower();
  follower.tick();
  follower.end("closed");
  expect(follower.follows).toBe(true);
  follower.end("refused");
  expect(follower.follows).toBe(false);
  follower.heartbeat();
  follower.tick(1, "refused");
  expect(follower.follows).toBe(false);
});

test("E12: a silent leader whose connection stays open, or fails without a refusal, gets the whole timeout", () => {
  const [paused, unreachable] = [new Follower(), new Follower()];
  paused.tick(8);
  unreachable.end("closed");
  unreachable.tick(8, "failed");
  expect([paused.follows, unreachable.follows]).toEqual([true, true]);
});

test("E12: after a closed connection, a restarted leader reveals that it does not lead", () => {
  const follows = [null, 7].map((readIndex) => {
    const follower = new Follower();
    follower.end("closed");
    follower.questions[0]?.({ kind: "readIndexReply", readIndex });
    return follower.follows;
  });
  expect(follows).toEqual([false, true]);
});

test("E9, E12: without an earlier connection, refusals are rare and count only when a heartbeat is overdue", () => {
  const follower = new Follower();
  for (let round = 0; round < 20; round += 1) {
    follower.heartbeat();
    follower.tick(3, "refused");
    expect(follower.follows).toBe(true);
  }
  expect(follower.attempts).toBe(4);
  follower.tick(2, "refused");
  expect(follower.follows).toBe(false);
});

test("a leader that closes every connection gets one attempt per tick", () => {
  const follower = new Follower();
  follower.end("closed");
  follower.tick(3, "closed");
  expect(follower.attempts).toBe(4);
});

test("the connection moves to each new leader, and ends with the watch", () => {
  const follower = new Follower();
  follower.heartbeat(2, 2);
  follower.tick();
  expect([...follower.connections.keys()]).toEqual([2]);
  follower.watch.stop();
  expect(follower.connections.size).toBe(0);
});

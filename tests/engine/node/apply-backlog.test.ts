import { expect, test } from "bun:test";
import { ApplyBacklog } from "../../../src/engine/node/apply-backlog.ts";
import type { NodeContext } from "../../../src/engine/node/node-parts.ts";
import type { PeerReply } from "../../../src/engine/node/peer-message.ts";
import type { AppendEntries } from "../../../src/engine/raft/message.ts";

const ACCEPTED: PeerReply = {
  kind: "appendEntriesReply",
  term: 1,
  success: true,
  conflict: null,
  diskFull: false,
};

/** A follower whose window holds two of the entries that `receive` gets. */
function follower() {
  const state = { appliedIndex: 0, commitIndex: 0 };
  const timers = new Set<() => void>();
  const backlog = new ApplyBacklog({
    raft: { status: () => state },
    machine: state,
    raftOptions: { windowBytes: 25_000, electionTimeoutMinTicks: 4 },
    tickMs: 50,
    clock: {
      setTimer(_: number, action: () => void) {
        timers.add(action);
        return { cancel: () => timers.delete(action) };
      },
    },
  } as unknown as NodeContext);
  const replies: string[] = [];
  const receive = async (index: number, commitIndex = index) => {
    state.commitIndex = commitIndex;
    const entries = [{ index, term: 1, payload: { kind: "command", command: Buffer.alloc(10_000) } }];
    const request = { prevLogIndex: index - 1, entries } as unknown as AppendEntries;
    void backlog
      .holdReplyIfFull(request, Promise.resolve(ACCEPTED))
      .then((reply) => replies.push(`${"success" in reply && reply.success ? "ack" : "reject"} ${index}`));
    await Bun.sleep(0);
  };
  const apply = async (index: number) => {
    state.appliedIndex = index;
    backlog.onApplied();
    await Bun.sleep(0);
  };
  return { replies, timers, receive, apply };
}

test("I3: a follower with a long backlog acknowledges entries as it applies them", async () => {
  const { replies, timers, receive, apply } = follower();
  for (const index of [1, 2, 3, 4]) await receive(index);
  expect(replies).toEqual(["ack 1", "ack 2"]);
  await apply(3);
  expect(replies.slice(2)).toEqual(["ack 3"]);
  await apply(4);
  await receive(5);
  expect([replies.slice(3), timers.size]).toEqual([["ack 4", "ack 5"], 0]);
});

test("it does not wait for entries that cannot commit without its reply", async () => {
  const { replies, receive } = follower();
  for (const index of [1, 2, 3, 4]) await receive(index, 0);
  expect(replies).toHaveLength(4);
});

test("a follower that cannot apply rejects in time, and counts a repeated message once", async () => {
  const { replies, timers, receive, apply } = follower();
  for (const index of [1, 2, 3, 3, 3]) await receive(index);
  for (const expire of timers) expire();
  await apply(2);
  await receive(4);
  expect(replies.slice(2)).toEqual(["reject 3", "reject 3", "reject 3", "ack 4"]);
});

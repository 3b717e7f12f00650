import { expect, mock, test } from "bun:test";
import { CancellableWaits } from "../../../../src/engine/node/snapshots/cancellable-waits.ts";
import type { NodeContext } from "../../../../src/engine/node/node-parts.ts";
import { sendOldEntries } from "../../../../src/engine/node/snapshots/old-entries.ts";
import type { AppendEntries, AppendEntriesReply } from "../../../../src/engine/raft/message.ts";
import type { EntryLimits } from "../../../../src/engine/storage/log/kept-log.ts";
import { accepted, entriesOf, installSnapshot, refused, shapeOf } from "../../raft/raft-values.ts";

const readLog = async (from: number, { through, maxEntries }: EntryLimits) => {
  const terms = Array.from({ length: Math.min(maxEntries, through + 1 - from) }, () => 1);
  return from < 4 ? null : { previous: { index: from - 1, term: 1 }, entries: entriesOf(from - 1, ...terms) };
};

/** The leader of term 2 has a checkpoint at entry 9, and entries from 4 on on its disk. */
async function run(replies: (AppendEntriesReply | null)[], turns = Infinity) {
  const sent: string[] = [];
  const handleReply = mock();
  const send = (_to: number, message: AppendEntries, settle: (reply: unknown) => void) => {
    sent.push(`${shapeOf(message)} commit ${message.leaderCommit}`);
    settle(replies.shift());
  };
  const node = {
    storage: { readLog },
    transport: { send },
    raft: { handleReply },
    wake: () => {},
    raftOptions: { maxBatchEntries: 4, maxBatchBytes: 1000 },
  } as unknown as NodeContext;
  const request = installSnapshot(2, [9, 1]);
  const outcome = await sendOldEntries(node, 1, request, {
    waits: new CancellableWaits(),
    maxBytes: 8000,
    mayContinue: () => sent.length < turns,
    pace: async () => {},
  });
  return { outcome, sent, toCore: handleReply.mock.calls.length };
}

test("S7: asks where the follower's log ends, and sends the entries up to the checkpoint", async () => {
  expect(await run([refused(2, [4, 0]), accepted(2), accepted(2)])).toEqual({
    outcome: "done",
    sent: ["9+0 commit 9", "3+4 commit 7", "7+2 commit 9"],
    toCore: 0,
  });
});

test.each([
  ["has the entry already", [accepted(2)], "done", 1],
  ["lacks entries that the disk has not", [refused(2, [3, 0])], "unavailable", 1],
  ["has another entry in that place", [refused(2, [5, 1])], "unavailable", 1],
  ["has a log that ends differently", [refused(2, [6, 0]), refused(2, [4, 0])], "unavailable", 2],
  ["does not reply", [refused(2, [4, 0]), null], "interrupted", 2],
] as const)("S7: a follower that %s", async (_, replies, outcome, messages) => {
  const result = await run([...replies]);
  expect([result.outcome, result.sent.length, result.toCore]).toEqual([outcome, messages, 0]);
});

test("E5: a later term reaches the core at once", async () => {
  expect(await run([refused(3, [4, 0])])).toMatchObject({ outcome: "interrupted", toCore: 1 });
});

test("a server that no longer leads sends nothing more", async () => {
  expect(await run([refused(2, [4, 0])], 1)).toMatchObject({
    outcome: "interrupted",
    sent: ["9+0 commit 9"],
  });
});

import { expect, test } from "bun:test";
import type { PeerReply, PeerRequest } from "../../src/engine/node/peer-message.ts";
import type { TraceEvent } from "../../src/sim/trace.ts";
import { describeEvent, isRoutineMessageEvent } from "../../src/sim/trace-text.ts";

function sent(subject: string, message: PeerRequest | PeerReply, what = "arrives"): TraceEvent {
  return { atUs: 1_500_000, subject, what, message };
}

const APPEND = {
  kind: "appendEntries",
  term: 3,
  leaderId: 2,
  prevLogIndex: 4,
  prevLogTerm: 2,
  leaderCommit: 4,
  round: 1,
} as const;
const ACCEPTED = {
  kind: "appendEntriesReply",
  term: 3,
  success: true,
  conflict: null,
  diskFull: false,
} as const;

test("a message is described with its sender, its receiver and what became of it", () => {
  const entries = [{ index: 5, term: 3, payload: { kind: "noop" } }] as const;
  expect(describeEvent(sent("2 -> 0", { ...APPEND, entries }, "is lost"))).toBe(
    "   1.500000  2 -> 0    sends entry 5 in term 3, after 4(2); commit index 4 (is lost)",
  );
  const refusal = { ...ACCEPTED, success: false, conflict: { index: 2, term: 1 } };
  expect(describeEvent(sent("0 -> 2", refusal))).toEndWith(
    "0 -> 2    refuses the entries, term 3; conflict at 2(1)",
  );
});

test("the id of a lease is written as a number", () => {
  const detail = { kind: "grantLease", lease: { id: 7n } };
  expect(describeEvent({ atUs: 0, subject: "client 1", what: "grants", detail })).toEndWith(
    'lease {"id":"7"}',
  );
});

test("an event of a server is described with its details", () => {
  const detail = { kind: "becameLeader", term: 4 };
  expect(describeEvent({ atUs: 0, subject: "server 1", what: "becameLeader", detail })).toEndWith(
    "server 1  becameLeader: term 4",
  );
  expect(describeEvent({ atUs: 0, subject: "server 1", what: "starts" })).toEndWith("server 1  starts");
});

test("of a snapshot transfer, only the first and last chunk and the installation are no routine", () => {
  const info = { position: { index: 8, term: 2 }, totalBytes: 900, checksum: "00000000" };
  const chunk = (offset: number): TraceEvent => {
    const data = new Uint8Array(300);
    return sent("2 -> 0", { kind: "snapshotChunk", term: 3, leaderId: 2, info, offset, data });
  };
  expect(describeEvent(chunk(600))).toEndWith("sends bytes 600 to 900 of 900 of snapshot 8 in term 3");
  expect([0, 300, 600].map((offset) => isRoutineMessageEvent(chunk(offset)))).toEqual([false, true, false]);
  const reply = { kind: "snapshotChunkReply", term: 3, nextOffset: 300, installed: false } as const;
  expect(describeEvent(sent("0 -> 2", reply))).toEndWith("expects byte 300 next, term 3");
  expect(isRoutineMessageEvent(sent("0 -> 2", reply))).toBe(true);
  expect(isRoutineMessageEvent(sent("0 -> 2", { ...reply, installed: true }))).toBe(false);
});

test("heartbeats and successful replies are routine; refusals, votes and other events are not", () => {
  expect(isRoutineMessageEvent(sent("2 -> 0", { ...APPEND, entries: [] }))).toBe(true);
  expect(isRoutineMessageEvent(sent("0 -> 2", ACCEPTED))).toBe(true);
  expect(isRoutineMessageEvent(sent("0 -> 2", { ...ACCEPTED, success: false }))).toBe(false);
  expect(
    isRoutineMessageEvent(sent("0 -> 2", { kind: "requestVoteReply", term: 3, voteGranted: true })),
  ).toBe(false);
  expect(isRoutineMessageEvent({ atUs: 0, subject: "client 0", what: "puts", detail: { key: "k" } })).toBe(
    false,
  );
});

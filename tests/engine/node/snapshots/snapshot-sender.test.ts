import { expect, test } from "bun:test";
import { RaftKvError } from "../../../../src/base/errors.ts";
import type { SnapshotChunk, SnapshotChunkReply } from "../../../../src/engine/node/peer-message.ts";
import { SnapshotSender } from "../../../../src/engine/node/snapshots/snapshot-sender.ts";
import { installReply, installSnapshot } from "../../raft/raft-values.ts";
import { CatchUpBandwidthLimiter } from "../../../../src/engine/node/snapshots/transfer-rate.ts";
import { FakeContext } from "../fake-context.ts";

/** A number is the next offset. */
type Answer = number | "lost" | "installed" | "later term";

/** The leader of term 2, with a snapshot of 25 bytes that is no checkpoint. Its follower gives the answers at once, and then no more. */
class Leader extends FakeContext {
  readonly status = { role: "leader", currentTerm: 2, configuration: [{ id: 1, address: "", voter: true }] };
  readonly raft = { status: () => this.status };
  readonly snapshots = { chunkBytes: 10, transferBytesPerSecond: Infinity };
  readonly sender = new SnapshotSender(this.context, new CatchUpBandwidthLimiter(this.context), () => {});
  readonly answers: Answer[];
  readonly sent: string[] = [];
  readonly transport = {
    send: (
      _to: number,
      { offset, data }: SnapshotChunk,
      settle: (reply: SnapshotChunkReply | null) => void,
    ) => {
      this.sent.push(`${offset}+${data.length} at ${this.clock.nowMs()}`);
      const answer = this.answers.shift();
      if (answer === undefined) return;
      const [term, nextOffset] = [answer === "later term" ? 3 : 2, Number(answer) || 0];
      settle(
        answer === "lost"
          ? null
          : { kind: "snapshotChunkReply", term, nextOffset, installed: answer === "installed" },
      );
    },
  };

  constructor(...answers: Answer[]) {
    super();
    this.answers = answers;
    const info = { position: { index: 9, term: 1 }, totalBytes: 25, checksum: "" };
    this.storage.snapshot = { info, bytes: Buffer.from("\nnull\n".padEnd(25)) };
  }

  send(request = installSnapshot(2, [9, 1])): Promise<unknown> {
    return new Promise((settle) => this.sender.send(1, request, settle));
  }
}

test("S6: a transfer asks where to begin, and keeps to the limit of bytes per second", async () => {
  const leader = new Leader(0, 10, 20, "installed");
  leader.snapshots.transferBytesPerSecond = 1000;
  await leader.pass(100);
  expect(await leader.outcomeOf(leader.send(), 20)).toEqual(installReply(2, true));
  expect(leader.sent).toEqual(["0+0 at 100", "0+10 at 100", "10+10 at 110", "20+5 at 120"]);
  expect([leader.events, leader.storage.openSources]).toEqual([["snapshotSending", "snapshotSent"], 0]);
});

test.each<[string, Answer[], string]>([
  [
    "are lost",
    ["lost", "lost", "lost", "lost", "lost"],
    "0+0 at 0, 0+0 at 50, 0+0 at 150, 0+0 at 350, 0+0 at 750",
  ],
  [
    "bring no progress",
    [5, 5, 5, 5, 5, 5],
    "0+0 at 0, 5+10 at 0, 5+10 at 50, 5+10 at 150, 5+10 at 350, 5+10 at 750",
  ],
])(
  "S6: a transfer pauses longer each time, and gives up after five messages that %s",
  async (_, answers, sent) => {
    const leader = new Leader(...answers);
    expect(await leader.outcomeOf(leader.send(), 2000)).toBeNull();
    expect(leader.sent.join(", ")).toBe(sent);
  },
);

test("S6: after a lost chunk the transfer asks again, and progress makes the next pause short again", async () => {
  const leader = new Leader(0, "lost", 10, "lost", "installed");
  await leader.outcomeOf(leader.send(), 1000);
  expect(leader.sent).toEqual(["0+0 at 0", "0+10 at 0", "0+0 at 50", "10+10 at 50", "10+0 at 100"]);
});

test("S6: a transfer ends when the follower has lost its part", async () => {
  const leader = new Leader(0, 10, "lost", "lost", 0, 10);
  expect(await leader.outcomeOf(leader.send(), 1000)).toBeNull();
  expect(leader.sent).toEqual(["0+0 at 0", "0+10 at 0", "10+10 at 0", "20+5 at 0", "10+0 at 50"]);
});

test("S6: chunks shrink to what the link carries in a second", async () => {
  const leader = new Leader();
  const info = { position: { index: 9, term: 1 }, totalBytes: 500_000, checksum: "" };
  leader.storage.snapshot = { info, bytes: Buffer.from("\nnull\n".padEnd(info.totalBytes)) };
  leader.snapshots.chunkBytes = 250_000;
  const sizes: number[] = [];
  leader.transport.send = (_to, { offset, data }, settle) => {
    const nextOffset = offset + data.length;
    const installed = nextOffset === info.totalBytes;
    sizes.push(data.length);
    leader.clock.setTimer(data.length / 100, () =>
      settle({ kind: "snapshotChunkReply", term: 2, nextOffset, installed }),
    );
  };
  expect(await leader.outcomeOf(leader.send(), 6000)).toEqual(installReply(2, true));
  expect(sizes).toEqual([0, 250_000, 100_000, 100_000, 50_000]);
});

/** Sends 6,000 bytes in chunks of 100 over a link of 200 ms. `receive` returns the follower's next offset, or null for a loss. */
async function overLongLink(receive: (chunk: SnapshotChunk, expectedOffset: number) => number | null) {
  const leader = new Leader();
  const info = { position: { index: 9, term: 1 }, totalBytes: 6000, checksum: "" };
  leader.storage.snapshot = { info, bytes: Buffer.from("\nnull\n".padEnd(info.totalBytes)) };
  leader.snapshots.chunkBytes = 100;
  const seen = { inFlight: 0, maxInFlight: 0, sentBytes: 0, trips: 0 };
  let expectedOffset = 0;
  leader.transport.send = (_to, chunk, settle) => {
    seen.maxInFlight = Math.max(seen.maxInFlight, (seen.inFlight += 1));
    seen.sentBytes += chunk.data.length;
    const nextOffset = chunk.offset === expectedOffset ? receive(chunk, expectedOffset) : expectedOffset;
    expectedOffset = nextOffset ?? expectedOffset;
    leader.clock.setTimer(200, () => {
      seen.inFlight -= 1;
      seen.trips = leader.clock.nowMs() / 200;
      const installed = nextOffset === info.totalBytes;
      settle(nextOffset === null ? null : { kind: "snapshotChunkReply", term: 2, nextOffset, installed });
    });
  };
  expect(await leader.outcomeOf(leader.send(), 20_000)).toEqual(installReply(2, true));
  expect([seen.inFlight, seen.maxInFlight, leader.storage.openSources]).toEqual([0, 8, 0]);
  return seen;
}

test("S6: on a long link, eight chunks are in flight", async () => {
  expect(await overLongLink(({ data }, at) => at + data.length)).toMatchObject({
    trips: 11,
    sentBytes: 6000,
  });
});

test("S6: a transfer goes on where the follower has skipped to", async () => {
  const { sentBytes } = await overLongLink(({ data }, at) => (at === 2000 ? 4050 : at + data.length));
  expect(sentBytes).toBe(2100 + 700 + 1950);
});

test("S6: a lost chunk costs only the chunks that were in flight with it", async () => {
  let losses = 1;
  const { sentBytes } = await overLongLink(({ data }, at) =>
    at === 2000 && losses-- > 0 ? null : at + data.length,
  );
  expect(sentBytes).toBe(6000 + 800);
});

test("E5: a later term of the follower ends the transfer, and reaches the core", async () => {
  const leader = new Leader(0, "later term");
  expect(await leader.outcomeOf(leader.send())).toEqual(installReply(3, false));
});

test.each<[string, (leader: Leader) => unknown]>([
  ["does not lead", ({ status }) => (status.role = "follower")],
  ["leads a later term", ({ status }) => (status.currentTerm = 3)],
  ["has no snapshot", ({ storage }) => (storage.snapshot = null)],
  ["has stopped", ({ sender }) => sender.stop()],
])("a server that %s begins no transfer", async (_, change) => {
  const leader = new Leader();
  await change(leader);
  expect(await leader.outcomeOf(leader.send())).toBeNull();
  expect([leader.sent, leader.events, leader.failures]).toEqual([[], [], []]);
});

test("an unreadable snapshot is reported, and only an unexpected error stops the server", async () => {
  const leader = new Leader();
  const bug = new TypeError();
  for (const error of [new RaftKvError("io", "EIO"), bug]) {
    leader.storage.openSnapshot = () => Promise.reject(error);
    expect(await leader.outcomeOf(leader.send())).toBeNull();
  }
  expect([leader.events, leader.failures]).toEqual([["snapshotUnreadable"], [bug]]);
});

test("S4: transfers to one follower run one after the other, and stopping waits for the last one", async () => {
  const leader = new Leader("lost", "installed");
  const [first, second] = [leader.send(), leader.send()];
  expect(await leader.outcomeOf(first, 50)).toEqual(installReply(2, true));
  const third = leader.send();
  await leader.pass(0);
  expect(leader.sent).toEqual(["0+0 at 0", "0+0 at 50", "0+0 at 50"]);
  expect(await leader.outcomeOf(leader.sender.stop().then(() => leader.storage.openSources))).toBe(0);
  expect([await second, await third]).toEqual([null, null]);
});

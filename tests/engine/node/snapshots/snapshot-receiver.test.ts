import { expect, test } from "bun:test";
import { RaftKvError } from "../../../../src/base/errors.ts";
import type { SnapshotChunk } from "../../../../src/engine/node/peer-message.ts";
import { SnapshotReceiver } from "../../../../src/engine/node/snapshots/snapshot-receiver.ts";
import { checksumText } from "../../../../src/engine/storage/text-record.ts";
import { installReply } from "../../raft/raft-values.ts";
import { FakeContext } from "../fake-context.ts";

const BYTES = Buffer.from('[]\nnull\n{"retryCapacity":1}\n{"revisions":[1,0]}');

/** Returns bytes of the snapshot at `index`, as the leader of `term` sends them. */
function chunk(term: number, index: number, offset = 0, end = BYTES.length): SnapshotChunk {
  const checksum = checksumText(Bun.hash.crc32(BYTES));
  const info = { position: { index, term: 1 }, totalBytes: BYTES.length, checksum };
  return { kind: "snapshotChunk", term, leaderId: 0, info, offset, data: BYTES.subarray(offset, end) };
}

/** A follower in term 2 that has committed entry 5 and discarded it. Its log has entry 7. */
class Follower extends FakeContext {
  readonly status = { currentTerm: 2, commitIndex: 5 };
  readonly raft = { status: () => this.status, termAt: (index: number) => (index === 7 ? 1 : null) };
  coreReply = Promise.resolve(installReply(2, true));
  readonly receiver = new SnapshotReceiver(this.context, () => this.coreReply);

  receive(sent: SnapshotChunk, afterMs = 10): Promise<unknown> {
    return this.outcomeOf(this.receiver.handle(sent), afterMs);
  }
}

test.each([
  ["is committed", chunk(2, 5), true],
  ["is in the log", chunk(2, 7), true],
  ["comes from an earlier term", chunk(1, 9), false],
])("S3: a snapshot that %s is answered without writing it", async (_, sent, installed) => {
  const follower = new Follower();
  expect(await follower.receive(sent)).toMatchObject({
    term: 2,
    installed,
    nextOffset: installed ? BYTES.length : 0,
  });
  expect([follower.storage.receiveCount, follower.events]).toEqual([0, []]);
});

test("S4, S6: any leader continues a snapshot, and only the latest leader replaces it", async () => {
  const follower = new Follower();
  const rewritten = { ...chunk(4, 10, 0, 7), info: { ...chunk(4, 10).info, checksum: "other" } };
  for (const [sent, nextOffset] of [
    [chunk(2, 20, 0, 5), 5],
    [chunk(3, 20, 5, 9), 9],
    [chunk(2, 30, 0, 5), 0],
    [chunk(3, 10, 0, 5), 0],
    [chunk(4, 10, 0, 5), 5],
    [rewritten, 7],
  ] as const) {
    expect(await follower.receive(sent)).toMatchObject({ nextOffset });
  }
  expect(follower.events).toEqual(Array(3).fill("snapshotReceiving"));
});

test("a chunk without data is answered without waiting for the disk", async () => {
  expect(await new Follower().receive(chunk(2, 9, 0, 0), 0)).toMatchObject({ nextOffset: 0 });
});

test("a partial snapshot stays until its entry is committed, and an error while deleting it stops the server", async () => {
  const follower = new Follower();
  const error = new RaftKvError("io", "EIO");
  const file = await follower.storage.receiveSnapshot(chunk(2, 9).info);
  follower.storage.receiveSnapshot = async () => ({ ...file, abandon: () => Promise.reject(error) });
  await follower.receive(chunk(2, 9, 0, 0));
  for (const [commitIndex, failures] of [
    [8, []],
    [9, [error]],
  ] as const) {
    follower.status.commitIndex = commitIndex;
    follower.receiver.discardIfObsolete();
    follower.receiver.discardIfObsolete();
    await follower.pass(0);
    expect(follower.failures).toEqual([...failures]);
  }
});

test("P6: after a full disk, snapshots are refused for two seconds", async () => {
  const follower = new Follower();
  follower.storage.fullForSnapshots = true;
  expect(await follower.receive(chunk(2, 9), 2000)).toBe("diskFull");
  expect([follower.storage.received, follower.events.at(-1)]).toEqual([null, "snapshotRefused"]);
  follower.storage.fullForSnapshots = false;
  expect(await follower.receive(chunk(2, 9), 1)).toBe("diskFull");
  expect(await follower.receive(chunk(2, 9))).toMatchObject({ installed: true });
});

test("stopping refuses the chunk that waits for the core and all later ones, and leaves no file", async () => {
  const follower = new Follower();
  follower.coreReply = new Promise(() => {});
  const waiting = follower.receiver.handle(chunk(2, 9));
  expect(await follower.outcomeOf(waiting, 10)).toBe("pending");
  expect(await follower.outcomeOf(follower.receiver.stop())).toBeUndefined();
  expect(await follower.outcomeOf(waiting)).toBe("unavailable");
  expect(await follower.receive(chunk(2, 9, 0, 5))).toBe("unavailable");
  expect([follower.storage.received, follower.failures]).toEqual([null, []]);
});

test("S4: the state of a snapshot can be taken once, and only while the core decides on it", async () => {
  const { position } = chunk(2, 9).info;
  const follower = new Follower();
  await follower.receive(chunk(2, 9));
  expect(() => follower.receiver.takeReceivedState(position)).toThrow("was not given");
  follower.coreReply = new Promise(() => {});
  await follower.receive(chunk(2, 9));
  expect(follower.receiver.takeReceivedState(position).appliedIndex).toBe(9);
  expect(() => follower.receiver.takeReceivedState(position)).toThrow("was not given");
  await follower.receiver.stop();
  expect(follower.storage.received).not.toBeNull();
});

import { expect, test } from "bun:test";
import { RaftKvError } from "../../../src/base/errors.ts";
import { OpenSnapshotCache } from "../../../src/api/native/open-snapshots.ts";
import { corruptFileError } from "../../../src/engine/storage/refusal.ts";
import { VirtualClock } from "../../engine/node/virtual-clock.ts";
import type { SnapshotSource } from "../../../src/engine/storage/snapshot/snapshot-stream.ts";

/** A snapshot of ten bytes. */
class FakeSource implements SnapshotSource {
  readonly info;
  closed = 0;

  constructor(index: number) {
    this.info = { position: { index, term: 1 }, totalBytes: 10, checksum: "00000000" };
  }

  async read(offset: number, maxBytes: number): Promise<Uint8Array> {
    return new Uint8Array(10).subarray(offset, offset + maxBytes);
  }

  async close(): Promise<void> {
    this.closed += 1;
    throw new RaftKvError("io", "an error that must not end the server");
  }
}

const clock = new VirtualClock();

function open(...sources: readonly FakeSource[]): OpenSnapshotCache {
  const snapshots = new OpenSnapshotCache(clock);
  for (const source of sources) snapshots.add(source);
  return snapshots;
}

test("a snapshot is closed 30 s after it was last read", async () => {
  const source = new FakeSource(1);
  const snapshots = open(source);
  for (let i = 0; i < 5; i += 1) {
    await clock.advance(29_000);
    expect(await snapshots.read(source.info, 6, 100)).toHaveLength(4);
  }
  await clock.advance(30_000);
  expect(source.closed).toBe(1);
  expect(snapshots.read(source.info, 0, 1)).rejects.toMatchObject({ code: "failedPrecondition" });
});

test("I4: at most four snapshots are open; the next one closes the one that was used longest ago", async () => {
  const sources = [1, 2, 3, 4].map((index) => new FakeSource(index)) as [FakeSource, ...FakeSource[]];
  const snapshots = open(...sources);
  await snapshots.read(sources[0].info, 0, 1);
  snapshots.add(new FakeSource(5));
  expect(sources.map(({ closed }) => closed)).toEqual([0, 1, 0, 0]);
});

test("a snapshot that is taken twice is open once", async () => {
  const [first, second] = [new FakeSource(1), new FakeSource(1)];
  const snapshots = open(first, second);
  expect([first.closed, second.closed]).toEqual([0, 1]);
  expect(await snapshots.read(second.info, 0, 1)).toHaveLength(1);
});

test("a snapshot that cannot be read gives way to an equal one that has replaced it", async () => {
  const [damaged, intact] = [new FakeSource(1), new FakeSource(1)];
  damaged.read = () => Promise.reject(new RaftKvError("corruption", "damaged"));
  const snapshots = open(damaged);
  await expect(snapshots.read(damaged.info, 0, 10)).rejects.toThrow("damaged");
  snapshots.add(intact);
  expect([await snapshots.read(intact.info, 0, 10), damaged.closed]).toEqual([new Uint8Array(10), 1]);
});

test("a download that finds damage advises another try, and no restore", async () => {
  const source = new FakeSource(1);
  source.read = () => Promise.reject(corruptFileError("1.values", null, "wrong checksum"));
  await expect(open(source).read(source.info, 0, 10)).rejects.toMatchObject({
    code: "corruption",
    message:
      '1.values: wrong checksum. The member tries to repair the file: try again, or see "raftkv check"',
  });
});

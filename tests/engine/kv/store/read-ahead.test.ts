import { expect, test } from "bun:test";
import { buildResponseInSteps } from "../../../../src/api/etcd/long-result.ts";
import { RaftKvError } from "../../../../src/base/errors.ts";
import { Random } from "../../../../src/base/random.ts";
import { singleKeyRange } from "../../../../src/engine/kv/key-range.ts";
import { NO_LEASE } from "../../../../src/engine/kv/key-version.ts";
import { runAllSteps } from "../../../../src/engine/kv/steps.ts";
import { RevisionStore } from "../../../../src/engine/kv/store/revision-store.ts";
import { readRange } from "../../../../src/engine/kv/txn/range-read.ts";
import { encodeResult } from "../../../../src/engine/kv/txn/result-codec.ts";
import type { RangeOperation } from "../../../../src/engine/kv/txn/transaction.ts";
import { EVERY_KEY } from "../command-arbitrary.ts";
import { longTest } from "../../../long-test.ts";

const keyOf = (n: number): string => `k${String(n).padStart(6, "0")}`;
const numbers = (count: number): number[] => Array.from({ length: count }, (_, n) => n);

function damaged(): never {
  throw new RaftKvError("corruption", "a value is damaged");
}

/** A store whose values have left the memory, and a record of the reads from their files. */
class StoreOnDisk {
  readonly store = new RevisionStore();
  readonly files: Buffer[] = [];
  /** The length of each read. */
  readonly reads: number[] = [];
  /** A read that includes this offset fails. */
  unreadableAt = -1;
  readonly #valueBytes: number;

  constructor(order: readonly number[], valueBytes: number) {
    this.#valueBytes = valueBytes;
    for (const n of order) {
      this.store.writer.put(keyOf(n), this.valueOf(n), NO_LEASE);
      this.store.writer.commitTransaction();
    }
    for (const segment of this.store.segments.all()) {
      const { values } = segment;
      const file = Buffer.alloc(values.size);
      values.readInto(file, 0, file.length, 0);
      this.files.push(file);
      values.file = {
        throwCorruption: damaged,
        readInto: (target, at, length, offset) => {
          this.reads.push(length);
          if (offset <= this.unreadableAt && this.unreadableAt < offset + length) damaged();
          file.copy(target, at, offset, offset + length);
        },
      };
      segment.seal();
      values.markWritten(values.size);
    }
  }

  valueOf(n: number): string {
    return `${n}`.padEnd(this.#valueBytes, ".");
  }

  read(n: number): string | undefined {
    return this.store.get(keyOf(n))?.value;
  }

  range(operation: RangeOperation): Buffer {
    const { store } = this;
    const result = runAllSteps(readRange(store, operation, store.revision, store.newWorkBudget()));
    const response = runAllSteps(buildResponseInSteps(Buffer.alloc(0), result, store.newWorkBudget()));
    if (!("chunks" in response)) return response;
    return Buffer.concat(Array.from(response.chunks, (piece) => Buffer.from(piece)));
  }
}

test.each([
  ["in order", 100, 15],
  ["in order", 1000, 100],
  ["at random", 100, 15],
  ["at random", 1000, 250],
])("a range of 3,000 keys written %s, of %d bytes each, takes at most %d reads", (order, bytes, maxReads) => {
  const disk = new StoreOnDisk(
    order === "in order" ? numbers(3000) : new Random(1).shuffle(numbers(3000)),
    bytes,
  );
  const values =
    disk
      .range(EVERY_KEY)
      .toString("latin1")
      .match(/\d+\.{90,}/g) ?? [];
  expect(values.map((value) => value.slice(-bytes))).toEqual(numbers(3000).map((n) => disk.valueOf(n)));
  expect(disk.reads.length).toBeLessThanOrEqual(maxReads);
});

test.each<[string, (disk: StoreOnDisk) => unknown]>([
  ["a range sorted by value", (disk) => disk.range({ ...EVERY_KEY, sortBy: "value", order: "descending" })],
  [
    "the history",
    ({ store }) => Array.from(store.history.versionsInRevisionRange(2, store.revision), ({ value }) => value),
  ],
])("%s reads neighbouring values together", (_, read) => {
  const disk = new StoreOnDisk(numbers(3000), 100);
  read(disk);
  expect(disk.reads.length).toBeWithin(1, 15);
});

test("a get reads its own value and nothing else, also after gets of its neighbours", () => {
  const { store, reads } = new StoreOnDisk(numbers(100), 100);
  for (const n of numbers(100)) {
    const get = { ...EVERY_KEY, range: singleKeyRange(keyOf(n)) };
    encodeResult(runAllSteps(readRange(store, get, store.revision, store.newWorkBudget())));
  }
  expect(reads).toEqual(numbers(100).map(() => 100));
});

longTest("values that are scattered over a large store are mostly read alone", () => {
  const disk = new StoreOnDisk(new Random(1).shuffle(numbers(4000)), 8000);
  for (const n of numbers(4000)) expect(disk.read(n) === disk.valueOf(n)).toBe(true);
  expect(disk.reads.reduce((sum, length) => sum + length)).toBeLessThan(1.5 * 4000 * 8000);
});

test("a range that is a little larger than the blocks does not read them over and over", () => {
  const disk = new StoreOnDisk(new Random(1).shuffle(numbers(3000)), 1800);
  disk.range(EVERY_KEY);
  expect(disk.reads.reduce((sum, length) => sum + length)).toBeLessThan(3 * 3000 * 1800);
});

test("a damaged value is not served from a block, and is read again after its repair", () => {
  const disk = new StoreOnDisk(numbers(100), 100);
  const file = disk.files[0] as Buffer;
  file.write("X", 5050);
  for (const n of [0, 1, 2]) expect(disk.read(n)).toBe(disk.valueOf(n));
  expect(() => disk.read(50)).toThrow("damaged");
  expect(disk.read(3)).toBe(disk.valueOf(3));
  file.write(".", 5050);
  expect(disk.read(50)).toBe(disk.valueOf(50));
});

test("an unreadable neighbour does not fail the read of a value", () => {
  const disk = new StoreOnDisk(numbers(100), 100);
  disk.unreadableAt = 5050;
  for (const n of [0, 1, 2]) expect(disk.read(n)).toBe(disk.valueOf(n));
});

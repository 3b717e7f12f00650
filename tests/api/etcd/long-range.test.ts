import { expect, spyOn, test } from "bun:test";
import { SegmentValueReader } from "../../../src/engine/kv/store/reading/segment-value-reader.ts";
import { CHUNK_NOT_READY_YET, type ServerCall } from "../../../src/net/grpc/server/server-call.ts";
import { FairScheduler } from "../../../src/net/grpc/server/turn-queue.ts";
import { NO_LEASE } from "../../../src/engine/kv/key-version.ts";
import { WorkBudget } from "../../../src/engine/kv/steps.ts";
import { readRange } from "../../../src/engine/kv/txn/range-read.ts";
import { RevisionStore } from "../../../src/engine/kv/store/revision-store.ts";
import { encodeResult, encodeResultIfFits } from "../../../src/engine/kv/txn/result-codec.ts";
import type { OperationResult, RangeResult } from "../../../src/engine/kv/txn/transaction.ts";
import { runPinnedSteps } from "../../../src/api/etcd/long-range.ts";
import { buildResponseInSteps } from "../../../src/api/etcd/long-result.ts";
import { EVERY_KEY } from "../../engine/kv/command-arbitrary.ts";
import { listOf, paceOf } from "../../engine/kv/stores.ts";
import { CallRecord } from "../../../src/net/grpc/server/call-record.ts";
import { longTest } from "../../long-test.ts";

const HEADER = Buffer.from("header");

function resultOf(count: number, valueBytes: number): RangeResult {
  const versions = Array.from({ length: count }, (_, n) => ({
    key: `k${n}`,
    value: "\xff".repeat(n % 3 === 2 ? n % 200 : valueBytes),
    createRevision: 2,
    modRevision: 2 ** (n % 53),
    version: 2,
    lease:
      [NO_LEASE, 127n, 128n, -5n, 2n ** 56n - 1n, 2n ** 56n, 2n ** 63n - 1n, 2n ** 49n - 1n, 2n ** 49n][
        n % 9
      ] ?? NO_LEASE,
  }));
  return { kind: "range", revision: 3, versions: listOf(versions), more: true, count: count + 7 };
}

function transactionOf(...results: readonly OperationResult[]): OperationResult {
  return { kind: "transaction", succeeded: results.length > 1, results };
}

/** A put, a delete, a range or a transaction with a few versions. */
function shortResult(n: number): OperationResult {
  const range = resultOf(n % 5, n % 50 === 49 ? 9000 : n);
  if (n % 4 === 0)
    return { kind: "put", revision: 2 ** (n % 40), previousVersions: range.versions.slice(0, 1) };
  if (n % 4 === 1) return { kind: "delete", revision: 3, count: n - 1, previousVersions: range.versions };
  return n % 4 === 2 ? range : transactionOf(...Array.from({ length: n % 3 }, () => range));
}

const SHORT_RESULTS = Array.from({ length: 150 }, (_, n) => shortResult(n));

test("a result is short up to exactly the size of its encoding", () => {
  for (const result of SHORT_RESULTS) {
    const encoded = encodeResult(result).toString("latin1");
    expect(encodeResultIfFits(result, encoded.length)).toBe(encoded);
    expect(encodeResultIfFits(result, encoded.length - 1)).toBeNull();
  }
});

longTest.each([
  ["many short results", transactionOf(...SHORT_RESULTS, resultOf(40, 10), ...SHORT_RESULTS)],
  ["no key", resultOf(0, 0)],
  ["few keys", resultOf(20, 10)],
  ["many keys", resultOf(40_000, 10)],
  ["large values", resultOf(10, 700_000)],
  ["values of which a few fill a piece", resultOf(100, 50_000)],
  ["values whose length needs one more byte", resultOf(10, 16_384)],
  [
    "transactions",
    transactionOf(resultOf(0, 0), transactionOf(), transactionOf(resultOf(4, 700_000)), resultOf(3000, 200)),
  ],
] as const)("a result with %s is encoded completely, in small pieces", async (_, result) => {
  const call = {
    record: new CallRecord(),
  } as unknown as ServerCall;
  const response = await runPinnedSteps(
    new FairScheduler(),
    call,
    buildResponseInSteps(HEADER, result, new WorkBudget(2048)),
  );
  const pieces =
    "chunks" in response ? Array.from(response.chunks, (piece) => Buffer.from(piece)) : [response];
  const bytes = Buffer.concat(pieces);
  expect(bytes.equals(Buffer.concat([HEADER, encodeResult(result)]))).toBe(true);
  expect(response.byteLength).toBe(bytes.length);
  expect(Math.max(...pieces.map(({ length }) => length))).toBeLessThan(1_000_000);
});

test.each([
  ["a long range", 3000, "value", "key"],
  ["a range of few bytes", 300, "v", "key"],
  ["a range sorted by value", 300, "value", "value"],
] as const)("with 2 ms for each value, no step of %s takes 40 ms", (_, count, value, sortBy) => {
  const store = new RevisionStore();
  for (let n = 0; n < count; n += 1) store.writer.put(`k${n}`, value, NO_LEASE);
  store.writer.commitTransaction();
  const { segments } = store;
  let [nowMs, stepMs, longestMs] = [0, 0, 0];
  segments.tuning = { ...segments.tuning, nowMs: () => nowMs };
  const readValue = SegmentValueReader.prototype.readValue;
  using slowRead = spyOn(SegmentValueReader.prototype, "readValue");
  slowRead.mockImplementation(function (this: SegmentValueReader, id, target, at) {
    nowMs += 2;
    stepMs += 2;
    longestMs = Math.max(longestMs, stepMs);
    readValue.call(this, id, target, at);
  });
  const inSteps = <R>(steps: Generator<unknown, R, void>): R => {
    for (;;) {
      stepMs = 0;
      const step = steps.next();
      if (step.done === true) return step.value;
    }
  };
  const operation = { ...EVERY_KEY, sortBy, order: "ascending" } as const;
  const result = inSteps(readRange(store, operation, store.revision, store.newWorkBudget()));
  const response = inSteps(buildResponseInSteps(HEADER, result, store.newWorkBudget()));
  const pieces: Buffer[] = [];
  for (const piece of "chunks" in response ? response.chunks : [response]) {
    if (piece === CHUNK_NOT_READY_YET) stepMs = 0;
    else pieces.push(Buffer.from(piece));
  }
  expect(nowMs).toBeGreaterThanOrEqual(2 * count);
  expect(longestMs).toBeLessThan(40);
  expect(Buffer.concat(pieces).equals(Buffer.concat([HEADER, encodeResult(result)]))).toBe(true);
});

test("I4: a range ends when its client gives up", async () => {
  const store = new RevisionStore();
  for (let n = 0; n < 3000; n += 1) {
    store.writer.put(`k${n}`, "", NO_LEASE);
    store.writer.commitTransaction();
  }
  const call = {
    get isOver() {
      return this.record.timesYieldedToOtherCalls > 0;
    },
    record: new CallRecord(),
  };
  const steps = readRange(store, EVERY_KEY, store.revision, paceOf(store));
  const reading = runPinnedSteps(new FairScheduler(), call as unknown as ServerCall, steps);
  await expect(reading).rejects.toThrow("context canceled");
  expect(steps.next().done).toBe(true);
});

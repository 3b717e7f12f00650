import { expect, test } from "bun:test";
import { runBench, type BenchOptions } from "../../../../src/cli/commands/bench/run.ts";
import type { BenchReply, BenchTarget } from "../../../../src/cli/commands/bench/target.ts";
import { splitKeyAndValue } from "../../../../src/engine/kv/commands/write-codec.ts";

const OPTIONS: BenchOptions = {
  keyPrefix: "bench/",
  reads: 0,
  keys: 10,
  valueBytes: 16,
  clients: 4,
  ratePerSecond: null,
  warmUpMs: 0,
  durationMs: 200,
};

const OK = { code: "OK", error: "" };

/** A cluster that keeps the keys that it receives, and answers a call with `reply`. */
function fakeTarget(reply: () => Promise<BenchReply>) {
  const keys = new Set<string>();
  const missing: string[] = [];
  let inFlight = 0;
  let mostInFlight = 0;
  let calls = 0;
  const target: BenchTarget = {
    async call({ kind, key }) {
      if (kind === "get" && !keys.has(String(key))) missing.push(String(key));
      calls += 1;
      mostInFlight = Math.max(mostInFlight, ++inFlight);
      return await reply().finally(() => (inFlight -= 1));
    },
    async putMany(writes) {
      for (const write of writes) keys.add(String(splitKeyAndValue(write).key));
      return OK;
    },
    fetchHighestTerm: async () => 1 + calls,
    [Symbol.dispose]: () => {},
  };
  return { target, keys, missing, calls: () => calls, mostInFlight: () => mostInFlight };
}

function run(target: BenchTarget, options: Partial<BenchOptions>, signal = new AbortController().signal) {
  return runBench(target, { ...OPTIONS, ...options }, signal, () => {});
}

async function after(ms: number): Promise<BenchReply> {
  await Bun.sleep(ms);
  return OK;
}

test("each client has one call in flight, and every call of the measured time is counted once", async () => {
  const controller = new AbortController();
  let ended = 0;
  const fake = fakeTarget(async () => {
    const reply = await after(5);
    if (++ended === 40) setTimeout(() => controller.abort());
    return reply;
  });
  const result = await run(fake.target, { durationMs: 3_600_000 }, controller.signal);
  const { putLatenciesUs, getLatenciesUs, errors, elections } = result;
  expect([fake.mostInFlight(), getLatenciesUs.count, errors.size]).toEqual([4, 0, 0]);
  expect([putLatenciesUs.count, elections]).toEqual([ended, fake.calls()]);
  expect(putLatenciesUs.percentile(50)).toBeGreaterThanOrEqual(4000);
});

test("every key is written before the gets, and calls of the warm-up are not counted", async () => {
  const fake = fakeTarget(() => after(1));
  const { getLatenciesUs, putLatenciesUs } = await run(fake.target, { reads: 1, keys: 2500, warmUpMs: 100 });
  expect([fake.keys.size, fake.missing, putLatenciesUs.count]).toEqual([2500, [], 0]);
  expect(getLatenciesUs.count).toBeGreaterThan(0);
  expect(getLatenciesUs.count).toBeLessThan(fake.calls());
});

test("with a rate, latency counts from when a call was due: one slow call delays those behind it", async () => {
  let calls = 0;
  const fake = fakeTarget(() => after(++calls === 1 ? 150 : 0));
  const { putLatenciesUs } = await run(fake.target, { clients: 1, ratePerSecond: 100 });
  // Without a rate only the first call would be slow. The next ones were due 10, 20, 30 … ms after it.
  expect(putLatenciesUs.count).toBeGreaterThan(10);
  expect(putLatenciesUs.percentile(60)).toBeGreaterThan(20_000);
});

test("errors are counted by their code, and clients pause after them", async () => {
  const fake = fakeTarget(async () => ({ code: "OVERLOADED", error: "try later" }));
  const { answered, errors } = await run(fake.target, {});
  expect(answered).toBe(0);
  expect([...errors]).toEqual([["OVERLOADED", { count: fake.calls(), example: "try later" }]]);
  expect(fake.calls()).toBeLessThanOrEqual(4 * 21);
});

test("an interrupted run ends at once with what was measured", async () => {
  const controller = new AbortController();
  let [started, ended] = [0, 0];
  const fake = fakeTarget(async () => {
    if (++started > 8) return new Promise(() => {});
    const reply = await after(1);
    // In a later turn, when the run has counted the call.
    if (++ended === 8) setTimeout(() => controller.abort());
    return reply;
  });
  const { putLatenciesUs, seconds } = await run(fake.target, { durationMs: 3_600_000 }, controller.signal);
  expect(putLatenciesUs.count).toBe(8);
  expect(seconds).toBeLessThan(60);
});

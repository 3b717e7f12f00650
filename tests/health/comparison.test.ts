import { expect, test } from "bun:test";
import { createDutyCycleLimiter } from "../../src/api/native/member-comparison.ts";
import { pause } from "../../src/base/clock.ts";
import { RaftKvError } from "../../src/base/errors.ts";
import { compareDataAcrossMembers, type DataComparisonRpcs } from "../../src/health/comparison.ts";
import { VirtualClock } from "../engine/node/virtual-clock.ts";

async function statesWith(calls: Partial<DataComparisonRpcs>): Promise<string> {
  const clock = new VirtualClock();
  const equal: DataComparisonRpcs = {
    readLinearizableRevision: async () => 5,
    hashKeysAt: async (_, hash) => ({ hash, compactedRevisionOrLogIndex: 0 }),
  };
  const verdicts = compareDataAcrossMembers([0, 1, 2], { ...equal, ...calls }, clock);
  while (Bun.peek.status(verdicts) === "pending") await clock.advance(100);
  return (await verdicts).map(({ state }) => state).join(" ");
}

test("D6: writes and a compaction during the comparison raise no alarm", async () => {
  let [revision, hashes] = [0, 0];
  const hash: DataComparisonRpcs["hashKeysAt"] = async (_, at) =>
    hashes++ === 0
      ? { hash: 0, compactedRevisionOrLogIndex: 1 }
      : { hash: at, compactedRevisionOrLogIndex: 2 };
  expect(await statesWith({ readLinearizableRevision: async () => ++revision, hashKeysAt: hash })).toBe(
    "equal equal equal",
  );
});

test("D6: another hash and a stale read differ", async () => {
  expect(
    await statesWith({ hashKeysAt: async (id) => ({ hash: id % 2, compactedRevisionOrLogIndex: 0 }) }),
  ).toBe("equal differs equal");
  expect(await statesWith({ hashKeysAt: async (hash) => ({ hash, compactedRevisionOrLogIndex: 0 }) })).toBe(
    "differs differs differs",
  );
  expect(await statesWith({ readLinearizableRevision: async (id) => (id === 2 ? 4 : 5) })).toBe(
    "equal equal differs",
  );
});

test("D6: a failed read and hashes that cannot be compared are unknown", async () => {
  const error = new RaftKvError("unavailable", "no leader");
  expect(
    await statesWith({ readLinearizableRevision: async (id) => (id === 0 ? Promise.reject(error) : 5) }),
  ).toBe("unknown equal equal");
  expect(
    await statesWith({ hashKeysAt: async (basis) => ({ hash: 1, compactedRevisionOrLogIndex: basis }) }),
  ).toBe("unknown unknown unknown");
});

test.each([
  [0, 1, "equal differs equal"],
  [300, 1, "equal differs equal"],
  [300, -1, "equal equal equal"],
  [1e9, -1, "equal equal equal"],
])(
  "D6: the rest of the state is compared while %d entries pass during a call",
  async (passing, wrong, states) => {
    const hash: DataComparisonRpcs["hashKeysAt"] = async (id, index) => {
      const basis = Math.max(index, 7 + id * passing);
      return { compactedRevisionOrLogIndex: basis, hash: id === wrong ? 0 : basis };
    };
    expect(await statesWith({ rest: { appliedIndex: async () => 7, hashAt: hash } })).toBe(states);
  },
);

test("D6: the rest of the state is unknown if the members never hash it at the same entry", async () => {
  const rest: DataComparisonRpcs["rest"] = {
    appliedIndex: async () => 7,
    hashAt: async (id, index) => ({ compactedRevisionOrLogIndex: index + id, hash: 1 }),
  };
  expect(await statesWith({ rest })).toBe("unknown unknown unknown");
});

test("comparisons in a row take a third of the time", async () => {
  const clock = new VirtualClock();
  const [throttled, startMs] = [createDutyCycleLimiter(clock), clock.nowMs()];
  const compare = (): Promise<void> => throttled(() => pause(clock, 100));
  const ended = compare()
    .then(compare)
    .then(() => clock.nowMs());
  while (Bun.peek.status(ended) === "pending") await clock.advance(1);
  expect((await ended) - startMs).toBeWithin(400, 410);
});

import { expect, mock, test } from "bun:test";
import { ConditionVariable } from "../../../src/backup/agent/condition.ts";
import { RestoreTester } from "../../../src/backup/agent/restore-tester.ts";
import { RaftKvError } from "../../../src/base/errors.ts";
import { pause } from "../../../src/base/clock.ts";
import { VirtualTime } from "../../virtual-time.ts";

/** A proof is due every minute. The lists have seconds since the start. */
function proving(durationMs: number) {
  const time = new VirtualTime();
  const startMs = time.clock.nowMs();
  const second = (): number => Math.floor((time.clock.nowMs() - startMs) / 1000);
  const condition = new ConditionVariable(time.clock);
  const verdict = mock(async (): Promise<string | null> => null);
  const proofs: number[] = [];
  const bases: number[] = [];
  const prove = (): Promise<string | null> => {
    proofs.push(second());
    return pause(time.clock, durationMs).then(verdict);
  };
  const prover = new RestoreTester(
    { runTestRestore: prove, testRestoreIntervalMs: 60_000, log: time.log },
    condition,
  );
  void prover.run({
    waitForTestableBase: async () => (condition.isClosed() ? null : "base"),
    requestNewBase: () => void bases.push(second()),
  });
  return { time, condition, prover, verdict, proofs, bases };
}

test("K6: an intact archive is proven periodically", async () => {
  const { time, prover, proofs, bases } = proving(1000);
  expect(prover).toMatchObject({ hasResult: false, archiveProblemText: "is not proven yet" });
  await time.pass(130_000);
  expect(prover).toMatchObject({ hasResult: true, archiveProblemText: null });
  expect([proofs, bases, time.linesWith("is proven").length]).toEqual([[0, 61, 122], [], 3]);
});

test.each([
  ["requestTest", 11],
  ["invalidateLastTest", 2],
] as const)("K6: after %s, the next proof begins at second %d", async (cause, second) => {
  const { time, prover, proofs } = proving(1000);
  await time.pass(2000);
  prover[cause]();
  expect(prover.archiveProblemText).toEqual(
    cause === "invalidateLastTest" ? expect.stringContaining("lost or altered") : null,
  );
  await time.pass(30_000);
  expect([proofs, prover.archiveProblemText]).toEqual([[0, second], null]);
});

test("K6: a proof does not cover a suspicion from after its start", async () => {
  const { time, prover } = proving(1000);
  await time.pass(500);
  prover.invalidateLastTest();
  await time.pass(1000);
  expect(prover.needsRetest).toBe(true);
});

test("K6: lasting damage is logged once, and new bases become rarer", async () => {
  const { time, prover, verdict, proofs, bases } = proving(1);
  verdict.mockResolvedValue("it is cut");
  await time.pass(30_000);
  expect([proofs, bases]).toEqual([
    [0, 1, 3, 6, 10, 15, 21, 28],
    [0, 1, 6, 28],
  ]);
  expect([prover.lastPassedAtMs, time.lines]).toEqual([
    null,
    [expect.stringContaining("cannot be restored: it is cut")],
  ]);
});

test("K6: a proof that cannot be made brings no base, and does not delay the one for later damage", async () => {
  const { time, prover, verdict, bases } = proving(1);
  verdict.mockImplementation(() => Promise.reject(new RaftKvError("diskFull", "no space")));
  await time.pass(2000);
  expect([prover.archiveProblemText, prover.hasResult, bases]).toEqual([
    "could not be proven: no space",
    true,
    [],
  ]);
  verdict.mockResolvedValue("it is cut");
  await time.pass(1500);
  expect(bases).toEqual([3]);
});

test("K7: a proof that hangs is overdue half an hour after its period and the rest", async () => {
  const { time, prover, verdict } = proving(1000);
  await time.pass(2000);
  verdict.mockReturnValue(new Promise(() => {}));
  await time.pass(1_867_000);
  expect(prover.archiveProblemText).toBeNull();
  await time.pass(2000);
  expect(prover.archiveProblemText).toBe("is overdue for a proof");
});

test("a proof that fails because the agent ends is not logged", async () => {
  const { time, condition, verdict } = proving(1000);
  verdict.mockImplementation(() => Promise.reject(new RaftKvError("unavailable", "killed")));
  condition.close();
  await time.pass(2000);
  expect(time.lines).toEqual([]);
});

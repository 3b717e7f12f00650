import { expect, mock, test } from "bun:test";
import type { Command, CompactCommand } from "../../../../src/engine/kv/commands/command.ts";
import { KvStateMachine } from "../../../../src/engine/kv/state-machine.ts";
import type { Clock } from "../../../../src/base/clock.ts";
import type { Node } from "../../../../src/engine/node/node.ts";
import type { HistoryLimits, NodeObserver } from "../../../../src/engine/node/node-parts.ts";
import { put, putMany } from "../../kv/command-arbitrary.ts";
import { applyAll, machineAfter } from "../../kv/machines.ts";
import { compactorOf, fill, ledByServer0 } from "../node-cluster.ts";
import { tidy } from "../../kv/stores.ts";
import { longTest } from "../../../long-test.ts";

/** Returns a function that ends a turn of a node with a compactor. */
function turnsOf(
  machine: KvStateMachine,
  history: HistoryLimits,
  execute: (command: CompactCommand) => Promise<unknown>,
  role = "leader",
): () => void {
  const observers: NodeObserver[] = [];
  const node = {
    status: () => ({ role }),
    execute,
    addObserver: (each: NodeObserver) => observers.push(each),
  };
  compactorOf(machine, history).start(node as unknown as Node, {} as Clock);
  return () => observers[0]?.afterTurn?.();
}

/** A leader that applies each command in a turn of its own. Returns the length of its history after each. */
async function lengthsAfter(
  commands: readonly Command[],
  history: HistoryLimits,
): Promise<readonly number[]> {
  const machine = new KvStateMachine();
  const apply = async (command: Command): Promise<void> => {
    machine.apply(machine.appliedIndex + 1, command);
    tidy(machine.store);
    await Promise.resolve();
  };
  const endTurn = turnsOf(machine, history, apply);
  const lengths: number[] = [];
  for (const command of commands) {
    await apply(command);
    endTurn();
    await Bun.sleep(0);
    lengths.push(machine.store.history.length);
  }
  return lengths;
}

const puts = Array.from({ length: 500 }, (_, n) => put(`k${n % 7}`, `${n}`));

test("I3: the leader keeps the number of changes within its limit, and little less", async () => {
  const lengths = await lengthsAfter(puts, { revisions: 100, bytes: Infinity });
  expect(Math.max(...lengths)).toBeLessThanOrEqual(110);
  expect(Math.min(...lengths.slice(100))).toBeGreaterThan(90);
});

test("I3: the leader keeps the size of the changes within its limit", async () => {
  const large = puts.map(({ key }, n) => put(key, "x".repeat(1000 + n)));
  const lengths = await lengthsAfter(large, { revisions: 1000, bytes: 50_000 });
  // The first change of each key is small, because there is no value before it.
  expect(Math.max(...lengths)).toBeLessThanOrEqual(50 + 7);
});

test("I3: one revision with more changes than the limit is compacted when there is a later one", async () => {
  const batch = putMany(Array.from({ length: 1000 }, (_, n) => [`b${n}`, ""]));
  const lengths = await lengthsAfter([batch, ...puts], { revisions: 100, bytes: Infinity });
  expect([lengths[0], (lengths.at(-1) ?? 0) <= 110]).toEqual([1000, true]);
});

longTest("I3: the size stays near its limit when large values follow many small ones", async () => {
  const machine = new KvStateMachine();
  const compactions: Command[] = [];
  const endTurn = turnsOf(machine, { revisions: Infinity, bytes: 2_000_000 }, (command) => {
    compactions.push(command);
    return Promise.resolve();
  });
  const apply = (command: Command): unknown => machine.apply(machine.appliedIndex + 1, command);
  for (let n = 0; n < 15_000; n += 1) apply(put("a", ""));
  const large = "x".repeat(100_000);
  const sizes: number[] = [];
  for (let turn = 0; turn < 100; turn += 1) {
    for (let n = 0; n < 8; n += 1) apply(put("a", `${turn} ${n}${large}`));
    endTurn();
    await Bun.sleep(0);
    for (const command of compactions.splice(0)) apply(command);
    tidy(machine.store);
    sizes.push(machine.store.history.retainedBytes);
  }
  expect(Math.max(...sizes)).toBeLessThan(8_000_000);
});

test("the leader proposes one compaction at a time, and none for a history that is exactly at its limits", () => {
  const machine = machineAfter(puts.slice(0, 10));
  const history = { revisions: 10, bytes: machine.store.history.retainedBytes };
  const propose = mock(() => new Promise(() => {}));
  const endTurn = turnsOf(machine, history, propose);
  for (const proposals of [0, 1, 1]) {
    endTurn();
    expect(propose).toHaveBeenCalledTimes(proposals);
    applyAll(machine, [put("k", "v")]);
  }
});

test("I3: a running leader compacts the history of its followers", async () => {
  const cluster = await ledByServer0(3);
  cluster.history.revisions = 5;
  await fill(cluster, 0, 10);
  await cluster.until(() => cluster.machines.get(1)?.store.compactedRevision !== 0, 100);
});

/** Returns the revisions to which a server with this state proposes to compact in one turn. */
function proposed(machine: KvStateMachine, limits: Partial<HistoryLimits>, role = "leader"): number[] {
  const revisions: number[] = [];
  const history = { revisions: Infinity, bytes: Infinity, ...limits };
  turnsOf(machine, history, async ({ revision }) => revisions.push(revision), role)();
  return revisions;
}

test("only a leader compacts: a 32nd of the history, or the share that exceeds the limit of bytes", () => {
  const machine = machineAfter(puts.slice(0, 64));
  expect(proposed(machine, { revisions: 63 }, "follower")).toEqual([]);
  expect(proposed(machine, { revisions: 63 })).toEqual([4]);
  expect(proposed(machine, { bytes: machine.store.history.retainedBytes / 2 })).toEqual([34]);
});

test("a compaction waits for a later revision, and until the memory of the last one is free", () => {
  const compact = { kind: "compact", request: null, routed: null } as const;
  const machine = machineAfter([putMany([..."abc"].map((key) => [key, ""])), { ...compact, revision: 2 }]);
  tidy(machine.store);
  expect(proposed(machine, { revisions: 1 })).toEqual([]);
  applyAll(machine, [put("a", "")]);
  expect(proposed(machine, { revisions: 1 })).toEqual([3]);
  machine.store.pin(2);
  applyAll(machine, [{ ...compact, revision: 3 }, put("a", "")]);
  tidy(machine.store);
  expect(proposed(machine, { revisions: 1 })).toEqual([]);
});

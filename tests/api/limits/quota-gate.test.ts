import { expect, test } from "bun:test";
import { LimitViolationTracker } from "../../../src/api/limits/limit-tally.ts";
import { QuotaGate } from "../../../src/api/limits/quota-gate.ts";
import { QuotaUsage } from "../../../src/api/limits/quota-usage.ts";
import { requireDefined } from "../../../src/base/assert.ts";
import { createLogger } from "../../../src/base/observability/logger.ts";
import type { Command, CommandContent } from "../../../src/engine/kv/commands/command.ts";
import { prefixKeyRange, singleKeyRange } from "../../../src/engine/kv/key-range.ts";
import { NO_LEASE } from "../../../src/engine/kv/key-version.ts";
import type { UsageLimit } from "../../../src/engine/kv/limits.ts";
import type { TxnComparison, KvOperation } from "../../../src/engine/kv/txn/transaction.ts";
import { ForwardHandler } from "../../../src/routing/writes/forward-handler.ts";
import { type LeaderLink, QUOTA_ERROR_MEANING_RETRY_LATER } from "../../../src/routing/writes/leader-link.ts";
import { WriteRouting } from "../../../src/routing/writes/write-routing.ts";
import { ledByServer0 } from "../../engine/node/node-cluster.ts";
import { encodeCommand } from "../../../src/engine/kv/commands/command-codec.ts";
import { longTest } from "../../long-test.ts";

/** Three members in virtual time. The n-th write of a call of `write` is taken by member n % 3. */
async function limited(...limits: readonly (Partial<UsageLimit> & Pick<UsageLimit, "name">)[]) {
  const cluster = await ledByServer0(3);
  const { clock } = cluster;
  const link: LeaderLink = {
    forward: (to, request, settle) =>
      void clock.setTimer(1, () =>
        requireDefined(members[to], "a member").forwardHandler.proposeForwarded(
          request,
          (reply) => void clock.setTimer(1, () => settle(reply)),
        ),
      ),
    askLeader: () => expect.unreachable(),
  };
  const members = [0, 1, 2].map((id) => {
    const node = cluster.node(id);
    const machine = requireDefined(cluster.machines.get(id), "a machine");
    const usage = new QuotaUsage(machine);
    const tally = new LimitViolationTracker(() => machine.clusterInfo.limits, createLogger("test"), clock);
    const forwardHandler = new ForwardHandler(node);
    forwardHandler.quotaGate = new QuotaGate({ node, machine, usage, limitViolationTracker: tally });
    node.addObserver({ afterTurn: () => usage.advancePrefixUsageScan() && node.wake() });
    const parts = {
      node,
      clock,
      link,
      routerId: id + 1,
      limits: { maxPendingProposals: 1000, maxPendingBytes: 1e6 },
    };
    return { machine, usage, tally, forwardHandler, writes: new WriteRouting(parts, forwardHandler) };
  });
  const write = (...contents: readonly (CommandContent | Command)[]): Promise<string[]> => {
    const writer = { deadlineMs: clock.nowMs() + 5000, hasPermission: () => true };
    const outcomes = contents.map(async (content, n) => {
      const outcome = await requireDefined(members[n % 3], "a member").writes.write(
        { request: null, routed: null, ...content } as Command,
        writer,
      );
      return outcome.kind === "overQuota" ? outcome.error : outcome.kind;
    });
    return cluster.finish(Promise.all(outcomes));
  };
  const set = (limit: (typeof limits)[number]) =>
    write({
      kind: "clusterInfo",
      change: { kind: "limit", limit: { scope: "prefix", isDryRun: false, ...limit } },
    });
  await write({ kind: "clusterInfo", change: { kind: "version", version: 3 } });
  for (const limit of limits) await set(limit);
  return { ...requireDefined(members[0], "a leader"), cluster, members, write, set };
}

const REFUSED = expect.stringContaining("quota exceeded");

function put(key: string, value = "v"): KvOperation & CommandContent {
  return { kind: "put", key, value, lease: NO_LEASE, wantsFormer: false };
}

function encodedPut(key: string): Buffer {
  return encodeCommand({ ...put(key), request: null, routed: null });
}

function remove(key: string): KvOperation {
  return { kind: "delete", range: singleKeyRange(key), wantsFormer: false };
}

function txn(
  compare: readonly TxnComparison[],
  success: readonly KvOperation[],
  failure: readonly KvOperation[] = [],
): CommandContent {
  return { kind: "operation", operation: { kind: "transaction", compare, success, failure } };
}

function isMissing(key: string): TxnComparison {
  return { range: singleKeyRange(key), field: "modRevision", relation: "equal", operand: 0 };
}

function many<T>(make: (n: number) => T): T[] {
  return Array.from({ length: 300 }, (_, n) => make(n));
}

test("Q2: 300 concurrent writers at three members fill a quota exactly, and other prefixes go on", async () => {
  const { write, machine, tally } = await limited({ name: "a/", keys: 10 }, { name: "b/", bytes: 100 });
  const outcomes = await write(...many((n) => put(`${"aabbc"[n % 5]}/${1000 + n}`, "1234")));
  expect(["a/", "b/", "c/"].map((prefix) => machine.store.count(prefixKeyRange(prefix)))).toEqual([
    10, 10, 60,
  ]);
  expect(outcomes.filter((each) => each === "done")).toHaveLength(80);
  expect(outcomes.filter((each) => each.includes('the prefix "a/" is 10 keys'))).toHaveLength(110);
  expect(tally.violationCount(requireDefined(machine.clusterInfo.limits[1], "a limit"), "bytes")).toBe(110);
});

test("Q1: a full quota admits deletes, writes that do not grow, and branches that do not run", async () => {
  const { write, set, machine } = await limited();
  await write(put("a/1", "long"), put("a/2", "long"));
  await set({ name: "a/", keys: 1, bytes: 1 });
  for (const content of [
    put("a/1", "same"),
    put("a/1", "s"),
    txn([isMissing("a/1")], [put("a/new")]),
    txn([], [remove("a/2"), put("a/3", "long")]),
    txn([], [remove("a/3")]),
  ])
    expect(await write(content)).toEqual(["done"]);
  const { appliedIndex } = machine;
  const growing = [
    put("a/1", "longer"),
    txn([isMissing("a/4")], [put("a/4")]),
    txn([isMissing("a/1")], [], [put("a/4")]),
  ];
  expect(await write(...growing)).toEqual([REFUSED, REFUSED, REFUSED]);
  expect(machine.appliedIndex).toBe(appliedIndex);
});

longTest(
  "Q2: concurrent transactions neither spend one deletion twice, nor count one new key twice",
  async () => {
    const { write, machine } = await limited({ name: "a/", keys: 1 });
    expect(new Set(await write(...many(() => txn([isMissing("a/x")], [put("a/x")]))))).toEqual(
      new Set(["done"]),
    );
    await write(...many((n) => txn([], [remove("a/x"), put(`a/${n}`)])));
    expect(machine.keyCount).toBe(1);
  },
);

test("Q2: a put does not take back what a transaction in flight has freed and spent", async () => {
  for (const [quota, freeing] of [
    [{ keys: 1 }, remove("a/1")],
    [{ bytes: 8 }, put("a/1")],
  ] as const) {
    const { write } = await limited({ name: "a/", ...quota });
    await write(put("a/1", "12345"));
    expect(await write(txn([], [freeing, put("a/2")]), put("b"), put("b"), put("a/1", "12345"))).toEqual([
      "done",
      "done",
      "done",
      REFUSED,
    ]);
  }
});

test("nested quotas all hold, and a dry run only counts", async () => {
  const { write, machine, tally } = await limited(
    { name: "", keys: 0, isDryRun: true },
    { name: "a/", keys: 2 },
    { name: "a/b/", keys: 1 },
  );
  const outcomes = [];
  for (const key of ["a/b/1", "a/b/2", "a/1", "a/2", "z"]) outcomes.push(...(await write(put(key))));
  expect(outcomes).toEqual([
    "done",
    expect.stringContaining('"a/b/"'),
    "done",
    expect.stringContaining('"a/"'),
    "done",
  ]);
  expect(tally.violationCount(requireDefined(machine.clusterInfo.limits[0], "a limit"), "keys")).toBe(5);
});

test("C8: a quota does not refuse the retry of a write that took effect", async () => {
  const { write, set } = await limited();
  const first: Command = {
    kind: "put",
    key: "a/1",
    value: "v",
    request: { clientId: 1, requestId: 1 },
    routed: null,
  };
  const second: Command = {
    ...first,
    key: "a/2",
    request: null,
    routed: { routerId: 9, routerCall: 1, pending: 1 },
  };
  await write(first, second);
  await write(txn([], [remove("a/1"), remove("a/2")]));
  await set({ name: "a/", keys: 0 });
  expect(await write(first, second, put("a/1"))).toEqual(["done", "done", REFUSED]);
});

test("every member counts the bytes that were there before the limit, and those that change meanwhile", async () => {
  const { write, set, members, cluster } = await limited();
  const writes = Array.from({ length: 4000 }, (_, n) => ({ key: `a/${1000 + n}`, value: "1234" }));
  await write({ kind: "putMany", writes }, put("b"));
  await Promise.all([
    set({ name: "a/", bytes: 1e6 }),
    write(txn([], [remove("a/4999")]), put("a/1000", "123456")),
  ]);
  await cluster.until(() =>
    members.every(({ usage }) => usage.usageUnderPrefix("a/", "bytes") === 40_000 - 10 + 2),
  );
  expect(members.map(({ machine }) => machine.store.usage.pinCount)).toEqual([0, 0, 0]);
});

test("a refusal says how much the write adds, and names any prefix in printable text", async () => {
  const controls = Buffer.from("c\u009b\u202e\u001bü/").toString("latin1");
  const { write } = await limited(
    { name: "", bytes: 100 },
    { name: controls, keys: 0 },
    { name: "\xff/", keys: 0 },
  );
  expect(await write(put("a", "v".repeat(200)), put(controls), put("\xff/1"))).toEqual([
    expect.stringContaining("for all keys is 100 bytes, and 0 are in use. The write would add 201."),
    expect.stringContaining(String.raw`the prefix "c\u009b\u202e\u001b` + 'ü/" is 0 keys'),
    expect.stringContaining(String.raw`the prefix "\xff/" is 0 keys`),
  ]);
});

test("Q2: a put gets no credit for a key that a running deletion has already taken from the use", async () => {
  const { write, cluster, machine, tally } = await limited({ name: "a/", bytes: 10 });
  await write(put("a/1", "1234"));
  const { store, clusterInfo } = machine;
  const deleting = { store, clusterInfo, isApplying: true, isDuplicate: () => false };
  const gate = new QuotaGate({
    node: cluster.node(0),
    machine: deleting,
    usage: { usageUnderPrefix: () => 0 },
    limitViolationTracker: tally,
  });
  expect(gate.hasAnyQuota).toBe(true);
  const command = { ...put("a/1", "1234567890"), request: null, routed: null };
  expect(gate.reserveQuotaOrRefuse(encodeCommand(command))).toBe(QUOTA_ERROR_MEANING_RETRY_LATER);
});

test("Q2: a put does not take back what a running deletion has freed for another write", async () => {
  for (const quota of [{ keys: 1 }, { bytes: 4 }]) {
    const { write, cluster, machine, tally } = await limited({ name: "a/", ...quota });
    await write(put("a/1"));
    const { store, clusterInfo } = machine;
    const deleting = { store, clusterInfo, isApplying: true, isDuplicate: () => false };
    const gate = new QuotaGate({
      node: cluster.node(0),
      machine: deleting,
      usage: { usageUnderPrefix: () => 0 },
      limitViolationTracker: tally,
    });
    expect(gate.hasAnyQuota).toBe(true);
    expect(gate.reserveQuotaOrRefuse(encodedPut("a/2"))).toBeFunction();
    expect(gate.reserveQuotaOrRefuse(encodedPut("a/1"))).toBe(QUOTA_ERROR_MEANING_RETRY_LATER);
  }
});

test("Q2: an overwrite waits for the entries of earlier terms, but not for every running entry", async () => {
  const { write, cluster, machine, usage, tally } = await limited({ name: "a/", keys: 1 });
  await write(put("a/1"));
  const node = cluster.node(0);
  const elected = { status: () => node.status(), appliedIndex: 0, termAt: () => 0 };
  const { store, clusterInfo } = machine;
  const applying = { store, clusterInfo, isApplying: true, isDuplicate: () => false };
  const behind = new QuotaGate({ node: elected, machine, usage, limitViolationTracker: tally });
  const busy = new QuotaGate({ node, machine: applying, usage, limitViolationTracker: tally });
  expect(behind.hasAnyQuota && busy.hasAnyQuota).toBe(true);
  expect(busy.reserveQuotaOrRefuse(encodedPut("a/1"))).toBeFunction();
  expect(behind.reserveQuotaOrRefuse(encodedPut("a/1"))).toBe(QUOTA_ERROR_MEANING_RETRY_LATER);
});

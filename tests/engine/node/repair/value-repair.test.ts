import { expect, test } from "bun:test";
import { RaftKvError } from "../../../../src/base/errors.ts";
import type { Command } from "../../../../src/engine/kv/commands/command.ts";
import { singleKeyRange } from "../../../../src/engine/kv/key-range.ts";
import { NO_LEASE } from "../../../../src/engine/kv/key-version.ts";
import { DamagedValueError, ValueReadIoError } from "../../../../src/engine/kv/damaged-values.ts";
import { RevisionStore } from "../../../../src/engine/kv/store/revision-store.ts";
import type { PutOperation, TxnOperation } from "../../../../src/engine/kv/txn/transaction.ts";
import { fill, ledByServer0, NodeCluster, put } from "../node-cluster.ts";
import { readValueForRepair } from "../../../../src/engine/kv/store/value-copy.ts";

const valueOf = (key: string): string => key.padEnd(20, ".");

/** Makes the present segments of a member unreadable where they have these values. */
function damage(cluster: NodeCluster, id: number, isHit: (value: string) => boolean): void {
  for (const { values } of cluster.machines.get(id)?.store.segments.all() ?? []) {
    const read = values.readInto.bind(values);
    values.readInto = (target, at, length, offset) => {
      read(target, at, length, offset);
      if (!isHit(target.toString("latin1", at, at + length))) return;
      target.fill(0, at, at + length);
      throw new RaftKvError("corruption", "EIO");
    };
  }
}

function read(cluster: NodeCluster, id: number, key: string): string | DamagedValueError | undefined {
  try {
    return cluster.node(id).get(key);
  } catch (error) {
    if (error instanceof DamagedValueError) return error;
    throw error;
  }
}

const commandOf = (operation: PutOperation | TxnOperation): Command => ({
  kind: "operation",
  operation,
  request: null,
  routed: null,
});

function putIf(key: string, relation: "equal" | "greater", operand: string): Command {
  return commandOf({
    kind: "transaction",
    compare: [{ range: singleKeyRange(key), field: "value", relation, operand }],
    success: [{ kind: "put", key: "done", value: operand, lease: NO_LEASE, wantsFormer: false }],
    failure: [],
  });
}

async function filled(size: number, keys: number): Promise<NodeCluster> {
  const cluster = await ledByServer0(size);
  await fill(cluster, 0, keys);
  await cluster.until(() => cluster.nodes.values().every(({ health }) => health.keyCount === keys));
  return cluster;
}

const isK1 = (value: string): boolean => value === valueOf("k1");

test("G6: the values of an unreadable segment are fetched in batches, while another member is down", async () => {
  const cluster = await filled(3, 500);
  const requests = cluster.record("fetchValues");
  cluster.isolate(2);
  damage(cluster, 1, () => true);
  expect(read(cluster, 1, "k7")).toBeInstanceOf(DamagedValueError);
  await cluster.until(() => cluster.count("repaired", 1) === 1);
  expect(cluster.events.find(({ event }) => event.kind === "repaired")?.event).toMatchObject({ count: 500 });
  expect([read(cluster, 1, "k7"), read(cluster, 1, "k499")]).toEqual([valueOf("k7"), valueOf("k499")]);
  expect(requests.length).toBeLessThan(10);
});

test("G6: two members wait in an entry for the only copy, whose member is down and then behind", async () => {
  const cluster = await ledByServer0(3);
  cluster.isolate(2);
  await fill(cluster, 0, 3);
  await cluster.until(() => cluster.node(1).health.keyCount === 3);
  for (const id of [0, 1]) damage(cluster, id, isK1);
  void cluster.node(0).execute(putIf("k1", "greater", "k"));
  await cluster.until(() => cluster.count("valueMissing") === 2);
  expect(read(cluster, 0, "k1")).toMatchObject({ intactCopySearchState: "overdue" });
  expect(read(cluster, 0, "done")).toBeUndefined();
  cluster.heal();
  await cluster.until(() => [0, 1, 2].every((id) => read(cluster, id, "done") === "k"));
  expect(cluster.failures).toEqual([]);
});

test("G6: bytes with another checksum are no copy", async () => {
  const cluster = await filled(1, 3);
  damage(cluster, 0, isK1);
  const damaged = read(cluster, 0, "k1") as DamagedValueError;
  cluster.machines.get(0)?.store.segments.repairValue(damaged, Buffer.from(valueOf("k2")));
  expect(read(cluster, 0, "k1")).toBe(damaged);
});

test("G6: a member supplies both values of a key that was put twice in one revision", () => {
  const store = new RevisionStore();
  const names = ["first", "second"].map((value) => {
    store.writer.put("k", value, NO_LEASE);
    return store.getAtRevision("k", Infinity) ?? expect.unreachable();
  });
  store.writer.commitTransaction();
  expect(names.map((name) => readValueForRepair(store, name)?.toString())).toEqual(["first", "second"]);
});

test.each([1, 3])(
  "G11: a value that all %d members have lost is named, compared, kept and overwritten",
  async (size) => {
    const cluster = await filled(size, 3);
    const ids = [...cluster.nodes.keys()];
    for (const id of ids) damage(cluster, id, isK1);
    const execute = (command: Command): Promise<unknown> => cluster.finish(cluster.node(0).execute(command));
    await execute(putIf("k1", "equal", valueOf("k1")));
    await execute(putIf("k1", "equal", valueOf("k2")));
    expect(read(cluster, 0, "done")).toBe(valueOf("k1"));
    await execute(commandOf({ kind: "put", key: "k1", value: null, lease: NO_LEASE, wantsFormer: true }));
    await cluster.clock.advance(500);
    expect((read(cluster, 0, "k1") as DamagedValueError).clientMessage).toMatch(
      /key "k1" .* no member has a copy/,
    );
    expect(read(cluster, 0, "k2")).toBe(valueOf("k2"));
    await execute(put("k1", "new"));
    await cluster.until(() => ids.every((id) => read(cluster, id, "k1") === "new"));
    expect([cluster.failures, cluster.count("repaired")]).toEqual([[], 0]);
  },
);

test("G11: a member that cannot decide an entry that the others have applied gives up its files", async () => {
  const cluster = await filled(3, 3);
  await cluster.loseContact(2);
  await cluster.finish(cluster.node(0).execute(putIf("k1", "greater", "k")));
  await cluster.until(() => read(cluster, 1, "done") === "k");
  for (const id of [0, 1, 2]) damage(cluster, id, isK1);
  cluster.heal();
  await cluster.until(() => cluster.failures.length > 0);
  expect(cluster.failures).toMatchObject([{ code: "corruption" }]);
  expect(read(cluster, 2, "done")).toBeUndefined();
});

test("G11: it does not wait for a member that is down, if a majority has applied the entry", async () => {
  const cluster = await filled(5, 3);
  await cluster.loseContact(3);
  await cluster.finish(cluster.node(0).execute(putIf("k1", "greater", "k")));
  await cluster.until(() => [1, 2].every((id) => read(cluster, id, "done") === "k"));
  for (const id of [0, 1, 2, 3]) damage(cluster, id, isK1);
  cluster.heal();
  cluster.isolate(4);
  await cluster.until(() => cluster.failures.length > 0);
  expect(cluster.failures).toMatchObject([{ code: "corruption" }]);
  expect(read(cluster, 3, "done")).toBeUndefined();
});

test.each([1, 3])(
  "G12: a value is not given up while its only copy is unreadable, with %d members",
  async (size) => {
    const cluster = await filled(size, 3);
    let isFailing = true;
    for (const { values } of cluster.machines.get(0)?.store.segments.all() ?? []) {
      const readInto = values.readInto.bind(values);
      values.readInto = (...args) => {
        if (isFailing) throw new ValueReadIoError("EIO");
        readInto(...args);
      };
    }
    const ids = [...cluster.nodes.keys()];
    for (const id of ids.slice(1)) damage(cluster, id, isK1);
    const found = ids.map((id) => read(cluster, id, "k1") as DamagedValueError);
    await cluster.until(() => found.every(({ hasIntactCopySearchFailed }) => hasIntactCopySearchFailed));
    expect(found.map(({ intactCopySearchState }) => intactCopySearchState)).toEqual(
      ids.map(() => "unreadable"),
    );
    isFailing = false;
    await cluster.until(() => ids.every((id) => read(cluster, id, "k1") === valueOf("k1")));
    expect(cluster.failures).toEqual([]);
  },
);

test("G6: a backup right after a repair does not get the checkpoint that names the damaged segment", async () => {
  const cluster = new NodeCluster(3);
  await cluster.until(() => cluster.isReady(0));
  const leader = cluster.node(0).status().leaderId ?? expect.unreachable();
  await fill(cluster, leader, 3);
  const takeSnapshot = () => cluster.finish(cluster.node(leader).maintenance.takeSnapshot());
  const damagedCheckpoint = await takeSnapshot();

  // The storage goes on reporting damage while a slow reader keeps the old segment open.
  (cluster.storages.get(leader) ?? expect.unreachable()).hasDamagedValues = true;
  const checkpoints = cluster.count("snapshotTaken", leader);
  damage(cluster, leader, isK1);
  expect(read(cluster, leader, "k1")).toBeInstanceOf(DamagedValueError);
  const intactCheckpoint = await takeSnapshot();
  expect(cluster.count("repaired", leader)).toBe(1);
  expect(intactCheckpoint).not.toBe(damagedCheckpoint);
  expect(await takeSnapshot()).toBe(intactCheckpoint);
  expect(cluster.count("snapshotTaken", leader)).toBe(checkpoints + 1);
});

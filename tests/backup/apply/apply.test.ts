import { expect, test } from "bun:test";
import { tmpdir } from "node:os";
import { planApply, type ApplyGoal } from "../../../src/backup/apply/apply.ts";
import { SpillFile } from "../../../src/backup/batch-file.ts";
import type { PlannedWrite } from "../../../src/backup/plan/planned-write.ts";
import type { WritePlan } from "../../../src/backup/plan/write-plan.ts";
import { ModelCluster, type Write } from "../undo/model-cluster.ts";

type Values = Readonly<Record<string, string>>;

interface Options extends Partial<ApplyGoal> {
  readonly split?: boolean;
  /** Runs while the user would be asked. */
  readonly meanwhile?: () => void;
}

const BEFORE: Values = { "p/changed": "1", "p/gone": "1", "p/same": "1", "p/.hidden": "1", pq: "1" };
const SOURCE: Values = { "p/added": "2", "p/changed": "2", "p/same": "1" };
const AFTER: Values = { ...SOURCE, "p/.hidden": "1", pq: "1" };

function modelBefore(): ModelCluster {
  const model = new ModelCluster();
  model.write(Object.entries(BEFORE).map(([key, value]) => ({ key, value })));
  return model;
}

async function apply(model: ModelCluster, source: Values, options: Options = {}): Promise<WritePlan> {
  await using planFile = await SpillFile.create<PlannedWrite>(tmpdir());
  const context = {
    etcd: model.etcd,
    clusterHistory: model.past,
    watchedHistory: model.past,
    planFile,
    signal: new AbortController().signal,
    backOffIfRetriesLeft: async () => true,
    onProgress() {},
  };
  const wanted = new Map(Object.entries(source).map(([key, value]) => [key, { key, value, lease: 0n }]));
  const goal = { prefix: "p/", wanted, prunes: true, reviewedRevision: null, ...options };
  const { plan, write } = await planApply(context, goal);
  options.meanwhile?.();
  await write(options.split ?? false);
  return plan;
}

const ownWrites = (model: ModelCluster): readonly string[] =>
  model.log.filter(({ isByUndo }) => isByUndo).map(({ key, revision }) => `${key}@${revision}`);

const manyKeys = (count: number): Values =>
  Object.fromEntries(Array.from({ length: count }, (_, n) => [`p/${n}`, "v"]));

test("H8: one revision makes the prefix equal to the source, without unchanged, hidden and leased keys", async () => {
  const model = modelBefore();
  model.write(["p/held", "p/owned"].map((key) => ({ key, value: "mine", lease: 7n })));
  const plan = await apply(model, { ...SOURCE, "p/owned": "2" });
  expect(model.values()).toEqual({ ...AFTER, "p/held": "mine", "p/owned": "mine" });
  expect(ownWrites(model)).toEqual(["p/added@4", "p/changed@4", "p/gone@4"]);
  expect(plan.appliedTally.skippedKeys.leased).toEqual(["p/held", "p/owned"]);
});

const CONFLICTS: readonly Write[] = [
  { key: "p/added", value: "x" },
  { key: "p/added", value: "x", lease: 7n },
  { key: "p/changed", value: "x" },
  { key: "p/changed", value: null },
  { key: "p/gone", value: "x" },
  { key: "p/same", value: "x" },
  { key: "p/new", value: "x" },
];

test.each(CONFLICTS)("H8: nothing is written after another client's write of $key", async (write) => {
  const [asked, racing] = [modelBefore(), modelBefore()];
  const problem = `another client has changed ${write.key} since the plan`;
  await expect(apply(asked, SOURCE, { meanwhile: () => asked.write([write]) })).rejects.toThrow(problem);
  racing.beforeWrite = () => void racing.write([write]);
  await expect(apply(racing, SOURCE)).rejects.toThrow(problem);
  expect([ownWrites(asked), ownWrites(racing)]).toEqual([[], []]);
});

test("a busy key that the plan does not depend on does not stop it", async () => {
  const model = modelBefore();
  model.beforeWrite = () => void model.write([{ key: "p/heartbeat", value: "x", lease: 7n }]);
  await apply(model, SOURCE);
  expect(model.values()).toEqual({ ...AFTER, "p/heartbeat": "x" });
});

test.each<Write>([
  { key: "p/other", value: "x" },
  { key: "p/.hidden", value: "1" },
  { key: "p/gone", value: null },
])("H8: a reviewed revision refuses a later write of $key, but none outside the prefix", async (write) => {
  const options = { prunes: false, reviewedRevision: 2 };
  const problem = `another client has changed ${write.key} since revision 2`;
  const [early, late, outside] = [modelBefore(), modelBefore(), modelBefore()];
  early.write([write]);
  await expect(apply(early, SOURCE, options)).rejects.toThrow(problem);
  await expect(apply(late, SOURCE, { ...options, meanwhile: () => late.write([write]) })).rejects.toThrow(
    problem,
  );
  outside.write([{ ...write, key: "pq" }]);
  await apply(outside, SOURCE, options);
  expect([early, late, outside].map((model) => ownWrites(model).length)).toEqual([0, 0, 2]);
});

test("a reviewed revision that is compacted, or in the future, is refused", async () => {
  const model = modelBefore();
  model.compactedRevision = model.write([{ key: "pq", value: "2" }]);
  await expect(apply(model, SOURCE, { reviewedRevision: 2 })).rejects.toThrow("revision 2 is compacted");
  await expect(apply(model, SOURCE, { reviewedRevision: 9 })).rejects.toThrow(
    "beyond the cluster's revision 3",
  );
});

test.each(["request", "answer"] as const)("H8: after a lost %s, the change is written once", async (lost) => {
  const model = modelBefore();
  const faults = [lost];
  model.beforeWrite = () => faults.pop();
  const plan = await apply(model, SOURCE);
  expect(ownWrites(model)).toEqual(["p/added@3", "p/changed@3", "p/gone@3"]);
  expect([plan.appliedTally.writeCount, plan.revisionBeforeWrites]).toEqual([3, 2]);
});

async function revisionsOf(keys: number, maxOperations: number, split: boolean): Promise<number> {
  const model = Object.assign(new ModelCluster(), { maxOperations });
  const plan = await apply(model, manyKeys(keys), { split });
  expect(model.values()).toEqual(manyKeys(keys));
  return plan.writtenRevisions.size;
}

test("H8: the cluster's limit decides what is one transaction, and only a split exceeds it", async () => {
  expect(await revisionsOf(128, 128, false)).toBe(1);
  expect(await revisionsOf(200, 1000, false)).toBe(1);
  expect(await revisionsOf(129, 128, true)).toBe(2);
  expect(await revisionsOf(4, 2, true)).toBe(2);
  await expect(revisionsOf(129, 128, false)).rejects.toThrow("129 writes do not fit into one transaction");
});

test.each([false, true])("a value that is too large is named before any write; split: %p", async (split) => {
  const model = Object.assign(new ModelCluster(), { maxValueBytes: 5 });
  await expect(apply(model, { ...manyKeys(200), "p/z": "large!" }, { split })).rejects.toThrow(
    "the cluster refuses p/z with its value of 6 bytes",
  );
  expect(model.log).toEqual([]);
});

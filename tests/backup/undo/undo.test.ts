import { expect, test } from "bun:test";
import { tmpdir } from "node:os";
import * as fc from "fast-check";
import { SpillFile } from "../../../src/backup/batch-file.ts";
import type { RevisionHistorySource } from "../../../src/backup/undo/history-source.ts";
import type { PlannedWrite } from "../../../src/backup/plan/planned-write.ts";
import type { WritePlan } from "../../../src/backup/plan/write-plan.ts";
import { planUndo, type UndoGoal } from "../../../src/backup/undo/undo.ts";
import type { ChangesQuery } from "../../../src/engine/kv/history/history-types.ts";
import { prefixKeyRange } from "../../../src/engine/kv/key-range.ts";
import { ModelCluster, type Write } from "./model-cluster.ts";
import { longTest } from "../../long-test.ts";

/** `meanwhile` runs while the user would be asked. */
async function undone(
  model: ModelCluster,
  goal: Omit<UndoGoal, "range" | "oldValueSource">,
  meanwhile: (stop: AbortController) => void = () => {},
  oldValueSource: RevisionHistorySource = model.past,
): Promise<WritePlan> {
  await using file = await SpillFile.create<PlannedWrite>(tmpdir());
  const stop = new AbortController();
  const { etcd, past } = model;
  const context = {
    etcd,
    clusterHistory: past,
    watchedHistory: past,
    planFile: file,
    signal: stop.signal,
    onProgress() {},
  };
  const undo = await planUndo(
    { ...context, backOffIfRetriesLeft: async () => true },
    { ...goal, range: prefixKeyRange("p"), oldValueSource },
  );
  meanwhile(stop);
  await undo.write();
  return undo;
}

function puts(count: number, value: string | null): readonly Write[] {
  return Array.from({ length: count }, (_, n) => ({ key: `p${n}`, value }));
}

const KEYS = ["o", "p", "p\0", "p\xff", "q", ...Array.from({ length: 10 }, (_, n) => `p${n}`)];
const LEASES = [1n, -2n];

const action = fc.oneof(
  {
    weight: 12,
    arbitrary: fc.uniqueArray(
      fc.record({
        key: fc.constantFrom(...KEYS),
        value: fc.constantFrom(null, null, "", "a", "b", "\xfe\0"),
        lease: fc.constantFrom(0n, 0n, 0n, ...LEASES),
      }),
      { selector: ({ key }) => key, minLength: 1, maxLength: 9 },
    ),
  },
  { weight: 1, arbitrary: fc.constantFrom(...LEASES) },
);

function act(model: ModelCluster, what: bigint | readonly Required<Write>[]): void {
  if (typeof what === "bigint") return model.endLease(what);
  model.write(
    what.map((each) => (each.value !== null && model.leases.has(each.lease) ? each : { ...each, lease: 0n })),
  );
}

longTest(
  "H6: beside other writers, lost calls and compactions, an undo overwrites no later write and restores every other key without a lease",
  async () => {
    const scenario = fc.record({
      kind: fc.constantFrom("revision" as const, "to" as const),
      before: fc.array(action, { minLength: 2, maxLength: 8 }),
      back: fc.nat(3),
      asking: fc.array(action, { maxLength: 2 }),
      writing: fc.array(
        fc.tuple(fc.option(action, { freq: 2 }), fc.constantFrom("request", "answer", "compact", null, null)),
      ),
      maxOperations: fc.constantFrom(1, 3, 128),
    });
    const property = fc.property(scenario, async ({ kind, before, back, asking, writing, maxOperations }) => {
      const model = Object.assign(new ModelCluster(), { maxOperations });
      for (const lease of LEASES) model.leases.add(lease);
      for (const each of before) act(model, each);
      const revision = Math.max(1, model.revision - back);
      const since = kind === "to" ? model.revision : revision;
      let [turn, asked] = [0, 0];
      model.beforeWrite = () => {
        const [other = null, fault = null] = writing[turn++] ?? [];
        if (other !== null) act(model, other);
        if (fault === "compact") model.compactedRevision = model.revision;
        return fault === "request" || fault === "answer" ? fault : undefined;
      };
      const undo = await undone(model, { kind, revision }, () => {
        for (const each of asking) act(model, each);
        asked = model.revision;
      });

      const [wanted, seen, end] = [
        model.at(kind === "to" ? revision : revision - 1),
        model.at(since),
        model.at(),
      ];
      const content = (keys: typeof wanted, key: string): unknown => [
        keys.get(key)?.value,
        keys.get(key)?.lease,
      ];
      const isLeased = (keys: typeof wanted, key: string): boolean => (keys.get(key)?.lease ?? 0n) !== 0n;
      const listed = new Set(Object.values(undo.appliedTally.skippedKeys).flat());
      for (const key of KEYS) {
        const later = model.log.filter((each) => each.key === key && each.revision > since);
        const isTarget =
          key.startsWith("p") &&
          (kind === "to" || model.log.some((each) => each.key === key && each.revision === revision)) &&
          !Bun.deepEquals(content(wanted, key), content(seen, key));
        for (const [at, change] of later.entries()) {
          if (!change.isByUndo) continue;
          expect(isTarget).toBe(true);
          expect([isLeased(model.at(change.revision - 1), key), isLeased(wanted, key)]).toEqual([
            false,
            false,
          ]);
          expect(content(model.at(change.revision), key)).toEqual(content(wanted, key));
          // No comparison shows a key that was put and deleted after the last look at the history.
          if (at > 0) {
            expect([seen.has(key), later[at - 1]?.isDeletion]).toEqual([false, true]);
            expect(undo.appliedTally.keysToCheck).toContain(key);
          }
          expect(later.some((each) => each.isDeletion && !each.isByUndo && each.revision <= asked)).toBe(
            false,
          );
        }
        if (!isTarget || later.some(({ isByUndo }) => isByUndo) || listed.has(key)) continue;
        // Another writer has given it the wanted value.
        expect(later.map((each) => content(model.at(each.revision), key))).toContainEqual(
          content(wanted, key),
        );
      }
      for (const key of undo.appliedTally.skippedKeys.changedAgain)
        expect(model.log.some((each) => each.key === key && each.revision > since && !each.isByUndo)).toBe(
          true,
        );
      for (const key of undo.appliedTally.skippedKeys.leased)
        expect(
          isLeased(wanted, key) ||
            isLeased(seen, key) ||
            model.log.some((each) => each.key === key && each.revision > since && each.lease !== 0n),
        ).toBe(true);
      for (const { lease } of end.values()) expect(lease === 0n || model.leases.has(lease)).toBe(true);
      expect(undo.appliedTally.totalKeyCount).toBe(undo.plannedTally.totalKeyCount);
    });
    await fc.assert(property, { numRuns: 400 });
  },
);

longTest(
  "an interrupted undo is finished by the same command, which a compaction does not disturb",
  async () => {
    for (const kind of ["revision", "to"] as const) {
      const model = new ModelCluster();
      const filled = model.write(puts(1500, "v"));
      const goal = { kind, revision: model.write(puts(1500, null)) - (kind === "to" ? 1 : 0) };
      const interrupted = undone(model, goal, (stop) => (model.beforeWrite = () => stop.abort()));
      await expect(interrupted).rejects.toThrow("interrupted");
      expect(model.at().size).toBe(1024);
      const again = await undone(
        model,
        goal,
        () => (model.beforeWrite = () => void (model.compactedRevision = model.revision)),
      );
      expect(again.appliedTally.counts).toMatchObject({ put: 476, changedAgain: 0 });
      expect(model.values()).toEqual(model.values(filled));
    }
  },
);

test("a write whose answer was lost does not bring back a key that was deleted after it", async () => {
  const model = new ModelCluster();
  model.write(puts(2, "v"));
  const revision = model.write(puts(2, null));
  const { call } = model.etcd;
  model.beforeWrite = () => "answer";
  Object.assign(model.etcd, {
    call: (...args: Parameters<typeof call>) => call(...args).finally(() => model.write(puts(1, null))),
  });
  const { appliedTally } = await undone(model, { kind: "revision", revision });
  expect([model.values(), appliedTally.skippedKeys.changedAgain, appliedTally.counts.put]).toEqual([
    { p1: "v" },
    ["p0"],
    1,
  ]);
});

test("a value that no transaction can hold is listed, and the other keys are restored", async () => {
  const model = Object.assign(new ModelCluster(), { maxValueBytes: 3 });
  model.write([...puts(2, "v"), { key: "p-large", value: "1234" }]);
  const revision = model.write([...puts(2, null), { key: "p-large", value: null }]);
  const { appliedTally } = await undone(model, { kind: "revision", revision });
  expect([model.values(), appliedTally.skippedKeys.tooLarge]).toEqual([{ p0: "v", p1: "v" }, ["p-large"]]);
});

test("the oldest revision cannot be undone, because the values before it are compacted", async () => {
  const model = new ModelCluster();
  model.write(puts(1, "old"));
  const revision = (model.compactedRevision = model.write(puts(1, "new")));
  await expect(undone(model, { kind: "revision", revision })).rejects.toThrow(
    /before revision 3 are compacted. --from/,
  );
  expect(model.values()).toEqual({ p0: "new" });
});

/** Returns a cluster whose last revision has deleted p0 and overwritten p1. */
function afterMistake(): { readonly model: ModelCluster; readonly revision: number } {
  const model = new ModelCluster();
  model.write(puts(2, "old"));
  return { model, revision: model.write([...puts(1, null), { key: "p1", value: "wrong" }]) };
}

function recreateAndDelete(model: ModelCluster): void {
  model.write(puts(1, "theirs"));
  model.write(puts(1, null));
}

function writeElsewhere(model: ModelCluster): void {
  model.write([{ key: "other", value: "" }]);
}

test.each(["revision", "to"] as const)(
  "H6: an undo (%s) recreates no key if the later writes of others are compacted, and restores the rest",
  async (kind) => {
    const { model, revision } = afterMistake();
    const { appliedTally } = await undone(
      model,
      { kind, revision: revision - (kind === "to" ? 1 : 0) },
      () => {
        recreateAndDelete(model);
        writeElsewhere(model);
        model.compactedRevision = model.revision;
      },
    );
    expect(model.values()).toEqual({ other: "", p1: "old" });
    expect(appliedTally.skippedKeys.historyMissing).toEqual(["p0"]);
  },
);

test("an undo recreates a key beside other writes and a compaction that hides none of them", async () => {
  const { model, revision } = afterMistake();
  const { appliedTally } = await undone(model, { kind: "revision", revision }, () => {
    writeElsewhere(model);
    model.compactedRevision = model.revision;
    model.beforeWrite = () => writeElsewhere(model);
  });
  expect([model.values(), appliedTally.keysToCheck]).toEqual([{ other: "", p0: "old", p1: "old" }, []]);
});

test.each([
  ["", false, undefined],
  [", which is compacted", true, undefined],
  [", whose answer is lost", false, "answer"],
] as const)(
  "H6: an undo names a key that was recreated and deleted just before its write%s",
  async (_, compacts, loss) => {
    const { model, revision } = afterMistake();
    model.beforeWrite = () => {
      recreateAndDelete(model);
      if (compacts) model.compactedRevision = model.revision;
      return loss;
    };
    const { appliedTally } = await undone(model, { kind: "revision", revision });
    expect(appliedTally.keysToCheck).toEqual(["p0"]);
  },
);

test("a key that is deleted just after the undo has put it needs no check", async () => {
  const { model, revision } = afterMistake();
  const { call } = model.etcd;
  Object.assign(model.etcd, {
    call: (...args: Parameters<typeof call>) => call(...args).finally(() => model.write(puts(1, null))),
  });
  const { appliedTally } = await undone(model, { kind: "revision", revision });
  expect([appliedTally.counts.put, appliedTally.keysToCheck]).toEqual([2, []]);
});

test("H6: an undo recreates no key if the archive has a gap after the revision", async () => {
  const { model, revision } = afterMistake();
  recreateAndDelete(model);
  const archive: RevisionHistorySource = Object.assign(Object.create(null), {
    lookUpRevisionTime: model.past.lookUpRevisionTime.bind(model.past),
    async *changes(query: ChangesQuery) {
      if (query.firstRevision === revision) yield* model.past.changes(query);
      else yield { changes: [], isPartial: false, hasGap: true };
    },
  });
  const { appliedTally } = await undone(model, { kind: "revision", revision }, () => {}, archive);
  expect([model.values(), appliedTally.skippedKeys.historyMissing]).toEqual([{ p1: "old" }, ["p0"]]);
});

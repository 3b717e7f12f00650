import { expect, test } from "bun:test";
import { FaultyObjectStore } from "../../../src/sim/backup/faulty-store.ts";
import { buildArchiveCatalogue } from "../../../src/backup/archive/catalogue.ts";
import { requireDefined } from "../../../src/base/assert.ts";
import { formatObjectName } from "../../../src/backup/archive/layout.ts";
import { markObjectsPastForkAsDamaged } from "../../../src/backup/archive/forks.ts";
import { readArchivedHistory } from "../../../src/backup/archive/archive-objects.ts";
import { memoryArchive, puts, tracedCluster } from "./sample-archive.ts";

function log(index: number, lastSampleChecksum: number) {
  const trace = { keyCount: 1, runningLogChecksum: 1, lastSampleChecksum };
  return {
    name: formatObjectName({
      kind: "log",
      clusterId: "c",
      firstIndex: 2,
      index,
      revision: index,
      firstTimeMs: 0,
      timeMs: 0,
      trace,
    }),
    size: 1,
  };
}

test.each([
  [1, true],
  [2, false],
])(
  "K5: with an unreadable object of waypoint %d, a folder is proven to have one history: %p",
  async (waypoint, isProven) => {
    const [history] = buildArchiveCatalogue([log(3, 1), log(9, waypoint)]);
    expect(
      await markObjectsPastForkAsDamaged(
        new FaultyObjectStore(),
        requireDefined(history, "a history"),
        new Map(),
      ),
    ).toBe(isProven);
  },
);

test.each([
  [3, []],
  [4, [4, 6, 8]],
  [6, [6, 6, 8]],
])("K5: a base of another history at entry %d voids the objects that end at %j", async (index, voided) => {
  const { raw, store } = memoryArchive();
  const cluster = tracedCluster(store);
  await cluster.write(...puts(1)).base();
  await tracedCluster(store)
    .write(...puts(...Array(index).fill(9)))
    .base();
  await cluster.write(...puts(2, 3, 4, 5, 6)).log(4);
  await cluster.write(...puts(7, 8)).log(4);
  const history = await readArchivedHistory(store, "one");
  const damaged = new Map<string, string>();
  raw.callLog.length = 0;
  expect(await markObjectsPastForkAsDamaged(store, history, damaged)).toBe(voided.length === 0);
  expect(history.objects.filter(({ name }) => damaged.has(name))).toMatchObject(
    voided.map((end) => ({ index: end })),
  );
  expect(raw.callLog).toHaveLength(Math.min(1, voided.length));
});

test("K5: a base before a later waypoint of the same log is no fork", async () => {
  const { store } = memoryArchive();
  const cluster = tracedCluster(store);
  await cluster.write(...puts(1, 2)).base();
  await cluster.write(...puts(3)).log(1);
  const history = await readArchivedHistory(store, "one");
  for (const each of history.objects)
    if (each.kind === "log") Object.assign(each.trace ?? {}, { lastSampleChecksum: 7 });
  expect(await markObjectsPastForkAsDamaged(store, history, new Map())).toBe(true);
});

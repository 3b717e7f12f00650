import { expect, test } from "bun:test";
import { tmpdir } from "node:os";
import { readArchivedHistory } from "../../../../src/backup/archive/archive-objects.ts";
import { ArchiveHistorySource } from "../../../../src/backup/archive/archive-history-source.ts";
import { buildArchiveCatalogue } from "../../../../src/backup/archive/catalogue.ts";
import type { RevisionHistorySource } from "../../../../src/backup/undo/history-source.ts";
import {
  resolveToArchivedRevision,
  chooseArchivedHistoryForUndo,
  verifySameClusterByTimestamp,
} from "../../../../src/cli/commands/keys/undo-source.ts";
import { memoryArchive, START_MS, tenPuts } from "../../../backup/archive/sample-archive.ts";

const clusterWith = (outcome: string, revision: number) =>
  ({
    kind: "cluster",
    lookUpRevisionTime: async () => ({ outcome, revision, timeMs: 0 }),
  }) as unknown as RevisionHistorySource;

test("a time after the end of an archive counts only if the cluster was quiet until then", async () => {
  const { store } = memoryArchive();
  await tenPuts(store);
  await using archive = new ArchiveHistorySource(
    { store, scratchDirectory: tmpdir() },
    await readArchivedHistory(store, "one"),
    () => {},
  );
  const point = { kind: "time", timeMs: START_MS + 60_000, zone: "UTC" } as const;
  expect(await resolveToArchivedRevision(archive, clusterWith("found", 11), point)).toMatchObject({
    revision: 11,
  });
  expect(await verifySameClusterByTimestamp(archive, archive, false, "to")).toBe(true);
  await expect(verifySameClusterByTimestamp(archive, clusterWith("found", 11), false, "to")).rejects.toThrow(
    "another history",
  );
  for (const cluster of [clusterWith("found", 12), clusterWith("compacted", 30)])
    await expect(resolveToArchivedRevision(archive, cluster, point)).rejects.toThrow(
      "the archive ends before",
    );
});

test("K5: an undo takes from a history that the cluster has left only what both have", () => {
  const names = [
    "c/base/0000000000000005-5-1-aa-4-1-7.v2",
    "c/log/0000000000000006-0000000000000009-9-2-3-8-2-7.v2",
  ];
  const histories = buildArchiveCatalogue(names.map((name) => ({ name, size: 1 })));
  const running = {
    clusterId: "c",
    appliedIndex: 20,
    waypoints: [
      { index: 2, checksum: 7 },
      { index: 7, checksum: 8 },
    ],
  };
  const choose = (revision: number, id: string | null = null) =>
    chooseArchivedHistoryForUndo("a", histories, running, id, {
      kind: "to",
      point: { kind: "revision", revision },
    }).branch;
  expect([choose(5), choose(8, "c.1")]).toEqual([1, 1]);
  expect(() => choose(8)).toThrow("another history");
});

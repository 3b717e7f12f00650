import { expect, test } from "bun:test";
import type { ScratchFile } from "../../src/backup/archive/scratch-file.ts";
import { RaftKvError } from "../../src/base/errors.ts";
import { createMemoryScratchFile } from "../../src/sim/backup/sim-archive.ts";
import { RevisionBacklog } from "../../src/standby/backlog.ts";
import type { RevisionChanges } from "../../src/standby/rpc/changes.ts";

/** Two fit into a step. */
function revisions(count: number): RevisionChanges[] {
  return Array.from({ length: count }, (_, at) => ({
    revision: 2 ** 40 + at,
    encodedKeyVersions: [Buffer.alloc(900, at), Buffer.alloc(100, at + 1)],
  }));
}

function backlogIn(scratch: () => Promise<ScratchFile>): RevisionBacklog {
  return new RevisionBacklog({ maxWriteBytes: 2000, createScratchFile: scratch });
}

async function addAll(backlog: RevisionBacklog, count: number): Promise<void> {
  for (const changes of revisions(count)) await backlog.add(changes);
}

function takeAll(backlog: RevisionBacklog): RevisionChanges[] {
  return Array.from({ length: backlog.batchCount }, () => backlog.take()).flat();
}

test("all but eight steps wait in a file, and come back in order", async () => {
  const file = await createMemoryScratchFile("memory");
  const backlog = backlogIn(async () => file);
  await addAll(backlog, 200);
  expect(backlog.batchCount).toBe(100);
  expect(file.size).toBeGreaterThan(92 * 2000);
  expect(takeAll(backlog)).toEqual(revisions(200));
});

test("a short backlog needs no file, and a full disk loses no revision", async () => {
  const backlog = backlogIn(() => Promise.reject(new RaftKvError("diskFull", "full")));
  await expect(addAll(backlog, 200)).rejects.toThrow("full");
  expect(takeAll(backlog)).toEqual(revisions(17));
});

test("steps can be taken while the file is created", async () => {
  let taken: RevisionChanges[] = [];
  const backlog = backlogIn(() => {
    taken = takeAll(backlog);
    return createMemoryScratchFile("memory");
  });
  await addAll(backlog, 20);
  expect([...taken, ...takeAll(backlog)]).toEqual(revisions(20));
});

test("the file does not grow far beyond 1 GiB", async () => {
  const file = await createMemoryScratchFile("memory");
  file.size = 1024 ** 3;
  await expect(
    addAll(
      backlogIn(async () => file),
      20,
    ),
  ).rejects.toThrow("too slow");
});

import { expect, test } from "bun:test";
import { requireDefined } from "../../../../src/base/assert.ts";
import {
  switchToRecoveredFiles,
  findRecoverableFileSetInCopy,
  detectCopiedFiles,
} from "../../../../src/engine/storage/copies/copied-files.ts";
import { recoverableFileSets } from "../../../../src/engine/storage/copies/recovery-candidate.ts";
import type { FileSystem } from "../../../../src/engine/storage/fs/file-system.ts";
import { EndMark } from "../../../../src/engine/storage/log/end-mark.ts";
import { forceNewClusterOnDisk } from "../../../../src/engine/storage/recovery/forced-cluster.ts";
import { END_MARK_FILE, isLogFile, STATE_COPY_FILE } from "../../../../src/engine/storage/server-files.ts";
import { createServerStorage, openServerStorage } from "../../../../src/engine/storage/server-storage.ts";
import { decodeStateFile } from "../../../../src/engine/storage/state-file.ts";
import { MemoryDisk } from "../../../../src/sim/world/memory-file-system.ts";
import { longTest } from "../../../long-test.ts";
import { read } from "../recovery/damaged-server.ts";
import { append, compact, group, IDENTITY, puts, readServer, term } from "../sample-log.ts";
import { FILES, STATE_DIR } from "../sample-member.ts";
import { prepareSnapshot } from "../sample-snapshot.ts";

/** Resolves to a disk with 20 entries, whose state file and mark were read after a checkpoint at entry 40. */
async function copiedDisk(): Promise<MemoryDisk> {
  const disk = new MemoryDisk();
  const fs = disk.mount();
  await createServerStorage(fs, STATE_DIR, IDENTITY);
  const { storage } = await openServerStorage(fs, STATE_DIR, 1, { maxLogFileBytes: 200 });
  await storage.persist(group(term(1), append(...puts(1, 20, 1))));
  const copy = disk.copyDurableState();
  await storage.persist(group(null, append(...puts(21, 20, 1))));
  await prepareSnapshot(storage, { index: 40, term: 1 }, puts(1, 40, 1));
  await storage.persist(group(null, compact(40, 1)));
  for (const path of [
    FILES.stateFile,
    `${FILES.directory}/${STATE_COPY_FILE}`,
    `${FILES.directory}/${END_MARK_FILE}`,
  ])
    await copy.mount().writeFile(path, await read(fs, path));
  copy.crash(() => true);
  return copy;
}

function inNewPlace(fs: FileSystem): FileSystem {
  fs.metadataOf = () => ({ id: "new", createdAtMs: 1, modifiedAtMs: 1, statusChangedAtMs: 1 });
  return fs;
}

/** Resolves to false if the copy is damaged. */
async function adopt(fs: FileSystem): Promise<boolean> {
  const copy = await detectCopiedFiles(inNewPlace(fs), FILES);
  const assembly = copy && (await findRecoverableFileSetInCopy(fs, FILES, copy));
  if (assembly !== null) await switchToRecoveredFiles(fs, FILES, assembly, term(1));
  return assembly !== null;
}

longTest("P20: a crash at any step leaves a copy that starts with its entries", async () => {
  for (let step = 0, isDone = false; !isDone; step++) {
    expect(step).toBeLessThan(200);
    const disk = await copiedDisk();
    const dying = disk.mount(({ sequenceNumber }) =>
      sequenceNumber === step ? { kind: "die", when: "after" } : null,
    );
    isDone = await adopt(dying).catch(() => false);
    disk.crash();
    await adopt(disk.mount());
    expect((await readServer(disk.mount(), STATE_DIR)).log.entries).toEqual(puts(1, 20, 1));
  }
});

test("P20: a copy with a gap in its log is damaged", async () => {
  const fs = (await copiedDisk()).mount();
  const names = requireDefined(await fs.listDirectory(FILES.directory), "the directory exists");
  await fs.removeFile(`${FILES.directory}/${names.filter(isLogFile)[1]}`);
  expect(await adopt(fs)).toBe(false);
});

test("P20, B5: a cluster can be forced from a copy, but not from an original with the same files", async () => {
  const fs = (await copiedDisk()).mount();
  const force = () =>
    forceNewClusterOnDisk(fs, STATE_DIR, 1, {
      newClusterId: "b",
      revisionBump: 0,
      nowMs: 0,
      checkBeforeChangingFiles: async () => {},
    });
  await expect(force()).rejects.toMatchObject({ code: "corruption" });
  inNewPlace(fs);
  expect(await force()).toMatchObject({ keyCount: 20 });
  expect((await readServer(fs, STATE_DIR)).identity.clusterId).toBe("b");
});

test("P20: a chown does not make a copy of a member that has lost its state file", async () => {
  const fs = (await copiedDisk()).mount();
  await (await EndMark.open(fs, FILES.directory, IDENTITY.clusterId, { index: 20, term: 1 })).close();
  const stampOf = fs.metadataOf.bind(fs);
  fs.metadataOf = (path) => ({
    ...requireDefined(stampOf(path), "the file exists"),
    statusChangedAtMs: 12_345,
  });
  expect(await detectCopiedFiles(fs, FILES)).toMatchObject({ kind: "touched" });
  await fs.removeFile(FILES.stateFile);
  expect(await detectCopiedFiles(fs, FILES)).toBeNull();
});

function forceCopy(fs: FileSystem, clusterId: string): Promise<unknown> {
  return forceNewClusterOnDisk(inNewPlace(fs), STATE_DIR, 1, {
    newClusterId: clusterId,
    revisionBump: 0,
    nowMs: 0,
    checkBeforeChangingFiles: async () => {},
  });
}

longTest.each([true, false])(
  "P20, B5: the force of a copy can be repeated after a crash (cache kept: %p)",
  async (isKept) => {
    for (let step = 0, isDone = false; !isDone; step++) {
      expect(step).toBeLessThan(400);
      const disk = await copiedDisk();
      const dying = disk.mount(({ sequenceNumber }) =>
        sequenceNumber === step ? { kind: "die", when: "after" } : null,
      );
      isDone = (await forceCopy(dying, "b").catch(() => null)) !== null;
      disk.crash(() => isKept);
      expect(await forceCopy(disk.mount(), "c")).toMatchObject({ keyCount: 20 });
      expect((await readServer(disk.mount(), STATE_DIR)).identity.clusterId).toBe("c");
    }
  },
);

test("P20: a directory that has lost its whole log does not pass for an empty member", async () => {
  const fs = new MemoryDisk().mount();
  await createServerStorage(fs, STATE_DIR, IDENTITY);
  const { storage } = await openServerStorage(fs, STATE_DIR, 1);
  await storage.persist(group(term(1), append(...puts(1, 3, 1))));
  await storage.close();
  const state = decodeStateFile(FILES.stateFile, await read(fs, FILES.stateFile));
  const candidates = () => Array.fromAsync(recoverableFileSets(fs, FILES.directory, state));
  expect(await candidates()).toMatchObject([{ lastPosition: { index: 3 } }]);
  for (const name of state.log) await fs.removeFile(`${FILES.directory}/${name}`);
  expect(await candidates()).toEqual([]);
});

/** A member with 20 keys that has kept its replaced files, and has the state file of entry 6. */
import { readdir, rm } from "node:fs/promises";
import { requireDefined } from "../../../../src/base/assert.ts";
import { OsFileSystem } from "../../../../src/engine/storage/fs/os-file-system.ts";
import { forceNewClusterOnDisk } from "../../../../src/engine/storage/recovery/forced-cluster.ts";
import { isLogFile, serverPaths } from "../../../../src/engine/storage/server-files.ts";
import { createServerStorage, openServerStorage } from "../../../../src/engine/storage/server-storage.ts";
import { append, compact, group, IDENTITY, puts, term } from "../../../engine/storage/sample-log.ts";
import { prepareSnapshot } from "../../../engine/storage/sample-snapshot.ts";
import { runCommand } from "../../command-answer.ts";

const fs = new OsFileSystem();
const ENTRIES = puts(1, 20, 1, 60);

export async function writeOutdated(
  stateDir: string,
  hadSnapshot: boolean,
  keepsLog: boolean,
  lastSnapshot = 20,
): Promise<string> {
  const { stateFile, directory } = serverPaths(stateDir, 1);
  await createServerStorage(fs, stateDir, IDENTITY);
  const { storage } = await openServerStorage(fs, stateDir, 1, { maxLogFileBytes: 300 });
  requireDefined(storage.replacedFiles, "real storage").retentionPolicy = {
    nowMs: () => 0,
    selectFilesToDelete: () => [],
  };
  const snapshotAt = async (index: number) => {
    await prepareSnapshot(storage, { index, term: 1 }, ENTRIES);
    await storage.persist(group(null, compact(index, 1)));
  };
  await storage.persist(group(term(1), append(...ENTRIES.slice(0, 6))));
  if (hadSnapshot) await snapshotAt(3);
  const outdated = await Bun.file(stateFile).bytes();
  await storage.persist(group(null, append(...ENTRIES.slice(6))));
  await snapshotAt(lastSnapshot);
  await storage.close();
  await Bun.write(stateFile, outdated);
  if (!keepsLog)
    for (const name of (await readdir(directory)).filter(isLogFile)) await rm(`${directory}/${name}`);
  return stateFile;
}

export async function salvage(stateFile: string) {
  return (await runCommand(["salvage", stateFile, `${stateFile}.export`])).output.json;
}

export function force(stateDir: string) {
  return forceNewClusterOnDisk(fs, stateDir, 1, {
    newClusterId: "next",
    revisionBump: 0,
    nowMs: 0,
    checkBeforeChangingFiles: async () => {},
  });
}

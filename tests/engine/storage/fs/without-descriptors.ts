/**
 * os-file-system.test.ts starts this script with a low limit of open files. It opens files up to the limit, writes to a
 * server's store, and prints the result as JSON.
 */
import { closeSync, openSync } from "node:fs";
import { RaftKvError } from "../../../../src/base/errors.ts";
import { OsFileSystem } from "../../../../src/engine/storage/fs/os-file-system.ts";
import { createServerStorage, openServerStorage } from "../../../../src/engine/storage/server-storage.ts";
import { append, group, IDENTITY, puts, readServer, term } from "../sample-log.ts";

const stateDir = process.argv[2] ?? "";
const descriptors: number[] = [];

/** Opens files until the operating system refuses. */
function useUpDescriptors(): void {
  for (;;) {
    try {
      descriptors.push(openSync("/dev/null", "r"));
    } catch {
      return;
    }
  }
}

const waits: string[] = [];
const whenFull = async (error: RaftKvError): Promise<void> => {
  waits.push(error.message);
  for (const descriptor of descriptors.splice(0)) closeSync(descriptor);
};

const fs = new OsFileSystem();
await createServerStorage(fs, stateDir, IDENTITY);
const { storage } = await openServerStorage(fs, stateDir, 1, { maxLogFileBytes: 1, whenFull });
await storage.persist(group(term(1), append(...puts(1, 1, 1))));
useUpDescriptors();
const snapshot = await storage.prepareSnapshot({ index: 1, term: 1 }, IDENTITY.members).then(
  () => "begun",
  (error: unknown) => (error instanceof RaftKvError ? error.code : String(error)),
);
// Each of the two writes opens a file: the state file, and the next segment of the log.
await storage.persist(group(term(2)));
useUpDescriptors();
await storage.persist(group(null, append(...puts(2, 1, 2))));
await storage.close();
const { hardState, log } = await readServer(fs, stateDir);
process.stdout.write(JSON.stringify({ snapshot, waits, hardState, entries: log.entries.length }));

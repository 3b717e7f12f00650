/** A server with a snapshot and a log of several segments, for tests that inspect it. */
import type { FileSystem } from "../../../../src/engine/storage/fs/file-system.ts";
import { MemoryDisk } from "../../../../src/sim/world/memory-file-system.ts";
import { createServerStorage, openServerStorage } from "../../../../src/engine/storage/server-storage.ts";
import { readSnapshotFile } from "../../../../src/engine/storage/snapshot/snapshot-file.ts";
import { append, group, IDENTITY, puts, term } from "../sample-log.ts";
import { writeSnapshot } from "../sample-snapshot.ts";
import type { ServerIdentity } from "../../../../src/engine/storage/identity.ts";

/** The snapshot covers entries 1 to 5 of term 2. The log has entries 6 to 20 of term 3, in segments of about 5. */
export async function writeInspectedServer(
  fs: FileSystem,
  stateDir: string,
  identity: ServerIdentity = IDENTITY,
): Promise<void> {
  const scratch = new MemoryDisk().mount();
  await writeSnapshot(scratch, "/snapshot");
  const { info, state } = await readSnapshotFile(scratch, "/snapshot");
  await createServerStorage(fs, stateDir, identity, {
    hardState: term(3, 0),
    snapshot: { position: info.position, configuration: identity.members, state },
  });
  const { storage } = await openServerStorage(fs, stateDir, identity.serverId, { maxLogFileBytes: 300 });
  await storage.persist(group(null, append(...puts(6, 15, 3))));
  await storage.close();
}

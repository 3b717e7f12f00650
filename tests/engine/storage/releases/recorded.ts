/** The files that record.ts has packed, on a disk in memory. */
import { dirname, resolve } from "node:path";
import { decodeCommand } from "../../../../src/engine/kv/commands/command-codec.ts";
import { KvStateMachine } from "../../../../src/engine/kv/state-machine.ts";
import { MemoryDisk } from "../../../../src/sim/world/memory-file-system.ts";
import type { FileSystem } from "../../../../src/engine/storage/fs/file-system.ts";
import { openServerStorage } from "../../../../src/engine/storage/server-storage.ts";
import type { RecoveredStorage } from "../../../../src/engine/storage/storage.ts";

/** Use `copyDurableState` for a disk to change. */
export async function recordedDisk(commit: string): Promise<MemoryDisk> {
  const disk = new MemoryDisk();
  const fs = disk.mount();
  const archive = new Bun.Archive(await Bun.file(`${import.meta.dir}/${commit}.tar.gz`).bytes());
  for (const [name, file] of await archive.files()) {
    const path = resolve("/", name);
    await fs.makeDirectory(dirname(path));
    await fs.writeFile(path, await file.bytes());
  }
  disk.crash(() => true);
  return disk;
}

/** Starts a server's store, and applies its whole log. */
export async function replay(
  fs: FileSystem,
  stateDir: string,
  id: number,
): Promise<RecoveredStorage & { readonly machine: KvStateMachine }> {
  const { storage, recovered } = await openServerStorage(fs, stateDir, id);
  // The values of a checkpoint are read from its open segments.
  if (!recovered.snapshot?.segmentList) await storage.close();
  const machine = new KvStateMachine();
  if (recovered.snapshot === null) machine.setInitialClusterVersion(recovered.identity.firstVersion);
  else machine.restore(recovered.snapshot.state);
  for (const { index, payload } of recovered.log.entries) {
    if (index <= machine.appliedIndex) continue;
    if (payload.kind === "command") machine.apply(index, decodeCommand(payload.command));
    else machine.skipNonCommandEntry(index);
  }
  return { ...recovered, machine };
}

/** The operator copies the files of running members one by one, as cp, rsync and tar do, and later puts those copies back (rule P20). */
import { majority } from "../../engine/raft/quorum.ts";
import { MemoryDirectory, MemoryFile, type MemoryFileOrDirectory } from "../world/memory-disk.ts";
import type { WorkloadClients } from "./clients.ts";
import { killClusterAndResetExpectations } from "./disasters.ts";
import type { SimMachine } from "./machine.ts";
import type { ClusterSite } from "./site.ts";
import { Volume } from "./volume.ts";

/**
 * The longest time that copying a member's files takes. After a checkpoint, a member keeps the obsolete files for a
 * while. The copy must finish before the member deletes them.
 */
const MAX_COPY_DURATION_MS = 6000;
/** Limits the puts during a copy. On a fast network they would otherwise exceed the run's event limit. */
const MAX_PUTS_DURING_COPY = 300;
const COPY_CHUNK_BYTES = 1024;
/**
 * The delay before the first copy. A member normally keeps obsolete files for a while, in case a tool is copying them.
 * It stops doing so when its disk is full, and resumes only after it has measured its free space again
 * (reserve-keeper.ts). This delay leaves time for that measurement.
 */
const DELAY_BEFORE_COPY_MS = 200;
/**
 * The delay between two members' starts. A member with copied files waits only a limited time for the other voters to
 * report their log positions. The delay must be shorter, or the first members could elect a leader that lacks a later
 * member's entries.
 */
const DELAY_BETWEEN_MEMBER_STARTS_MS = 500;

/**
 * Copies the files of one member, a majority or all members, and later restores the copies. Resolves when the cluster
 * is healthy again. Rejects with Violation.
 */
export async function restoreFileCopies(site: ClusterSite, clients: WorkloadClients): Promise<void> {
  const { machines, ledgerOfWrites } = site;
  const { random, faultCounter } = site.environment;
  const copied = random
    .shuffle(machines)
    .slice(0, random.pick([1, majority(machines.length), machines.length]));
  await requireAllWritesServed(site, clients);
  await site.sleep(DELAY_BEFORE_COPY_MS);
  const before = [...ledgerOfWrites.acknowledgedWriteIds];
  const copies = new Map<SimMachine, MemoryDirectory>();
  for (const machine of copied) {
    site.traceOperatorAction(`copies the files of ${machine.host}`);
    const endMs = site.clock.nowMs() + MAX_COPY_DURATION_MS;
    let puts = 0;
    const meanwhile = async (): Promise<void> => {
      for (let left = random.pick([0, 0, 0, 1, 8]); left > 0 && site.clock.nowMs() < endMs; left--)
        if (puts++ < MAX_PUTS_DURING_COPY) await clients.put(machine);
    };
    copies.set(machine, await copyDirectory(site, machine.drive.volume.root, meanwhile));
  }
  for (let left = random.int(0, 20); left > 0; left--) await clients.put(random.pick(machines));
  // Writes made after the copy must survive unless every member is rolled back.
  const kept = copied.length === machines.length ? before : [...ledgerOfWrites.acknowledgedWriteIds];
  await requireAllWritesServed(site, clients);
  await site.sleep(DELAY_BETWEEN_MEMBER_STARTS_MS);
  faultCounter.increment("fileCopies");
  const isMajority = copied.length >= majority(machines.length);
  if (isMajority) await killClusterAndResetExpectations(site, kept);
  clients.revisionMeanings.expectNextRevision(isMajority ? "aboveAllKnown" : "withoutJump");
  for (const [machine, copy] of copies) restoreMemberFilesFromCopy(site, machine, copy);
  await site.startInRandomOrder(DELAY_BETWEEN_MEMBER_STARTS_MS);
  await site.learnClusterIdFromEach(machines);
  await requireAllWritesServed(site, clients);
  clients.revisionMeanings.expectNextRevision(null);
}

export async function requireAllWritesServed(site: ClusterSite, clients: WorkloadClients): Promise<void> {
  for (const machine of site.machines) {
    const serves = (): Promise<boolean> => clients.votesAndServesAllWrites(machine);
    await site.requireEventually(`${machine.host} votes, and serves all writes`, serves);
  }
}

/**
 * Copies a directory's files in random order, and runs `meanwhile` between reads. Skips files that are deleted during
 * the copy.
 */
async function copyDirectory(
  site: ClusterSite,
  source: MemoryDirectory,
  meanwhile: () => Promise<void>,
): Promise<MemoryDirectory> {
  const copy = new MemoryDirectory();
  for (const name of site.environment.random.shuffle(source.names())) {
    await meanwhile();
    const node = source.get(name);
    if (node instanceof MemoryDirectory) copy.set(name, await copyDirectory(site, node, meanwhile));
    else if (node !== null && name !== "reserve") copy.set(name, await copyFile(site, node, meanwhile));
  }
  return copy;
}

async function copyFile(
  site: ClusterSite,
  source: MemoryFile,
  meanwhile: () => Promise<void>,
): Promise<MemoryFile> {
  // Sometimes copy only as many bytes as the file had when the copy began, as tar and rsync do.
  const size = site.environment.random.pick([source.size, Infinity]);
  const copy = new MemoryFile();
  while (copy.size < Math.min(size, source.size)) {
    const chunk = source.read(copy.size, Math.min(COPY_CHUNK_BYTES, size - copy.size));
    copy.append(chunk);
    if (chunk.length < COPY_CHUNK_BYTES) break;
    await meanwhile();
  }
  return copy;
}

/** Writes the copy to an empty volume, or over the member's files. */
export function restoreMemberFilesFromCopy(
  site: ClusterSite,
  machine: SimMachine,
  copy: MemoryDirectory,
): void {
  const { random, timeline } = site.environment;
  const isInPlace = random.chance(0.4);
  site.traceOperatorAction(
    `puts the copy of ${machine.host} ${isInPlace ? "over its files" : "on an empty volume"}`,
  );
  machine.kill();
  const volume = new Volume(isInPlace ? machine.drive.volume.copy().root : undefined);
  overwriteDirectory(volume.root, copy, timeline.nowUs / 1000);
  volume.sync();
  machine.drive.replaceVolume(volume);
}

/** Copies `source` over `target` as `cp -r` does: an existing file keeps its inode and creation time. */
function overwriteDirectory(target: MemoryDirectory, source: MemoryDirectory, nowMs: number): void {
  for (const name of source.names()) {
    const former = target.get(name);
    let node: MemoryFileOrDirectory | null = source.get(name);
    if (node === null) continue;
    if (node instanceof MemoryDirectory) {
      const directory = former instanceof MemoryDirectory ? former : new MemoryDirectory();
      overwriteDirectory(directory, node, nowMs);
      node = directory;
    }
    node.metadata = {
      id: String(nowMs),
      createdAtMs: nowMs,
      ...former?.metadata,
      modifiedAtMs: nowMs,
      statusChangedAtMs: nowMs,
    };
    target.set(name, node);
  }
}

/**
 * Tracks the acknowledged writes, and which volumes hold them. Each value contains its write's number in a fixed
 * pattern, so intact copies are found by searching the raw bytes, without the storage code.
 */
import { RECORD_HEADER_BYTES } from "../../engine/kv/store/value-segment.ts";
import { RECORD_TERMINATOR } from "../../engine/storage/log/log-record.ts";
import { Violation } from "../checks/violation.ts";
import type { SimEnvironment } from "../environment.ts";
import { MemoryFile } from "../world/memory-disk.ts";
import type { Volume, VolumeFile } from "./volume.ts";

const VALUE_PATTERN = /<(\d+)=+\1>/g;
const KEY_PATTERN = /key(\d+)/g;

export function valueForWriteId(write: number): string {
  return `<${write}${"=".repeat(1 + ((write * 37) % 200))}${write}>`;
}

export class WriteLedger {
  /** The numbers of the writes, in the order of their acknowledgements. */
  acknowledgedWriteIds: number[] = [];
  /** The volumes that are mounted, or that the operator will mount again. */
  readonly volumes: Set<Volume> = new Set();
  /** The writes whose value was damaged on every volume that had it. Reads of them may fail, but their keys must still exist. */
  readonly writeIdsWithNoIntactCopy: Set<number> = new Set();
  /**
   * The writes whose value is damaged, by volume. A write is listed even if the volume's log still has an intact copy,
   * because the member may compact its log before it notices the damage.
   */
  readonly #damagedWritesByVolume = new Map<Volume, ReadonlySet<number>>();
  /** The value files that faults have deleted, with the writes that each contained. */
  readonly #writesInDeletedValueFiles = new Map<VolumeFile, readonly number[]>();
  /** Maps a `.values` file to the original content of its `.keys` file, if a fault has damaged the `.keys` file. */
  readonly #originalKeysContentByValueFile = new Map<MemoryFile, string>();
  readonly #environment: SimEnvironment;

  constructor(environment: SimEnvironment) {
    this.#environment = environment;
  }

  /** Runs `change`, which damages a file of the volume, and records which writes the damage has hit. */
  damageFileAndRecordLostCopies(volume: Volume, damaged: VolumeFile, change: () => void): void {
    const { parent, name, file } = damaged;
    const before = intactWriteIdsByOffset(damaged);
    const values = name.endsWith(".keys") ? parent.get(name.replace(".keys", ".values")) : null;
    if (values instanceof MemoryFile && !this.#originalKeysContentByValueFile.has(values))
      this.#originalKeysContentByValueFile.set(values, readAsLatin1(file));
    change();
    volume.noteDamage(damaged);
    // A value that is no longer at its original offset counts as damaged, because the keys file refers to values by
    // offset.
    const after = parent.get(name) === null ? null : intactWriteIdsByOffset(damaged);
    const hit = [...before]
      .filter(([offset, write]) => after?.get(offset) !== write)
      .map(([, write]) => write);
    this.#damagedWritesByVolume.set(
      volume,
      new Set([...(this.#damagedWritesByVolume.get(volume) ?? []), ...hit]),
    );
    this.#markDestroyedIfNoCopy(hit);
    if (after === null && name.endsWith(".values")) this.#writesInDeletedValueFiles.set(damaged, hit);
  }

  /**
   * Returns the value files that were deleted from the volume and cannot be replaced. A file cannot be replaced if one
   * of its writes has no intact copy left.
   */
  irreplaceableFiles(volume: Volume): readonly VolumeFile[] {
    const directories = new Set(volume.files().map(({ parent }) => parent));
    return [...this.#writesInDeletedValueFiles]
      .filter(([, writes]) => writes.some((write) => this.writeIdsWithNoIntactCopy.has(write)))
      .map(([removed]) => removed)
      .filter(({ parent, name }) => directories.has(parent) && parent.get(name) === null);
  }

  /**
   * Returns the writes that may be impossible to read back. Either every copy of the value is destroyed, or the
   * remaining copies cannot be located. Locating a value needs its segment's keys file, which may be damaged.
   */
  unreadableWrites(): ReadonlySet<number> {
    const unlocated = new Map(
      [...this.volumes].map((volume) => [volume, this.#writesWithLostValueOffsets(volume)]),
    );
    let left = new Set(unlocated.values().flatMap((writes) => writes));
    for (const [volume, writes] of unlocated)
      if (left.size > 0) left = left.difference(this.#intactWritesOn(volume).difference(writes));
    return left.union(this.writeIdsWithNoIntactCopy);
  }

  /** Records that the volume is permanently lost, together with any writes that have no other copy. */
  discardVolume(volume: Volume): void {
    this.volumes.delete(volume);
    this.#markDestroyedIfNoCopy([...writeIdsStoredOn(volume)]);
  }

  /** Notes that all members have intact copies again. */
  markAllVolumesRepaired(): void {
    for (const volume of this.volumes) volume.clearDamageFlags();
    this.#damagedWritesByVolume.clear();
    this.#writesInDeletedValueFiles.clear();
    this.#originalKeysContentByValueFile.clear();
  }

  /**
   * Checks that a member does not destroy the last copy of an acknowledged write. Call it just before the member
   * removes, truncates or replaces the file. It notes which writes the file holds now, and schedules a check that they
   * still exist on some volume after the operation.
   */
  scheduleDataLossCheck(volume: Volume, path: string, what: string): void {
    if (!/\.(?:values|bin)$/.test(path) || !this.volumes.has(volume)) return;
    const found = volume.files().find((each) => each.path === path);
    const writes = found === undefined ? [] : [...intactWriteIdsByOffset(found).values()];
    if (writes.length === 0) return;
    this.#environment.timeline.schedule(0, () => {
      let missing = new Set(writes)
        .intersection(new Set(this.acknowledgedWriteIds))
        .difference(this.writeIdsWithNoIntactCopy);
      missing = missing.difference(this.#damagedWritesByVolume.get(volume) ?? new Set());
      // Reading a file is slow, and the writes are usually in the newest segments, so begin with those.
      for (const file of this.volumes.values().flatMap((each) => filesWithValues(each).toReversed())) {
        if (missing.size === 0) return;
        missing = missing.difference(new Set(intactWriteIdsByOffset(file).values()));
      }
      if (missing.size === 0) return;
      const message = `${what}, which has the last copy of the writes ${[...missing].join(", ")}`;
      this.#environment.fail(new Violation("Last copy is kept", message));
    });
  }

  /**
   * Returns the writes for which recovery may be unable to compute the value's offset in its file. Offsets follow from
   * the segment's keys file, which has one record per value, with the value's length. If the keys file is damaged, even
   * an intact value may be impossible to find.
   *
   * Recovery has two ways to compute the offset. A write is returned only if both fail:
   * - Add up the lengths of all earlier values. The keys file must be intact up to and including the write's record.
   * - Find the next value by scanning for its checksum (engine/storage/rebuild/anchor-search.ts), and count back from
   *   there. The write's value, the next value, and their two records must be intact.
   *
   * Only `set-aside-` directories are checked, because a server repairs the keys files that it still uses.
   */
  #writesWithLostValueOffsets(volume: Volume): ReadonlySet<number> {
    const writes = new Set<number>();
    for (const { path, parent, name, file } of volume.files()) {
      const intact = this.#originalKeysContentByValueFile.get(file);
      if (intact === undefined || !path.includes("/set-aside-")) continue;
      const keys = parent.get(name.replace(".values", ".keys"));
      const present = keys instanceof MemoryFile ? readAsLatin1(keys) : "";
      const values = readAsLatin1(file);
      const records = Array.from(intact.matchAll(KEY_PATTERN), ({ 0: key, 1: write, index }) => ({
        write: Number(write),
        start: Math.max(0, index - RECORD_HEADER_BYTES),
        end: index + key.length,
      }));
      for (const [at, { write, start, end }] of records.entries()) {
        const next = records[at + 1];
        const hasAnchor =
          next !== undefined &&
          present.includes(intact.slice(start, next.end)) &&
          values.includes(valueForWriteId(write) + valueForWriteId(next.write));
        if (!hasAnchor && !present.startsWith(intact.slice(0, end))) writes.add(write);
      }
    }
    return writes;
  }

  #intactWritesOn(volume: Volume): ReadonlySet<number> {
    return writeIdsStoredOn(volume).difference(this.#damagedWritesByVolume.get(volume) ?? new Set());
  }

  #markDestroyedIfNoCopy(writes: readonly number[]): void {
    let left = new Set(writes);
    for (const volume of this.volumes) left = left.difference(this.#intactWritesOn(volume));
    for (const write of left) this.writeIdsWithNoIntactCopy.add(write);
  }
}

export function writeIdsStoredOn(volume: Volume): ReadonlySet<number> {
  const files = filesWithValues(volume);
  return new Set(files.values().flatMap((each) => intactWriteIdsByOffset(each).values()));
}

function filesWithValues(volume: Volume): readonly VolumeFile[] {
  return volume.dataFiles().filter(({ name }) => /^(?:segment-.*\.values|log-.*\.bin)$/.test(name));
}

/** Returns a map from the offset of each intact value in the file to the number of its write. */
function intactWriteIdsByOffset({ name, file }: VolumeFile): ReadonlyMap<number, number> {
  const content = readAsLatin1(file);
  // A value in an incomplete log record is not intact, because the record's checksum cannot be verified.
  const end = name.startsWith("log-")
    ? content.lastIndexOf(String.fromCharCode(RECORD_TERMINATOR))
    : Infinity;
  const copies = new Map<number, number>();
  for (const { 0: text, 1: write, index } of content.matchAll(VALUE_PATTERN))
    if (index < end && text === valueForWriteId(Number(write))) copies.set(index, Number(write));
  return copies;
}

function readAsLatin1(file: MemoryFile): string {
  return Buffer.from(file.read().buffer).toString("latin1");
}

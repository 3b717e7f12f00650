/**
 * Locates values in a values file whose own keys file is damaged or missing (rule G12).
 *
 * Searching every offset for a lost value's CRC-32 is unsafe: in 128 MiB, one search in 32 finds a false match. So the
 * search looks for the value's neighbours instead. It learns them from any other keys file that lists the value, or
 * from the readable part of the damaged one. The neighbours yield a few candidate offsets, and the lost value's
 * checksum is tested only there. A false match of a neighbour merely adds one more candidate.
 *
 * Example: a keys file lists A (100 bytes) right before the lost B. A scan finds A's checksum at offset 4000, so B's
 * checksum is tested at offset 4100.
 */
import { RollingCrc32 } from "../../../base/crc/rolling-crc.ts";
import { isIntactCopy, type ValueIdentity } from "../../kv/damaged-values.ts";
import type { ReadableFile } from "../fs/file-system.ts";
import { scanForRecordHeaders } from "./key-records.ts";

/**
 * A lost value is located through its neighbours in the file. This many on each side are used, because the nearest one
 * may be damaged too.
 */
const NEIGHBOURING_VALUES_PER_SIDE = 2;
/**
 * A lost value's checksum is tested at several candidate offsets, and each test risks a false match. These two limits
 * bound the number of candidates per value and file.
 */
const MAX_NEIGHBOURS_PER_LOST_VALUE = 16;
const MAX_MATCHES_PER_CHECKSUM = 8;
/** Up to this length, two different values of equal length never have the same CRC-32. */
const MAX_VALUE_BYTES_IDENTIFIED_BY_CRC = 4;
/** Scanning a chunk blocks the event loop for about a millisecond. */
const CHUNK_BYTES = 256 * 1024;
const BLOOM_FILTER_INDEX_MASK = 0xffff;

type LengthAndChecksum = Pick<ValueIdentity, "valueLength" | "valueChecksum">;

interface NeighbourOfLostValue extends LengthAndChecksum {
  readonly lostValue: ValueIdentity;
  /** The offset of the lost value relative to this neighbour's start, in bytes. */
  readonly relativeOffsetOfLostValue: number;
}

export class LostValueSearch {
  /** The values found so far, by length and checksum. */
  readonly #foundValues = new Map<string, Uint8Array>();
  readonly #lostValuesByChecksum: ReadonlyMap<number, readonly ValueIdentity[]>;
  readonly #neighboursByLostValue: ReadonlyMap<ValueIdentity, Map<string, NeighbourOfLostValue>>;

  constructor(allNames: readonly ValueIdentity[]) {
    // Several wanted values may have the same content, so search for each content only once. Otherwise the work would
    // be quadratic in the number of duplicates.
    const names = [...new Map(allNames.map((name) => [lengthAndChecksumKey(name), name])).values()];
    this.#lostValuesByChecksum = Map.groupBy(names, ({ valueChecksum }) => valueChecksum);
    this.#neighboursByLostValue = new Map(names.map((name) => [name, new Map()]));
    for (const name of names)
      if (name.valueLength <= MAX_VALUE_BYTES_IDENTIFIED_BY_CRC) this.#addNeighbour(name, name, 0);
  }

  getFoundValue(name: ValueIdentity): Uint8Array | null {
    return this.#foundValues.get(lengthAndChecksumKey(name)) ?? null;
  }

  /** Reads a keys file, which may be damaged, and records which values it lists before and after each lost value. */
  async collectNeighboursFromKeysFile(chunks: AsyncIterable<Uint8Array>): Promise<void> {
    /** The preceding records, nearest first. */
    const recent: LengthAndChecksum[] = [];
    for await (const heads of scanForRecordHeaders(chunks)) {
      for (const head of heads.filter(({ valueLength }) => valueLength > 0)) {
        let distance = 0;
        for (const earlier of recent) {
          distance += earlier.valueLength;
          this.#addNeighbour(head, earlier, distance);
          this.#addNeighbour(earlier, head, -distance);
        }
        if (recent.unshift(head) > NEIGHBOURING_VALUES_PER_SIDE) recent.pop();
      }
    }
  }

  /**
   * Searches a values file for the lost values by looking for their neighbours, the values stored next to them.
   * Neighbours of equal length share one scan of the file.
   *
   * `failedAnchors` holds the neighbours that have led to no lost value in this file. The search skips them, and adds
   * new failures to the set.
   */
  async searchInValuesFile(file: ReadableFile, failedAnchors: Set<string>): Promise<void> {
    const all = [...this.#neighboursByLostValue.values()].flatMap((anchors) => anchors.values().toArray());
    const bySum = Map.groupBy(all, lengthAndChecksumKey);
    for (const name of this.#neighboursByLostValue.keys())
      for (const offset of [0, file.size - name.valueLength])
        await this.#lookForValueAtOffset(file, name, offset, bySum);
    for (const [length, anchors] of Map.groupBy(all, ({ valueLength }) => valueLength)) {
      const needed = anchors.filter(
        (each) =>
          this.getFoundValue(each.lostValue) === null && !failedAnchors.has(idOfNeighbouringValue(each)),
      );
      if (needed.length === 0 || length > file.size) continue;
      const offsets = await findOffsetsMatchingChecksums(
        file,
        length,
        needed.map(({ valueChecksum }) => valueChecksum),
      );
      for (const { lostValue, valueChecksum, relativeOffsetOfLostValue } of needed)
        for (const offset of offsets.get(valueChecksum) ?? [])
          await this.#lookForValueAtOffset(file, lostValue, offset + relativeOffsetOfLostValue, bySum);
      for (const each of needed)
        if (this.getFoundValue(each.lostValue) === null) failedAnchors.add(idOfNeighbouringValue(each));
    }
  }

  #addNeighbour(
    value: LengthAndChecksum,
    { valueLength, valueChecksum }: LengthAndChecksum,
    distance: number,
  ): void {
    for (const wanted of this.#lostValuesByChecksum.get(value.valueChecksum) ?? []) {
      const anchors = this.#neighboursByLostValue.get(wanted);
      if (anchors !== undefined && anchors.size < MAX_NEIGHBOURS_PER_LOST_VALUE)
        anchors.set(`${valueLength} ${valueChecksum} ${distance}`, {
          lostValue: wanted,
          valueLength,
          valueChecksum,
          relativeOffsetOfLostValue: distance,
        });
    }
  }

  /**
   * Tests whether the lost value `first` is at `firstOffset`. If it is, and some of its neighbours are lost too, their
   * offsets follow from `firstOffset`. They are tested in the same way, without scanning the file.
   */
  async #lookForValueAtOffset(
    file: ReadableFile,
    first: ValueIdentity,
    firstOffset: number,
    bySum: ReadonlyMap<string, readonly NeighbourOfLostValue[]>,
  ): Promise<void> {
    const candidates = [{ name: first, offset: firstOffset }];
    for (const { name, offset } of candidates) {
      if (this.getFoundValue(name) !== null || offset < 0 || offset + name.valueLength > file.size) continue;
      const bytes = await file.read(offset, name.valueLength);
      if (!isIntactCopy(name, bytes)) continue;
      this.#foundValues.set(lengthAndChecksumKey(name), bytes);
      for (const { lostValue, relativeOffsetOfLostValue } of bySum.get(lengthAndChecksumKey(name)) ?? [])
        candidates.push({ name: lostValue, offset: offset + relativeOffsetOfLostValue });
    }
  }
}

function lengthAndChecksumKey({ valueLength, valueChecksum }: LengthAndChecksum): string {
  return `${valueLength} ${valueChecksum}`;
}

function idOfNeighbouringValue(anchor: NeighbourOfLostValue): string {
  return `${lengthAndChecksumKey(anchor)} ${anchor.relativeOffsetOfLostValue} ${lengthAndChecksumKey(anchor.lostValue)}`;
}

/**
 * Scans the file with a rolling CRC-32 over `length` bytes. Resolves to the first few offsets at which each of
 * `checksums` matches.
 */
async function findOffsetsMatchingChecksums(
  file: ReadableFile,
  length: number,
  checksums: readonly number[],
): Promise<ReadonlyMap<number, readonly number[]>> {
  const offsets = new Map(checksums.map((checksum): [number, number[]] => [checksum, []]));
  // Most offsets match no checksum. This filter rules them out without a map lookup.
  const filter = new Uint8Array(BLOOM_FILTER_INDEX_MASK + 1);
  for (const checksum of checksums) filter[checksum & BLOOM_FILTER_INDEX_MASK] = 1;
  const window = new RollingCrc32(await file.read(0, length));
  offsets.get(window.checksum)?.push(0);
  const scan = (start: number, leaving: Uint8Array, entering: Uint8Array): void => {
    for (let at = 0; at < entering.length; at++) {
      window.roll(leaving[at] as number, entering[at] as number);
      if (filter[window.checksum & BLOOM_FILTER_INDEX_MASK] === 0) continue;
      const known = offsets.get(window.checksum);
      if (known !== undefined && known.length < MAX_MATCHES_PER_CHECKSUM) known.push(start + at + 1);
    }
  };
  for (let start = 0; start + length < file.size; start += CHUNK_BYTES)
    scan(start, await file.read(start, CHUNK_BYTES), await file.read(start + length, CHUNK_BYTES));
  return offsets;
}

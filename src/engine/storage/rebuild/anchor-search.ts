/**
 * Locates values in a values file whose keys file is damaged or missing (rule G12).
 *
 * Searching every offset for a value's own CRC-32 is unsafe: in 128 MiB, one search in 32 finds a false match. So the
 * search looks for anchors, which are the values that some keys file lists next to the wanted value. The anchors yield
 * a few candidate offsets, and the wanted value's checksum is tested only there.
 *
 * Example: a keys file lists A (100 bytes) right before the wanted B. A scan finds A's checksum at offset 4000, so B's
 * checksum is tested at offset 4100.
 */
import { RollingCrc32 } from "../../../base/crc/rolling-crc.ts";
import { isIntactCopy, type ValueIdentity } from "../../kv/damaged-values.ts";
import type { ReadFile } from "../fs/file-system.ts";
import { scanForRecordHeaders } from "./key-records.ts";

/**
 * A lost value is located through its neighbours in the file, called anchors. This many on each side are used, because
 * the nearest one may be damaged too.
 */
const ANCHORS_PER_SIDE = 2;
/** These two limits bound the offsets tried per value and file, and so the chance of a false match. */
const MAX_ANCHORS = 16;
const MAX_OFFSETS_PER_CHECKSUM = 8;
/** For values of up to this many bytes, the length and the CRC-32 identify the value uniquely. */
const MAX_UNIQUE_CRC_VALUE_BYTES = 4;
/** Scanning a chunk blocks the event loop for about a millisecond. */
const CHUNK_BYTES = 256 * 1024;
const CHECKSUM_FILTER_MASK = 0xffff;

type LengthAndChecksum = Pick<ValueIdentity, "valueLength" | "valueChecksum">;

interface NeighbourAnchor extends LengthAndChecksum {
  readonly wantedValue: ValueIdentity;
  /** The offset of the wanted value relative to the anchor's start, in bytes. */
  readonly bytesToWantedValue: number;
}

export class LostValueSearch {
  /** The values found so far, by length and checksum. */
  readonly #foundValues = new Map<string, Uint8Array>();
  readonly #wantedByChecksum: ReadonlyMap<number, readonly ValueIdentity[]>;
  readonly #anchors: ReadonlyMap<ValueIdentity, Map<string, NeighbourAnchor>>;

  constructor(allNames: readonly ValueIdentity[]) {
    // Several wanted values may have the same content, so search for each content only once. Otherwise the work would
    // be quadratic in the number of duplicates.
    const names = [...new Map(allNames.map((name) => [lengthAndChecksumKey(name), name])).values()];
    this.#wantedByChecksum = Map.groupBy(names, ({ valueChecksum }) => valueChecksum);
    this.#anchors = new Map(names.map((name) => [name, new Map()]));
    for (const name of names)
      if (name.valueLength <= MAX_UNIQUE_CRC_VALUE_BYTES) this.#addAnchor(name, name, 0);
  }

  foundCopyOf(name: ValueIdentity): Uint8Array | null {
    return this.#foundValues.get(lengthAndChecksumKey(name)) ?? null;
  }

  /** Reads a keys file, which may be damaged, and records the neighbours of each wanted value as anchors for the search. */
  async collectAnchors(chunks: AsyncIterable<Uint8Array>): Promise<void> {
    /** The preceding records, nearest first. */
    const recent: LengthAndChecksum[] = [];
    for await (const heads of scanForRecordHeaders(chunks)) {
      for (const head of heads.filter(({ valueLength }) => valueLength > 0)) {
        let distance = 0;
        for (const earlier of recent) {
          distance += earlier.valueLength;
          this.#addAnchor(head, earlier, distance);
          this.#addAnchor(earlier, head, -distance);
        }
        if (recent.unshift(head) > ANCHORS_PER_SIDE) recent.pop();
      }
    }
  }

  /**
   * Searches a values file, with at most one scan per anchor length. Skips the anchors in `failedAnchors`, and adds to it
   * those that locate nothing in this file.
   */
  async searchValues(file: ReadFile, failedAnchors: Set<string>): Promise<void> {
    const all = [...this.#anchors.values()].flatMap((anchors) => anchors.values().toArray());
    const bySum = Map.groupBy(all, lengthAndChecksumKey);
    for (const name of this.#anchors.keys())
      for (const offset of [0, file.size - name.valueLength])
        await this.#tryOffset(file, name, offset, bySum);
    for (const [length, anchors] of Map.groupBy(all, ({ valueLength }) => valueLength)) {
      const needed = anchors.filter(
        (each) => this.foundCopyOf(each.wantedValue) === null && !failedAnchors.has(anchorKey(each)),
      );
      if (needed.length === 0 || length > file.size) continue;
      const offsets = await findChecksumOffsets(
        file,
        length,
        needed.map(({ valueChecksum }) => valueChecksum),
      );
      for (const { wantedValue, valueChecksum, bytesToWantedValue } of needed)
        for (const offset of offsets.get(valueChecksum) ?? [])
          await this.#tryOffset(file, wantedValue, offset + bytesToWantedValue, bySum);
      for (const each of needed)
        if (this.foundCopyOf(each.wantedValue) === null) failedAnchors.add(anchorKey(each));
    }
  }

  #addAnchor(
    value: LengthAndChecksum,
    { valueLength, valueChecksum }: LengthAndChecksum,
    distance: number,
  ): void {
    for (const wanted of this.#wantedByChecksum.get(value.valueChecksum) ?? []) {
      const anchors = this.#anchors.get(wanted);
      if (anchors !== undefined && anchors.size < MAX_ANCHORS)
        anchors.set(`${valueLength} ${valueChecksum} ${distance}`, {
          wantedValue: wanted,
          valueLength,
          valueChecksum,
          bytesToWantedValue: distance,
        });
    }
  }

  /**
   * Tests whether the value `first` is at `firstOffset`. A match also gives the offsets of any wanted values next to
   * it, so those are tested without another scan.
   */
  async #tryOffset(
    file: ReadFile,
    first: ValueIdentity,
    firstOffset: number,
    bySum: ReadonlyMap<string, readonly NeighbourAnchor[]>,
  ): Promise<void> {
    const candidates = [{ name: first, offset: firstOffset }];
    for (const { name, offset } of candidates) {
      if (this.foundCopyOf(name) !== null || offset < 0 || offset + name.valueLength > file.size) continue;
      const bytes = await file.read(offset, name.valueLength);
      if (!isIntactCopy(name, bytes)) continue;
      this.#foundValues.set(lengthAndChecksumKey(name), bytes);
      for (const { wantedValue, bytesToWantedValue } of bySum.get(lengthAndChecksumKey(name)) ?? [])
        candidates.push({ name: wantedValue, offset: offset + bytesToWantedValue });
    }
  }
}

function lengthAndChecksumKey({ valueLength, valueChecksum }: LengthAndChecksum): string {
  return `${valueLength} ${valueChecksum}`;
}

function anchorKey(anchor: NeighbourAnchor): string {
  return `${lengthAndChecksumKey(anchor)} ${anchor.bytesToWantedValue} ${lengthAndChecksumKey(anchor.wantedValue)}`;
}

/**
 * Scans the file with a rolling CRC-32 over `length` bytes. Resolves to the first few offsets at which each of
 * `checksums` matches.
 */
async function findChecksumOffsets(
  file: ReadFile,
  length: number,
  checksums: readonly number[],
): Promise<ReadonlyMap<number, readonly number[]>> {
  const offsets = new Map(checksums.map((checksum): [number, number[]] => [checksum, []]));
  // This prefilter avoids the map lookup at most offsets.
  const filter = new Uint8Array(CHECKSUM_FILTER_MASK + 1);
  for (const checksum of checksums) filter[checksum & CHECKSUM_FILTER_MASK] = 1;
  const window = new RollingCrc32(await file.read(0, length));
  offsets.get(window.checksum)?.push(0);
  const scan = (start: number, leaving: Uint8Array, entering: Uint8Array): void => {
    for (let at = 0; at < entering.length; at++) {
      window.roll(leaving[at] as number, entering[at] as number);
      if (filter[window.checksum & CHECKSUM_FILTER_MASK] === 0) continue;
      const known = offsets.get(window.checksum);
      if (known !== undefined && known.length < MAX_OFFSETS_PER_CHECKSUM) known.push(start + at + 1);
    }
  };
  for (let start = 0; start + length < file.size; start += CHUNK_BYTES)
    scan(start, await file.read(start, CHUNK_BYTES), await file.read(start + length, CHUNK_BYTES));
  return offsets;
}

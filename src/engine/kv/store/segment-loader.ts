import type { Revision } from "../key-version.ts";
import type { KeyIndexBuilder } from "./index/unsorted-keys.ts";
import type { RevisionStore } from "./revision-store.ts";
import { isStampRecord } from "./stamps.ts";
import {
  readKeyLength,
  readRecordHeader,
  RECORD_HEADER_BYTES,
  ValueSegment,
  type KeyRecordHeader,
  type SegmentInfo,
} from "./value-segment.ts";
import {
  CHECKSUM_FIELD,
  PREVIOUS_ID_FIELD,
  VALUE_LENGTH_FIELD,
  MOD_REVISION_FIELD,
  NO_VERSION,
  type VersionId,
} from "./version-table.ts";
import { isNonNegativeInteger } from "../state/sections.ts";
import { isStagedRecord } from "../standby/staged-parts.ts";

/** The description of a store's segments in a checkpoint. */
export interface SegmentList {
  /** The segments in loading order. Those with versions from before `historyStart` come first. */
  readonly segments: readonly SegmentInfo[];
  readonly historyStart: Revision;
}

/**
 * Loads one segment of a checkpoint, and rejects inconsistent records. The store must already have its revisions, its
 * leases and all earlier segments.
 */
export class SegmentLoader {
  readonly segment: ValueSegment;
  readonly #store: RevisionStore;
  readonly #info: SegmentInfo;
  readonly #historyStart: Revision;
  readonly #segmentHandle: number;
  readonly #indexBuilder: KeyIndexBuilder | null;
  #valueOffset = 0;

  /** If `unsorted` is given, keys are collected there instead of being inserted into the index. */
  constructor(
    store: RevisionStore,
    info: SegmentInfo,
    historyStart: Revision,
    unsorted: KeyIndexBuilder | null = null,
  ) {
    this.#indexBuilder = unsorted;
    this.#store = store;
    this.#info = info;
    this.#historyStart = historyStart;
    this.segment = new ValueSegment(info.predatesHistory, info);
    this.#segmentHandle = store.segments.adopt(this.segment);
  }

  get isComplete(): boolean {
    return (
      this.segment.recordCount === this.#info.recordCount && this.#valueOffset === this.#info.values.size
    );
  }

  /** Loads the complete records in the next chunk of the keys file. Returns the bytes consumed, or null for an invalid record. */
  loadRecords(bytes: Buffer): number | null {
    const { segment } = this;
    const { deadBitmap, recordCount } = this.#info;
    const hashes = this.#hashAndPrefetchKeys(bytes);
    let at = 0;
    for (let count = 0; at + RECORD_HEADER_BYTES <= bytes.length; count++) {
      const head = readRecordHeader(bytes, at);
      const end = at + RECORD_HEADER_BYTES + head.keyLength;
      if (end > bytes.length) break;
      const record = segment.recordCount;
      if (record === recordCount) return null;
      if (((deadBitmap[record >>> 3] ?? 0) & (1 << (record & 7))) !== 0)
        segment.markDead(segment.addRecord(NO_VERSION, 0), 0);
      else if (!this.#restoreRecord(bytes, end, head, hashes[count] ?? 0)) return null;
      if (!segment.predatesHistory) segment.lastRevision = Math.max(segment.lastRevision, head.modRevision);
      this.#valueOffset += head.valueLength;
      at = end;
    }
    return at;
  }

  /**
   * Hashes the key of each complete record in `bytes`, and prefetches its slot in the hash table `#indexBuilder`.
   * Returns an empty list if this loader uses no such table.
   */
  #hashAndPrefetchKeys(bytes: Buffer): readonly number[] {
    const unsorted = this.#indexBuilder;
    const hashes: number[] = [];
    if (unsorted === null) return hashes;
    for (let at = 0; at + RECORD_HEADER_BYTES <= bytes.length;) {
      const start = at + RECORD_HEADER_BYTES;
      at = start + readKeyLength(bytes, at);
      if (at <= bytes.length) hashes.push(unsorted.hashOf(bytes, start, at));
    }
    unsorted.prefetch(hashes);
    return hashes;
  }

  /** Restores the record whose key ends at offset `end`. Returns false if it is invalid. */
  #restoreRecord(bytes: Buffer, end: number, head: KeyRecordHeader, hash: number): boolean {
    const store = this.#store;
    const { versions, history } = store;
    const { modRevision, createRevision, version } = head;
    if (
      !isNonNegativeInteger(modRevision) ||
      !isNonNegativeInteger(createRevision) ||
      !isNonNegativeInteger(version)
    )
      return false;
    if (modRevision === 0 || modRevision > store.revision) return false;
    if (head.keyLength === 0 && (isStampRecord(head) || isStagedRecord(head))) {
      const id = isStampRecord(head)
        ? store.stamps.restoreRecord(modRevision)
        : store.staged.restoreRecord(version);
      if (id !== null) this.#setValueLocation(id, head);
      return id !== null;
    }
    const isChange = modRevision >= this.#historyStart;
    if (isChange ? this.segment.predatesHistory : history.length > 0) return false;
    if (history.length > 0 && modRevision < history.revisionOf(history.end - 1)) return false;
    const former = versions.get(this.#addVersion(bytes, end, head, hash, isChange), PREVIOUS_ID_FIELD);
    return (
      former === NO_VERSION || (isChange && versions.getFloat64(former, MOD_REVISION_FIELD) <= modRevision)
    );
  }

  #addVersion(bytes: Buffer, end: number, head: KeyRecordHeader, hash: number, isChange: boolean): VersionId {
    const unsorted = this.#indexBuilder;
    const start = end - head.keyLength;
    const locate = (id: VersionId): void => this.#setValueLocation(id, head);
    if (unsorted === null)
      return this.#store.writer.restoreVersion(bytes.toString("latin1", start, end), head, locate, isChange);
    const { latestVersionIds, keyRefs } = unsorted;
    const key = unsorted.internKey(bytes, start, end, hash);
    return (latestVersionIds[key] = this.#store.writer.restoreUnindexed(
      latestVersionIds[key] as VersionId,
      keyRefs[key] as number,
      head,
      locate,
      isChange,
    ));
  }

  #setValueLocation(id: VersionId, head: KeyRecordHeader): void {
    const { versions, segments } = this.#store;
    versions.set(id, VALUE_LENGTH_FIELD, head.valueLength);
    versions.set(id, CHECKSUM_FIELD, head.valueChecksum | 0);
    segments.setLocation(id, this.segment, this.#segmentHandle, this.#valueOffset);
  }
}

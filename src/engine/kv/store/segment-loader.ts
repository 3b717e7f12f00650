import type { Revision } from "../key-version.ts";
import type { KeyIndexBuilder } from "./index/unsorted-keys.ts";
import type { RevisionStore } from "./revision-store.ts";
import { holdsRevisionStampBlock } from "./stamps.ts";
import {
  readKeyLength,
  readRecordHeader,
  RECORD_HEADER_BYTES,
  KeyValueSegment,
  type KeyRecordHeader,
  type SegmentInfo,
} from "./value-segment.ts";
import {
  VALUE_CHECKSUM_COLUMN,
  PREVIOUS_VERSION_ID_COLUMN,
  VALUE_LENGTH_COLUMN,
  MOD_REVISION_COLUMN,
  NO_VERSION,
  type VersionId,
} from "./version-table.ts";
import { isNonNegativeInteger } from "../state/sections.ts";
import { isStagedStandbyChunk } from "../standby/staged-parts.ts";

/** What a checkpoint records about the store's segments. */
export interface SegmentManifest {
  /** The segments in loading order. Those with versions from before `oldestChangeRevision` come first. */
  readonly segments: readonly SegmentInfo[];
  readonly oldestChangeRevision: Revision;
}

/**
 * Loads one segment of a checkpoint, and rejects inconsistent records. These parts of the checkpoint must already be in
 * the store: the current revision, the compacted revision, the leases, and all earlier segments.
 */
export class SegmentLoader {
  readonly segment: KeyValueSegment;
  readonly #store: RevisionStore;
  readonly #info: SegmentInfo;
  readonly #oldestChangeRevision: Revision;
  readonly #segmentHandle: number;
  readonly #indexBuilder: KeyIndexBuilder | null;
  #valueOffset = 0;

  /** If `unsorted` is given, the loader adds the keys to that builder instead of to the store's index. */
  constructor(
    store: RevisionStore,
    info: SegmentInfo,
    historyStart: Revision,
    unsorted: KeyIndexBuilder | null = null,
  ) {
    this.#indexBuilder = unsorted;
    this.#store = store;
    this.#info = info;
    this.#oldestChangeRevision = historyStart;
    this.segment = new KeyValueSegment(info.predatesRetainedHistory, info);
    this.#segmentHandle = store.segments.registerSegment(this.segment);
  }

  get isComplete(): boolean {
    return (
      this.segment.recordCount === this.#info.recordCount && this.#valueOffset === this.#info.values.size
    );
  }

  /** Loads the complete records in the next chunk of the keys file. Returns the bytes consumed, or null for an invalid record. */
  consumeKeysFileBytes(bytes: Buffer): number | null {
    const { segment } = this;
    const { deadRecordBitmap, recordCount } = this.#info;
    const hashes = this.#hashAndPrefetchKeys(bytes);
    let at = 0;
    for (let count = 0; at + RECORD_HEADER_BYTES <= bytes.length; count++) {
      const head = readRecordHeader(bytes, at);
      const end = at + RECORD_HEADER_BYTES + head.keyLength;
      if (end > bytes.length) break;
      const record = segment.recordCount;
      if (record === recordCount) return null;
      if (((deadRecordBitmap[record >>> 3] ?? 0) & (1 << (record & 7))) !== 0)
        segment.markDead(segment.addRecord(NO_VERSION, 0), 0);
      else if (!this.#tryLoadRecord(bytes, end, head, hashes[count] ?? 0)) return null;
      if (!segment.predatesRetainedHistory)
        segment.lastRevision = Math.max(segment.lastRevision, head.modRevision);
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
    unsorted.prefetchHashTableSlots(hashes);
    return hashes;
  }

  /** Restores the record whose key ends at offset `end`. Returns false if it is invalid. */
  #tryLoadRecord(bytes: Buffer, end: number, head: KeyRecordHeader, hash: number): boolean {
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
    if (head.keyLength === 0 && (holdsRevisionStampBlock(head) || isStagedStandbyChunk(head))) {
      const id = holdsRevisionStampBlock(head)
        ? store.stamps.allocateIdForLoadedBlock(modRevision)
        : store.stagedStandbyChunks.allocateIdForLoadedChunk(version);
      if (id !== null) this.#setValueLocation(id, head);
      return id !== null;
    }
    const isChange = modRevision >= this.#oldestChangeRevision;
    if (isChange ? this.segment.predatesRetainedHistory : history.length > 0) return false;
    if (history.length > 0 && modRevision < history.revisionOf(history.end - 1)) return false;
    const former = versions.get(
      this.#addVersion(bytes, end, head, hash, isChange),
      PREVIOUS_VERSION_ID_COLUMN,
    );
    return (
      former === NO_VERSION || (isChange && versions.getFloat64(former, MOD_REVISION_COLUMN) <= modRevision)
    );
  }

  #addVersion(bytes: Buffer, end: number, head: KeyRecordHeader, hash: number, isChange: boolean): VersionId {
    const unsorted = this.#indexBuilder;
    const start = end - head.keyLength;
    const locate = (id: VersionId): void => this.#setValueLocation(id, head);
    if (unsorted === null)
      return this.#store.writer.addLoadedVersion(
        bytes.toString("latin1", start, end),
        head,
        locate,
        isChange,
      );
    const { latestVersionIds, keyRefsByKeyId } = unsorted;
    const key = unsorted.internKey(bytes, start, end, hash);
    return (latestVersionIds[key] = this.#store.writer.addLoadedVersionWithoutIndexing(
      latestVersionIds[key] as VersionId,
      keyRefsByKeyId[key] as number,
      head,
      locate,
      isChange,
    ));
  }

  #setValueLocation(id: VersionId, head: KeyRecordHeader): void {
    const { versions, segments } = this.#store;
    versions.set(id, VALUE_LENGTH_COLUMN, head.valueLength);
    versions.set(id, VALUE_CHECKSUM_COLUMN, head.valueChecksum | 0);
    segments.assignVersionToSegment(id, this.segment, this.#segmentHandle, this.#valueOffset);
  }
}

/**
 * Stores the time and author (the stamp) of each revision, in blocks of 64 revisions (stamp-block.ts). The newest block
 * is held in memory and saved in checkpoints. Older blocks are stored as values in segments, so they are
 * garbage-collected, transferred, verified and repaired like other values. A block is kept while any key version from
 * its revisions exists, so a key keeps its stamp after a compaction.
 */
import { crc32 } from "node:zlib";
import type { ByteString } from "../../../base/byte-string.ts";
import { DamagedValueError } from "../damaged-values.ts";
import { skewAdjustedTimestampMs } from "../history/time-search.ts";
import type { KeyVersion, Revision } from "../key-version.ts";
import type { KeyRef } from "./key-table.ts";
import { REVISIONS_PER_BLOCK, blockStartOf, StampBlock, type StoredStamp } from "./stamp-block.ts";
import { StoredVersion, type StoreTables } from "./stored-version.ts";
import { MOD_REVISION_COLUMN, NO_VERSION, type VersionId } from "./version-table.ts";

/** A backward clock jump: the time of `revision` is before `fromMs`, the time of the previous revision. */
type BackwardClockJump = readonly [revision: Revision, fromMs: number];

/** The state of the stamps, as saved in a checkpoint. */
export interface CheckpointedStamps {
  /** The first revision that was ever given a stamp, even if it is now compacted. 0 if there is none. */
  readonly firstStampedRevision: Revision;
  /** The cluster's clock, which follows the timestamps of the applied log entries. 0 if no entry has had a timestamp. */
  readonly clusterTimeMs: number;
  /** The running CRC-32 of all stamp blocks before the newest one, including blocks that have since been freed. */
  readonly sealedBlocksChecksum: number;
  /** The newest block in encoded form, or an empty buffer if there is no block. */
  readonly encodedNewestStampBlock: Buffer;
  /** The most recent backward clock jump, or null if there was none. */
  readonly lastBackwardJump: BackwardClockJump | null;
}

interface RefCountedStampBlock {
  /** The number of stored key versions that were written in this block's revisions. */
  referenceCount: number;
  /** The row that locates the block in its segment. NO_VERSION if the block is still being filled, or was lost to damage. */
  versionTableRowId: VersionId;
}

/** The memory needed to track one stamp block, in addition to its entry in the VersionTable. */
const BLOCK_OVERHEAD_BYTES = 80;

/**
 * Stamp blocks use the same segment records as key versions. A block's record has `createRevision` 0 and `version` 1,
 * which no real key has.
 */
export function holdsRevisionStampBlock(record: Pick<KeyVersion, "createRevision" | "version">): boolean {
  return record.createRevision === 0 && record.version === 1;
}

export class Stamps {
  readonly #tables: StoreTables;
  /**
   * The stamp blocks, keyed by their first revision. A block is kept while the store has a key version from one of its
   * revisions.
   */
  readonly #stampBlocksByFirstRevision = new Map<Revision, RefCountedStampBlock>();
  #firstStampedRevision: Revision = 0;
  #clusterTimeMs = 0;
  #sealedBlocksChecksum = 0;
  #lastBackwardJump: BackwardClockJump | null = null;
  #newestBlock: StampBlock | null = null;
  #lastReadBlock: StampBlock | null = null;
  /** Every stored value needs a key, so all stamp blocks share the key "". This is 0 until that key is allocated. */
  #sharedDummyKeyRef: KeyRef = 0;

  constructor(tables: StoreTables) {
    this.#tables = tables;
  }

  /** The first revision that has a stamp, or 0 if none has. */
  get firstStampedRevision(): Revision {
    return this.#firstStampedRevision;
  }

  /** The cluster time according to the applied log entries, or 0 if none has carried a timestamp. */
  get clusterTimeMs(): number {
    return this.#clusterTimeMs;
  }

  /** The most recent backward clock jump, or null. */
  get lastBackwardJump(): BackwardClockJump | null {
    return this.#lastBackwardJump;
  }

  get memoryBytes(): number {
    return BLOCK_OVERHEAD_BYTES * this.#stampBlocksByFirstRevision.size;
  }

  get state(): CheckpointedStamps {
    const newest = this.#newestBlock?.encode() ?? Buffer.alloc(0);
    const { firstStampedRevision, clusterTimeMs, lastBackwardJump } = this;
    return {
      firstStampedRevision,
      clusterTimeMs,
      sealedBlocksChecksum: this.#sealedBlocksChecksum,
      encodedNewestStampBlock: newest,
      lastBackwardJump,
    };
  }

  /**
   * Returns a revision's time and author. The store must still have a key version from that revision. Throws
   * DamagedValueError while the stamp's block is damaged. Returns null if the block was given up as beyond repair, or
   * if no stamp was recorded.
   */
  at(revision: Revision): StoredStamp | null {
    const start = blockStartOf(revision);
    if (start === this.#newestBlock?.firstRevision) return this.#newestBlock.at(revision);
    if (start !== this.#lastReadBlock?.firstRevision) {
      const bytes = this.readEncodedBlock(start);
      if (bytes === null) return null;
      this.#lastReadBlock = StampBlock.decode(bytes);
    }
    return this.#lastReadBlock.at(revision);
  }

  /**
   * Reads the stamp block that begins at revision `start` from its segment. Returns null if the block is still being
   * filled, or was freed or lost. Throws DamagedValueError.
   */
  readEncodedBlock(start: Revision): Buffer | null {
    const record = this.storedStampBlockFor(start);
    if (record === null) return null;
    const bytes = Buffer.allocUnsafe(record.valueLength);
    try {
      record.readValue(bytes, 0, true);
    } catch (error) {
      if (error instanceof DamagedValueError && error.intactCopySearchState === "lost") return null;
      throw error;
    }
    return bytes;
  }

  /** Returns the segment record that stores the stamp of `revision`, or null if there is none. */
  storedStampBlockFor(revision: Revision): KeyVersion | null {
    const id = this.#stampBlocksByFirstRevision.get(blockStartOf(revision))?.versionTableRowId ?? NO_VERSION;
    return id === NO_VERSION ? null : new StoredVersion(this.#tables, id, "");
  }

  /**
   * Advances the cluster time to a log entry's timestamp. A slightly earlier timestamp is ordinary clock skew, and is
   * ignored. A much earlier one means that the clock was set back, and is adopted if `mayStepBack` is set.
   */
  updateClusterTime(timeMs: number, mayStepBack: boolean = false): void {
    if (timeMs > this.#clusterTimeMs) this.#clusterTimeMs = timeMs;
    else if (mayStepBack) this.#clusterTimeMs = skewAdjustedTimestampMs(this.#clusterTimeMs, timeMs);
  }

  /**
   * Records the current cluster time and the author for a new revision, unless `author` is null. `versions` is the
   * number of key versions written in that revision.
   */
  add(revision: Revision, versions: number, author: ByteString | null): void {
    if (author !== null) {
      this.#firstStampedRevision ||= revision;
      const fromMs = this.#newestBlock?.lastTimeMs ?? 0;
      if (this.#clusterTimeMs < fromMs) this.#lastBackwardJump = [revision, fromMs];
      if (this.#newestBlock === null || revision >= this.#newestBlock.firstRevision + REVISIONS_PER_BLOCK) {
        if (this.#newestBlock !== null) this.#sealBlock(this.#newestBlock);
        this.#newestBlock = new StampBlock(blockStartOf(revision));
      }
      this.#newestBlock.add(revision, this.#clusterTimeMs, author);
    }
    this.adjustStampBlockRefCount(revision, versions);
  }

  /**
   * Called when key versions of `revision` are added to the store or freed. `versions` is their number, negative if
   * they are freed. Frees the revision's stamp block once no key version needs it.
   */
  adjustStampBlockRefCount(revision: Revision, versions: number): void {
    if (this.#firstStampedRevision === 0 || revision < this.#firstStampedRevision) return;
    const start = blockStartOf(revision);
    const held = this.#getOrCreateRefCountedBlock(start);
    held.referenceCount += versions;
    if (held.referenceCount > 0) return;
    this.#freeBlock(held);
    this.#stampBlocksByFirstRevision.delete(start);
  }

  /**
   * Frees the damaged stamp blocks of which no member has an intact copy. Each of them counts as a lost value, and
   * backups fail while the store has a lost value. A user can delete a key whose value is lost, but cannot delete a
   * stamp block.
   */
  freeUnrepairableStampBlocks(): void {
    for (const {
      versionId,
      intactCopySearchState,
      identity,
    } of this.#tables.segments.damagedValues.unrepaired.values()) {
      const held = this.#stampBlocksByFirstRevision.get(blockStartOf(identity.modRevision));
      if (intactCopySearchState === "lost" && held?.versionTableRowId === versionId) this.#freeBlock(held);
    }
  }

  /**
   * Restores the stamps from a checkpoint. Call it before the key versions are loaded. Throws if the newest block is
   * malformed.
   */
  restore({
    firstStampedRevision,
    clusterTimeMs,
    sealedBlocksChecksum,
    encodedNewestStampBlock,
    lastBackwardJump,
  }: CheckpointedStamps): void {
    this.#newestBlock =
      encodedNewestStampBlock.length === 0 ? null : StampBlock.decode(encodedNewestStampBlock);
    this.#firstStampedRevision = firstStampedRevision;
    this.#clusterTimeMs = clusterTimeMs;
    this.#sealedBlocksChecksum = sealedBlocksChecksum;
    this.#lastBackwardJump = lastBackwardJump;
  }

  /**
   * Called when a stamp block is found in a segment file. Like every stored value, the block needs a row in the version
   * table. Returns the new row, in which the caller must set the file position, or null if the block already has a row.
   */
  allocateIdForLoadedBlock(revision: Revision): VersionId | null {
    const start = blockStartOf(revision);
    const held = this.#getOrCreateRefCountedBlock(start);
    return held.versionTableRowId === NO_VERSION
      ? (held.versionTableRowId = this.#allocateBlockRecord(start))
      : null;
  }

  /**
   * Adds encoded stamp blocks to a store whose key versions are already loaded, and computes their reference counts. Throws
   * on a malformed block.
   */
  restoreBlocks(blocks: Iterable<Buffer>): void {
    const { segments, versions } = this.#tables;
    for (const segment of segments.all()) {
      for (let record = 0; record < segment.recordCount; record++) {
        const id = segment.versionIdAt(record);
        if (id !== NO_VERSION) this.adjustStampBlockRefCount(versions.getFloat64(id, MOD_REVISION_COLUMN), 1);
      }
    }
    for (const bytes of blocks) this.#storeBlock(StampBlock.decode(bytes).firstRevision, bytes);
  }

  /** Appends an encoded stamp block to a segment, if a key version still needs the block and it is not stored yet. */
  #storeBlock(start: Revision, bytes: Buffer): void {
    const held = this.#stampBlocksByFirstRevision.get(start);
    if (held?.versionTableRowId !== NO_VERSION) return;
    held.versionTableRowId = this.#allocateBlockRecord(start);
    this.#tables.segments.append(held.versionTableRowId, { bytes, start: 0, length: bytes.length }, false);
  }

  #sealBlock(block: StampBlock): void {
    const bytes = block.encode();
    this.#sealedBlocksChecksum = crc32(bytes, this.#sealedBlocksChecksum);
    this.#storeBlock(block.firstRevision, bytes);
  }

  #getOrCreateRefCountedBlock(start: Revision): RefCountedStampBlock {
    let held = this.#stampBlocksByFirstRevision.get(start);
    if (held === undefined)
      this.#stampBlocksByFirstRevision.set(
        start,
        (held = { referenceCount: 0, versionTableRowId: NO_VERSION }),
      );
    return held;
  }

  #allocateBlockRecord(start: Revision): VersionId {
    const { keys, versions } = this.#tables;
    return versions.allocateRowWithoutUserKey(
      (this.#sharedDummyKeyRef ||= keys.add("")),
      start + REVISIONS_PER_BLOCK - 1,
      1,
    );
  }

  #freeBlock(held: RefCountedStampBlock): void {
    if (held.versionTableRowId === NO_VERSION) return;
    this.#tables.segments.markDead(held.versionTableRowId);
    this.#tables.versions.free(held.versionTableRowId);
    held.versionTableRowId = NO_VERSION;
    this.#lastReadBlock = null;
  }
}

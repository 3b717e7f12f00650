/**
 * Stores the time and author (the stamp) of each revision, in blocks of 64 revisions (stamp-block.ts). The newest block
 * is held in memory and saved in checkpoints. Older blocks are stored as values in segments, so they are
 * garbage-collected, transferred, verified and repaired like other values. A block is kept while any key version from
 * its revisions exists, so a key keeps its stamp after a compaction.
 */
import { crc32 } from "node:zlib";
import type { ByteString } from "../../../base/byte-string.ts";
import { DamagedValue } from "../damaged-values.ts";
import { skewAdjustedTimestampMs } from "../history/time-search.ts";
import type { KeyVersion, Revision } from "../key-version.ts";
import type { KeyRef } from "./key-table.ts";
import { REVISIONS_PER_BLOCK, blockStartOf, StampBlock, type StoredStamp } from "./stamp-block.ts";
import { StoredVersion, type StoreTables } from "./stored-version.ts";
import { MOD_REVISION_FIELD, NO_VERSION, type VersionId } from "./version-table.ts";

/** A backward clock jump: the time of `revision` is before `fromMs`, the time of the previous revision. */
type BackwardClockJump = readonly [revision: Revision, fromMs: number];

/** The state of the stamps, as saved in a checkpoint. */
export interface StampState {
  /** The first revision with a timestamp, or 0 if there is none. */
  readonly firstRevision: Revision;
  /** The cluster time according to the applied log entries, or 0 if none has carried a timestamp. */
  readonly clusterTimeMs: number;
  /** The running CRC-32 of all blocks before the newest one, including freed blocks. */
  readonly sealedBlocksChecksum: number;
  /** The newest block in encoded form, or an empty buffer if there is no block. */
  readonly newestBlock: Buffer;
  /** The most recent backward clock jump, or null if there was none. */
  readonly lastBackwardJump: BackwardClockJump | null;
}

interface BlockRef {
  /** The number of stored key versions that were written in this block's revisions. */
  referenceCount: number;
  /** The id of the segment record that stores the block. NO_VERSION if the block is still being filled, or was lost to damage. */
  recordId: VersionId;
}

/** The memory needed to track one stamp block, in addition to its entry in the VersionTable. */
const BLOCK_OVERHEAD_BYTES = 80;

/** Returns whether a record holds a block of stamps. A real key never has version 1 without a create revision. */
export function isStampRecord(record: Pick<KeyVersion, "createRevision" | "version">): boolean {
  return record.createRevision === 0 && record.version === 1;
}

export class Stamps {
  readonly #tables: StoreTables;
  /** The blocks that are still referenced, keyed by their first revision. */
  readonly #blockRefs = new Map<Revision, BlockRef>();
  #firstRevision: Revision = 0;
  #clusterTimeMs = 0;
  #sealedBlocksChecksum = 0;
  #lastBackwardJump: BackwardClockJump | null = null;
  #newestBlock: StampBlock | null = null;
  #lastReadBlock: StampBlock | null = null;
  /** The empty key that all block records share, or 0 until it is allocated. */
  #emptyKeyRef: KeyRef = 0;

  constructor(tables: StoreTables) {
    this.#tables = tables;
  }

  /** The first revision that has a stamp, or 0. */
  get firstRevision(): Revision {
    return this.#firstRevision;
  }

  /** The cluster time according to the applied log entries, or 0 if none has carried a timestamp. */
  get timeMs(): number {
    return this.#clusterTimeMs;
  }

  /** The most recent backward clock jump, or null. */
  get lastBackwardJump(): BackwardClockJump | null {
    return this.#lastBackwardJump;
  }

  get memoryBytes(): number {
    return BLOCK_OVERHEAD_BYTES * this.#blockRefs.size;
  }

  get state(): StampState {
    const newest = this.#newestBlock?.encode() ?? Buffer.alloc(0);
    const { firstRevision, timeMs, lastBackwardJump } = this;
    return {
      firstRevision,
      clusterTimeMs: timeMs,
      sealedBlocksChecksum: this.#sealedBlocksChecksum,
      newestBlock: newest,
      lastBackwardJump,
    };
  }

  /**
   * Returns a revision's time and author, or null if they were not recorded or are lost. The store must still have a
   * version from that revision. Throws DamagedValue.
   */
  at(revision: Revision): StoredStamp | null {
    const start = blockStartOf(revision);
    if (start === this.#newestBlock?.startRevision) return this.#newestBlock.at(revision);
    if (start !== this.#lastReadBlock?.startRevision) {
      const bytes = this.readEncodedBlock(start);
      if (bytes === null) return null;
      this.#lastReadBlock = StampBlock.decode(bytes);
    }
    return this.#lastReadBlock.at(revision);
  }

  /**
   * Reads the stamp block that begins at revision `start` from its segment. Returns null if the block is still being
   * filled, or was freed or lost. Throws DamagedValue.
   */
  readEncodedBlock(start: Revision): Buffer | null {
    const record = this.blockRecordFor(start);
    if (record === null) return null;
    const bytes = Buffer.allocUnsafe(record.valueLength);
    try {
      record.readValue(bytes, 0, true);
    } catch (error) {
      if (error instanceof DamagedValue && error.copySearchState === "lost") return null;
      throw error;
    }
    return bytes;
  }

  /** Returns the segment record that stores the stamp of `revision`, or null if there is none. */
  blockRecordFor(revision: Revision): KeyVersion | null {
    const id = this.#blockRefs.get(blockStartOf(revision))?.recordId ?? NO_VERSION;
    return id === NO_VERSION ? null : new StoredVersion(this.#tables, id, "");
  }

  /**
   * Advances the cluster time to a log entry's timestamp. An earlier timestamp is ignored, unless `mayStepBack` is set
   * and the difference is large.
   */
  advanceClusterTime(timeMs: number, mayStepBack: boolean = false): void {
    if (timeMs > this.#clusterTimeMs) this.#clusterTimeMs = timeMs;
    else if (mayStepBack) this.#clusterTimeMs = skewAdjustedTimestampMs(this.#clusterTimeMs, timeMs);
  }

  /**
   * Records the current cluster time and the author for a new revision, unless `author` is null. `versions` is the
   * number of key versions written in that revision.
   */
  add(revision: Revision, versions: number, author: ByteString | null): void {
    if (author !== null) {
      this.#firstRevision ||= revision;
      const fromMs = this.#newestBlock?.lastTimeMs ?? 0;
      if (this.#clusterTimeMs < fromMs) this.#lastBackwardJump = [revision, fromMs];
      if (this.#newestBlock === null || revision >= this.#newestBlock.startRevision + REVISIONS_PER_BLOCK) {
        if (this.#newestBlock !== null) this.#sealBlock(this.#newestBlock);
        this.#newestBlock = new StampBlock(blockStartOf(revision));
      }
      this.#newestBlock.add(revision, this.#clusterTimeMs, author);
    }
    this.addReferences(revision, versions);
  }

  /** Adjusts the reference count of a revision's block by `versions`, and frees the block at zero. */
  addReferences(revision: Revision, versions: number): void {
    if (this.#firstRevision === 0 || revision < this.#firstRevision) return;
    const start = blockStartOf(revision);
    const held = this.#blockRefAt(start);
    held.referenceCount += versions;
    if (held.referenceCount > 0) return;
    this.#freeBlock(held);
    this.#blockRefs.delete(start);
  }

  /**
   * Frees the damaged stamp blocks of which no member has an intact copy. They would otherwise make backups fail
   * forever: any lost value does so until it is deleted, and users can delete a key but not a stamp block.
   */
  freeLostBlocks(): void {
    for (const {
      versionId,
      copySearchState,
      identity,
    } of this.#tables.segments.damagedValues.unrepaired.values()) {
      const held = this.#blockRefs.get(blockStartOf(identity.modRevision));
      if (copySearchState === "lost" && held?.recordId === versionId) this.#freeBlock(held);
    }
  }

  /**
   * Restores the stamps from a checkpoint. Call it before the key versions are loaded. Throws if the newest block is
   * malformed.
   */
  restore({
    firstRevision,
    clusterTimeMs,
    sealedBlocksChecksum,
    newestBlock,
    lastBackwardJump,
  }: StampState): void {
    this.#newestBlock = newestBlock.length === 0 ? null : StampBlock.decode(newestBlock);
    this.#firstRevision = firstRevision;
    this.#clusterTimeMs = clusterTimeMs;
    this.#sealedBlocksChecksum = sealedBlocksChecksum;
    this.#lastBackwardJump = lastBackwardJump;
  }

  /**
   * Adds a stamp block that was found in a segment file to the version table. The caller must then set the block's file
   * position. Returns null if the block is already known.
   */
  restoreRecord(revision: Revision): VersionId | null {
    const start = blockStartOf(revision);
    const held = this.#blockRefAt(start);
    return held.recordId === NO_VERSION ? (held.recordId = this.#allocateBlockRecord(start)) : null;
  }

  /**
   * Adds encoded blocks to a store whose key versions are already loaded, and computes their reference counts. Throws
   * on a malformed block.
   */
  restoreBlocks(blocks: Iterable<Buffer>): void {
    const { segments, versions } = this.#tables;
    for (const segment of segments.all()) {
      for (let record = 0; record < segment.recordCount; record++) {
        const id = segment.versionIdAt(record);
        if (id !== NO_VERSION) this.addReferences(versions.getFloat64(id, MOD_REVISION_FIELD), 1);
      }
    }
    for (const bytes of blocks) this.#storeBlock(StampBlock.decode(bytes).startRevision, bytes);
  }

  /** Appends an encoded block to a segment, unless no stored version refers to it. */
  #storeBlock(start: Revision, bytes: Buffer): void {
    const held = this.#blockRefs.get(start);
    if (held?.recordId !== NO_VERSION) return;
    held.recordId = this.#allocateBlockRecord(start);
    this.#tables.segments.append(held.recordId, { bytes, start: 0, length: bytes.length }, false);
  }

  #sealBlock(block: StampBlock): void {
    const bytes = block.encode();
    this.#sealedBlocksChecksum = crc32(bytes, this.#sealedBlocksChecksum);
    this.#storeBlock(block.startRevision, bytes);
  }

  #blockRefAt(start: Revision): BlockRef {
    let held = this.#blockRefs.get(start);
    if (held === undefined) this.#blockRefs.set(start, (held = { referenceCount: 0, recordId: NO_VERSION }));
    return held;
  }

  #allocateBlockRecord(start: Revision): VersionId {
    const { keys, versions } = this.#tables;
    return versions.allocateKeyless((this.#emptyKeyRef ||= keys.add("")), start + REVISIONS_PER_BLOCK - 1, 1);
  }

  #freeBlock(held: BlockRef): void {
    if (held.recordId === NO_VERSION) return;
    this.#tables.segments.markDead(held.recordId);
    this.#tables.versions.free(held.recordId);
    held.recordId = NO_VERSION;
    this.#lastReadBlock = null;
  }
}

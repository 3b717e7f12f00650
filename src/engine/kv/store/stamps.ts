/**
 * The times and authors of a store's revisions, in blocks (stamp-block.ts). The newest block is in memory and in checkpoints. Each
 * earlier one is the value of a record in a segment, so it is collected, sent, checked and repaired like any value. A block stays as
 * long as the store has a version of one of its revisions, so a key keeps its stamp after a compaction.
 */
import { crc32 } from "node:zlib";
import type { ByteString } from "../../../base/byte-string.ts";
import { DamagedValue } from "../damaged-values.ts";
import { nextLogTimeMs } from "../history/time-search.ts";
import type { KeyVersion, Revision } from "../key-version.ts";
import type { KeyRef } from "./key-table.ts";
import { REVISIONS_PER_BLOCK, blockStartOf, StampBlock, type StoredStamp } from "./stamp-block.ts";
import { StoredVersion, type StoreTables } from "./stored-version.ts";
import { MOD_REVISION, NO_VERSION, type VersionId } from "./version-table.ts";

/** A backward clock jump: the time of `revision` is before `fromMs`, the time of the previous revision. */
type BackwardClockJump = readonly [revision: Revision, fromMs: number];

/** The state of the stamps, as saved in a checkpoint. */
export interface StampState {
  /** The first revision with a timestamp, or 0 if there is none. */
  readonly firstRevision: Revision;
  /** The timestamp of the applied log, or 0 if there is none. */
  readonly timeMs: number;
  /** The running CRC-32 of all blocks before the newest one, including freed blocks. */
  readonly checksum: number;
  /** The newest block in encoded form, or an empty buffer if there is no block. */
  readonly newestBlock: Buffer;
  /** The most recent backward clock jump, or null if there was none. */
  readonly lastBackwardJump: BackwardClockJump | null;
}

interface BlockRef {
  /** The reference count: how many stored versions belong to the block's revisions. */
  referenceCount: number;
  /** The row of the block's record. NO_VERSION for the newest block, and for a lost one. */
  id: VersionId;
}

/** The memory overhead of a block, excluding its row. */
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
  #timeMs = 0;
  #checksum = 0;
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

  /** The timestamp of the applied log, or 0. */
  get timeMs(): number {
    return this.#timeMs;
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
      timeMs,
      checksum: this.#checksum,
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
    if (start === this.#newestBlock?.start) return this.#newestBlock.at(revision);
    if (start !== this.#lastReadBlock?.start) {
      const bytes = this.readEncodedBlock(start);
      if (bytes === null) return null;
      this.#lastReadBlock = StampBlock.decode(bytes);
    }
    return this.#lastReadBlock.at(revision);
  }

  /** Returns an encoded block, unless it is the newest one, freed or lost. Throws DamagedValue. */
  readEncodedBlock(start: Revision): Buffer | null {
    const record = this.blockRecordFor(start);
    if (record === null) return null;
    const bytes = Buffer.allocUnsafe(record.valueLength);
    try {
      record.readValue(bytes, 0, true);
    } catch (error) {
      if (error instanceof DamagedValue && error.searchState === "lost") return null;
      throw error;
    }
    return bytes;
  }

  /** Returns the record of the block that has a revision; null if there is none. */
  blockRecordFor(revision: Revision): KeyVersion | null {
    const id = this.#blockRefs.get(blockStartOf(revision))?.id ?? NO_VERSION;
    return id === NO_VERSION ? null : new StoredVersion(this.#tables, id, "");
  }

  /** Advances the log's timestamp to an entry's time. With `mayStepBack`, it also follows a large backward jump. */
  advanceTo(timeMs: number, mayStepBack: boolean = false): void {
    if (timeMs > this.#timeMs) this.#timeMs = timeMs;
    else if (mayStepBack) this.#timeMs = nextLogTimeMs(this.#timeMs, timeMs);
  }

  /** Stamps a new revision with the log's timestamp, unless `author` is null. `versions` is the number of versions it created. */
  add(revision: Revision, versions: number, author: ByteString | null): void {
    if (author !== null) {
      this.#firstRevision ||= revision;
      const fromMs = this.#newestBlock?.lastTimeMs ?? 0;
      if (this.#timeMs < fromMs) this.#lastBackwardJump = [revision, fromMs];
      if (this.#newestBlock === null || revision >= this.#newestBlock.start + REVISIONS_PER_BLOCK) {
        if (this.#newestBlock !== null) this.#sealBlock(this.#newestBlock);
        this.#newestBlock = new StampBlock(blockStartOf(revision));
      }
      this.#newestBlock.add(revision, this.#timeMs, author);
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

  /** Frees the blocks of which no member has a copy. Users cannot delete a block, so a lost one would block backups forever. */
  freeLostBlocks(): void {
    for (const { id, searchState, value } of this.#tables.segments.damaged.unrepaired.values()) {
      const held = this.#blockRefs.get(blockStartOf(value.modRevision));
      if (searchState === "lost" && held?.id === id) this.#freeBlock(held);
    }
  }

  /** Restores the state from a checkpoint, before versions are counted. Throws if the newest block is malformed. */
  restore({ firstRevision, timeMs, checksum, newestBlock, lastBackwardJump }: StampState): void {
    this.#newestBlock = newestBlock.length === 0 ? null : StampBlock.decode(newestBlock);
    this.#firstRevision = firstRevision;
    this.#timeMs = timeMs;
    this.#checksum = checksum;
    this.#lastBackwardJump = lastBackwardJump;
  }

  /** Allocates the row for a block loaded from a segment. The caller sets its location. Returns null for a duplicate. */
  restoreRecord(revision: Revision): VersionId | null {
    const start = blockStartOf(revision);
    const held = this.#blockRefAt(start);
    return held.id === NO_VERSION ? (held.id = this.#newRow(start)) : null;
  }

  /**
   * Adds encoded blocks to a store whose key versions are already loaded, and computes their reference counts. Throws
   * on a malformed block.
   */
  restoreBlocks(blocks: Iterable<Buffer>): void {
    const { segments, versions } = this.#tables;
    for (const segment of segments.all()) {
      for (let record = 0; record < segment.records; record++) {
        const id = segment.versionIdAt(record);
        if (id !== NO_VERSION) this.addReferences(versions.getFloat64(id, MOD_REVISION), 1);
      }
    }
    for (const bytes of blocks) this.#storeBlock(StampBlock.decode(bytes).start, bytes);
  }

  /** Appends an encoded block to a segment, unless no stored version refers to it. */
  #storeBlock(start: Revision, bytes: Buffer): void {
    const held = this.#blockRefs.get(start);
    if (held?.id !== NO_VERSION) return;
    held.id = this.#newRow(start);
    this.#tables.segments.append(held.id, { bytes, start: 0, length: bytes.length }, false);
  }

  #sealBlock(block: StampBlock): void {
    const bytes = block.encode();
    this.#checksum = crc32(bytes, this.#checksum);
    this.#storeBlock(block.start, bytes);
  }

  #blockRefAt(start: Revision): BlockRef {
    let held = this.#blockRefs.get(start);
    if (held === undefined) this.#blockRefs.set(start, (held = { referenceCount: 0, id: NO_VERSION }));
    return held;
  }

  #newRow(start: Revision): VersionId {
    const { keys, versions } = this.#tables;
    return versions.allocateKeyless((this.#emptyKeyRef ||= keys.add("")), start + REVISIONS_PER_BLOCK - 1, 1);
  }

  #freeBlock(held: BlockRef): void {
    if (held.id === NO_VERSION) return;
    this.#tables.segments.markDead(held.id);
    this.#tables.versions.free(held.id);
    held.id = NO_VERSION;
    this.#lastReadBlock = null;
  }
}

/**
 * Holds replicated data that is too large for one log entry, until the standby has all chunks and applies them
 * together. Each chunk ("part") is stored as a value without a key, so it is saved, sent, checked and repaired like any
 * value.
 */
import type { KeyVersion } from "../key-version.ts";
import type { KeyRef } from "../store/key-table.ts";
import { StoredVersion, type StoreTables } from "../store/stored-version.ts";
import { VALUE_CHECKSUM_COLUMN, type VersionId } from "../store/version-table.ts";

/** Staged chunk n is stored with `version` n + 2, because `version` 1 already marks a block of revision stamps. */
const VERSION_OF_FIRST_CHUNK = 2;

export function isStagedStandbyChunk(record: Pick<KeyVersion, "createRevision" | "version">): boolean {
  return record.createRevision === 0 && record.version >= VERSION_OF_FIRST_CHUNK;
}

export class StagedStandbyChunks {
  readonly #tables: StoreTables;
  /** Maps each chunk's number, counted from 0, to the id of its record in the version table. */
  readonly #versionIdByChunkNumber = new Map<number, VersionId>();
  /** Every record needs a key, but a chunk has none, so all chunks share one empty key. 0 means not allocated yet. */
  #sharedDummyKeyRef: KeyRef = 0;

  constructor(tables: StoreTables) {
    this.#tables = tables;
  }

  get count(): number {
    return this.#versionIdByChunkNumber.size;
  }

  get byteLength(): number {
    let bytes = 0;
    if (this.count > 0)
      for (const id of this.#versionIdByChunkNumber.values())
        bytes += this.#tables.segments.recordSizeInBytes(id);
    return bytes;
  }

  /** Stages the next chunk. `bytes` is not copied, so the caller must not modify it. */
  add(bytes: Buffer): void {
    this.#tables.segments.append(
      this.#allocateVersionIdForChunk(this.count),
      { bytes, start: 0, length: bytes.length },
      true,
    );
  }

  /** Reads a staged chunk, or returns null if it does not exist. Throws DamagedValueError if the stored bytes are corrupt. */
  read(number: number): Buffer | null {
    const id = this.#versionIdByChunkNumber.get(number);
    if (id === undefined) return null;
    const record = new StoredVersion(this.#tables, id, "");
    const bytes = Buffer.allocUnsafe(record.valueLength);
    record.readValue(bytes, 0, true);
    return bytes;
  }

  findByChecksum(checksum: number): KeyVersion | null {
    const id = this.#versionIdByChunkNumber
      .values()
      .find((each) => this.#tables.versions.get(each, VALUE_CHECKSUM_COLUMN) === checksum);
    return id === undefined ? null : new StoredVersion(this.#tables, id, "");
  }

  clear(): void {
    for (const id of this.#versionIdByChunkNumber.values()) {
      this.#tables.segments.markDead(id);
      this.#tables.versions.free(id);
    }
    this.#versionIdByChunkNumber.clear();
  }

  /**
   * Registers a chunk that was found in a segment file. Returns the id of its new row in the version table, or null if
   * the chunk is already registered. The caller must set the row's file position. `version` comes from the chunk's
   * record, and equals `VERSION_OF_FIRST_CHUNK` plus the chunk's number.
   */
  allocateIdForLoadedChunk(version: number): VersionId | null {
    return this.#versionIdByChunkNumber.has(version - VERSION_OF_FIRST_CHUNK)
      ? null
      : this.#allocateVersionIdForChunk(version - VERSION_OF_FIRST_CHUNK);
  }

  #allocateVersionIdForChunk(number: number): VersionId {
    const { keys, versions } = this.#tables;
    const id = versions.allocateRowWithoutUserKey(
      (this.#sharedDummyKeyRef ||= keys.add("")),
      1,
      VERSION_OF_FIRST_CHUNK + number,
    );
    this.#versionIdByChunkNumber.set(number, id);
    return id;
  }
}

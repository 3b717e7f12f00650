import type { ByteRange, ByteString } from "../../../base/byte-string.ts";
import { NO_LEASE, type KeyVersion, type LeaseId, type Revision } from "../key-version.ts";
import { readValueOf, type StoreTables } from "./stored-version.ts";
import {
  CHECKSUM,
  CREATE_REVISION,
  KEY,
  LENGTH,
  MOD_REVISION,
  KEY_VERSION,
  prefetchSink,
  type VersionId,
} from "./version-table.ts";

const NO_BYTES = Buffer.alloc(0);

/** The fields of a key version that are needed to encode a KeyValue. */
export interface EncodableVersion extends Omit<KeyVersion, "key" | "value" | "valueChecksum"> {
  readonly key: ByteString | ByteRange;
}

/**
 * A reusable cursor that exposes one key version at a time. Allocating an object and a key string per version would
 * take a third of the time to encode a large response.
 */
export class VersionView implements EncodableVersion {
  readonly key: { bytes: Buffer; start: number; length: number } = { bytes: NO_BYTES, start: 0, length: 0 };
  createRevision: Revision = 0;
  modRevision: Revision = 0;
  version = 0;
  lease: LeaseId = NO_LEASE;
  valueLength = 0;
  id: VersionId = 0;
  readonly #tables: StoreTables;

  constructor(tables: StoreTables) {
    this.#tables = tables;
  }

  moveTo(id: VersionId): this {
    const { keys, versions } = this.#tables;
    const key = versions.get(id, KEY);
    this.key.bytes = keys.bufferOf(key);
    this.key.start = keys.startOf(key);
    this.key.length = keys.lengthOf(key);
    this.createRevision = versions.getFloat64(id, CREATE_REVISION);
    this.modRevision = versions.getFloat64(id, MOD_REVISION);
    this.version = versions.getFloat64(id, KEY_VERSION);
    this.lease = versions.lease(id);
    this.valueLength = versions.get(id, LENGTH);
    this.id = id;
    return this;
  }

  /**
   * Prefetches the metadata and keys of `ids[start..end)` into the CPU cache. Tight loops let the CPU overlap the cache
   * misses.
   */
  prefetch(ids: ArrayLike<VersionId>, start: number, end: number): void {
    const { keys, versions } = this.#tables;
    let fetched = 0;
    for (let at = start; at < end; at++) fetched ^= versions.prefetch(ids[at] as VersionId);
    for (let at = start; at < end; at++) fetched ^= keys.prefetch(versions.get(ids[at] as VersionId, KEY));
    prefetchSink[0] = fetched;
  }

  valueChecksum(): number {
    return this.#tables.versions.get(this.id, CHECKSUM);
  }

  readValue(target: Buffer, at: number, isAlone = false): void {
    readValueOf(this.#tables, this, target, at, isAlone);
  }
}

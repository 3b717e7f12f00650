import type { ByteRange, ByteString } from "../../../base/byte-string.ts";
import { NO_LEASE, type KeyVersion, type LeaseId, type Revision } from "../key-version.ts";
import { readValueOf, type StoreTables } from "./stored-version.ts";
import {
  VALUE_CHECKSUM_COLUMN,
  KEY_REF_COLUMN,
  unusedResultOfCpuPrefetch,
  type VersionId,
} from "./version-table.ts";

const NO_BYTES = Buffer.alloc(0);

/** What the encoder of etcd's KeyValue needs from a key version. It has no `value`, because the encoder calls `readValue`. */
export interface KeyVersionWithoutValue extends Omit<KeyVersion, "key" | "value" | "valueChecksum"> {
  readonly key: ByteString | ByteRange;
}

/**
 * A reusable cursor that exposes one key version at a time. It avoids allocating an object and a key string per
 * version. Those allocations would account for a third of the time spent encoding a large response.
 */
export class VersionView implements KeyVersionWithoutValue {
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
    keys.locate(versions.readFieldsInto(id, this), this.key);
    this.id = id;
    return this;
  }

  /**
   * Prefetches the metadata and keys of `ids[start..end)` into the CPU cache. Tight loops let the CPU overlap the cache
   * misses.
   */
  prefetchIntoCpuCache(ids: ArrayLike<VersionId>, start: number, end: number): void {
    const { keys, versions } = this.#tables;
    let fetched = 0;
    for (let at = start; at < end; at++) fetched ^= versions.readToWarmCpuCache(ids[at] as VersionId);
    for (let at = start; at < end; at++)
      fetched ^= keys.readToWarmCpuCache(versions.get(ids[at] as VersionId, KEY_REF_COLUMN));
    unusedResultOfCpuPrefetch[0] = fetched;
  }

  valueChecksum(): number {
    return this.#tables.versions.get(this.id, VALUE_CHECKSUM_COLUMN);
  }

  readValue(target: Buffer, at: number, isAlone = false): void {
    readValueOf(this.#tables, this, target, at, isAlone);
  }
}

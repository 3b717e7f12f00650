import { assert } from "../../../base/assert.ts";
import type { ByteRange, ByteString } from "../../../base/byte-string.ts";
import type { KeyVersion, LeaseId, Revision } from "../key-version.ts";
import type { KeyTable } from "./key-table.ts";
import type { SegmentSet } from "./segment-set.ts";
import {
  VALUE_CHECKSUM_COLUMN,
  CREATE_REVISION_COLUMN,
  KEY_REF_COLUMN,
  VALUE_LENGTH_COLUMN,
  MOD_REVISION_COLUMN,
  VERSION_COUNTER_COLUMN,
  type VersionId,
  type VersionTable,
} from "./version-table.ts";

/** The core data structures of a store. */
export interface StoreTables {
  readonly keys: KeyTable;
  readonly versions: VersionTable;
  readonly segments: SegmentSet;
}

const scratch: Buffer = Buffer.allocUnsafeSlow(64 * 1024);
/** A scratch buffer for large values. Reuse reduces GC pressure, and the weak reference lets the GC free it. */
let largeScratch: WeakRef<Buffer> | null = null;

/**
 * A copy of a VersionTable row. It omits the value's location, which segment garbage collection can change at any time.
 * The value is read lazily, and stays readable until the version is freed.
 */
export class StoredVersion implements KeyVersion {
  readonly key: ByteString;
  readonly createRevision: Revision;
  readonly modRevision: Revision;
  readonly version: number;
  readonly lease: LeaseId;
  readonly valueLength: number;
  readonly valueChecksum: number;
  readonly id: VersionId;
  readonly #tables: StoreTables;

  /** Pass `key` if it is known, to avoid decoding it again. */
  constructor(tables: StoreTables, id: VersionId, key?: ByteString) {
    const { keys, versions } = tables;
    this.key = key ?? keys.keyString(versions.get(id, KEY_REF_COLUMN));
    this.createRevision = versions.getFloat64(id, CREATE_REVISION_COLUMN);
    this.modRevision = versions.getFloat64(id, MOD_REVISION_COLUMN);
    this.version = versions.getFloat64(id, VERSION_COUNTER_COLUMN);
    this.lease = versions.lease(id);
    this.valueLength = versions.get(id, VALUE_LENGTH_COLUMN);
    this.valueChecksum = versions.get(id, VALUE_CHECKSUM_COLUMN);
    this.id = id;
    this.#tables = tables;
  }

  get value(): ByteString | null {
    return this.version === 0 ? null : readValueAsString(this, false);
  }

  readValue(target: Buffer, at: number, isAlone = false): void {
    readValueOf(this.#tables, this, target, at, isAlone);
  }
}

/**
 * Copies a version's value into `target` at offset `at`. Set `isAlone` if no other values will be read with this one,
 * to skip the read-ahead.
 */
export function readValueOf(
  { versions, segments }: StoreTables,
  { id, modRevision }: Pick<KeyVersion, "id" | "modRevision">,
  target: Buffer,
  at: number,
  isAlone: boolean,
): void {
  assert(
    versions.getFloat64(id, MOD_REVISION_COLUMN) === modRevision,
    "a version is read before it is freed",
  );
  if (isAlone) segments.readValue(id, target, at);
  else segments.readThroughCache(id, target, at);
}

/**
 * Returns a version's value as a string. The version must not be a deletion. Set `isAlone` if no other values will be
 * read with this one, to skip the read-ahead.
 */
export function readValueAsString(version: KeyVersion, isAlone: boolean): ByteString {
  return readIntoScratch(version, isAlone).toString("latin1", 0, version.valueLength);
}

/** Compares a version's value with the given bytes. Returns -1 if the value sorts first, 0 if they are equal, and 1 otherwise. */
export function compareValue(version: KeyVersion, { bytes, start, length }: ByteRange): number {
  return readIntoScratch(version, false).compare(bytes, start, start + length, 0, version.valueLength);
}

/** Reads a value only to find out whether it is intact. Throws DamagedValueError. */
export function verifyValue(version: KeyVersion): void {
  readIntoScratch(version, false);
}

/** Reads a value into the start of a shared scratch buffer, and returns that buffer. The next call may overwrite it. */
function readIntoScratch(version: KeyVersion, isAlone: boolean): Buffer {
  let bytes = version.valueLength <= scratch.length ? scratch : largeScratch?.deref();
  if (bytes === undefined || bytes.length < version.valueLength)
    largeScratch = new WeakRef((bytes = Buffer.allocUnsafeSlow(version.valueLength)));
  version.readValue(bytes, 0, isAlone);
  return bytes;
}

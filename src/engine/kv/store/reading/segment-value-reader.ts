/** Reads values from a store's segments, verifies their checksums, and records the damage that it finds. */
import { isCorruptionError } from "../../../../base/errors.ts";
import { WorkBudget } from "../../steps.ts";
import {
  DamagedValueError,
  type DamagedValues,
  type ValueIdentity,
  ValueReadIoError,
} from "../../damaged-values.ts";
import type { KeyTable } from "../key-table.ts";
import { ReadAhead } from "../read-ahead.ts";
import type { StoreTuning } from "../tuning.ts";
import type { KeyValueSegment } from "../value-segment.ts";
import {
  VALUE_CHECKSUM_COLUMN,
  KEY_REF_COLUMN,
  VALUE_LENGTH_COLUMN,
  MOD_REVISION_COLUMN,
  NO_VERSION,
  VALUE_OFFSET_COLUMN,
  SEGMENT_HANDLE_COLUMN,
  type VersionId,
  type VersionTable,
} from "../version-table.ts";

/**
 * When garbage collection hits a damaged value, it checks the following records too, so that nearby damage is repaired
 * in one go. The scan stops at either of these limits.
 */
const MAX_RECORDS_PER_DAMAGE_SCAN = 512;
const MAX_BYTES_PER_DAMAGE_SCAN = 2 * 1024 * 1024;

interface SegmentValueReaderDependencies {
  readonly keys: KeyTable;
  readonly versions: VersionTable;
  readonly damagedValues: DamagedValues;
  readonly segmentOf: (id: VersionId) => KeyValueSegment;
  readonly tuning: () => StoreTuning;
}

export class SegmentValueReader {
  readonly #keys: KeyTable;
  readonly #versions: VersionTable;
  readonly #damagedValues: DamagedValues;
  readonly #segmentOf: (id: VersionId) => KeyValueSegment;
  readonly #tuning: () => StoreTuning;
  readonly #readAhead = new ReadAhead();
  /** The key version at which `scanForDamage` last started. It does not scan from the same place twice in a row. */
  #startOfPreviousDamageScan: VersionId = NO_VERSION;

  constructor(dependencies: SegmentValueReaderDependencies) {
    this.#keys = dependencies.keys;
    this.#versions = dependencies.versions;
    this.#damagedValues = dependencies.damagedValues;
    this.#segmentOf = dependencies.segmentOf;
    this.#tuning = dependencies.tuning;
  }

  /** Reads a value without the read-ahead cache. Throws DamagedValueError. */
  readValue(id: VersionId, target: Buffer, at: number): void {
    const versions = this.#versions;
    const segment = this.#segmentOf(id);
    const { unrepaired, repairedValuesAwaitingWrite } = this.#damagedValues;
    if (unrepaired.size + repairedValuesAwaitingWrite.size > 0) {
      this.throwIfDamaged(id);
      if (repairedValuesAwaitingWrite.get(id)?.copy(target, at) !== undefined) return;
    }
    try {
      segment.readValue(
        target,
        at,
        versions.get(id, VALUE_LENGTH_COLUMN),
        versions.get(id, VALUE_OFFSET_COLUMN),
        versions.get(id, VALUE_CHECKSUM_COLUMN),
      );
    } catch (error) {
      if (!isCorruptionError(error)) throw error;
      segment.markDamaged(error.problem);
      throw this.#damagedValues.recordDamage(id, this.valueIdentity(id), error);
    }
  }

  throwIfDamaged(id: VersionId): void {
    const known = this.#damagedValues.unrepaired.get(id);
    if (known !== undefined) throw known;
  }

  /** Reads a value through the read-ahead cache, for callers that read many. Throws DamagedValueError. */
  readThroughCache(id: VersionId, target: Buffer, at: number): void {
    const versions = this.#versions;
    const { values } = this.#segmentOf(id);
    const handle = versions.get(id, SEGMENT_HANDLE_COLUMN);
    const length = versions.get(id, VALUE_LENGTH_COLUMN);
    const offset = versions.get(id, VALUE_OFFSET_COLUMN);
    const checksum = versions.get(id, VALUE_CHECKSUM_COLUMN);
    if (
      !this.#readAhead.read(handle, values, target, at, length, offset, checksum, this.#tuning().chunkBytes)
    )
      this.readValue(id, target, at);
  }

  /** Returns a value's raw bytes without verifying them, zero-filled past the end of the file. Returns null on an I/O error. */
  readUnverifiedValue(id: VersionId): Buffer | null {
    const bytes = Buffer.alloc(this.#versions.get(id, VALUE_LENGTH_COLUMN));
    try {
      this.#segmentOf(id).values.readInto(
        bytes,
        0,
        bytes.length,
        this.#versions.get(id, VALUE_OFFSET_COLUMN),
      );
    } catch (error) {
      if (error instanceof ValueReadIoError) return null;
      if (!isCorruptionError(error)) throw error;
    }
    return bytes;
  }

  scanForDamage(segment: KeyValueSegment, from: number): void {
    if (this.#startOfPreviousDamageScan === segment.versionIdAt(from)) return;
    this.#startOfPreviousDamageScan = segment.versionIdAt(from);
    const pace = new WorkBudget(Infinity, this.#tuning().nowMs);
    for (
      let [at, bytes] = [from, 0];
      at < from + MAX_RECORDS_PER_DAMAGE_SCAN && bytes < MAX_BYTES_PER_DAMAGE_SCAN;
      at++
    ) {
      const id = segment.versionIdAt(at);
      if (id === NO_VERSION) continue;
      const length = this.#versions.get(id, VALUE_LENGTH_COLUMN);
      bytes += length;
      this.tryReadValue(id, Buffer.allocUnsafe(length));
      if (pace.shouldYield()) return;
    }
  }

  tryReadValue(id: VersionId, target: Buffer): DamagedValueError | null {
    try {
      this.throwIfDamaged(id);
      if (this.#damagedValues.repairedValuesAwaitingWrite.has(id)) this.readValue(id, target, 0);
      else this.readThroughCache(id, target, 0);
      return null;
    } catch (error) {
      if (error instanceof DamagedValueError) return error;
      throw error;
    }
  }

  valueIdentity(id: VersionId): ValueIdentity {
    const versions = this.#versions;
    return {
      key: this.#keys.keyString(versions.get(id, KEY_REF_COLUMN)),
      modRevision: versions.getFloat64(id, MOD_REVISION_COLUMN),
      valueLength: versions.get(id, VALUE_LENGTH_COLUMN),
      valueChecksum: versions.get(id, VALUE_CHECKSUM_COLUMN),
    };
  }
}

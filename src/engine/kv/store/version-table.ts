/**
 * Holds the metadata of all key versions, one 64-byte row per version. The rows live in typed arrays, which the garbage
 * collector does not scan. A version keeps its id until it is freed.
 */
import { NO_LEASE, type LeaseId } from "../key-version.ts";

export type VersionId = number;

export const NO_VERSION: VersionId = 0;

/** The positions of the float64 fields in a row. An unused row has a mod revision of 0. A deletion has a version counter of 0. */
export const MOD_REVISION_COLUMN = 0;
export const CREATE_REVISION_COLUMN = 1;
export const VERSION_COUNTER_COLUMN = 2;
type Float64Column =
  typeof MOD_REVISION_COLUMN | typeof CREATE_REVISION_COLUMN | typeof VERSION_COUNTER_COLUMN;

const LEASE_ID_LOW_BITS_COLUMN = 6;
const LEASE_ID_HIGH_BITS_COLUMN = 7;
/** The field that holds the key's KeyRef. */
export const KEY_REF_COLUMN = 8;
/** The field that links to the key's previous version. In a free row, it links to the next free row. */
export const PREVIOUS_VERSION_ID_COLUMN = 9;
/** The fields that locate the version's record: the segment's handle, and the record's number within that segment. */
export const SEGMENT_HANDLE_COLUMN = 10;
export const RECORD_NUMBER_IN_SEGMENT_COLUMN = 11;
/** The fields for the value's offset in its segment, its length and its CRC-32. */
export const VALUE_OFFSET_COLUMN = 12;
export const VALUE_LENGTH_COLUMN = 13;
export const VALUE_CHECKSUM_COLUMN = 14;
/**
 * The field for the version's position in the history, which orders the changes of one revision. It holds only the low
 * 32 bits. `changeNumberOf` infers the high bits from the start of the history.
 */
export const CHANGE_NUMBER_COLUMN = 15;
type Uint32ColumnIndex = 6 | 7 | 8 | 9 | 10 | 11 | 12 | 13 | 14 | 15;

export const ROW_BYTES = 64;
const LOG2_ROWS_PER_PAGE = 10;
const ROW_IN_PAGE_MASK = (1 << LOG2_ROWS_PER_PAGE) - 1;

/** Prefetch reads store their result here, so that the compiler does not remove them as dead code. */
export const unusedResultOfCpuPrefetch: Int32Array = new Int32Array(1);

interface VersionFields {
  modRevision: number;
  createRevision: number;
  version: number;
  valueLength: number;
  lease: LeaseId;
}

/** The generated code is slower for doubles than for an int32. */
function asInt32IfFits(value: number): number {
  return value <= 0x7fffffff ? value | 0 : value;
}

export class VersionTable {
  /** 64-bit and 32-bit views of the same pages. */
  readonly #float64Pages: Float64Array[] = [];
  readonly #uint32Pages: Uint32Array[] = [];
  #nextUnusedId: VersionId = 1;
  #freeListHead: VersionId = NO_VERSION;
  #count = 0;

  get count(): number {
    return this.#count;
  }

  /** Allocates an uninitialized row. The caller must set all fields. */
  allocate(): VersionId {
    this.#count += 1;
    const id = this.#freeListHead === NO_VERSION ? this.#nextUnusedId++ : this.#freeListHead;
    if (id === this.#freeListHead) this.#freeListHead = this.get(id, PREVIOUS_VERSION_ID_COLUMN);
    if (id >>> LOG2_ROWS_PER_PAGE === this.#float64Pages.length) {
      const page = new ArrayBuffer(ROW_BYTES << LOG2_ROWS_PER_PAGE);
      this.#float64Pages.push(new Float64Array(page));
      this.#uint32Pages.push(new Uint32Array(page));
    }
    return id;
  }

  /** Allocates a tombstone that replaces the version `former`. The caller must set its location in a segment. */
  allocateTombstoneRow(former: VersionId, revision: number, ordinal: number): VersionId {
    const id = this.allocate();
    const page = this.#uint32Pages[id >>> LOG2_ROWS_PER_PAGE] as Uint32Array;
    const row = (id & ROW_IN_PAGE_MASK) << 4;
    for (let field = 0; field < ROW_BYTES / 4; field++) page[row | field] = 0;
    page[row | KEY_REF_COLUMN] = this.get(former, KEY_REF_COLUMN);
    page[row | PREVIOUS_VERSION_ID_COLUMN] = former;
    page[row | CHANGE_NUMBER_COLUMN] = ordinal;
    this.setFloat64(id, MOD_REVISION_COLUMN, revision);
    return id;
  }

  /**
   * Allocates a row for an internal record, such as a block of stamps. Every row needs a key, so the caller passes the
   * KeyRef of the key "" as `emptyKey`.
   */
  allocateRowWithoutUserKey(emptyKey: number, modRevision: number, version: number): VersionId {
    const id = this.allocate();
    this.setFloat64(id, MOD_REVISION_COLUMN, modRevision);
    this.setFloat64(id, CREATE_REVISION_COLUMN, 0);
    this.setFloat64(id, VERSION_COUNTER_COLUMN, version);
    this.setLease(id, NO_LEASE);
    this.set(id, KEY_REF_COLUMN, emptyKey);
    this.set(id, PREVIOUS_VERSION_ID_COLUMN, NO_VERSION);
    return id;
  }

  free(id: VersionId): void {
    this.setFloat64(id, MOD_REVISION_COLUMN, 0);
    this.set(id, PREVIOUS_VERSION_ID_COLUMN, this.#freeListHead);
    this.#freeListHead = id;
    this.#count -= 1;
  }

  get(id: VersionId, field: Uint32ColumnIndex): number {
    return (this.#uint32Pages[id >>> LOG2_ROWS_PER_PAGE] as Uint32Array)[
      ((id & ROW_IN_PAGE_MASK) << 4) | field
    ] as number;
  }

  set(id: VersionId, field: Uint32ColumnIndex, value: number): void {
    (this.#uint32Pages[id >>> LOG2_ROWS_PER_PAGE] as Uint32Array)[((id & ROW_IN_PAGE_MASK) << 4) | field] =
      value;
  }

  getFloat64(id: VersionId, field: Float64Column): number {
    const page = this.#float64Pages[id >>> LOG2_ROWS_PER_PAGE] as Float64Array;
    return asInt32IfFits(page[((id & ROW_IN_PAGE_MASK) << 3) | field] as number);
  }

  /** Copies the fields of a version with one lookup of its row, and returns its KeyRef. */
  readFieldsInto(id: VersionId, target: VersionFields): number {
    const floats = this.#float64Pages[id >>> LOG2_ROWS_PER_PAGE] as Float64Array;
    const integers = this.#uint32Pages[id >>> LOG2_ROWS_PER_PAGE] as Uint32Array;
    const row = id & ROW_IN_PAGE_MASK;
    target.modRevision = asInt32IfFits(floats[(row << 3) | MOD_REVISION_COLUMN] as number);
    target.createRevision = asInt32IfFits(floats[(row << 3) | CREATE_REVISION_COLUMN] as number);
    target.version = asInt32IfFits(floats[(row << 3) | VERSION_COUNTER_COLUMN] as number);
    target.valueLength = integers[(row << 4) | VALUE_LENGTH_COLUMN] as number;
    const hasLease =
      integers[(row << 4) | LEASE_ID_LOW_BITS_COLUMN] !== 0 ||
      integers[(row << 4) | LEASE_ID_HIGH_BITS_COLUMN] !== 0;
    target.lease = hasLease ? this.lease(id) : NO_LEASE;
    return integers[(row << 4) | KEY_REF_COLUMN] as number;
  }

  setFloat64(id: VersionId, field: Float64Column, value: number): void {
    (this.#float64Pages[id >>> LOG2_ROWS_PER_PAGE] as Float64Array)[((id & ROW_IN_PAGE_MASK) << 3) | field] =
      value;
  }

  /** Prefetches a row into the CPU cache. The result only keeps the read from being optimized away. */
  readToWarmCpuCache(id: VersionId): number {
    return this.get(id, LEASE_ID_HIGH_BITS_COLUMN) ^ this.get(id, VALUE_LENGTH_COLUMN);
  }

  /** Returns false for NO_VERSION and for a deletion. */
  versionHasValue(id: VersionId): boolean {
    return id !== NO_VERSION && this.getFloat64(id, VERSION_COUNTER_COLUMN) !== 0;
  }

  lease(id: VersionId): LeaseId {
    const page = this.#uint32Pages[id >>> LOG2_ROWS_PER_PAGE] as Uint32Array;
    const low = page[((id & ROW_IN_PAGE_MASK) << 4) | LEASE_ID_LOW_BITS_COLUMN] as number;
    const high = page[((id & ROW_IN_PAGE_MASK) << 4) | LEASE_ID_HIGH_BITS_COLUMN] as number;
    return low === 0 && high === 0 ? NO_LEASE : (BigInt(high | 0) << 32n) | BigInt(low);
  }

  setLease(id: VersionId, lease: LeaseId): void {
    const isNone = lease === NO_LEASE;
    this.set(id, LEASE_ID_LOW_BITS_COLUMN, isNone ? 0 : Number(lease & 0xffffffffn) | 0);
    this.set(id, LEASE_ID_HIGH_BITS_COLUMN, isNone ? 0 : Number(lease >> 32n));
  }
}

/** Tracks values that are unreadable on disk, until a copy from another member replaces them (rule G6 in src/RULES.md). */
import { crc32 } from "node:zlib";
import type { ByteString } from "../../base/byte-string.ts";
import { RaftKvError } from "../../base/errors.ts";
import type { KeyVersion } from "./key-version.ts";
import type { VersionId } from "./store/version-table.ts";

/** Identifies a value in a way that is the same on every member. */
export type ValueIdentity = Pick<KeyVersion, "key" | "modRevision" | "valueLength" | "valueChecksum">;

/**
 * The state of the search for an intact copy of a value:
 * - "sought": the other members are being asked.
 * - "overdue": a member that may have a copy has not answered for seconds.
 * - "lost": no member has a copy.
 * - "unreadable": no member has sent a copy, but a file that may have one cannot be read.
 * - "abandoned": there is no search, because no running member uses the store, as in an offline tool.
 */
export type IntactCopySearchState = "sought" | "overdue" | "lost" | "unreadable" | "abandoned";

/** Thrown when the operating system fails the read of a value. The bytes on disk may be intact. */
export class ValueReadIoError extends RaftKvError {
  constructor(message: string) {
    super("corruption", message);
  }
}

/** The result of looking up a copy of a value. "unknown" means that some files that may hold it were not read. */
export type IntactCopyLookupResult = Uint8Array | "none" | "unknown";

const MAX_SHOWN_KEY_BYTES = 200;

/** The error thrown by a read of a damaged value. It also tracks the repair. */
export class DamagedValueError extends RaftKvError {
  readonly versionId: VersionId;
  readonly identity: ValueIdentity;
  intactCopySearchState: IntactCopySearchState;
  /** Whether the repair is over, because an intact copy has arrived or the value was compacted away. */
  isRepairedOrCompacted = false;
  /**
   * Whether log entries are applied without waiting for this value's repair. If so:
   * - A transaction that only sorts a range by the value is applied, because its writes do not depend on the order.
   * - A transaction that compares the value is skipped, because its branch cannot be chosen.
   *
   * That could make members diverge, so only an offline replay sets this flag, and only if no intact copy exists.
   */
  mayApplyLogWithoutRepair = false;
  readonly #repairStateListeners = new Set<() => void>();

  /** `found` is the error of the failed read, which names the damaged file. */
  constructor(id: VersionId, value: ValueIdentity, found: RaftKvError, search: IntactCopySearchState) {
    super("corruption", found.problem, { advice: found.advice });
    this.versionId = id;
    this.identity = value;
    this.intactCopySearchState = search;
  }

  /** Whether another member may still send an intact copy of the value. If so, a reader should wait for it. */
  get isRepairStillPossible(): boolean {
    return this.intactCopySearchState === "sought" || this.intactCopySearchState === "overdue";
  }

  /** Whether every other member has answered, and none has sent a copy. */
  get hasIntactCopySearchFailed(): boolean {
    return this.intactCopySearchState === "lost" || this.intactCopySearchState === "unreadable";
  }

  get valueDescription(): string {
    return `the value of key ${formatKey(this.identity.key)} at revision ${this.identity.modRevision}`;
  }

  /** The error message for a client whose read fails. */
  get clientMessage(): string {
    if (this.identity.key === "" && this.identity.modRevision === 1)
      return 'data that the standby has not applied yet is damaged: restart "raftkv follow run"';
    if (this.identity.key === "") {
      const stamps = `the times and authors of the revisions up to ${this.identity.modRevision} are damaged in part`;
      return `${stamps}, and ${this.intactCopySearchState === "lost" ? "no member has a copy" : "no member has sent a copy yet"}`;
    }
    const value = this.valueDescription;
    if (this.intactCopySearchState === "unreadable")
      return `${value} is in a file that cannot be read: the members' logs name the cause`;
    const what = `${value} is damaged`;
    return this.intactCopySearchState === "lost"
      ? `${what}, and no member has a copy: put or delete the key and compact, or restore a backup`
      : `${what}, and a member that may have a copy has not sent it yet`;
  }

  /**
   * Calls `action` at the next change of the repair state, so that a failed read can be retried. Returns a function
   * that unsubscribes.
   */
  onceRepairStateChanges(action: () => void): () => void {
    this.#repairStateListeners.add(action);
    return () => void this.#repairStateListeners.delete(action);
  }

  notifyWaiters(): void {
    for (const action of this.#repairStateListeners) action();
    this.#repairStateListeners.clear();
  }
}

export function formatKey(key: ByteString): string {
  return JSON.stringify(Buffer.from(key.slice(0, MAX_SHOWN_KEY_BYTES), "latin1").toString());
}

export class DamagedValues {
  /** Called when a damaged value or segment is found. It is null if no repair runs for this store. */
  onDamageFound: (() => void) | null = null;
  /** Whether a segment was found damaged since garbage collection last checked. */
  hasSegmentDamageSinceGcCheck = false;
  readonly unrepaired = new Map<VersionId, DamagedValueError>();
  /** Verified copies from other members, held in memory until they are written to a segment. */
  readonly repairedValuesAwaitingWrite = new Map<VersionId, Buffer>();

  reportDamagedSegment(): void {
    this.hasSegmentDamageSinceGcCheck = true;
    this.onDamageFound?.();
  }

  recordDamage(id: VersionId, value: ValueIdentity, found: RaftKvError): DamagedValueError {
    if (this.onDamageFound === null) return new DamagedValueError(id, value, found, "abandoned");
    const damaged = new DamagedValueError(id, value, found, "sought");
    this.unrepaired.set(id, damaged);
    this.onDamageFound();
    return damaged;
  }

  /**
   * Stores `bytes` as the replacement for a damaged value. Returns false if the value no longer needs a repair, or if
   * `bytes` has the wrong length or checksum.
   */
  acceptIntactCopy(damaged: DamagedValueError, bytes: Uint8Array): boolean {
    if (damaged.isRepairedOrCompacted || !isIntactCopy(damaged.identity, bytes)) return false;
    this.forget(damaged.versionId);
    this.repairedValuesAwaitingWrite.set(damaged.versionId, Buffer.from(bytes));
    return true;
  }

  forget(id: VersionId): void {
    const damaged = this.unrepaired.get(id);
    if (damaged !== undefined) damaged.isRepairedOrCompacted = true;
    damaged?.notifyWaiters();
    this.unrepaired.delete(id);
    this.repairedValuesAwaitingWrite.delete(id);
  }

  abandonRepairs(): void {
    this.onDamageFound = null;
    for (const damaged of this.unrepaired.values()) {
      damaged.intactCopySearchState = "abandoned";
      damaged.notifyWaiters();
    }
  }
}

export function isIntactCopy({ valueLength, valueChecksum }: ValueIdentity, bytes: Uint8Array): boolean {
  return bytes.length === valueLength && crc32(bytes) === valueChecksum;
}

/** Returns a caught error if it is a damaged value that may still be repaired. Rethrows any other error. */
export function asRepairableDamageOrRethrow(error: unknown): DamagedValueError {
  if (error instanceof DamagedValueError && error.isRepairStillPossible) return error;
  throw error;
}

/**
 * Returns the result of `read`. If `read` throws a DamagedValueError that may still be repaired, yields that error and calls `read` again in
 * the next step. The caller should wait for the error's `onceRepairStateChanges` before it resumes the generator.
 */
export function* retryAfterRepair<R>(read: () => R): Generator<DamagedValueError, R, void> {
  for (;;) {
    try {
      return read();
    } catch (error) {
      yield asRepairableDamageOrRethrow(error);
    }
  }
}

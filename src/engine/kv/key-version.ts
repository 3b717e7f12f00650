import type { ByteString } from "../../base/byte-string.ts";

/** Counts the transactions that changed something. An empty store has revision 1. */
export type Revision = number;

/** An int64: clients choose some of them. */
export type LeaseId = bigint;

export const NO_LEASE: LeaseId = 0n;

/** What one change made of a key. */
export interface KeyVersion {
  readonly key: ByteString;
  /** null: the key was deleted. Each access reads it, perhaps from disk, and throws RaftKvError if it is damaged. */
  readonly value: ByteString | null;
  readonly valueLength: number;
  /** CRC-32. */
  readonly valueChecksum: number;
  /** Like `value`, into `target[at..at+valueLength)`. `isAlone`: no other value is wanted, so nothing is read ahead. */
  readValue(target: Buffer, at: number, isAlone?: boolean): void;
  /** When the key was last created. 0 for a deletion, as `version`. */
  readonly createRevision: Revision;
  readonly modRevision: Revision;
  /** Counts the changes since the key was created. */
  readonly version: number;
  readonly lease: LeaseId;
  /** Its row in the store. */
  readonly id: number;
}

/** A version that has a value. */
export interface LiveVersion extends KeyVersion {
  readonly value: ByteString;
}

export function isLive(version: KeyVersion | null | undefined): version is LiveVersion {
  return version !== null && version !== undefined && version.version !== 0;
}

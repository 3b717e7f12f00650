import type { ByteString } from "../../base/byte-string.ts";

/** Counts the transactions that changed something. An empty store has revision 1. */
export type Revision = number;

/** Counts the changes of keys, from 1 on. */
export type ChangeNumber = number;

/** An int64: clients choose some of them. */
export type LeaseId = bigint;

export const NO_LEASE: LeaseId = 0n;

/** What one change made of a key. */
export interface KeyVersion {
  readonly key: ByteString;
  /** null: the key was deleted. */
  readonly value: ByteString | null;
  /** When the key was last created. 0 for a deletion, as `version`. */
  readonly createRevision: Revision;
  readonly modRevision: Revision;
  /** Counts the changes since the key was created. */
  readonly version: number;
  readonly lease: LeaseId;
  /** The change, which leads to the version before this one (history.ts). 0: it was compacted. */
  change: ChangeNumber;
}

/** A version that has a value. */
export interface LiveVersion extends KeyVersion {
  readonly value: ByteString;
}

export function isLive(version: KeyVersion | null | undefined): version is LiveVersion {
  return version !== null && version !== undefined && version.value !== null;
}

/** Returns what the change has made of a key that it deleted. */
export function deletionOf(key: ByteString, revision: Revision, change: ChangeNumber): KeyVersion {
  const none = { value: null, createRevision: 0, version: 0, lease: NO_LEASE };
  return { key, ...none, modRevision: revision, change };
}

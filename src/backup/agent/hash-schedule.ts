/** Decides when the agent stores a hash of the cluster's state. A test restore compares its result with these hashes. */
import type { LogIndex } from "../../engine/raft/entry.ts";
import type { HistoryCatalogue } from "../archive/catalogue.ts";

/** While writes arrive, a hash is stored at this interval, unless hashing would take more than HASH_TIME_FRACTION of a member's time. */
const HASH_EVERY_MS = 60_000;
const HASH_TIME_FRACTION = 1 / 200;

export class HashSchedule {
  /** Whether a hash must be stored at once, for example because the newest base snapshot has none. */
  isRequested = false;
  /** How many bytes of the log had been uploaded when the last hash was taken. */
  bytesAtLastHash = 0;
  /** The next periodic hash is stored with the first log upload after this time. */
  #nextAtMs = 0;

  /** Returns whether a hash is requested, or the archive has entries that the last hash does not cover. */
  isOutdated(uploadedBytes: number): boolean {
    return this.isRequested || uploadedBytes > this.bytesAtLastHash;
  }

  isDue(hasNewUploads: boolean, nowMs: number): boolean {
    return this.isRequested || (hasNewUploads && nowMs >= this.#nextAtMs);
  }

  recordStored(nowMs: number, hashingMs: number, uploadIntervalMs: number): void {
    this.isRequested = false;
    this.#nextAtMs = nowMs + Math.max(HASH_EVERY_MS, 10 * uploadIntervalMs, hashingMs / HASH_TIME_FRACTION);
  }
}

export function hasHashSince({ objects }: HistoryCatalogue, firstIndex: LogIndex): boolean {
  return objects.some(({ kind, index }) => kind === "hash" && index >= firstIndex);
}

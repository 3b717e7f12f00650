/** Decides when the agent stores a hash of the cluster's state. A test restore compares its result with these hashes. */
import type { LogIndex } from "../../engine/raft/entry.ts";
import type { ArchivedHistory } from "../archive/catalogue.ts";

/**
 * While writes arrive, the agent uploads a hash of the cluster's state to the archive at this interval. The interval
 * grows if hashing would take more than MAX_HASHING_DUTY_CYCLE of a member's time.
 */
const MIN_HASH_INTERVAL_MS = 60_000;
const MAX_HASHING_DUTY_CYCLE = 1 / 200;

export class StateHashSchedule {
  /** Whether a hash must be stored at once, for example because the newest base snapshot has none. */
  isHashNeededNow = false;
  /** How many bytes of the log had been uploaded when the last hash was taken. */
  uploadedBytesAtLastHash = 0;
  /** The next periodic state hash is stored with the first log upload after this time. */
  #nextHashAtMs = 0;

  /** Returns whether a state hash is requested, or log entries were uploaded since the last state hash. */
  isLastHashOutdated(uploadedBytes: number): boolean {
    return this.isHashNeededNow || uploadedBytes > this.uploadedBytesAtLastHash;
  }

  isDue(hasNewUploads: boolean, nowMs: number): boolean {
    return this.isHashNeededNow || (hasNewUploads && nowMs >= this.#nextHashAtMs);
  }

  recordHashUploaded(nowMs: number, hashingMs: number, uploadIntervalMs: number): void {
    this.isHashNeededNow = false;
    this.#nextHashAtMs =
      nowMs + Math.max(MIN_HASH_INTERVAL_MS, 10 * uploadIntervalMs, hashingMs / MAX_HASHING_DUTY_CYCLE);
  }
}

export function hasStateHashSince({ objects }: ArchivedHistory, firstIndex: LogIndex): boolean {
  return objects.some(({ kind, index }) => kind === "hash" && index >= firstIndex);
}

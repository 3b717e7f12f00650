/** The one place that logs and counts what a member has repaired. */
import type { Logger } from "../../../base/observability/logger.ts";
import type { Clock } from "../../../base/clock.ts";
import { DAY_MS } from "../../../base/time.ts";

/** The kinds of data that a member can repair. "rebuild" means that its files were rebuilt during startup. */
export const REPAIR_KINDS = ["value", "keys", "checkpoint", "log", "state", "rebuild"] as const;

export type RepairKind = (typeof REPAIR_KINDS)[number];

export interface Repair {
  readonly what: RepairKind;
  /** A message that names the file and its damage. */
  readonly why: string;
  /** How many values were repaired together. Absent: 1. */
  readonly count?: number;
}

/**
 * The disk is considered failing after this many repairs within one day, or after the member's files have been rebuilt
 * this many times in total.
 */
const REPAIRS_TO_SUSPECT_DISK_FAILURE = 3;

export class RepairTracker {
  readonly #log: Pick<Logger, "warn" | "error">;
  readonly #clock: Pick<Clock, "nowMs">;
  readonly #counts = new Map<RepairKind, number>();
  /** The times of the most recent repairs. */
  #recentRepairTimestampsMs: readonly number[] = [];

  constructor(log: Pick<Logger, "warn" | "error">, clock: Pick<Clock, "nowMs">) {
    this.#log = log;
    this.#clock = clock;
  }

  /** The number of repairs that this process has made, plus the rebuilds of the member's files that earlier processes made. */
  get totalCount(): number {
    return REPAIR_KINDS.reduce((sum, kind) => sum + this.countOf(kind), 0);
  }

  /** Whether repairs are so frequent that the disk should be replaced. */
  get indicatesFailingDisk(): boolean {
    if (this.countOf("rebuild") >= REPAIRS_TO_SUSPECT_DISK_FAILURE) return true;
    return (
      this.#recentRepairTimestampsMs.filter((atMs) => this.#clock.nowMs() - atMs < DAY_MS).length >=
      REPAIRS_TO_SUSPECT_DISK_FAILURE
    );
  }

  /** Whether there was a repair within a day. */
  get hasRecentRepair(): boolean {
    return this.#recentRepairTimestampsMs.some((atMs) => this.#clock.nowMs() - atMs < DAY_MS);
  }

  countOf(kind: RepairKind): number {
    return this.#counts.get(kind) ?? 0;
  }

  /** Restores the rebuild count that is saved in the member's files. */
  setRebuildCount(count: number): void {
    this.#counts.set("rebuild", count);
  }

  /** Counts and logs a repair. */
  record({ what, why, count = 1 }: Repair): void {
    this.#counts.set(what, this.countOf(what) + count);
    this.#recentRepairTimestampsMs = [...this.#recentRepairTimestampsMs, this.#clock.nowMs()].slice(
      -REPAIRS_TO_SUSPECT_DISK_FAILURE,
    );
    const fields = { what, count, why };
    if (this.indicatesFailingDisk)
      this.#log.error("damage was repaired again: replace the disk of this member", fields, "repaired");
    else this.#log.warn("damage was repaired", fields, "repaired");
  }
}

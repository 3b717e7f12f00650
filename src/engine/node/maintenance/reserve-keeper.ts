/** Measures the disk, resizes the reserve file according to disk-policy.ts, and publishes the available space (rule I8). */
import type { DiskReserve } from "../../storage/fs/reserve.ts";
import type { NodeContext } from "../node-parts.ts";
import { WRITE_AMPLIFICATION, diskBudget, type DiskMeasurement } from "./disk-policy.ts";

const FREE_SPACE_CHECK_INTERVAL_MS = 1000;
const LOW_FREE_SPACE_CHECK_INTERVAL_MS = 100;
/**
 * The free space is measured periodically, and also whenever this member has used this fraction of the space that was
 * available for new data. Just subtracting its own writes would not do, because other members may fill the same disk.
 */
const FREE_DISK_SHARE_USED_BEFORE_RECHECK = 1 / 16;

type ReserveKeeperContext = Pick<
  NodeContext,
  "machine" | "storage" | "diskSpace" | "clock" | "wake" | "fail" | "onEvent"
>;

export class ReserveKeeper {
  readonly #node: ReserveKeeperContext;
  readonly #reserve: DiskReserve;
  #measurementInProgress: Promise<void> | null = null;
  #nextMeasurementAtMs = 0;
  /** The available disk space and the total size of the segments, both as of the last measurement. */
  #lastMeasuredAvailableBytes = Infinity;
  #lastMeasuredSegmentBytes = 0;
  #isStopped = false;

  constructor(node: ReserveKeeperContext, reserve: DiskReserve) {
    this.#node = node;
    this.#reserve = reserve;
    reserve.onReserveUsed = () => {
      node.diskSpace.availableBytes = this.#lastMeasuredAvailableBytes = 0;
      this.#nextMeasurementAtMs = 0;
    };
  }

  tick(): void {
    if (this.#node.clock.nowMs() >= this.#nextMeasurementAtMs) this.#startDiskCheckAndReserveResize();
  }

  /** Subtracts newly written data from the available space. Called during housekeeping. */
  deductWritesFromAvailableSpace(): void {
    const { machine, diskSpace } = this.#node;
    const takenBytes =
      WRITE_AMPLIFICATION * (machine.store.segments.totalBytes - this.#lastMeasuredSegmentBytes);
    if (takenBytes <= 0) return;
    diskSpace.availableBytes = Math.max(0, this.#lastMeasuredAvailableBytes - takenBytes);
    if (
      takenBytes >
      FREE_DISK_SHARE_USED_BEFORE_RECHECK *
        Math.max(this.#reserve.reserveUnitBytes, this.#lastMeasuredAvailableBytes)
    )
      this.#startDiskCheckAndReserveResize();
  }

  /** Resolves when this object no longer uses the disk. */
  async stop(): Promise<void> {
    this.#isStopped = true;
    await this.#measurementInProgress;
  }

  async #measureDisk(): Promise<DiskMeasurement> {
    const { machine, storage } = this.#node;
    const { segments, versions } = machine.store;
    let [keyBytes, largestSegmentBytes] = [0, 0];
    for (const { keys, byteLength } of segments.all()) {
      keyBytes += keys.size;
      largestSegmentBytes = Math.max(largestSegmentBytes, byteLength);
    }
    return {
      totalSegmentBytes: segments.totalBytes,
      largestSegmentBytes,
      liveKeyBytesWithoutValues: (machine.keyCount / Math.max(1, versions.count)) * keyBytes,
      checkpointBytes: storage.snapshotFile?.size ?? 0,
      freeBytes: (await this.#reserve.measureFreeDiskBytes()) ?? Infinity,
      bytesInReserveFile: this.#reserve.size,
      reserveUnitBytes: this.#reserve.reserveUnitBytes,
    };
  }

  #startDiskCheckAndReserveResize(): void {
    if (this.#isStopped) return;
    this.#measurementInProgress ??= this.#resizeReserve()
      .catch(this.#node.fail)
      .finally(() => (this.#measurementInProgress = null));
  }

  async #resizeReserve(): Promise<void> {
    const { diskSpace, clock, wake, onEvent } = this.#node;
    const reserve = this.#reserve;
    const disk = await this.#measureDisk();
    diskSpace.onMeasured(disk.freeBytes === Infinity ? null : disk.freeBytes);
    let budget = diskBudget(disk, diskSpace.isNearlyFull);
    if (reserve.size !== budget.reserveBytes) {
      // Recompute the budget, because a write may have drawn on the reserve since the measurement.
      await reserve.resize((heldBytes) => {
        budget = diskBudget({ ...disk, bytesInReserveFile: heldBytes }, diskSpace.isNearlyFull);
        return budget.reserveBytesThatFitOnDisk;
      });
    }
    const { reserveBytes, isNearlyFull } = budget;
    this.#lastMeasuredAvailableBytes = diskSpace.availableBytes = budget.availableBytes;
    diskSpace.bytesLeftForSmallWrites = budget.bytesLeftForSmallWrites;
    this.#lastMeasuredSegmentBytes = disk.totalSegmentBytes;
    this.deductWritesFromAvailableSpace();
    const isHurried = diskSpace.isLowOnSpace || reserve.size < reserveBytes;
    this.#nextMeasurementAtMs =
      clock.nowMs() + (isHurried ? LOW_FREE_SPACE_CHECK_INTERVAL_MS : FREE_SPACE_CHECK_INTERVAL_MS);
    if (isNearlyFull !== diskSpace.isNearlyFull)
      onEvent({ kind: isNearlyFull ? "diskShort" : "diskHasRoom", reserveBytes });
    diskSpace.isNearlyFull = isNearlyFull;
    if (diskSpace.isLowOnSpace) wake();
  }
}

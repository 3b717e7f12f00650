/** Measures the disk, resizes the reserve file according to disk-policy.ts, and publishes the available space (rule I8). */
import type { Reserve } from "../../storage/fs/reserve.ts";
import type { NodeContext } from "../node-parts.ts";
import { WRITE_AMPLIFICATION, diskBudget, type DiskMeasurement } from "./disk-policy.ts";

const MEASURE_INTERVAL_MS = 1000;
const LOW_DISK_INTERVAL_MS = 100;
/** Measure again after writing this fraction of the available space, because several members may share a disk. */
const MEASURE_SHARE = 1 / 16;

type Parts = Pick<NodeContext, "machine" | "storage" | "diskSpace" | "clock" | "wake" | "fail" | "onEvent">;

export class ReserveKeeper {
  readonly #node: Parts;
  readonly #reserve: Reserve;
  #measuring: Promise<void> | null = null;
  #dueMs = 0;
  /** The available space and the size of the segments at the last measurement. */
  #availableBytes = Infinity;
  #segmentBytes = 0;
  #isStopped = false;

  constructor(node: Parts, reserve: Reserve) {
    this.#node = node;
    this.#reserve = reserve;
    reserve.onDrawn = () => {
      node.diskSpace.availableBytes = this.#availableBytes = 0;
      this.#dueMs = 0;
    };
  }

  tick(): void {
    if (this.#node.clock.nowMs() >= this.#dueMs) this.#measure();
  }

  /** Subtracts newly written data from the available space. Called during housekeeping. */
  update(): void {
    const { machine, diskSpace } = this.#node;
    const takenBytes = WRITE_AMPLIFICATION * (machine.store.segments.size - this.#segmentBytes);
    if (takenBytes <= 0) return;
    diskSpace.availableBytes = Math.max(0, this.#availableBytes - takenBytes);
    if (takenBytes > MEASURE_SHARE * Math.max(this.#reserve.unitBytes, this.#availableBytes)) this.#measure();
  }

  /** Resolves when this object no longer uses the disk. */
  async stop(): Promise<void> {
    this.#isStopped = true;
    await this.#measuring;
  }

  async #measurement(): Promise<DiskMeasurement> {
    const { machine, storage } = this.#node;
    const { segments, versions } = machine.store;
    let [keyBytes, largestSegmentBytes] = [0, 0];
    for (const { keys, size } of segments.all()) {
      keyBytes += keys.size;
      largestSegmentBytes = Math.max(largestSegmentBytes, size);
    }
    return {
      segmentBytes: segments.size,
      largestSegmentBytes,
      liveKeyBytes: (machine.size / Math.max(1, versions.count)) * keyBytes,
      checkpointBytes: storage.snapshotFile?.size ?? 0,
      freeBytes: (await this.#reserve.freeBytes()) ?? Infinity,
      heldBytes: this.#reserve.size,
      unitBytes: this.#reserve.unitBytes,
    };
  }

  #measure(): void {
    if (this.#isStopped) return;
    this.#measuring ??= this.#refill()
      .catch(this.#node.fail)
      .finally(() => (this.#measuring = null));
  }

  async #refill(): Promise<void> {
    const { diskSpace, clock, wake, onEvent } = this.#node;
    const reserve = this.#reserve;
    const disk = await this.#measurement();
    diskSpace.onMeasured(disk.freeBytes === Infinity ? null : disk.freeBytes);
    let budget = diskBudget(disk, diskSpace.isShort);
    if (reserve.size !== budget.reserveBytes) {
      // Recompute the budget, because a write may have drawn on the reserve since the measurement.
      await reserve.resize((heldBytes) => {
        budget = diskBudget({ ...disk, heldBytes }, diskSpace.isShort);
        return budget.fittingBytes;
      });
    }
    const { reserveBytes, isShort } = budget;
    this.#availableBytes = diskSpace.availableBytes = budget.availableBytes;
    diskSpace.updateBytes = budget.updateBytes;
    this.#segmentBytes = disk.segmentBytes;
    this.update();
    const isHurried = diskSpace.isTight || reserve.size < reserveBytes;
    this.#dueMs = clock.nowMs() + (isHurried ? LOW_DISK_INTERVAL_MS : MEASURE_INTERVAL_MS);
    if (isShort !== diskSpace.isShort) onEvent({ kind: isShort ? "diskShort" : "diskHasRoom", reserveBytes });
    diskSpace.isShort = isShort;
    if (diskSpace.isTight) wake();
  }
}

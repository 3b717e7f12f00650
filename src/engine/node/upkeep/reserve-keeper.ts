/** Measures the disk, and applies the budget of disk-policy.ts: it resizes the reserve, and publishes the room (I8). */
import type { Reserve } from "../../storage/fs/reserve.ts";
import type { NodeContext } from "../node-parts.ts";
import { COPIES, diskBudget, type DiskMeasurement } from "./disk-policy.ts";

const MEASURE_MS = 1000;
const TIGHT_MEASURE_MS = 100;
/** The disk is also measured when new data has taken this share of the room: several members may use one disk. */
const MEASURE_SHARE = 1 / 16;

type Parts = Pick<NodeContext, "machine" | "storage" | "diskSpace" | "clock" | "wake" | "fail" | "onEvent">;

export class ReserveKeeper {
  readonly #node: Parts;
  readonly #reserve: Reserve;
  #measuring: Promise<void> | null = null;
  #dueMs = 0;
  /** The room at the last measurement, and the size of the segments before it. */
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

  /** Called with the chores, after entries are applied. */
  update(): void {
    const { machine, diskSpace } = this.#node;
    const takenBytes = COPIES * (machine.store.segments.size - this.#segmentBytes);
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
      // A write may draw on the reserve before the resizing begins.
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
    this.#dueMs = clock.nowMs() + (isHurried ? TIGHT_MEASURE_MS : MEASURE_MS);
    if (isShort !== diskSpace.isShort) onEvent({ kind: isShort ? "diskShort" : "diskHasRoom", reserveBytes });
    diskSpace.isShort = isShort;
    if (diskSpace.isTight) wake();
  }
}

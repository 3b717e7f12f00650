/**
 * Keeps the reserve (storage/fs/reserve.ts) as large as the way out of a full disk needs, and works out the room: the free
 * space that is left for new data when the reserve is whole (I8).
 */
import type { Reserve } from "../../storage/fs/reserve.ts";
import type { NodeContext } from "../node-parts.ts";

const MIB = 1024 * 1024;
/** In units of the reserve, which are MiB on a real disk. For the log, the state file, and the ends of segments that are still in memory. */
const BASE_UNITS = 2;
const MAX_BYTES = 256 * MIB;
/** Stays free beside the reserve, so that ordinary writes do not draw on it. */
const MARGIN_UNITS = 1;

/** With less room, the largest put does not fit. The shortage ends at a higher mark, so that it is logged once. */
const SHORT_UNITS = 3;
const AMPLE_UNITS = 5;

const MEASURE_MS = 1000;
const TIGHT_MEASURE_MS = 100;
/** The disk is also measured when new data has taken this share of the room: several members may use one disk. */
const MEASURE_SHARE = 1 / 16;

/** New data is written to the log and to a segment. */
export const COPIES = 2;

/** Returns the part of the reserve that small updates may use, for a store whose segments have this size. */
export function updateShareOf(segmentBytes: number, unitBytes: number = MIB): number {
  return unitBytes * Math.min(32, 1 + Math.floor(segmentBytes / (32 * unitBytes)));
}

type Parts = Pick<NodeContext, "machine" | "storage" | "diskSpace" | "clock" | "wake" | "fail" | "onEvent">;

export class ReserveKeeper {
  readonly #node: Parts;
  readonly #reserve: Reserve;
  #measuring: Promise<void> | null = null;
  #dueMs = 0;
  /** The room at the last measurement, and the size of the segments before it. */
  #roomBytes = Infinity;
  #segmentBytes = 0;
  #isStopped = false;

  constructor(node: Parts, reserve: Reserve) {
    this.#node = node;
    this.#reserve = reserve;
    reserve.onDrawn = () => {
      node.diskSpace.roomBytes = this.#roomBytes = 0;
      this.#dueMs = 0;
    };
  }

  tick(): void {
    if (this.#node.clock.nowMs() >= this.#dueMs) this.#measure();
  }

  /** Called in every turn, after its entries are applied. */
  update(): void {
    const { machine, diskSpace } = this.#node;
    const takenBytes = COPIES * (machine.store.segments.size - this.#segmentBytes);
    if (takenBytes <= 0) return;
    diskSpace.roomBytes = Math.max(0, this.#roomBytes - takenBytes);
    if (takenBytes > MEASURE_SHARE * Math.max(this.#reserve.unitBytes, this.#roomBytes)) this.#measure();
  }

  /** Resolves when this object no longer uses the disk. */
  async stop(): Promise<void> {
    this.#isStopped = true;
    await this.#measuring;
  }

  /** Deleting all keys writes a record for each. A collection copies two thirds of a segment, and needs a checkpoint beside the last. */
  #wantedBytes(): number {
    const { machine, storage } = this.#node;
    const { segments, versions } = machine.store;
    let [keyBytes, largestBytes] = [0, 0];
    for (const { keys, size } of segments.all()) {
      keyBytes += keys.size;
      largestBytes = Math.max(largestBytes, size);
    }
    const liveShare = machine.size / Math.max(1, versions.count);
    const bytes = liveShare * keyBytes + (2 / 3) * largestBytes + 2 * (storage.snapshotFile?.size ?? 0);
    const { unitBytes } = this.#reserve;
    return Math.min(MAX_BYTES, unitBytes * (BASE_UNITS + Math.round(bytes / unitBytes)));
  }

  #measure(): void {
    if (this.#isStopped) return;
    this.#measuring ??= this.#refill()
      .catch(this.#node.fail)
      .finally(() => (this.#measuring = null));
  }

  async #refill(): Promise<void> {
    const { machine, diskSpace, clock, wake, onEvent } = this.#node;
    const reserve = this.#reserve;
    const { unitBytes } = reserve;
    const marginBytes = MARGIN_UNITS * unitBytes;
    const segmentBytes = machine.store.segments.size;
    const wayOutBytes = this.#wantedBytes();
    const reserveBytes = wayOutBytes + updateShareOf(segmentBytes, unitBytes);
    const freeBytes = (await reserve.freeBytes()) ?? Infinity;
    let heldBytes = reserve.size;
    if (heldBytes !== reserveBytes) {
      await reserve.resize((size) => {
        heldBytes = size;
        return Math.min(reserveBytes, size + Math.max(0, freeBytes - marginBytes));
      });
    }
    this.#roomBytes = diskSpace.roomBytes = Math.max(0, freeBytes + heldBytes - reserveBytes - marginBytes);
    diskSpace.updateBytes = Math.max(0, freeBytes + heldBytes - wayOutBytes);
    this.#segmentBytes = segmentBytes;
    this.update();
    const isHurried = diskSpace.isTight || reserve.size < reserveBytes;
    this.#dueMs = clock.nowMs() + (isHurried ? TIGHT_MEASURE_MS : MEASURE_MS);
    const isShort = this.#roomBytes < unitBytes * (diskSpace.isShort ? AMPLE_UNITS : SHORT_UNITS);
    if (isShort !== diskSpace.isShort) onEvent({ kind: isShort ? "diskShort" : "diskHasRoom", reserveBytes });
    diskSpace.isShort = isShort;
    if (diskSpace.isTight) wake();
  }
}

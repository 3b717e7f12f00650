/**
 * The one gate for work whose size depends on the store, and for answers that are built as they are sent.
 *
 * Work takes a slot before its first allocation, and keeps it until its bytes have left or its call has ended. A slot is
 * always counted in one of three places:
 *
 *   small lane   Slots of at most one chunk. They never wait for large ones.
 *   large lane   All other slots. Connections take turns in both lanes.
 *   parked       Slots that have lasted while others wait. Parking frees the lane, so that a slow client holds up neither
 *                other clients nor its own later calls, which it may want to read first.
 *
 * If no more slots can be parked and work keeps waiting, calls with slow clients are ended, as few as needed. A parked call
 * gives way only if its client reads nothing, or to a much faster one. So slow clients cannot keep each other from finishing.
 */
import { declarePendingWork } from "../../base/process/pending-work.ts";
import { ClientMemoryQuota, MemorySemaphore, type MemoryReservation } from "./http2/memory-semaphore.ts";

export const MAX_SMALL_SLOT_BYTES = 256 * 1024;

/** While work waits, the slots are checked at this interval. */
const CHECK_INTERVAL_MS = 100;

/** A slot that holds up only its own connection is parked after this many checks. Its client may be about to read. */
const CHECKS_BEFORE_PARKING_FOR_OWN_CALLS = 6;

/** A call is ended only if it has waited this long for its client, and other work has waited as long for its memory. */
export const SLOW_READER_PATIENCE_MS = 3000;
const PATIENCE_CHECKS = SLOW_READER_PATIENCE_MS / CHECK_INTERVAL_MS;

/** A parked call gives way to one whose client reads this many times as fast. */
const SPEED_FACTOR_TO_DISPLACE = 4;

/** How long `hasRecentlyStarved` stays true, so that it does not flap between two waiters. */
const STARVATION_MEMORY_MS = 10_000;

export interface GateLimits {
  /** The soft limit of the large lane. The small lane has half of it. */
  readonly laneBytes: number;
  /** The soft limit of one connection in each lane. */
  readonly perClientBytes: number;
  readonly parkedBytes: number;
  readonly isProcessShort?: () => boolean;
}

export interface SlotSize {
  /** What the work holds until it ends, such as a list of keys. */
  readonly keptBytes: number;
  /** The largest part of the answer that is encoded at a time. */
  readonly chunkBytes: number;
}

/** The stream on which a slot's bytes leave. */
export interface SlotStream {
  readonly sentDataFrameCount: number;
  readonly unsentBytes: number;
  /** Whether data is queued that flow control or a full socket holds back. */
  readonly isBlockedByPeer: boolean;
  /** Whether the rest of the answer is encoded, so that the work holds nothing but `unsentBytes`. */
  readonly isAnswerEncoded?: boolean;
  abortUnread(): void;
}

export class Gate {
  readonly smallLane: MemorySemaphore;
  readonly largeLane: MemorySemaphore;
  /** Only the classes in this file change this field and the fields below. */
  parkedBytes = 0;
  /** The gate's measure of time, which passes only while work waits. */
  checkCount = 0;
  /** Both sets are in the order of arrival. */
  readonly waitingSlots = new Set<Slot>();
  readonly grantedSlots = new Set<Slot>();
  #maxParkedBytes: number;
  #isCheckScheduled = false;
  #lastStarvedAtMs = -Infinity;

  constructor({ laneBytes, perClientBytes, parkedBytes, isProcessShort = () => false }: GateLimits) {
    this.smallLane = new MemorySemaphore({ totalBytes: laneBytes / 2, perClientBytes, isProcessShort });
    this.largeLane = new MemorySemaphore({ totalBytes: laneBytes, perClientBytes, isProcessShort });
    this.#maxParkedBytes = parkedBytes;
    declarePendingWork("slots of the gate", () => this.grantedSlots.size + this.waitingSlots.size);
    declarePendingWork("bytes parked at the gate", () => this.parkedBytes);
  }

  resize({ laneBytes, perClientBytes, parkedBytes }: GateLimits): void {
    this.#maxParkedBytes = parkedBytes;
    this.smallLane.resize({ totalBytes: laneBytes / 2, perClientBytes });
    this.largeLane.resize({ totalBytes: laneBytes, perClientBytes });
  }

  get waitingReservationCount(): number {
    return this.waitingSlots.size;
  }

  /** Whether work has lately waited for SLOW_READER_PATIENCE_MS or longer. */
  get hasRecentlyStarved(): boolean {
    return performance.now() - this.#lastStarvedAtMs < STARVATION_MEMORY_MS;
  }

  scheduleCheck(): void {
    if (this.#isCheckScheduled || this.waitingSlots.size === 0) return;
    this.#isCheckScheduled = true;
    setTimeout(() => {
      if (this.waitingSlots.size > 0) this.#check();
      this.#isCheckScheduled = false;
      this.scheduleCheck();
    }, CHECK_INTERVAL_MS).unref();
  }

  #check(): void {
    this.checkCount += 1;
    const slots = [...this.grantedSlots];
    for (const slot of slots) slot.observeClient();
    const isStarving = this.waitingSlots.values().some((slot) => slot.isStarving);
    if (isStarving) this.#lastStarvedAtMs = performance.now();
    const slow = isStarving ? slots.filter((slot) => slot.isParked && slot.isSlow) : [];
    slow.sort((one, other) => one.speed - other.speed || other.unreadChecks - one.unreadChecks);
    for (const slot of slots) {
      if (!slot.shouldPark) continue;
      if (isStarving) this.#abortSlowCallsFor(slot, slow);
      if (!slot.isGranted) continue;
      if (this.#missingBytesToPark(slot) <= 0) slot.park();
      else slot.countOnlyHeldBytesInLane();
    }
    // Nothing else wakes the waiters when a shortage of the whole process ends.
    this.smallLane.grantWaitingReservations();
    this.largeLane.grantWaitingReservations();
  }

  #missingBytesToPark(slot: Slot): number {
    return this.parkedBytes + slot.heldBytes - this.#maxParkedBytes;
  }

  /** Ends as few calls as are needed to get `slot` out of its lane. `slow` are parked slots, the slowest first. */
  #abortSlowCallsFor(slot: Slot, slow: Slot[]): void {
    let missingBytes = this.#missingBytesToPark(slot);
    if (missingBytes <= 0) return;
    const isInTheWay = slot.isSlow && this.waitingSlots.values().some((each) => each.isStarvedBy(slot));
    let count = 0;
    for (const each of slow) {
      const givesWay = each.isUnread || (isInTheWay && SPEED_FACTOR_TO_DISPLACE * each.speed < slot.speed);
      if (missingBytes <= 0 || !givesWay) break;
      missingBytes -= each.heldBytes;
      count += 1;
    }
    if (missingBytes <= 0) for (const each of slow.splice(0, count)) each.abort();
    else if (slot.isUnread || isInTheWay) slot.abort();
  }
}

/** One connection's access to the gate. */
export class GateClient {
  readonly gate: Gate;
  /** The gate's `checkCount` when this client last read from a slot that had lasted. Only Slot changes it. */
  lastReadAtCheck = -Infinity;
  readonly #smallLane: ClientMemoryQuota;
  readonly #largeLane: ClientMemoryQuota;

  constructor(gate: Gate) {
    this.gate = gate;
    this.#smallLane = new ClientMemoryQuota(gate.smallLane);
    this.#largeLane = new ClientMemoryQuota(gate.largeLane);
  }

  get isProxy(): boolean {
    return this.#largeLane.weight > 1;
  }

  /** Gives a proxy as many turns as `weight` clients. */
  markAsProxy(weight: number): void {
    this.#smallLane.weight = weight;
    this.#largeLane.weight = weight;
  }

  /** Asks for a slot. `onGranted` is called only if the slot is not granted at once. */
  takeSlot(
    stream: SlotStream,
    size: SlotSize,
    onGranted: () => void,
    isLarge: boolean = size.keptBytes + size.chunkBytes > MAX_SMALL_SLOT_BYTES,
  ): Slot {
    return new Slot(this, isLarge ? this.#largeLane : this.#smallLane, stream, size, onGranted);
  }
}

export class Slot {
  readonly isLarge: boolean;
  /** For how many checks in a row the client has read nothing although it could. */
  unreadChecks = 0;
  readonly #client: GateClient;
  readonly #stream: SlotStream;
  readonly #placeInLane: MemoryReservation;
  #size: SlotSize;
  #state: "waiting" | "inLane" | "parked" | "released" = "waiting";
  /** The gate's `checkCount` when the slot was asked for, and later when it was granted. */
  #sinceCheck: number;
  #parkedBytes = 0;
  #seenFrameCount = -1;
  /** Rises at each check that finds the call waiting for its client, and falls at every other check. */
  #blockedChecks = 0;
  /** A moving average of the frames that the client reads between two checks. */
  #framesPerCheck = 0;

  constructor(
    client: GateClient,
    lane: ClientMemoryQuota,
    stream: SlotStream,
    size: SlotSize,
    onGranted: () => void,
  ) {
    const { gate } = client;
    this.isLarge = lane.semaphore === gate.largeLane;
    this.#client = client;
    this.#stream = stream;
    this.#size = size;
    this.#sinceCheck = gate.checkCount;
    this.#placeInLane = lane.reserve(this.bytes, () => {
      gate.waitingSlots.delete(this);
      this.#markGranted();
      onGranted();
    });
    if (this.#placeInLane.isGranted) this.#markGranted();
    else gate.waitingSlots.add(this);
    gate.scheduleCheck();
  }

  get bytes(): number {
    return this.#size.keptBytes + this.#size.chunkBytes;
  }

  get isGranted(): boolean {
    return this.#state === "inLane" || this.#state === "parked";
  }

  get isParked(): boolean {
    return this.#state === "parked";
  }

  get isReleased(): boolean {
    return this.#state === "released";
  }

  /** Changes the size without waiting, when the work knows better what it holds. */
  resize(size: SlotSize): void {
    this.#size = size;
    if (this.isParked) this.#countAsParked(this.heldBytes);
    else this.#placeInLane.resize(this.bytes);
  }

  resizeKept(keptBytes: number): void {
    this.resize({ keptBytes, chunkBytes: this.#size.chunkBytes });
  }

  /** Makes the slot cover a chunk that has been encoded. */
  coverChunk(chunkBytes: number): void {
    if (chunkBytes > this.#size.chunkBytes) this.resize({ keptBytes: this.#size.keptBytes, chunkBytes });
  }

  /** Frees the slot, or cancels the wait for it. */
  release(): void {
    if (this.isReleased) return;
    const { gate } = this.#client;
    if (this.#seenFrameCount >= 0 && !this.isUnread) this.#client.lastReadAtCheck = gate.checkCount;
    this.#state = "released";
    gate.waitingSlots.delete(this);
    gate.grantedSlots.delete(this);
    this.#countAsParked(0);
    this.#placeInLane.release();
  }

  /** The memory in use. No further chunk is encoded while the client does not read. Only Gate uses the members from here on. */
  get heldBytes(): number {
    const { isBlockedByPeer, isAnswerEncoded, unsentBytes } = this.#stream;
    if (isAnswerEncoded === true) return Math.min(this.bytes, unsentBytes);
    return isBlockedByPeer ? Math.min(this.bytes, this.#size.keptBytes + unsentBytes) : this.bytes;
  }

  get isUnread(): boolean {
    return this.unreadChecks >= PATIENCE_CHECKS;
  }

  /** Whether the call has mostly waited for its client, for at least PATIENCE_CHECKS. */
  get isSlow(): boolean {
    return this.#blockedChecks >= PATIENCE_CHECKS;
  }

  get speed(): number {
    return this.isUnread ? 0 : this.#framesPerCheck;
  }

  /** Whether this waiting slot starves in the lane of `other`. A client's own calls are no obstacle to it while it reads them. */
  isStarvedBy(other: Slot): boolean {
    if (this.isLarge !== other.isLarge || !this.isStarving) return false;
    const { gate } = this.#client;
    return this.#client === other.#client || !(this.isLarge ? gate.largeLane : gate.smallLane).hasRoom;
  }

  /**
   * Whether this waiting slot justifies ending a call. It does not while its own client reads other calls, because a client
   * may read them one by one. That says nothing about the other clients of a proxy.
   */
  get isStarving(): boolean {
    const { gate, isProxy, lastReadAtCheck } = this.#client;
    const since = isProxy ? this.#sinceCheck : Math.max(this.#sinceCheck, lastReadAtCheck);
    return gate.checkCount - since >= PATIENCE_CHECKS;
  }

  get shouldPark(): boolean {
    if (this.#state !== "inLane") return false;
    const { gate, isProxy } = this.#client;
    const age = gate.checkCount - this.#sinceCheck;
    const holdsUpOthers =
      isProxy || (this.isLarge ? gate.largeLane : gate.smallLane).waitingClients.length > 0;
    if (!holdsUpOthers) return age >= CHECKS_BEFORE_PARKING_FOR_OWN_CALLS;
    return this.#stream.isBlockedByPeer || age > 1;
  }

  observeClient(): void {
    const { sentDataFrameCount, isBlockedByPeer } = this.#stream;
    const hasRead = this.#seenFrameCount >= 0 && this.#seenFrameCount !== sentDataFrameCount;
    const frames = hasRead ? sentDataFrameCount - this.#seenFrameCount : 0;
    this.#seenFrameCount = sentDataFrameCount;
    this.#framesPerCheck += (frames - this.#framesPerCheck) / PATIENCE_CHECKS;
    this.#blockedChecks = isBlockedByPeer
      ? Math.min(2 * PATIENCE_CHECKS, this.#blockedChecks + 1)
      : Math.max(0, this.#blockedChecks - 1);
    if (hasRead) this.#client.lastReadAtCheck = this.#client.gate.checkCount;
    this.unreadChecks = isBlockedByPeer && !hasRead ? this.unreadChecks + 1 : 0;
    if (this.isParked) this.#countAsParked(this.heldBytes);
  }

  /** Lets more slots into the lane while this one waits for its client, and cannot be parked. */
  countOnlyHeldBytesInLane(): void {
    this.#placeInLane.resize(this.heldBytes);
  }

  park(): void {
    this.#state = "parked";
    this.#countAsParked(this.heldBytes);
    this.#placeInLane.release();
  }

  abort(): void {
    this.#stream.abortUnread();
    this.release();
  }

  #markGranted(): void {
    const { gate } = this.#client;
    this.#state = "inLane";
    this.#sinceCheck = gate.checkCount;
    gate.grantedSlots.add(this);
  }

  #countAsParked(bytes: number): void {
    this.#client.gate.parkedBytes += bytes - this.#parkedBytes;
    this.#parkedBytes = bytes;
  }
}

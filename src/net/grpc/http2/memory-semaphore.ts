import { remove } from "../../../base/remove.ts";

/** A client that has claimed no more than this does not wait for those that have claimed much. */
const LIGHT_BYTES = 64 * 1024;

/** How far light clients may overfill a room. */
const OVERFILL = 1.5;

export interface SemaphoreLimits {
  /** While less is claimed, one more claim of any size is granted. */
  readonly totalBytes: number;
  /** The same for one client. */
  readonly shareBytes: number;
  /**
   * For claims that last as long as a client likes. After one or two such periods, they count only in the client's share, so
   * that it delays only itself.
   */
  readonly patienceMs?: number;
}

/** Memory for one purpose, which clients claim before it is used. When it is full they wait, and get what becomes free in turns. */
export class MemorySemaphore {
  readonly limits: SemaphoreLimits;
  /** Of the claims that count only in their shares. */
  privateBytes = 0;
  /** The fields and methods from here on are only for Share and Claim. */
  claimedBytes = 0;
  waitingClaims = 0;
  /** The granted claims, if there is a limit to patience. */
  readonly watched: Claim[] = [];
  /** The shares that wait only for other shares. The first is next. */
  readonly due: Share[] = [];
  #isGranting = false;
  #isWatching = false;

  constructor(limits: SemaphoreLimits) {
    this.limits = limits;
  }

  grantWaiting(): void {
    // Whoever gets a claim may release another one.
    if (this.#isGranting) return;
    this.#isGranting = true;
    while (this.due.length > 0 && this.claimedBytes < this.limits.totalBytes) this.due.shift()?.grantNext();
    this.#isGranting = false;
  }

  /** Looks for claims that last too long, while others wait. */
  watch(): void {
    const { patienceMs } = this.limits;
    if (patienceMs === undefined || this.#isWatching || this.waitingClaims === 0) return;
    this.#isWatching = true;
    setTimeout(() => {
      for (const claim of this.watched.slice()) claim.age();
      this.#isWatching = false;
      this.watch();
    }, patienceMs).unref();
  }
}

/** What one client has of a room. Its claims are granted in order. */
export class Share {
  readonly room: MemorySemaphore;
  /** Only Claim changes it. */
  claimedBytes = 0;
  readonly #waiting: Claim[] = [];
  #isDue = false;

  constructor(room: MemorySemaphore) {
    this.room = room;
  }

  /** `onGranted` is called only if the claim that is returned has to wait. */
  claim(bytes: number, onGranted: () => void): Claim {
    const claim = new Claim(this, bytes);
    const { claimedBytes, due, limits } = this.room;
    const isFree = due.length === 0 && claimedBytes < limits.totalBytes;
    const isLight = this.claimedBytes + bytes <= LIGHT_BYTES && claimedBytes < OVERFILL * limits.totalBytes;
    if (this.#waiting.length === 0 && this.#hasRoom && (isFree || isLight)) {
      claim.grant();
    } else {
      claim.wait(onGranted);
      this.#waiting.push(claim);
      this.#line();
      this.room.watch();
    }
    return claim;
  }

  get isWaiting(): boolean {
    return this.#waiting.length > 0;
  }

  /** Grants waiting claims out of turn, as private ones, while `mayGrant` returns true. */
  overdraw(mayGrant: () => boolean): void {
    while (this.isWaiting && mayGrant()) {
      const claim = this.#waiting.shift();
      claim?.grant();
      claim?.makePrivate();
    }
  }

  /** Only for MemorySemaphore: it is the turn of this share. */
  grantNext(): void {
    this.#isDue = false;
    if (this.#hasRoom) this.#waiting.shift()?.grant();
    this.#line();
  }

  /** Only for Claim: there may be room for others. */
  changed(): void {
    this.#line();
    this.room.grantWaiting();
  }

  get #hasRoom(): boolean {
    return this.claimedBytes < this.room.limits.shareBytes;
  }

  #line(): void {
    while (this.#waiting[0]?.isReleased === true) this.#waiting.shift();
    if (this.#isDue || this.#waiting.length === 0 || !this.#hasRoom) return;
    this.#isDue = true;
    this.room.due.push(this);
  }
}

export class Claim {
  /** Asked while others wait. If true, the claim is released: the client ignores this call, and may wait for its others. */
  isStalled: (() => boolean) | null = null;
  readonly #share: Share;
  #bytes: number;
  /** "private": it counts in its share, but not in the room. */
  #state: "waiting" | "granted" | "private" | "released" = "waiting";
  #onGranted: (() => void) | null = null;
  #isOld = false;

  constructor(share: Share, bytes: number) {
    this.#share = share;
    this.#bytes = bytes;
  }

  get isGranted(): boolean {
    return this.#state === "granted" || this.#state === "private";
  }

  get isReleased(): boolean {
    return this.#state === "released";
  }

  /** Corrects the size, also if there is no room for that. */
  resize(bytes: number): void {
    this.#count(bytes - this.#bytes);
    this.#bytes = bytes;
    this.#share.changed();
  }

  growTo(bytes: number): void {
    if (bytes > this.#bytes) this.resize(bytes);
  }

  /** From now on it is up to the client how long the claim lasts, so other clients do not wait for it. */
  makePrivate(): void {
    if (this.#state !== "granted") return;
    this.#share.room.claimedBytes -= this.#bytes;
    this.#share.room.privateBytes += this.#bytes;
    this.#state = "private";
    this.#share.changed();
  }

  /** Gives the room back, or stops waiting for it. */
  release(): void {
    if (this.isReleased) return;
    const { room } = this.#share;
    if (this.isGranted && room.limits.patienceMs !== undefined) remove(room.watched, this);
    this.#count(-this.#bytes);
    this.#state = "released";
    this.#stopWaiting();
    this.#share.changed();
  }

  /** Only for Share. */
  wait(onGranted: () => void): void {
    this.#onGranted = onGranted;
    this.#share.room.waitingClaims += 1;
  }

  /** Only for Share. */
  grant(): void {
    if (this.isReleased) return;
    const { room } = this.#share;
    this.#state = "granted";
    this.#count(this.#bytes);
    if (room.limits.patienceMs !== undefined) room.watched.push(this);
    this.#stopWaiting()?.();
  }

  /** Only for MemorySemaphore. */
  age(): void {
    if (this.isStalled?.() === true) this.release();
    else if (this.#isOld) this.makePrivate();
    this.#isOld = true;
  }

  #stopWaiting(): (() => void) | null {
    const onGranted = this.#onGranted;
    if (onGranted !== null) this.#share.room.waitingClaims -= 1;
    this.#onGranted = null;
    return onGranted;
  }

  #count(bytes: number): void {
    if (this.isGranted) this.#share.claimedBytes += bytes;
    if (this.#state === "granted") this.#share.room.claimedBytes += bytes;
    else if (this.#state === "private") this.#share.room.privateBytes += bytes;
  }
}

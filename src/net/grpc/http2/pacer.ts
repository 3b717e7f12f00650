/**
 * Sends large messages no faster than the peer reads them, and knows whether it does. The socket tells neither: the kernel takes
 * megabytes at once, and TCP fills the queue of a narrow link, in which heartbeats of other connections then wait for seconds.
 *
 * A large message leaves in bursts, each followed by a PING. Every HTTP/2 peer answers a PING when it has read all bytes before it.
 *
 *   DATA DATA ... DATA PING -------------------> answer
 *   |<---- BURST_MS ----->|<---- round trip ---->|
 *
 * The answers give the rate of the link. The window limits the bytes in flight to what it carries in a round trip plus BURST_MS. The
 * round trip is measured by a probe: a PING while nothing is in flight.
 *
 * When answers suddenly come late, the link has become either narrow or long. The window shrinks in both cases, and probes follow as
 * soon as it is small. If two of them are as late, the link is long, and the window is restored. On a link that stays the limit, probes
 * are PROBE_MS apart. They wait behind other connections there, and frequent ones would let senders take each other's queues for the
 * round trip.
 *
 * Small messages leave without PINGs, as long as few of them may be unread.
 */

/** How long a burst should occupy the link. Heartbeats wait about as long. */
const BURST_MS = 40;
const MIN_BURST_BYTES = 2 * 1024;
const FIRST_WINDOW_BYTES = 8 * 1024;

/** After a pause of this length, the link may have changed, and is measured again. */
const IDLE_MS = 1000;

/** How long a round trip that was measured counts while the link is the limit. */
const PROBE_MS = 2000;

/** An answer is late if it takes this much longer than 1.25 round trips. On a long link, probing for less costs more than it saves. */
const LATE_MS = 0.75 * BURST_MS;

/** While the window allows this rate, a late answer causes no probe. A busy peer answers late again and again, and data waits for a probe. */
const AMPLE_BYTES_PER_MS = 2500;

/** Messages leave without PINGs while those in flight have up to half the window, and up to this size. */
const MAX_UNPACED_BYTES = 32 * 1024;

/** A large burst has a PING after so many bytes, so that progress shows if the link has just become narrow. */
const STEP_BYTES = 64 * 1024;

/** The lowest rate that counts as progress: four followers share 1 Mbit/s. */
const MIN_BYTES_PER_MS = 32;

/** A link is slow if it stays below 10 Mbit/s for bursts that take SLOW_MS together. */
const SLOW_BYTES_PER_MS = 1250;
const SLOW_MS = 2000;

/** What a client learns about its link, over all its connections. */
export interface PaceListener {
  /** The peer has read more of a large message. */
  progressed?(): void;
  /** Called again and again while the link is slow. */
  slow(bytesPerSecond: number): void;
}

/** What a pacer needs of its connection. */
export interface PacedLink {
  /** Calls `onAnswer` when the peer has read all earlier frames. */
  ping(onAnswer?: () => void): void;
  /** The pacer may have room again. */
  resume(): void;
}

interface Burst {
  /** `sentBytes` before it. */
  readonly start: number;
  readonly maxBytes: number;
  readonly beganAtMs: number;
}

/** Begins with a late answer after a time without any, or with a very late one. */
interface SuddenDelay {
  /** Of the last late answer. */
  ms: number;
  /** Before the first one. */
  readonly windowBytes: number;
  /** How many probes have taken as long. */
  probes: number;
}

export class Pacer {
  /** Counts the bytes of all bursts. */
  sentBytes = 0;
  readonly #link: PacedLink;
  readonly #listener: PaceListener;
  readonly #nowMs: () => number;
  /** How many of `sentBytes` have a PING after them, and how many the peer has read. */
  #markedBytes = 0;
  #takenBytes = 0;
  /** Counts the bytes outside bursts, and those of them that the peer has read. */
  #unpacedBytes = 0;
  #unpacedTakenBytes = 0;
  #answeredAtMs = -Infinity;
  #judgedAtMs = -Infinity;
  #usedAtMs = -Infinity;
  #windowBytes = FIRST_WINDOW_BYTES;
  /** The window that fitted the last answer. */
  #fittingBytes = Infinity;
  /** The shortest of the last two probes and the answers since, because a probe may wait behind other connections. */
  #roundTripMs = 0;
  #lastProbe = { ms: Infinity, atMs: -Infinity };
  /** "due": data waits until nothing is in flight, and then for the answer to a probe. */
  #probe: "none" | "due" | "sent" = "none";
  /** Of the last late answer; -Infinity if the queue has been empty since. */
  #lateAtMs = -Infinity;
  /** Set until probes have shown its cause. */
  #suddenDelay: SuddenDelay | null = null;
  /** The burst that is being sent. */
  #burst: Burst | null = null;
  /** The bursts since the link was last judged. */
  #measured = { bytes: 0, ms: 0 };

  constructor(link: PacedLink, listener: PaceListener, nowMs: () => number = () => performance.now()) {
    this.#link = link;
    this.#listener = listener;
    this.#nowMs = nowMs;
  }

  /** Whether all data must wait for `resume`. */
  get isFull(): boolean {
    if (this.#burst !== null) return false;
    if (this.#probe !== "none") return true;
    if (this.sentBytes === this.#takenBytes) return false;
    return this.#availableBytes < Math.max(MIN_BURST_BYTES, this.#fullBurstBytes / 4);
  }

  get #availableBytes(): number {
    return this.#windowBytes - (this.sentBytes - this.#takenBytes);
  }

  get #fullBurstBytes(): number {
    return Math.max(
      MIN_BURST_BYTES,
      Math.floor((this.#windowBytes * BURST_MS) / (BURST_MS + this.#roundTripMs)),
    );
  }

  /** When the peer's silence begins: at its last answer, plus the time that the narrowest link needs until the next PING. */
  get silentFromMs(): number {
    return this.#answeredAtMs + Math.min(this.#markedBytes - this.#takenBytes, STEP_BYTES) / MIN_BYTES_PER_MS;
  }

  /** Returns whether the peer has read what was sent when `sentBytes` had this value. */
  hasTaken(sentBytes: number): boolean {
    return this.#takenBytes >= Math.min(sentBytes, this.#markedBytes);
  }

  /** Called before a message when all earlier ones are answered. A probe delays nothing then. */
  idle(): void {
    this.#unpacedTakenBytes = this.#unpacedBytes;
    const sentAtMs = this.#nowMs();
    if (sentAtMs - this.#lastProbe.atMs <= PROBE_MS || this.sentBytes > this.#takenBytes) return;
    this.#lastProbe.atMs = sentAtMs;
    this.#link.ping(() => this.#probed(sentAtMs, this.#nowMs()));
    this.#link.ping();
  }

  /** Called before each DATA frame, with what its message still lacks. Returns how many bytes the frame may have. */
  admit(restBytes: number): number {
    if (this.#burst === null) {
      if (this.#needsNoBurst(restBytes)) return restBytes;
      const maxBytes = Math.max(MIN_BURST_BYTES, Math.min(this.#fullBurstBytes, this.#availableBytes));
      this.#burst = { start: this.sentBytes, maxBytes, beganAtMs: this.#usedAtMs };
    }
    return this.#burst.start + this.#burst.maxBytes - this.sentBytes;
  }

  /** In place of `admit`: returns whether a whole message may leave now, with no burst in flight before it. */
  admitsAtOnce(byteLength: number): boolean {
    return this.#burst === null && this.sentBytes === this.#takenBytes && this.#needsNoBurst(byteLength);
  }

  #needsNoBurst(byteLength: number): boolean {
    const unpacedBytes = this.#unpacedBytes - this.#unpacedTakenBytes + byteLength;
    if (unpacedBytes <= MIN_BURST_BYTES / 2) return true;
    const nowMs = this.#nowMs();
    if (nowMs - Math.max(this.#usedAtMs, this.#answeredAtMs) > IDLE_MS) {
      this.#windowBytes = Math.min(this.#windowBytes, FIRST_WINDOW_BYTES);
    }
    this.#usedAtMs = nowMs;
    return unpacedBytes <= Math.min(this.#windowBytes / 2, MAX_UNPACED_BYTES);
  }

  /** Called after each DATA frame. `isComplete`: it ends its message. */
  sent(byteLength: number, isComplete: boolean): void {
    const burst = this.#burst;
    if (burst === null) return void (this.#unpacedBytes += byteLength);
    this.sentBytes += byteLength;
    const bytes = this.sentBytes - burst.start;
    if (isComplete || bytes >= burst.maxBytes) {
      const flightBytes = this.sentBytes - this.#takenBytes;
      this.#burst = null;
      this.#markPromptly((nowMs) => {
        this.#resize(flightBytes, nowMs - burst.beganAtMs);
        this.#judge(bytes, burst.beganAtMs, nowMs);
      });
    } else if (this.sentBytes - this.#markedBytes >= STEP_BYTES) {
      this.#mark(() => {});
    }
  }

  #sendProbe(): void {
    const sentAtMs = this.#nowMs();
    this.#probe = "sent";
    this.#markPromptly((atMs) => {
      this.#probed(sentAtMs, atMs);
      this.#explainDelay(atMs - sentAtMs);
      this.#probe = this.#suddenDelay === null ? "none" : "due";
    });
  }

  #probed(sentAtMs: number, atMs: number): void {
    const ms = atMs - sentAtMs;
    this.#roundTripMs = Math.min(ms, this.#lastProbe.ms);
    this.#lastProbe = { ms, atMs };
  }

  #explainDelay(probeMs: number): void {
    const delay = this.#suddenDelay;
    if (delay === null) return;
    if (Math.abs(probeMs - delay.ms) <= BURST_MS) {
      const isConfirmed = ++delay.probes === 2 || probeMs < this.#roundTripMs + BURST_MS / 4;
      if (!isConfirmed) return;
      this.#windowBytes = Math.max(this.#windowBytes, delay.windowBytes);
    }
    this.#suddenDelay = null;
  }

  #mark(onAnswer: (nowMs: number) => void): void {
    const { sentBytes } = this;
    const unpacedBytes = this.#unpacedBytes;
    this.#markedBytes = sentBytes;
    this.#link.ping(() => {
      this.#answeredAtMs = this.#nowMs();
      if (sentBytes > this.#takenBytes) this.#listener.progressed?.();
      this.#takenBytes = sentBytes;
      this.#unpacedTakenBytes = Math.max(this.#unpacedTakenBytes, unpacedBytes);
      onAnswer(this.#answeredAtMs);
      if (this.#probe === "due" && this.#takenBytes === this.sentBytes) this.#sendProbe();
      this.#link.resume();
    });
  }

  /** RaftKV delays the answer to a PING until the next one arrives (outbox.ts). */
  #markPromptly(onAnswer: (nowMs: number) => void): void {
    this.#mark(onAnswer);
    this.#link.ping();
  }

  /** The answer to a burst has taken `ms`, in which the peer has read `bytes`: the burst, and what was in flight before it. */
  #resize(bytes: number, ms: number): void {
    this.#roundTripMs = Math.min(this.#roundTripMs, ms);
    const queuedMs = ms - this.#roundTripMs;
    if (queuedMs >= LATE_MS + this.#roundTripMs / 4) this.#noteLate(ms);
    else this.#noteTimely(ms);
    const gain = queuedMs < BURST_MS / 4 ? 2 : Math.min(2, (this.#roundTripMs + BURST_MS) / ms);
    // A window that has room for one short burst only would never grow.
    const fittingBytes = Math.floor(gain * Math.max(bytes, MIN_BURST_BYTES));
    if (gain >= 1) {
      this.#windowBytes = Math.max(this.#windowBytes, fittingBytes);
    } else {
      // One late answer may be a delay of an event loop.
      const shownBytes = Math.max(MIN_BURST_BYTES, fittingBytes, this.#fittingBytes);
      this.#windowBytes = Math.min(this.#windowBytes, shownBytes);
      if (this.#probe === "none" && this.#nowMs() - this.#lastProbe.atMs > PROBE_MS) this.#probe = "due";
    }
    this.#fittingBytes = fittingBytes;
  }

  #noteLate(ms: number): void {
    const nowMs = this.#nowMs();
    const isVeryLate = ms > 2 * (this.#roundTripMs + LATE_MS);
    if (this.#suddenDelay !== null) this.#suddenDelay.ms = ms;
    else if (isVeryLate || nowMs - this.#lateAtMs > PROBE_MS)
      this.#suddenDelay = { ms, windowBytes: this.#windowBytes, probes: 0 };
    if (this.#suddenDelay !== null && this.#windowBytes < AMPLE_BYTES_PER_MS * ms) this.#probe = "due";
    this.#lateAtMs = nowMs;
  }

  #noteTimely(ms: number): void {
    if (this.#probe === "none") this.#suddenDelay = null;
    if (ms < BURST_MS / 4) this.#lateAtMs = -Infinity;
  }

  /** Reports a slow link. A short burst on a long link does not count: it shows only the round trip. */
  #judge(bytes: number, beganAtMs: number, nowMs: number): void {
    const ms = nowMs - Math.max(beganAtMs, this.#judgedAtMs);
    this.#judgedAtMs = nowMs;
    if (nowMs - beganAtMs < this.#roundTripMs + BURST_MS / 2 && bytes < SLOW_BYTES_PER_MS * ms) return;
    const measured = this.#measured;
    measured.bytes += bytes;
    measured.ms += ms;
    if (measured.ms < SLOW_MS) return;
    const bytesPerMs = measured.bytes / measured.ms;
    if (bytesPerMs < SLOW_BYTES_PER_MS) this.#listener.slow(Math.round(1000 * bytesPerMs));
    this.#measured = { bytes: 0, ms: 0 };
  }
}

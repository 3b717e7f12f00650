/**
 * Sends large messages no faster than the peer reads them, and detects a peer that has stopped reading. Socket
 * backpressure is not enough, because the kernel buffers megabytes. TCP also fills the queue of a slow link, which
 * delays the heartbeats of other connections by seconds.
 *
 * A large message is sent in bursts, each followed by a PING. An HTTP/2 peer acknowledges a PING once it has read all
 * earlier bytes.
 *
 *   DATA DATA ... DATA PING -------------------> ack
 *   |<- TARGET_BURST_MS ->|<---- round trip ---->|
 *
 * The timing of the acks gives the bandwidth. A send window limits the bytes in flight to what the link carries in a
 * round trip plus TARGET_BURST_MS. The round-trip time is measured by a probe: a PING sent while no data is in flight.
 *
 * Example: at 1 MB/s with a round trip of 20 ms, the window settles at 60 KB and a burst at 40 KB, so a heartbeat waits
 * about 40 ms.
 *
 * When acks suddenly come late, either the bandwidth has dropped or the latency has risen. The pacer first shrinks the
 * window, and then sends probes. A probe carries no data, so low bandwidth does not slow it down. If two probes still
 * take as long as the late acks did, the cause is latency, and the window is restored. However, a probe can also queue
 * behind other senders' data, which looks like latency. So on a saturated link, probes are RTT_PROBE_INTERVAL_MS apart.
 *
 * A busy peer is late too, however little it is sent. But its acks arrive together, while a narrow link spreads them
 * out. So the window does not shrink below the bytes that were just acknowledged together. Such a group is weak evidence,
 * because acks also bunch behind an upload in the other direction. It lets the window grow only to a small size.
 *
 * The link may have become narrow during a pause, and no ack can show that before a round trip has passed. So the first
 * flight after a pause is limited, more tightly where a round trip costs little. The window then returns to its former
 * size, as far as the acks show that the link still carries it.
 *
 * Small messages are sent without PINGs, as long as few bytes are unacknowledged.
 *
 * After a pause, at most 128 KiB are sent before an ack shows that the link is still wide (rule R12).
 */

/**
 * A burst is a run of DATA frames followed by a PING. Sending one burst should take this long. Raft heartbeats on the
 * same link wait behind a burst for about the same time.
 */
const TARGET_BURST_MS = 40;
const MIN_BURST_BYTES = 2 * 1024;
const INITIAL_PACING_WINDOW_BYTES = 8 * 1024;

/** A connection that has sent no large message for this long has paused. */
const MIN_PAUSE_MS = 1000;
/** The first flight after a pause is the initial window plus what this rate (12 Mbit/s) carries in a round trip. */
const FIRST_FLIGHT_BYTES_PER_MS = 1500;
const MAX_FIRST_FLIGHT_BYTES = 128 * 1024;
/** Fewer bytes say nothing about the bandwidth, because a traffic shaper lets a short burst pass at full speed. */
const MIN_BYTES_SHOWING_BANDWIDTH = 48 * 1024;

/** Acks that arrive within this time count as arriving together. */
const ACK_GROUP_MS = TARGET_BURST_MS / 8;
const MAX_WINDOW_FROM_ACK_GROUP_BYTES = 32 * 1024;

/**
 * TLS and TCP deliver up to this many bytes of one write as a whole, even on a narrow link. So while the window is
 * about that small, each PING ends a write. Otherwise its ack would arrive together with that of the next.
 */
const MAX_BYTES_DELIVERED_AS_WHOLE = 64 * 1024;

/** The minimum time between routine measurements of the round-trip time. A late ack can trigger one sooner. */
const RTT_PROBE_INTERVAL_MS = 2000;

/**
 * A PING ack counts as late if it takes at least 1.25 round trips plus this margin. After a late ack, the pacer may stop
 * sending DATA frames while it measures the round-trip time again. A smaller margin would cause needless stops.
 */
const LATE_ACK_MARGIN_MS = 0.75 * TARGET_BURST_MS;

/**
 * The throughput above which a link counts as fast. On a fast link, a late PING ack does not trigger a new round-trip
 * measurement, because a busy peer is often late and each measurement pauses the data.
 */
const FAST_LINK_BYTES_PER_MS = 2500;

/**
 * Small messages bypass pacing, and need no PING, while their unacknowledged bytes stay within both this limit and half
 * of the send window.
 */
const MAX_UNPACED_BYTES = 32 * 1024;

/**
 * A large burst gets an extra PING each time this many bytes are sent. If the bandwidth suddenly drops, the acks of
 * these PINGs show that the peer is still reading.
 */
const BYTES_BETWEEN_PINGS = 64 * 1024;

/**
 * The lowest supported bandwidth, used to tell a slow peer from a silent one. It corresponds to four followers sharing
 * 1 Mbit/s.
 */
const MIN_SUPPORTED_LINK_BYTES_PER_MS = 32;

/** A link is reported as slow if its throughput averages less than this (10 Mbit/s) over `MIN_THROUGHPUT_SAMPLE_DURATION_MS` of sending. */
const SLOW_LINK_BYTES_PER_MS = 1250;
const MIN_THROUGHPUT_SAMPLE_DURATION_MS = 2000;

/** Receives reports about the progress and the speed of a client's uploads, from all its connections. */
export interface UploadProgressListener {
  /** Called when the peer has read `bytes` more of a large message. */
  onProgress?(bytes: number): void;
  /** Returns how many bytes may be sent after a pause before the link has confirmed any. The default is no further limit. */
  maxFirstFlightBytes?(): number;
  /** Called periodically with the measured throughput, as long as the link is slow. */
  onSlowLink(bytesPerSecond: number): void;
}

/** The connection operations that a Pacer uses. */
export interface PacedLink {
  /** Calls `onAnswer` when the peer has read all earlier frames. */
  ping(onAnswer?: () => void): void;
  /** Writes the frames so far to the socket, apart from later ones. */
  writeNow(): void;
  /** Resumes sending, because the pacer's window may have opened. */
  resumeSending(): void;
}

interface Burst {
  /** The pacer's `sentBytes` when the burst began. */
  readonly pacedBytesSentAtStart: number;
  readonly maxBytes: number;
  readonly beganAtMs: number;
}

/**
 * A period in which PING acks arrive late. It begins when an ack is late after a run of timely ones, or when one is
 * very late.
 */
interface AckDelaySpike {
  /** The latency of the most recent late ack. */
  ackLatencyMs: number;
  /**
   * The send window before the acks became late. It is restored if the cause turns out to be higher latency rather than
   * lower bandwidth.
   */
  readonly windowBytesBeforeSpike: number;
  /**
   * How many round-trip probes took about as long as `ackLatencyMs`. A probe is sent with no data in flight, so a slow
   * probe shows that latency has risen, rather than that bandwidth has dropped.
   */
  probesShowingHigherLatency: number;
}

export class UploadPacer {
  /** The total bytes sent under pacing. Small messages that bypass pacing are not counted. */
  pacedBytesSent = 0;
  readonly #link: PacedLink;
  readonly #progressListener: UploadProgressListener;
  readonly #nowMs: () => number;
  /** The value of `pacedBytesSent` at the last PING. `#pacedBytesAcked` is its value at the last acknowledged PING. */
  #pacedBytesSentAtLastPing = 0;
  #pacedBytesAcked = 0;
  /** The total bytes of small messages that bypassed pacing, and how many of those bytes the peer has read. */
  #unpacedBytesSent = 0;
  #unpacedBytesAcked = 0;
  #lastAckAtMs = -Infinity;
  /** The first of the acks that have arrived together with the latest one. */
  #firstAckOfGroup = { atMs: -Infinity, pacedBytesAcked: 0 };
  #throughputSampledAtMs = -Infinity;
  #lastSendAtMs = -Infinity;
  #windowBytes = INITIAL_PACING_WINDOW_BYTES;
  /** The end of the last pause, and the window before it. Null once the window has had to shrink. */
  #lastPause: { endedAtMs: number; pacedBytesSent: number; windowBytesBefore: number } | null = null;
  /** The window size estimated from the previous PING ack. */
  #lastWindowEstimateBytes = Infinity;
  /**
   * The estimated round-trip time. Each probe sets it to the lower latency of the last two probes. A burst that is
   * acknowledged even faster lowers it further. The minimum is used because other traffic may delay any single PING.
   */
  #roundTripMs = 0;
  #lastRttProbe = { ms: Infinity, atMs: -Infinity };
  /**
   * The state of the PING that measures the round-trip time. While "due", the PING waits for all data in flight to be
   * acknowledged. No new burst starts until the state returns to "none".
   */
  #rttProbeState: "none" | "due" | "sent" = "none";
  /**
   * When the last late PING ack arrived. A very fast ack resets this to -Infinity, because it shows that the link is no
   * longer congested.
   */
  #lastLateAckAtMs = -Infinity;
  /** Set when PING acks begin to arrive late. It is kept while probes find the cause: less bandwidth or more latency. */
  #ackDelaySpike: AckDelaySpike | null = null;
  /** The burst (a run of DATA frames that ends with a PING) being sent, or null between bursts. */
  #burst: Burst | null = null;
  /** The total size and duration of bursts since the last check for a slow link. */
  #throughputSample = { bytes: 0, ms: 0 };

  constructor(
    link: PacedLink,
    listener: UploadProgressListener,
    nowMs: () => number = () => performance.now(),
  ) {
    this.#link = link;
    this.#progressListener = listener;
    this.#nowMs = nowMs;
  }

  /** Whether sending must pause until the pacer calls `PacedLink.resumeSending`. */
  get mustPause(): boolean {
    if (this.#burst !== null) return false;
    if (this.#rttProbeState !== "none") return true;
    if (this.pacedBytesSent === this.#pacedBytesAcked) return false;
    return this.#freeWindowBytes < Math.max(MIN_BURST_BYTES, this.#targetBurstBytes / 4);
  }

  get roundTripMs(): number {
    return this.#roundTripMs;
  }

  get #freeWindowBytes(): number {
    return this.#windowBytes - (this.pacedBytesSent - this.#pacedBytesAcked);
  }

  get #targetBurstBytes(): number {
    return Math.max(
      MIN_BURST_BYTES,
      Math.floor((this.#windowBytes * TARGET_BURST_MS) / (TARGET_BURST_MS + this.#roundTripMs)),
    );
  }

  /**
   * The time by which the next PING ack would arrive even on the slowest supported link. During a slow upload, a call's
   * timeout counts from this time.
   */
  get nextAckDueAtMs(): number {
    return (
      this.#lastAckAtMs +
      Math.min(this.#pacedBytesSentAtLastPing - this.#pacedBytesAcked, BYTES_BETWEEN_PINGS) /
        MIN_SUPPORTED_LINK_BYTES_PER_MS
    );
  }

  /**
   * Returns whether the peer has read up to `sentBytes`, a value of `pacedBytesSent`. Bytes sent after the last PING
   * are ignored, because no ack can confirm them yet.
   */
  hasPeerReadUpTo(sentBytes: number): boolean {
    return this.#pacedBytesAcked >= Math.min(sentBytes, this.#pacedBytesSentAtLastPing);
  }

  /**
   * Sends a PING to measure the round-trip time, at most once per RTT_PROBE_INTERVAL_MS. Call this only while no
   * request is in flight, so that the measurement does not delay a request.
   */
  refreshRtt(): void {
    this.#unpacedBytesAcked = this.#unpacedBytesSent;
    const sentAtMs = this.#nowMs();
    if (
      sentAtMs - this.#lastRttProbe.atMs <= RTT_PROBE_INTERVAL_MS ||
      this.pacedBytesSent > this.#pacedBytesAcked
    )
      return;
    this.#lastRttProbe.atMs = sentAtMs;
    this.#link.ping(() => this.#recordRoundTrip(sentAtMs, this.#nowMs()));
    this.#link.ping();
  }

  /** Returns how many bytes the next DATA frame may carry. `restBytes` is the unsent remainder of its message. */
  allowedFrameBytes(restBytes: number): number {
    if (this.#burst === null) {
      if (this.#isSmallEnoughToSendUnpaced(restBytes)) return restBytes;
      const maxBytes = Math.max(MIN_BURST_BYTES, Math.min(this.#targetBurstBytes, this.#freeWindowBytes));
      // An ack from before the burst shows, with the one after it, how long the burst took to arrive.
      if (this.pacedBytesSent === this.#pacedBytesAcked && this.#areAcksLate)
        this.#sendProgressPingForPromptAck(() => {});
      this.#burst = { pacedBytesSentAtStart: this.pacedBytesSent, maxBytes, beganAtMs: this.#lastSendAtMs };
    }
    return this.#burst.pacedBytesSentAtStart + this.#burst.maxBytes - this.pacedBytesSent;
  }

  /**
   * Returns whether a message may bypass pacing and be sent whole right now. The message must be small, and all paced
   * data must be acknowledged.
   */
  canSendUnpaced(byteLength: number): boolean {
    return (
      this.#burst === null &&
      this.pacedBytesSent === this.#pacedBytesAcked &&
      this.#isSmallEnoughToSendUnpaced(byteLength)
    );
  }

  #isSmallEnoughToSendUnpaced(byteLength: number): boolean {
    const unpacedBytes = this.#unpacedBytesSent - this.#unpacedBytesAcked + byteLength;
    if (unpacedBytes <= MIN_BURST_BYTES / 2) return true;
    const nowMs = this.#nowMs();
    if (nowMs - Math.max(this.#lastSendAtMs, this.#lastAckAtMs) > MIN_PAUSE_MS) this.#limitFirstFlight(nowMs);
    this.#lastSendAtMs = nowMs;
    return unpacedBytes <= Math.min(this.#windowBytes / 2, MAX_UNPACED_BYTES);
  }

  #limitFirstFlight(nowMs: number): void {
    const windowBytesBefore = Math.max(this.#windowBytes, this.#lastPause?.windowBytesBefore ?? 0);
    this.#lastPause = { endedAtMs: nowMs, pacedBytesSent: this.pacedBytesSent, windowBytesBefore };
    this.#windowBytes = Math.min(
      this.#windowBytes,
      INITIAL_PACING_WINDOW_BYTES + Math.floor(FIRST_FLIGHT_BYTES_PER_MS * this.#roundTripMs),
      MAX_FIRST_FLIGHT_BYTES,
      Math.max(INITIAL_PACING_WINDOW_BYTES, this.#progressListener.maxFirstFlightBytes?.() ?? Infinity),
    );
  }

  /** Grows the window towards its size before the last pause, as far as the throughput since then allows. */
  #restoreWindow(nowMs: number): void {
    const pause = this.#lastPause;
    if (pause === null) return;
    const bytes = this.#pacedBytesAcked - pause.pacedBytesSent;
    if (bytes < MIN_BYTES_SHOWING_BANDWIDTH) return;
    const bytesPerMs = bytes / Math.max(1, nowMs - pause.endedAtMs - this.#roundTripMs);
    const fittingBytes = Math.floor(bytesPerMs * (this.#roundTripMs + TARGET_BURST_MS));
    this.#windowBytes = Math.max(this.#windowBytes, Math.min(fittingBytes, pause.windowBytesBefore));
  }

  /** Records a sent DATA frame, and sends a PING if one is due. `isComplete` is true for the last frame of a message. */
  recordSent(byteLength: number, isComplete: boolean): void {
    const burst = this.#burst;
    if (burst === null) return void (this.#unpacedBytesSent += byteLength);
    this.pacedBytesSent += byteLength;
    const bytes = this.pacedBytesSent - burst.pacedBytesSentAtStart;
    if (isComplete || bytes >= burst.maxBytes) {
      const flightBytes = this.pacedBytesSent - this.#pacedBytesAcked;
      this.#burst = null;
      this.#sendProgressPingForPromptAck((nowMs) => {
        this.#resizeWindow(flightBytes, nowMs - burst.beganAtMs);
        this.#restoreWindow(nowMs);
        this.#detectSlowLink(bytes, burst.beganAtMs, nowMs);
      });
    } else if (this.pacedBytesSent - this.#pacedBytesSentAtLastPing >= BYTES_BETWEEN_PINGS) {
      this.#sendProgressPing(() => {});
    }
  }

  #sendRttProbe(): void {
    const sentAtMs = this.#nowMs();
    this.#rttProbeState = "sent";
    this.#sendProgressPingForPromptAck((atMs) => {
      this.#recordRoundTrip(sentAtMs, atMs);
      this.#diagnoseAckDelaySpike(atMs - sentAtMs);
      this.#rttProbeState = this.#ackDelaySpike === null ? "none" : "due";
    });
  }

  #recordRoundTrip(sentAtMs: number, atMs: number): void {
    const ms = atMs - sentAtMs;
    this.#roundTripMs = Math.min(ms, this.#lastRttProbe.ms);
    this.#lastRttProbe = { ms, atMs };
  }

  #diagnoseAckDelaySpike(probeMs: number): void {
    const delay = this.#ackDelaySpike;
    if (delay === null) return;
    if (Math.abs(probeMs - delay.ackLatencyMs) <= TARGET_BURST_MS) {
      const isConfirmed =
        ++delay.probesShowingHigherLatency === 2 || probeMs < this.#roundTripMs + TARGET_BURST_MS / 4;
      if (!isConfirmed) return;
      this.#windowBytes = Math.max(this.#windowBytes, delay.windowBytesBeforeSpike);
    }
    this.#ackDelaySpike = null;
  }

  #sendProgressPing(onAnswer: (nowMs: number) => void): void {
    const { pacedBytesSent } = this;
    const unpacedBytes = this.#unpacedBytesSent;
    this.#pacedBytesSentAtLastPing = pacedBytesSent;
    this.#link.ping(() => {
      this.#lastAckAtMs = this.#nowMs();
      if (pacedBytesSent > this.#pacedBytesAcked)
        this.#progressListener.onProgress?.(pacedBytesSent - this.#pacedBytesAcked);
      this.#pacedBytesAcked = pacedBytesSent;
      if (this.#lastAckAtMs - this.#firstAckOfGroup.atMs > ACK_GROUP_MS)
        this.#firstAckOfGroup = { atMs: this.#lastAckAtMs, pacedBytesAcked: pacedBytesSent };
      this.#unpacedBytesAcked = Math.max(this.#unpacedBytesAcked, unpacedBytes);
      onAnswer(this.#lastAckAtMs);
      if (this.#rttProbeState === "due" && this.#pacedBytesAcked === this.pacedBytesSent)
        this.#sendRttProbe();
      this.#link.resumeSending();
    });
  }

  /**
   * Sends two PINGs. The ack of the first shows how much the peer has read. The second only makes that ack come
   * promptly, because a RaftKV peer delays an ack unless another PING follows (outbox.ts).
   */
  #sendProgressPingForPromptAck(onAnswer: (nowMs: number) => void): void {
    this.#sendProgressPing(onAnswer);
    this.#link.ping();
    if (this.#areAcksLate && this.#windowBytes <= 2 * MAX_BYTES_DELIVERED_AS_WHOLE) this.#link.writeNow();
  }

  /** Telling a busy peer from a narrow link costs PINGs and writes, which timely acks make needless. */
  get #areAcksLate(): boolean {
    return this.#nowMs() - this.#lastLateAckAtMs <= RTT_PROBE_INTERVAL_MS;
  }

  /** Resizes the send window from a throughput sample: `bytes` were in flight, and their PING ack arrived after `ms`. */
  #resizeWindow(bytes: number, ms: number): void {
    this.#roundTripMs = Math.min(this.#roundTripMs, ms);
    const queuedMs = ms - this.#roundTripMs;
    if (queuedMs >= LATE_ACK_MARGIN_MS + this.#roundTripMs / 4) this.#recordLateAck(ms);
    else this.#maybeClearLateAckState(ms);
    const gain = queuedMs < TARGET_BURST_MS / 4 ? 2 : Math.min(2, (this.#roundTripMs + TARGET_BURST_MS) / ms);
    // Base the estimate on at least MIN_BURST_BYTES. Otherwise a very small window could never grow.
    const groupBytes = this.#pacedBytesAcked - this.#firstAckOfGroup.pacedBytesAcked;
    const fittingBytes = Math.max(
      Math.floor(gain * Math.max(bytes, MIN_BURST_BYTES)),
      Math.min(2 * groupBytes, MAX_WINDOW_FROM_ACK_GROUP_BYTES),
    );
    if (gain >= 1 || fittingBytes >= this.#windowBytes) {
      this.#windowBytes = Math.max(this.#windowBytes, fittingBytes);
    } else {
      // A single late ack may come from a busy event loop rather than a slow link. So the window shrinks only as far as
      // both this ack and the previous ack suggest.
      const shownBytes = Math.max(MIN_BURST_BYTES, fittingBytes, groupBytes, this.#lastWindowEstimateBytes);
      if (shownBytes < this.#windowBytes) this.#lastPause = null;
      this.#windowBytes = Math.min(this.#windowBytes, shownBytes);
      if (this.#rttProbeState === "none" && this.#nowMs() - this.#lastRttProbe.atMs > RTT_PROBE_INTERVAL_MS)
        this.#rttProbeState = "due";
    }
    this.#lastWindowEstimateBytes = Math.max(fittingBytes, groupBytes);
  }

  #recordLateAck(ms: number): void {
    const nowMs = this.#nowMs();
    const isVeryLate = ms > 2 * (this.#roundTripMs + LATE_ACK_MARGIN_MS);
    if (this.#ackDelaySpike !== null) this.#ackDelaySpike.ackLatencyMs = ms;
    else if (isVeryLate || nowMs - this.#lastLateAckAtMs > RTT_PROBE_INTERVAL_MS)
      this.#ackDelaySpike = {
        ackLatencyMs: ms,
        windowBytesBeforeSpike: this.#windowBytes,
        probesShowingHigherLatency: 0,
      };
    if (this.#ackDelaySpike !== null && this.#windowBytes < FAST_LINK_BYTES_PER_MS * ms)
      this.#rttProbeState = "due";
    this.#lastLateAckAtMs = nowMs;
  }

  #maybeClearLateAckState(ms: number): void {
    if (this.#rttProbeState === "none") this.#ackDelaySpike = null;
    if (ms < TARGET_BURST_MS / 4) this.#lastLateAckAtMs = -Infinity;
  }

  /** Measures throughput and reports a slow link. Ignores short bursts whose duration is dominated by latency. */
  #detectSlowLink(bytes: number, beganAtMs: number, nowMs: number): void {
    const ms = nowMs - Math.max(beganAtMs, this.#throughputSampledAtMs);
    this.#throughputSampledAtMs = nowMs;
    if (nowMs - beganAtMs < this.#roundTripMs + TARGET_BURST_MS / 2 && bytes < SLOW_LINK_BYTES_PER_MS * ms)
      return;
    const measured = this.#throughputSample;
    measured.bytes += bytes;
    measured.ms += ms;
    if (measured.ms < MIN_THROUGHPUT_SAMPLE_DURATION_MS) return;
    const bytesPerMs = measured.bytes / measured.ms;
    if (bytesPerMs < SLOW_LINK_BYTES_PER_MS) this.#progressListener.onSlowLink(Math.round(1000 * bytesPerMs));
    this.#throughputSample = { bytes: 0, ms: 0 };
  }
}

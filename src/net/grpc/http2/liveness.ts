export interface LivenessOptions {
  /** The timeout for the peer's first frame. Infinity disables it. */
  readonly handshakeTimeoutMs: number;
  /**
   * The keepalive interval. An idle peer gets a PING after this time, and is disconnected after the same time without a
   * reply.
   */
  readonly keepaliveIntervalMs: number;
}

/** Detects a dead peer with a handshake timeout and keepalive PINGs. */
export class LivenessMonitor {
  readonly #keepaliveIntervalMs: number;
  readonly #ping: () => void;
  readonly #closeConnection: (reason: string) => void;
  #lastReceivedAtMs = performance.now();
  /** Whether a PING was sent, and nothing has arrived since. */
  #awaitsPingAck = false;
  #handshakeOrPingTimer: ReturnType<typeof setTimeout> | undefined;

  constructor(options: LivenessOptions, ping: () => void, giveUp: (reason: string) => void) {
    this.#keepaliveIntervalMs = options.keepaliveIntervalMs;
    this.#ping = ping;
    this.#closeConnection = giveUp;
    if (options.handshakeTimeoutMs === Infinity) return;
    this.#handshakeOrPingTimer = setTimeout(() => giveUp("no handshake in time"), options.handshakeTimeoutMs);
  }

  /** When bytes last arrived, on the clock of `performance.now()`. */
  get lastReceivedAtMs(): number {
    return this.#lastReceivedAtMs;
  }

  onDataReceived(): void {
    this.#lastReceivedAtMs = performance.now();
    this.#awaitsPingAck = false;
  }

  /** Replaces the handshake timeout with keepalive checks, once the first frame has arrived. */
  onHandshakeDone(): void {
    clearTimeout(this.#handshakeOrPingTimer);
    this.#handshakeOrPingTimer = setInterval(() => this.#pingOrCloseIfSilent(), this.#keepaliveIntervalMs);
  }

  close(): void {
    clearTimeout(this.#handshakeOrPingTimer);
  }

  #pingOrCloseIfSilent(): void {
    if (performance.now() - this.#lastReceivedAtMs < this.#keepaliveIntervalMs) return;
    // Give up only after an unanswered PING: silence alone may mean that this process was paused.
    if (this.#awaitsPingAck) return this.#closeConnection("the peer is silent");
    this.#awaitsPingAck = true;
    this.#ping();
  }
}

/** The pacer on a modelled link, in virtual time. tests/system/chaos/narrow-links.ts has real ones. */
import { expect, test } from "bun:test";
import { UploadPacer } from "../../../../src/net/grpc/http2/pacer.ts";

const FRAME_BYTES = 16_384;

/** One queue with a rate, and a delay after it. Any number of senders share it. */
class Link {
  nowMs = 0;
  bytesPerMs: number;
  maxFirstFlightBytes = Infinity;
  roundTripMs: number;
  /** The longest that a heartbeat would have waited in the queue. */
  maxWaitMs = 0;
  /** A busy peer reads its socket only between the turns of its event loop. Their lengths repeat. */
  peerTurnsMs: readonly number[] = [];
  /** With TLS, the peer can read only whole records. A record ends with the write, or when it has this size. */
  recordBytes = 0;
  /** Whether the acks in flight arrive together with the last one, as behind an upload in the other direction. */
  bunchesAcks = false;
  readonly slowRates: number[] = [];
  readonly #answers: { readonly atMs: number; readonly deliver: () => void }[] = [];
  #freeAtMs = 0;
  #peerTurn = { number: 0, endMs: 0 };

  constructor(mbits: number, roundTripMs: number) {
    this.bytesPerMs = 125 * mbits;
    this.roundTripMs = roundTripMs;
  }

  /** Returns a function that begins to send a message over a new connection. `onAnswer` follows a round trip after its last byte. `probes`: it measures the round trip first. */
  connect(probes = false): (bytes: number, onAnswer?: () => void) => void {
    const waiting: number[] = [];
    const callbacks: ((() => void) | undefined)[] = [];
    let restBytes = 0;
    const record = { bytes: 0, pings: [] as (() => void)[] };
    const writeNow = (): void => {
      const atMs = this.#readByPeer(this.#queue(record.bytes)) + this.roundTripMs;
      for (const deliver of record.pings.splice(0)) this.#answers.push({ atMs, deliver });
      record.bytes = 0;
    };
    const append = (bytes: number): void => {
      record.bytes += bytes;
      if (record.bytes >= this.recordBytes) writeNow();
    };
    const resume = (): void => {
      while ((restBytes ||= waiting.shift() ?? 0) > 0 && !pacer.mustPause) {
        const bytes = Math.min(restBytes, FRAME_BYTES, pacer.allowedFrameBytes(restBytes));
        restBytes -= bytes;
        append(bytes);
        pacer.recordSent(bytes, restBytes === 0);
        const onAnswer = restBytes === 0 ? callbacks.shift() : undefined;
        if (onAnswer !== undefined) ping(onAnswer);
      }
      if (record.bytes > 0) writeNow();
    };
    const ping = (deliver = (): void => {}): void => {
      record.pings.push(deliver);
      append(17);
    };
    const pacer = new UploadPacer(
      { ping, writeNow, resumeSending: resume },
      {
        onSlowLink: (rate) => this.slowRates.push(rate),
        maxFirstFlightBytes: () => this.maxFirstFlightBytes,
      },
      () => this.nowMs,
    );
    if (probes) pacer.refreshRtt();
    return (bytes, onAnswer) => {
      waiting.push(bytes);
      callbacks.push(onAnswer);
      resume();
    };
  }

  /** Delivers the next answer. */
  step(): void {
    const next = this.#answers.shift();
    if (next === undefined) throw new Error("nothing is in flight");
    if (next.atMs > this.nowMs) this.nowMs = ((this.bunchesAcks && this.#answers.at(-1)) || next).atMs;
    next.deliver();
  }

  /** Returns how long it took until everything had arrived. */
  run(): number {
    const fromMs = this.nowMs;
    while (this.#answers.length > 0) this.step();
    return this.nowMs - fromMs;
  }

  /** Begins 64 callers that send 4 KiB each, wait for the answer, and go on until `untilMs`. Calls `onAnswer` with the time of each call. */
  call(untilMs: number, onAnswer: (ms: number) => void): void {
    const send = this.connect(true);
    const next = (): void => {
      const sentAtMs = this.nowMs;
      if (sentAtMs >= untilMs) return;
      send(4096, () => {
        onAnswer(this.nowMs - sentAtMs);
        next();
      });
    };
    for (let caller = 0; caller < 64; caller += 1) next();
  }

  #readByPeer(arrivesAtMs: number): number {
    const turns = this.peerTurnsMs;
    if (turns.length === 0) return arrivesAtMs;
    const turn = this.#peerTurn;
    while (turn.endMs < arrivesAtMs) turn.endMs += turns[turn.number++ % turns.length] ?? 0;
    return turn.endMs;
  }

  #queue(bytes: number): number {
    this.#freeAtMs = Math.max(this.#freeAtMs, this.nowMs) + bytes / this.bytesPerMs;
    this.maxWaitMs = Math.max(this.maxWaitMs, this.#freeAtMs - this.nowMs);
    return this.#freeAtMs;
  }
}

test.each([
  [1, 1, 1, 2e6],
  [1, 1, 2, 2e6],
  [4, 20, 2, 2e6],
  [4, 100, 1, 6e6],
  [100, 50, 4, 50e6],
  [1000, 1, 2, 50e6],
])(
  "R12: %d Mbit/s with a round trip of %d ms and %d senders is well used, and has a short queue",
  (mbits, roundTripMs, senders, bytes) => {
    const link = new Link(mbits, roundTripMs);
    for (let n = 0; n < senders; n += 1) link.connect()(bytes);
    expect(link.run()).toBeLessThan((1.25 * senders * bytes) / link.bytesPerMs);
    expect(link.maxWaitMs).toBeLessThan(200);
  },
);

test.each([
  [4, 1, true],
  [4, 100, true],
  [100, 1, false],
  [100, 100, false],
])("%d Mbit/s with a round trip of %d ms is reported as slow: %p", (mbits, roundTripMs, isSlow) => {
  const link = new Link(mbits, roundTripMs);
  link.connect()(mbits * 1e6);
  link.run();
  expect(link.slowRates.length > 0).toBe(isSlow);
});

test("a link that has become narrow during a pause gets no large burst", () => {
  const link = new Link(1000, 1);
  const send = link.connect();
  send(10e6);
  link.run();
  link.nowMs += 1500;
  link.bytesPerMs = 125;
  send(1e6);
  link.run();
  expect(link.maxWaitMs).toBeLessThan(100);
  expect(link.slowRates.at(-1)).toBeWithin(110_000, 125_000);
});

/** Returns a link that has carried a few large messages and has then been idle, and its connection. */
function restedLink(mbits: number, roundTripMs: number): [Link, (bytes: number) => void] {
  const link = new Link(mbits, roundTripMs);
  const send = link.connect(true);
  send(20e6);
  link.run();
  link.nowMs += 60_000;
  link.maxWaitMs = 0;
  return [link, send];
}

test.each([
  [80, 100_000, 1],
  [200, 100_000, 1],
  [80, 1_000_000, 2],
  [500, 1_000_000, 2],
  [30, 1_000_000, 3],
])(
  "R12: after a pause on a wide link of %d ms, %d bytes take %d round trips",
  (roundTripMs, bytes, trips) => {
    const [link, send] = restedLink(1000, roundTripMs);
    for (let n = 0; n < 3; n += 1) {
      send(bytes);
      expect(link.run() / roundTripMs).toBeLessThan(trips + 0.5);
      link.nowMs += 1500;
    }
  },
);

test.each([
  [100_000, 3],
  [1_000_000, 7],
])(
  "a new connection sends %d bytes in one round trip more than the %d of TCP's slow start",
  (bytes, trips) => {
    const link = new Link(1000, 80);
    link.connect(true)(bytes);
    expect(link.run() / 80).toBeLessThan(trips + 1.5);
  },
);

test.each([40, 80, 300])(
  "R12: a first flight that its sender limits passes a link of %d ms that has narrowed to 1 Mbit/s in time",
  (roundTripMs) => {
    const [link, send] = restedLink(1000, roundTripMs);
    link.maxFirstFlightBytes = 12_000;
    link.bytesPerMs = 125;
    send(300_000);
    link.run();
    expect(link.maxWaitMs).toBeLessThan(100 + roundTripMs);
  },
);

test.each([
  [1, 1, 100],
  [20, 4, 100],
  [80, 50, 130],
  [80, 10, 150],
  [80, 4, 300],
  [80, 1, 1100],
  [300, 4, 300],
])(
  "R12: a wide link of %d ms that narrows to %d Mbit/s during a pause queues for under %d ms, and only once",
  (roundTripMs, mbits, firstWaitMs) => {
    const [link, send] = restedLink(1000, roundTripMs);
    link.bytesPerMs = 125 * mbits;
    const drainedAtMs = link.nowMs + firstWaitMs + roundTripMs;
    send(mbits * 1e6);
    while (link.nowMs < drainedAtMs) link.step();
    expect(link.maxWaitMs).toBeLessThan(firstWaitMs);
    link.maxWaitMs = 0;
    link.run();
    link.nowMs += 1500;
    send(1e6);
    link.run();
    expect(link.maxWaitMs).toBeLessThan(100 + roundTripMs);
  },
);

test.each([
  [5, 50, 0],
  [5, 100, 0],
  [5, 300, 0],
  [100, 300, 0],
  [15, 300, 80],
  [15, 100, 400],
])(
  "after the round trip has grown from %d to %d ms (with a stall of %d ms before), no call takes more than six",
  (beforeMs, afterMs, stallMs) => {
    const link = new Link(10_000, beforeMs);
    const jumpMs = 200 + 20 * beforeMs;
    let longestMs = 0;
    let hasStalled = false;
    link.call(jumpMs + stallMs + 10 * afterMs, (ms) => {
      if (link.nowMs >= jumpMs - 100 && !hasStalled) [link.nowMs, hasStalled] = [link.nowMs + stallMs, true];
      if (link.roundTripMs === afterMs) longestMs = Math.max(longestMs, ms);
      if (link.nowMs >= jumpMs + stallMs) link.roundTripMs = afterMs;
    });
    link.run();
    expect(longestMs).toBeWithin(afterMs, 6 * afterMs);
  },
);

test.each([
  [100, 4, 1, 2],
  [20, 4, 20, 4],
  [10, 1, 20, 2],
])(
  "R12: a link that narrows from %d to %d Mbit/s (%d ms, %d senders) is not taken for a long one",
  (before, after, roundTripMs, senders) => {
    const link = new Link(before, roundTripMs);
    const onAnswer = (): void => {
      if (link.nowMs >= 1000) link.bytesPerMs = 125 * after;
      if (link.nowMs < 4000) link.maxWaitMs = 0;
    };
    for (let n = 0; n < senders; n += 1) link.call(12_000, onAnswer);
    link.run();
    expect(link.maxWaitMs).toBeLessThan(200);
  },
);

test.each([1, 2, 4])(
  "R12: TLS at 1 Mbit/s with %d senders is well used, and has a short queue",
  (senders) => {
    const link = new Link(1, 1);
    link.recordBytes = 16_384;
    for (let n = 0; n < senders; n += 1) link.connect()(1e6);
    while (link.nowMs < 1000) link.step();
    link.maxWaitMs = 0;
    expect(link.run()).toBeLessThan((1.25 * senders * 1e6) / link.bytesPerMs);
    expect(link.maxWaitMs).toBeLessThan(200);
  },
);

const BUSY_PEERS = [
  [[2, 90, 80, 100]],
  [[1, 1, 150, 60, 120, 70, 5, 130]],
  [[5, 60, 60, 60, 60, 60]],
  [[20, 200, 100, 300]],
];

test.each(BUSY_PEERS)("R12: a busy peer with turns of %j ms gets more than a trickle", (turnsMs) => {
  const meanTurnMs = turnsMs.reduce((sum, ms) => sum + ms) / turnsMs.length;
  for (const mbits of [4, 1000]) {
    const link = new Link(mbits, 0.1);
    link.peerTurnsMs = turnsMs;
    link.connect()(10e6);
    const bytesPerTurn = (10e6 * meanTurnMs) / link.run();
    expect(bytesPerTurn).toBeGreaterThan(16_000);
    expect(link.maxWaitMs).toBeLessThan(200 + Math.max(...turnsMs));
  }
});

test.each([2, 10, 100])("R12: acks that bunch on their way back do not fill a link of %d Mbit/s", (mbits) => {
  const link = new Link(mbits, 2);
  link.bunchesAcks = true;
  link.connect()(mbits * 1e6);
  link.run();
  expect(link.maxWaitMs).toBeLessThan(150);
});

test("a small message needs no PING", () => {
  const link = new Link(1, 1);
  link.connect()(4000);
  expect(link.run()).toBe(0);
});

test("R12: many small messages without answers do not fill the queue of a narrow link", () => {
  const link = new Link(1, 20);
  const send = link.connect();
  for (let n = 0; n < 100; n += 1) send(1000);
  expect(link.run()).toBeWithin(800, 1300);
  expect(link.maxWaitMs).toBeLessThan(150);
});

/**
 * Widens the stream window for a far client that sends large requests, so that each takes one round trip. A request that
 * exceeds its window waits for a memory reservation, which costs a second one.
 *
 * A near client loses little by that wait, so its requests keep reserving their memory. A busy process makes any client
 * look far for a moment, so both the handshake and a PING must have been slow.
 */
import type { MemoryAccount } from "../http2/memory-budget.ts";
import type { Outbox } from "../http2/outbox.ts";
import type { ByteStream } from "../tcp-socket.ts";
import { growReceiveBufferTo } from "./socket-buffers.ts";

const MIN_FAR_ROUND_TRIP_MS = 10;
/** The largest request of the default limit fits. */
const MAX_FAR_WINDOW_BYTES = 2 * 1024 * 1024;

export class FarWindow {
  readonly #socket: ByteStream;
  readonly #outbox: Pick<Outbox, "ping">;
  readonly #memory: MemoryAccount;
  readonly #onWidened: () => void;
  readonly #openedAtMs = performance.now();
  #distance: "unknown" | "near" | "perhapsFar" | "measuring" | "far" = "unknown";
  /** The size of the largest request, rounded up to a power of two so that the window rarely changes. */
  #wantedBytes = 0;

  constructor(
    socket: ByteStream,
    outbox: Pick<Outbox, "ping">,
    memory: MemoryAccount,
    onWidened: () => void,
  ) {
    this.#socket = socket;
    this.#outbox = outbox;
    this.#memory = memory;
    this.#onWidened = onWidened;
  }

  /** The window that the client should have, or 0. It stays within what the connection may hold without a reservation. */
  get bytes(): number {
    if (this.#distance !== "far") return 0;
    const { budget, fairShareBytes } = this.#memory;
    // The next large request asks again, so the window does not follow each change of the load.
    if (budget.needsSmallReceiveWindows || budget.usableFraction < 1) this.#wantedBytes = 0;
    return Math.min(this.#wantedBytes, 2 ** Math.floor(Math.log2(fairShareBytes)));
  }

  onSettingsAcknowledged(): void {
    if (this.#distance === "unknown") this.#distance = isLongAgo(this.#openedAtMs) ? "perhapsFar" : "near";
  }

  /** Notes a request that has exceeded its window. */
  onLargeRequest(byteLength: number): void {
    const roundedBytes = Math.min(MAX_FAR_WINDOW_BYTES, 2 ** Math.ceil(Math.log2(byteLength)));
    this.#wantedBytes = Math.max(this.#wantedBytes, roundedBytes);
    if (this.#distance !== "perhapsFar") return;
    this.#distance = "measuring";
    // Flow control limits what the buffer holds.
    growReceiveBufferTo(
      this.#socket,
      Math.floor(Math.min(MAX_FAR_WINDOW_BYTES, this.#memory.fairShareBytes)),
    );
    const sentAtMs = performance.now();
    this.#outbox.ping(() => {
      this.#distance = isLongAgo(sentAtMs) ? "far" : "near";
      this.#onWidened();
    });
    // RaftKV's own client delays its acknowledgement of a PING unless another one follows.
    this.#outbox.ping();
  }
}

function isLongAgo(atMs: number): boolean {
  return performance.now() - atMs >= MIN_FAR_ROUND_TRIP_MS;
}

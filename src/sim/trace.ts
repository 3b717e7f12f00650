/** The event trace of a simulated run. All events feed one hash, which shows whether two runs behaved identically. */
import type { PeerReply, PeerRequest } from "../engine/node/peer-message.ts";
import { outsideSimulation } from "./world/os/running-process.ts";

export interface TraceEvent {
  readonly atUs: number;
  /** The component that the event concerns, such as "server 1" or "network". For a message it is the link, such as "1 -> 2". */
  readonly subject: string;
  /** What happened, such as "is killed". */
  readonly what: string;
  /** Extra data for display, which is not part of the hash. It must not be mutated after the event is recorded. */
  readonly detail?: unknown;
  /** The message that arrived or was lost. */
  readonly message?: PeerRequest | PeerReply;
  /**
   * How long the message was in transit. It is 0 if no latency is recorded: for a message that was dropped at once, and
   * for the delivery of a message that a partition had held back.
   */
  readonly latencyUs?: number;
}

/** The subject of the event that begins a phase of a run. */
export const PHASE_EVENT_SUBJECT = "phase";

export class SimTrace {
  readonly #onEvent: ((event: TraceEvent) => void) | null;
  // `| 0` keeps both halves of the hash signed 32-bit integers. JavaScriptCore would store larger ones as floats.
  #hashHighBits = 0x811c9dc5 | 0;
  #hashLowBits = 0x9e3779b9 | 0;

  /** Calls `onEvent` with every event as it happens. */
  constructor(onEvent: ((event: TraceEvent) => void) | null) {
    this.#onEvent = onEvent;
  }

  add(atUs: number, event: Omit<TraceEvent, "atUs">): void {
    this.addToHash(atUs);
    this.#addTextToHash(event.subject);
    this.#addTextToHash(event.what);
    if (event.message !== undefined) this.#addTextToHash(event.message.kind);
    if (this.#onEvent !== null) outsideSimulation(() => this.#onEvent?.({ atUs, ...event }));
  }

  addToHash(value: number): void {
    const whole = Math.floor(value);
    this.#hashHighBits = Math.imul(this.#hashHighBits ^ (whole & 0xffffffff), 0x01000193);
    this.#hashLowBits = Math.imul(
      (this.#hashLowBits << 5) ^ (this.#hashLowBits >>> 27) ^ whole ^ this.#hashHighBits,
      0x85ebca6b,
    );
  }

  get hash(): string {
    return [this.#hashHighBits, this.#hashLowBits]
      .map((half) => (half >>> 0).toString(16).padStart(8, "0"))
      .join("");
  }

  #addTextToHash(text: string): void {
    let sum = 0;
    for (let i = 0; i < text.length; i += 1) sum = Math.imul(sum ^ text.charCodeAt(i), 0x01000193);
    this.addToHash(sum);
  }
}

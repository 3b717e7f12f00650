/** The events of a run, and a hash of all of them: two runs with the same hash did the same. */
import type { PeerReply, PeerRequest } from "../engine/node/peer-message.ts";

export interface TraceEvent {
  readonly atUs: number;
  /** What the event happened to: "server 1", "client 0", "network"; "1 -> 2" for a message. */
  readonly subject: string;
  /** What happened, such as "is killed". */
  readonly what: string;
  /** Extra data for display, which is not part of the hash. It must not be mutated after the event is recorded. */
  readonly detail?: unknown;
  /** The message that arrived or was lost. */
  readonly message?: PeerRequest | PeerReply;
  /** How long the message was in transit. 0 if it was dropped at once, or was delivered late after a partition. */
  readonly latencyUs?: number;
}

/** The subject of the event that begins a phase of a run. */
export const PHASE = "phase";

export class SimTrace {
  readonly #onEvent: ((event: TraceEvent) => void) | null;
  // `| 0` keeps both halves of the hash signed 32-bit integers. JavaScriptCore would store larger ones as floats.
  #high = 0x811c9dc5 | 0;
  #low = 0x9e3779b9 | 0;

  /** Calls `onEvent` with every event as it happens. */
  constructor(onEvent: ((event: TraceEvent) => void) | null) {
    this.#onEvent = onEvent;
  }

  add(atUs: number, event: Omit<TraceEvent, "atUs">): void {
    this.mix(atUs);
    this.#mixText(event.subject);
    this.#mixText(event.what);
    if (event.message !== undefined) this.#mixText(event.message.kind);
    this.#onEvent?.({ atUs, ...event });
  }

  /** Adds a number to the hash. */
  mix(value: number): void {
    const whole = Math.floor(value);
    this.#high = Math.imul(this.#high ^ (whole & 0xffffffff), 0x01000193);
    this.#low = Math.imul((this.#low << 5) ^ (this.#low >>> 27) ^ whole ^ this.#high, 0x85ebca6b);
  }

  get hash(): string {
    return [this.#high, this.#low].map((half) => (half >>> 0).toString(16).padStart(8, "0")).join("");
  }

  #mixText(text: string): void {
    let sum = 0;
    for (let i = 0; i < text.length; i += 1) sum = Math.imul(sum ^ text.charCodeAt(i), 0x01000193);
    this.mix(sum);
  }
}

/** The chunks of one snapshot transfer that are in flight. Their replies are taken in the order of sending. */
import { requireDefined } from "../../../base/assert.ts";
import type { Clock } from "../../../base/clock.ts";
import { MAX_CHUNKS_IN_FLIGHT, type SnapshotChunk, type SnapshotChunkReply } from "../peer-message.ts";

export interface ChunkOutcome {
  /** Null if the chunk or its reply was lost. */
  readonly reply: SnapshotChunkReply | null;
  readonly bytes: number;
  readonly elapsedMs: number;
}

interface SentChunk {
  readonly chunk: SnapshotChunk;
  readonly outcome: Promise<ChunkOutcome>;
  hasEnded: boolean;
}

type SendChunk = (chunk: SnapshotChunk) => Promise<SnapshotChunkReply | null>;

export class ChunkWindow {
  readonly #clock: Pick<Clock, "nowMs">;
  readonly #send: SendChunk;
  readonly #sent: SentChunk[] = [];
  /**
   * Begins at one, and grows with each accepted chunk. A follower that skips a segment or misses a chunk ignores the
   * chunks that are in flight behind it.
   */
  #maxChunks = 1;

  constructor(clock: Pick<Clock, "nowMs">, send: SendChunk) {
    this.#clock = clock;
    this.#send = send;
  }

  /** The offset after the last chunk in flight, or null if there is none. */
  get endOffset(): number | null {
    const last = this.#sent.at(-1);
    return last === undefined ? null : endOf(last.chunk);
  }

  /** Whether another chunk may be sent. A reply that has arrived must be taken first, because it may change the offset. */
  get hasRoom(): boolean {
    return this.#sent.length < this.#maxChunks && this.#sent[0]?.hasEnded !== true;
  }

  send(chunk: SnapshotChunk): void {
    const sentAtMs = this.#clock.nowMs();
    const outcome = this.#send(chunk).then((reply) => {
      sent.hasEnded = true;
      return { reply, bytes: chunk.data.length, elapsedMs: this.#clock.nowMs() - sentAtMs };
    });
    const sent: SentChunk = { chunk, outcome, hasEnded: false };
    this.#sent.push(sent);
  }

  /**
   * Resolves to the outcome of the oldest chunk. Unless the follower then expects the very next byte, this waits for all
   * chunks in flight, and gives the reply that ends the transfer, or else the last one.
   */
  async takeOutcome(): Promise<ChunkOutcome> {
    const { chunk, outcome } = requireDefined(this.#sent.shift(), "a chunk is in flight");
    const oldest = await outcome;
    const isFinal = (reply: SnapshotChunkReply | null): boolean =>
      reply !== null && (reply.installed || reply.term > chunk.term);
    if (oldest.reply?.nextOffset === endOf(chunk) && !isFinal(oldest.reply)) {
      if (oldest.bytes > 0) this.#maxChunks = Math.min(this.#maxChunks + 1, MAX_CHUNKS_IN_FLIGHT);
      return oldest;
    }
    const replies = [oldest, ...(await this.drain())].map(({ reply }) => reply);
    return { ...oldest, reply: replies.find(isFinal) ?? replies.at(-1) ?? null };
  }

  /** Resolves when no chunk is in flight. */
  drain(): Promise<readonly ChunkOutcome[]> {
    this.#maxChunks = 1;
    return Promise.all(this.#sent.splice(0).map(({ outcome }) => outcome));
  }
}

function endOf({ offset, data }: SnapshotChunk): number {
  return offset + data.length;
}

import { FLAG, FRAME_TYPE } from "../../../../src/net/grpc/http2/frame.ts";
import { FrameWriter } from "../../../../src/net/grpc/http2/frame-writer.ts";
import { HeaderEncoder } from "../../../../src/net/grpc/http2/hpack/header-encoder.ts";
import { HeaderField } from "../../../../src/net/grpc/http2/hpack/header-table.ts";
import { frameMessage } from "../../../../src/net/grpc/message.ts";
import type { Random } from "../../../../src/base/random.ts";

/** Frames choose among so many of the last streams, so that they meet. */
const RECENT_STREAMS = 8;

/** One frame in so many is damaged. Most damage ends the connection, so there is not much of it. */
const DAMAGE_INTERVAL = 300;

type Fields = Readonly<Record<string, string>>;

/** Makes a sequence of frames that is mostly what a peer may send, in any order. */
export class RandomFrames {
  readonly #random: Random;
  readonly #isClient: boolean;
  readonly #headers: readonly [Fields, ...Fields[]];
  readonly #encoder = new HeaderEncoder();
  #lastStreamId = -1;

  /** `headers`: what the peer may send at the beginning or at the end of a stream. */
  constructor(random: Random, isClient: boolean, headers: readonly [Fields, ...Fields[]]) {
    this.#random = random;
    this.#isClient = isClient;
    this.#headers = headers;
  }

  /** A server answers streams that its client has opened. */
  opened(streamId: number): void {
    this.#lastStreamId = streamId;
  }

  next(): Buffer {
    const writer = new FrameWriter();
    this.#add(writer);
    const bytes = writer.take();
    if (this.#random.int(1, DAMAGE_INTERVAL) === 1) this.#damage(bytes);
    return bytes;
  }

  #add(writer: FrameWriter): void {
    const random = this.#random;
    const streamId = this.#streamId();
    // Before the first HEADERS, every frame of a stream would end the connection.
    switch (this.#lastStreamId < 0 ? 10 : random.int(0, 15)) {
      case 0:
        return writer.appendResetStream(streamId, random.int(0, 14));
      case 1:
        return writer.appendWindowUpdate(random.chance(0.3) ? 0 : streamId, random.int(1, 100_000));
      case 2:
        return writer.appendFrame(FRAME_TYPE.ping, random.int(0, 1), 0, Buffer.alloc(8));
      case 3:
        return this.#addSettings(writer);
      case 4:
        return writer.appendFrame(random.int(10, 255), random.int(0, 255), streamId, this.#bytes(20));
      case 5:
        return writer.appendFrame(FRAME_TYPE.priority, 0, streamId, Buffer.alloc(5));
      case 6:
      case 7:
      case 8:
      case 9:
      case 10:
        return this.#addHeaders(writer, streamId);
      default:
        return this.#addData(writer, streamId);
    }
  }

  #addHeaders(writer: FrameWriter, recentId: number): void {
    const streamId = this.#isClient ? this.#lastStreamId + 2 : recentId;
    this.#lastStreamId = Math.max(streamId, this.#lastStreamId);
    const fields = Object.entries(this.#random.pick(this.#headers)).map(
      ([name, value]) => new HeaderField(name, value),
    );
    const block = this.#random.chance(0.5) ? this.#encoder.encode(fields) : this.#encoder.encode([], fields);
    writer.appendHeaders(streamId, block, this.#random.chance(0.3), this.#random.int(1, 3) * 50);
  }

  #addData(writer: FrameWriter, streamId: number): void {
    const random = this.#random;
    const message = frameMessage(Buffer.alloc(random.pick([0, 1, 10, 100, 1000, 16_000, 70_000])));
    const start = random.chance(0.8) ? 0 : random.int(0, message.length);
    const end = random.chance(0.8) ? message.length : random.int(start, message.length);
    const payload = message.subarray(start, Math.min(end, start + 16_384));
    writer.appendFrame(FRAME_TYPE.data, random.chance(0.5) ? FLAG.endStream : 0, streamId, payload);
  }

  #addSettings(writer: FrameWriter): void {
    const random = this.#random;
    if (random.chance(0.5)) return writer.appendFrame(FRAME_TYPE.settings, FLAG.ack, 0, Buffer.alloc(0));
    const values = [random.int(0, 8192), random.int(0, 1), random.int(0, 300), random.int(0, 100_000)];
    writer.appendSettings(
      random.subset(
        values.map((value, i) => [i + 1, value] as const),
        0.5,
      ),
    );
  }

  #damage(bytes: Buffer): void {
    for (let i = this.#random.int(1, 3); i > 0; i--) {
      bytes[this.#random.int(0, Math.min(bytes.length - 1, 40))] = this.#random.int(0, 255);
    }
  }

  #bytes(maxLength: number): Buffer {
    return Buffer.from(
      Array.from({ length: this.#random.int(0, maxLength) }, () => this.#random.int(0, 255)),
    );
  }

  #streamId(): number {
    return Math.max(1, this.#lastStreamId - 2 * this.#random.int(0, RECENT_STREAMS));
  }
}

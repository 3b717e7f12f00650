import { ConnectionError, DEFAULT_MAX_FRAME_BYTES, ERROR, Frame, FRAME_HEADER_BYTES } from "./frame.ts";
import { RecordReader } from "./record-reader.ts";

/** Cuts the bytes of a connection into frames. */
export class FrameReader extends RecordReader {
  readonly #onFrame: (frame: Frame) => void;

  constructor(onFrame: (frame: Frame) => void) {
    super(FRAME_HEADER_BYTES);
    this.#onFrame = onFrame;
  }

  protected recordBytes(bytes: Buffer, at: number): number {
    const payloadBytes = bytes.readUInt32BE(at) >>> 8;
    if (payloadBytes > DEFAULT_MAX_FRAME_BYTES) {
      throw new ConnectionError(ERROR.frameSize, `a frame of ${payloadBytes} bytes`);
    }
    return FRAME_HEADER_BYTES + payloadBytes;
  }

  protected record(bytes: Buffer, at: number, end: number): void {
    const streamId = bytes.readUInt32BE(at + 5) & 0x7fff_ffff;
    this.#onFrame(
      new Frame(bytes[at + 3] ?? 0, bytes[at + 4] ?? 0, streamId, bytes, at + FRAME_HEADER_BYTES, end),
    );
  }
}

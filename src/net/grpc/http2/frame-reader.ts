import { ConnectionError, DEFAULT_MAX_FRAME_BYTES, ERROR_CODE, Frame, FRAME_HEADER_BYTES } from "./frame.ts";
import { LengthPrefixedRecordReader } from "./record-reader.ts";

const PEER_USES_HTTP1_ERROR_TEXT =
  "the port answers with HTTP/1: check the address, and that any proxy forwards TCP or HTTP/2";

/** One call of `parseBatchAndReturnOffset` parses about this many bytes at most, which is a few hundred small gRPC calls. */
const MAX_PARSE_STEP_BYTES = 32 * 1024;

/** Cuts the bytes of a connection into frames. */
export class FrameReader extends LengthPrefixedRecordReader {
  readonly #onFrame: (frame: Frame) => void;

  constructor(onFrame: (frame: Frame) => void) {
    super(FRAME_HEADER_BYTES);
    this.#onFrame = onFrame;
  }

  /**
   * Parses up to about MAX_PARSE_STEP_BYTES from `start`, and returns the offset at which it stopped. It stops at a
   * frame boundary if possible, because a partial frame must be copied.
   */
  parseBatchAndReturnOffset(bytes: Buffer, start: number): number {
    let end = bytes.length;
    if (end - start > MAX_PARSE_STEP_BYTES) {
      let at = start + this.recordBytesYetToArrive;
      while (at - start < MAX_PARSE_STEP_BYTES && at + FRAME_HEADER_BYTES <= end) {
        at += FRAME_HEADER_BYTES + Math.min(bytes.readUInt32BE(at) >>> 8, DEFAULT_MAX_FRAME_BYTES);
      }
      end = Math.min(end, at);
    }
    this.read(bytes, start, end);
    return end;
  }

  protected lengthOfRecordAt(bytes: Buffer, at: number): number {
    const payloadBytes = bytes.readUInt32BE(at) >>> 8;
    if (payloadBytes > DEFAULT_MAX_FRAME_BYTES) {
      const isHttp1 = bytes.toString("latin1", at, at + 4) === "HTTP";
      throw new ConnectionError(
        ERROR_CODE.frameSize,
        isHttp1 ? PEER_USES_HTTP1_ERROR_TEXT : `a frame of ${payloadBytes} bytes`,
      );
    }
    return FRAME_HEADER_BYTES + payloadBytes;
  }

  protected onRecord(bytes: Buffer, at: number, end: number): void {
    const streamId = bytes.readUInt32BE(at + 5) & 0x7fff_ffff;
    this.#onFrame(
      new Frame(bytes[at + 3] ?? 0, bytes[at + 4] ?? 0, streamId, bytes, at + FRAME_HEADER_BYTES, end),
    );
  }
}

import {
  ConnectionError,
  ERROR_CODE,
  FLAG,
  FRAME_TYPE,
  hasFlag,
  withoutPriority,
  type Frame,
} from "./frame.ts";

/** The size limit on a request's headers, compressed or not. It matches the default of gRPC's C core. */
export const MAX_HEADER_LIST_BYTES = 16 * 1024;

/** Joins a HEADERS frame and the CONTINUATION frames that follow it (RFC 9113 §4.3). */
export class HeaderCollector {
  /** A HEADERS frame whose payload is the header block received so far. Null unless a CONTINUATION is expected. */
  #partialBlock: Frame | null = null;

  /** The number of bytes buffered for an incomplete header block. */
  get partialHeaderBlockBytes(): number {
    return this.#partialBlock?.payloadLength ?? 0;
  }

  /** Throws ConnectionError if the frame is an unexpected CONTINUATION, or if it interrupts an incomplete header block. */
  checkContinuationOrder({ type, streamId }: Frame): void {
    const expectedId = this.#partialBlock?.streamId ?? null;
    if (expectedId !== (type === FRAME_TYPE.continuation ? streamId : null)) {
      throw new ConnectionError(
        ERROR_CODE.protocol,
        "CONTINUATION is missing, or does not continue anything",
      );
    }
  }

  /**
   * Adds a HEADERS or CONTINUATION frame. Once the header block is complete, returns it as one HEADERS frame. Until
   * then, returns null.
   */
  add(frame: Frame): Frame | null {
    const block =
      this.#partialBlock === null ? withoutPriority(frame) : appendContinuation(this.#partialBlock, frame);
    if (hasFlag(frame, FLAG.endHeaders)) {
      this.#partialBlock = null;
      return block;
    }
    // Copy the fragment, because it is a view of the socket's read buffer.
    this.#partialBlock = block.withPayload(Buffer.from(block.payload));
    return null;
  }
}

function appendContinuation(partial: Frame, next: Frame): Frame {
  if (partial.payloadLength + next.payloadLength > MAX_HEADER_LIST_BYTES) {
    throw new ConnectionError(
      ERROR_CODE.enhanceYourCalm,
      `headers of more than ${MAX_HEADER_LIST_BYTES} bytes`,
    );
  }
  return partial.withPayload(Buffer.concat([partial.payload, next.payload]));
}

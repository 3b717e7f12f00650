/**
 * The HTTP body of a call through the JSON gateway: one JSON response, or one line per response of a stream.
 *
 * Over HTTP/1.1, each line must be one HTTP chunk, because clients such as etcd3gw parse each chunk alone. A chunk begins
 * with its length. So the gateway holds the response of a long line whole as protobuf, and converts it twice: first to
 * count the bytes, and then to send them.
 */
import type { HttpRequest } from "../../net/grpc/http1/http1.ts";
import { GrpcError } from "../../net/grpc/status.ts";
import { isDataLoss } from "../../net/grpc/call-errors.ts";
import { requireRoomForLongLine, type GatewaySlots } from "./gateway-slots.ts";
import { errorLine } from "./json-errors.ts";
import {
  ADMITTED_WINDOW_BYTES,
  LARGE_MESSAGE_BYTES,
  type JsonDialect,
  type JsonResponseConverter,
} from "./json-response.ts";

/** The largest response that is sent without chunked transfer encoding. */
const MAX_UNCHUNKED_BYTES = 512 * 1024;

/**
 * The size of a large response's chunks, except the first chunk. It is small to save memory: with many concurrent
 * clients, larger chunks would live long enough to survive minor garbage collections.
 */
const CHUNK_BYTES = 32 * 1024;

/** The text around each response of a stream. */
const LINE_START = '{"result":';
const LINE_END = "}\n";

/** A chunk is written in parts of this size, so that the gate sees whether a slow client reads. */
const MAX_PART_BYTES = 128 * 1024;

/** JSON is a third longer than protobuf, and exists both as strings and as a buffer while it is built. */
const BUILDING_BYTES_PER_PROTOBUF_BYTE = 3;

/** Knows which responses of a call are built whole, and so how much memory they need. */
export class BodyLayout {
  readonly isStream: boolean;
  /** Announces the length of a long line. Undefined if the body needs no such lengths. */
  readonly onMeasured: ((jsonBytes: number) => void) | undefined;
  readonly #dialect: JsonDialect;

  constructor({ beginChunk }: HttpRequest, isStream: boolean, dialect: JsonDialect) {
    this.isStream = isStream;
    this.#dialect = dialect;
    this.onMeasured =
      isStream && beginChunk ? (bytes) => beginChunk(LINE_START.length + bytes + LINE_END.length) : undefined;
  }

  /** Returns the most memory that a response of this size holds. Throws GrpcError if that never fits. */
  bytesToHold(protobufBytes: number): number {
    const wholeBytes = BUILDING_BYTES_PER_PROTOBUF_BYTE * protobufBytes;
    if (this.#dialect === "raft") return wholeBytes;
    if (!this.isStream) return Math.min(wholeBytes, 2 * MAX_UNCHUNKED_BYTES + ADMITTED_WINDOW_BYTES);
    if (protobufBytes <= LARGE_MESSAGE_BYTES) return wholeBytes;
    if (this.onMeasured === undefined) return ADMITTED_WINDOW_BYTES + MAX_PART_BYTES;
    requireRoomForLongLine(protobufBytes);
    return protobufBytes;
  }
}

export class JsonResponseBody {
  readonly cancel: () => void;
  readonly #converter: JsonResponseConverter;
  readonly #isStreamingRpc: boolean;
  readonly #measuresLongLines: boolean;
  readonly #slots: GatewaySlots;
  readonly #request: HttpRequest;
  /** The part of the last chunk that has not been written. */
  #restOfChunk: Buffer | null = null;
  /** Whether a response message has been sent only in part. */
  #isMidMessage = false;
  /**
   * Set after a DATA_LOSS error has been written into the body. Status 200 has already been sent by then, so the next
   * `pull` aborts the transfer to signal the failure.
   */
  #dataLossErrorSentInBody: GrpcError | null = null;

  constructor(
    responses: JsonResponseConverter,
    layout: BodyLayout,
    slots: GatewaySlots,
    request: HttpRequest,
    cancel: () => void,
  ) {
    this.#converter = responses;
    this.#isStreamingRpc = layout.isStream;
    this.#measuresLongLines = layout.onMeasured !== undefined;
    this.#slots = slots;
    this.#request = request;
    this.cancel = cancel;
  }

  /** Resolves to the first chunk. Rejects with GrpcError. */
  async readFirstChunk(): Promise<Buffer | null> {
    return (this.#restOfChunk = await this.#readNextChunk());
  }

  async pull(controller: ReadableStreamDefaultController<Uint8Array>): Promise<void> {
    if (this.#dataLossErrorSentInBody !== null) throw this.#dataLossErrorSentInBody;
    this.#slots.onPartSent();
    try {
      const chunk = this.#restOfChunk ?? (await this.#readNextChunk());
      if (chunk === null) return controller.close();
      const part = chunk.subarray(0, MAX_PART_BYTES);
      this.#restOfChunk = part.length < chunk.length ? chunk.subarray(part.length) : null;
      this.#slots.onPartWritten(part.length);
      controller.enqueue(part);
    } catch (error) {
      if (!(error instanceof GrpcError)) throw error;
      if (this.#isMidMessage && isDataLoss(error)) {
        this.#dataLossErrorSentInBody = error;
        return controller.enqueue(Buffer.from(`\n${errorLine(error)}`));
      }
      if (this.#isMidMessage || !this.#isStreamingRpc) throw error;
      controller.enqueue(Buffer.from(errorLine(error)));
      controller.close();
    }
  }

  get #maxChunkLength(): number {
    if (this.#isMidMessage) return CHUNK_BYTES;
    // A line of a stream is built whole, unless it is large. Its parts then form one HTTP chunk (BodyLayout).
    if (this.#isStreamingRpc) return this.#converter.isLargeMessage ? CHUNK_BYTES : Infinity;
    return MAX_UNCHUNKED_BYTES;
  }

  async #readNextChunk(): Promise<Buffer | null> {
    const responses = this.#converter;
    if (!this.#isMidMessage) this.#slots.releaseResponse();
    const parts: string[] = [];
    let length = 0;
    try {
      do {
        const chunk = await responses.nextJsonChunk();
        if (chunk === null) {
          this.cancel();
          return null;
        }
        this.#request.chargeMemory(chunk.length);
        length += chunk.length;
        parts.push(chunk);
      } while (responses.isMidMessage && length < this.#maxChunkLength);
    } catch (error) {
      this.cancel();
      throw error;
    } finally {
      this.#request.chargeMemory(-length);
    }
    const wasCut = this.#isMidMessage;
    this.#isMidMessage = responses.isMidMessage;
    if (this.#isStreamingRpc && !wasCut) parts.unshift(LINE_START);
    if (this.#isStreamingRpc && !this.#isMidMessage) parts.push(LINE_END);
    // Write the parts straight into the buffer, because joining them first would copy them twice.
    const bytes = Buffer.allocUnsafe(parts.reduce((sum, part) => sum + Buffer.byteLength(part), 0));
    parts.reduce((at, part) => at + bytes.write(part, at), 0);
    const isWhole = !wasCut && !this.#isMidMessage;
    if (isWhole && this.#isStreamingRpc && bytes.length > MAX_PART_BYTES)
      this.#request.beginChunk?.(bytes.length);
    if (!this.#isMidMessage) this.#slots.resizeResponse(bytes.length);
    else if (!this.#measuresLongLines) this.#slots.resizeResponse(bytes.length + ADMITTED_WINDOW_BYTES);
    return bytes;
  }
}

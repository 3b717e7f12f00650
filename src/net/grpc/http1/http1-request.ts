/**
 * Parses one HTTP/1 request (RFC 9112) incrementally. The body either has a content-length or is chunked:
 *
 *   head  CRLF  ( size in hex  CRLF  bytes  CRLF )*  0  CRLF  trailers  CRLF
 *
 * As in Go, header lines may end with a bare LF. Lines in a chunked body must end with CRLF, because otherwise a proxy
 * and this parser could disagree on where the body ends.
 */

/** The limit on the request line and headers. It allows for tokens, and for cookies that other programs set for localhost. */
const MAX_HEAD_BYTES = 16 * 1024;

/** Limits the chunks of a request body, because parsing millions of tiny ones would delay heartbeats. */
const MAX_REQUEST_BODY_CHUNKS = 32 * 1024;

/** The estimated memory overhead of each buffered body chunk. */
export const CHUNK_OVERHEAD_BYTES = 128;

/** The rest of a larger body is read only after memory is reserved for it. */
export const MAX_UNRESERVED_BODY_BYTES = 16 * 1024;

const CR = 0x0d;
const LF = 0x0a;

const EMPTY_BUFFER: Buffer = Buffer.alloc(0);

export interface Http1RequestHead {
  readonly method: string;
  /** The path and the query. */
  readonly target: string;
  /** Returns a header's value, or null. `name` must be in lower case. */
  readonly header: (name: string) => string | null;
  readonly headerNames: () => Iterable<string>;
  /** Whether the request uses HTTP/1.0, which has no chunked encoding. */
  readonly isHttp10: boolean;
}

/** A malformed or oversized request. The connection must close, because the start of the next request cannot be found. */
export class BadRequest extends Error {
  override readonly name = "BadRequest";
  /**
   * The HTTP status to respond with. Null if the request is not HTTP/1: then nothing is sent, because an HTTP/2 client
   * would misread the response as a frame.
   */
  readonly status: number | null;

  constructor(status: number | null, message: string) {
    super(message);
    this.status = status;
  }
}

type ParserState = "head" | "body" | "size" | "chunk" | "chunkEnd" | "trailers" | "complete";

export class RequestReader {
  /** The request line and headers, or null until they have fully arrived. */
  head: Http1RequestHead | null = null;
  /** The estimated memory that the request occupies so far, in bytes. */
  estimatedMemoryBytes = 0;
  #state: ParserState = "head";
  /** The beginning of a header section or line whose end has not arrived yet. */
  #partialLine = EMPTY_BUFFER;
  #chunks: Buffer[] = [];
  #totalDeclaredBodyBytes = 0;
  #bytesLeftInBodyOrChunk = 0;
  #chunkFramingLineCount = 0;
  readonly #maxBodyBytes: number;

  constructor(maxBodyBytes: number) {
    this.#maxBodyBytes = maxBodyBytes;
  }

  /** The size of the body as far as it is announced. For a chunked body, it grows with each chunk. */
  get declaredBodyBytes(): number {
    return this.#totalDeclaredBodyBytes;
  }

  /** Returns the body of a complete request, and removes it from this reader. */
  takeBody(): Buffer {
    return Buffer.concat(this.#chunks.splice(0));
  }

  /**
   * Parses newly received bytes. Returns null while the request is incomplete, and otherwise the bytes that follow it.
   * Throws BadRequest.
   */
  parseAndReturnLeftover(arrived: Buffer): Buffer | null {
    const bytes = this.#partialLine.length === 0 ? arrived : Buffer.concat([this.#partialLine, arrived]);
    this.estimatedMemoryBytes += arrived.length + CHUNK_OVERHEAD_BYTES;
    let at = 0;
    while (this.#state !== "complete") {
      const isData = this.#state === "body" || this.#state === "chunk";
      const next = isData ? this.#consumeBodyBytes(bytes, at) : this.#consumeHeadOrLine(bytes, at);
      if (next === at) {
        this.#partialLine = Buffer.from(bytes.subarray(at));
        return null;
      }
      at = next;
    }
    this.estimatedMemoryBytes -= bytes.length - at;
    return bytes.subarray(at);
  }

  #consumeBodyBytes(bytes: Buffer, at: number): number {
    const end = Math.min(bytes.length, at + this.#bytesLeftInBodyOrChunk);
    if (end > at) this.#chunks.push(bytes.subarray(at, end));
    this.#bytesLeftInBodyOrChunk -= end - at;
    if (this.#bytesLeftInBodyOrChunk === 0) this.#state = this.#state === "body" ? "complete" : "chunkEnd";
    return end;
  }

  #consumeHeadOrLine(bytes: Buffer, at: number): number {
    const end = this.#state === "head" ? endOfHead(bytes, at) : bytes.indexOf(LF, at);
    if ((end === -1 ? bytes.length : end) - at > MAX_HEAD_BYTES)
      throw new BadRequest(431, `the headers have more than ${MAX_HEAD_BYTES} bytes`);
    if (end === -1) return at;
    const text = bytes.toString("latin1", at, end);
    if (this.#state === "head") this.#beginBody(parseHead(text));
    else if (text.endsWith("\r")) this.#parseChunkFramingLine(text.slice(0, -1));
    else throw new BadRequest(400, "the lines of a chunked body must end with CRLF");
    return end + 1;
  }

  #beginBody(head: Http1RequestHead): void {
    this.head = head;
    const [length, coding] = [head.header("content-length"), head.header("transfer-encoding")];
    if (coding !== null) {
      // Reject ambiguous framing, which allows request smuggling through a proxy (RFC 9112 §6.3).
      if (length !== null || head.isHttp10)
        throw new BadRequest(400, "transfer-encoding needs HTTP/1.1, and no content-length");
      if (coding.toLowerCase() !== "chunked")
        throw new BadRequest(501, 'the only supported transfer-encoding is "chunked"');
      this.#state = "size";
    } else {
      if (length !== null && !/^\d+$/.test(length))
        throw new BadRequest(400, "content-length must be one number");
      this.#state = this.#startBodyOrChunkIfNonEmpty(Number(length)) ? "body" : "complete";
    }
  }

  #parseChunkFramingLine(line: string): void {
    this.#chunkFramingLineCount += 1;
    this.estimatedMemoryBytes += CHUNK_OVERHEAD_BYTES;
    if (
      this.#chunkFramingLineCount > 2 * MAX_REQUEST_BODY_CHUNKS ||
      this.estimatedMemoryBytes > 4 * this.#maxBodyBytes + 4 * MAX_REQUEST_BODY_CHUNKS * CHUNK_OVERHEAD_BYTES
    )
      throw new BadRequest(
        413,
        `the body has more than ${MAX_REQUEST_BODY_CHUNKS} chunks, or too much between them`,
      );
    if (this.#state === "size") {
      const size = /^([\da-f]+)[ \t]*(?:;.*)?$/i.exec(line)?.[1];
      if (size === undefined) throw new BadRequest(400, "a chunk must begin with its size");
      this.#state = this.#startBodyOrChunkIfNonEmpty(Number.parseInt(size, 16)) ? "chunk" : "trailers";
    } else if (this.#state === "chunkEnd") {
      if (line !== "") throw new BadRequest(400, "a chunk is longer than its size");
      this.#state = "size";
    } else if (line === "") this.#state = "complete";
  }

  /** Prepares to read `byteLength` body bytes, and enforces the size limit. Returns false if the length is 0. */
  #startBodyOrChunkIfNonEmpty(byteLength: number): boolean {
    this.#bytesLeftInBodyOrChunk = byteLength;
    this.#totalDeclaredBodyBytes += byteLength;
    if (this.#totalDeclaredBodyBytes > this.#maxBodyBytes)
      throw new BadRequest(413, `the body has more than ${this.#maxBodyBytes} bytes`);
    return byteLength > 0;
  }
}

/** Matches a header line. Values exclude NUL, CR and LF, so that they can be forwarded over HTTP/2. */
const HEADER_LINE_PATTERN = /^([\w!#$%&'*+.^`|~-]+):([^\0\r\n]*)$/;

/** Finds the empty line that ends the headers. Returns the offset of its LF, or -1 if it has not arrived yet. */
function endOfHead(bytes: Buffer, start: number): number {
  for (let at = bytes.indexOf(LF, start); at !== -1; at = bytes.indexOf(LF, at + 1)) {
    const next = bytes[at + 1] === CR ? at + 2 : at + 1;
    if (bytes[next] === LF) return next;
  }
  return -1;
}

function parseHead(text: string): Http1RequestHead {
  // Skip a leading empty line, which some clients send after the previous request's body.
  const [first = "", ...lines] = text.replace(/^\r?\n|\r?\n\r?$/g, "").split(/\r?\n/);
  const [, method, target, minor] = /^([A-Z]+) (\S+) HTTP\/1\.([01])$/.exec(first) ?? [];
  if (method === undefined || target === undefined) throw new BadRequest(null, "this is not HTTP/1");
  const fields = new Map<string, string>();
  for (const line of lines) {
    const [, given, value] = HEADER_LINE_PATTERN.exec(line) ?? [];
    if (given === undefined || value === undefined) throw new BadRequest(400, "a header is malformed");
    const name = given.toLowerCase();
    const earlier = fields.get(name);
    fields.set(name, earlier === undefined ? value.trim() : `${earlier}, ${value.trim()}`);
  }
  return {
    method,
    target,
    header: (name) => fields.get(name) ?? null,
    headerNames: () => fields.keys(),
    isHttp10: minor === "0",
  };
}

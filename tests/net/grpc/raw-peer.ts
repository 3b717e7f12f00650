/** A client or server that sends exactly the frames it is told to, and remembers what it gets. */
import { connect, createServer, type AddressInfo, type Socket } from "node:net";
import { PREFACE } from "../../../src/net/grpc/http2/connection.ts";
import { FLAG, FRAME_TYPE, type Frame } from "../../../src/net/grpc/http2/frame.ts";
import { FrameReader } from "../../../src/net/grpc/http2/frame-reader.ts";
import { FrameWriter } from "../../../src/net/grpc/http2/frame-writer.ts";
import { HeaderDecoder } from "../../../src/net/grpc/http2/hpack/header-decoder.ts";
import { HeaderEncoder } from "../../../src/net/grpc/http2/hpack/header-encoder.ts";
import { HeaderField } from "../../../src/net/grpc/http2/hpack/header-table.ts";
import { frameMessage } from "../../../src/net/grpc/message.ts";
import { waitFor } from "../../harness/waiting.ts";
import { onCleanUp } from "./serving.ts";

type Fields = Readonly<Record<string, string>>;

export class RawPeer {
  /** Frames that `flush` sends. */
  readonly out = new FrameWriter();
  readonly received: Frame[] = [];
  readonly #socket: Socket;
  readonly #encoder = new HeaderEncoder();
  readonly #decoder = new HeaderDecoder(1e6);
  readonly #headers = new Map<number, Record<string, string>>();
  #isClosed = false;

  constructor(socket: Socket, skippedBytes = 0) {
    this.#socket = socket;
    const reader = new FrameReader((frame) => this.#receive(frame));
    let skip = skippedBytes;
    socket.on("data", (bytes: Buffer) => {
      const skipped = Math.min(skip, bytes.length);
      skip -= skipped;
      reader.read(bytes, skipped, bytes.length);
    });
    socket.on("error", () => {});
    socket.on("end", () => (this.#isClosed = true));
    socket.on("close", () => (this.#isClosed = true));
    onCleanUp(() => socket.destroy());
  }

  /** Whether the other side has closed the connection. */
  get isClosed(): boolean {
    return this.#isClosed;
  }

  /** The error code of the last GOAWAY; null: there was none. */
  get goAwayCode(): number | null {
    return this.received.findLast(({ type }) => type === FRAME_TYPE.goAway)?.payload.readUInt32BE(4) ?? null;
  }

  /** What the other side has not taken. */
  get unsentBytes(): number {
    return this.#socket.writableLength;
  }

  /** Headers and trailers that arrived on a stream. */
  headersOf(streamId: number): Fields {
    return this.#headers.get(streamId) ?? {};
  }

  dataOf(streamId: number): Buffer {
    const frames = this.received.filter(
      (frame) => frame.type === FRAME_TYPE.data && frame.streamId === streamId,
    );
    return Buffer.concat(frames.map(({ payload }) => payload));
  }

  /** The error code with which the other side has reset a stream; null: it has not. */
  resetCodeOf(streamId: number): number | null {
    const reset = this.received.find(
      (frame) => frame.type === FRAME_TYPE.resetStream && frame.streamId === streamId,
    );
    return reset?.payload.readUInt32BE(0) ?? null;
  }

  /** Stops or goes on reading what the other side sends. */
  read(isReading: boolean): void {
    if (isReading) this.#socket.resume();
    else this.#socket.pause();
  }

  headers(streamId: number, fields: Fields, isLast = false): void {
    const block = this.#encoder.encode(
      [],
      Object.entries(fields).map(([name, value]) => new HeaderField(name, value)),
    );
    this.out.appendHeaders(streamId, block, isLast, 16_384);
  }

  data(streamId: number, payload: Uint8Array, isLast = false): void {
    this.out.appendFrame(FRAME_TYPE.data, isLast ? FLAG.endStream : 0, streamId, payload);
  }

  /** Adds the frames of a gRPC call with one message. */
  call(streamId: number, path: string, message: Uint8Array = new Uint8Array(0), fields: Fields = {}): void {
    this.headers(streamId, { ...requestFields(path), ...fields });
    this.data(streamId, frameMessage(message), true);
  }

  flush(): void {
    if (this.#socket.writable) this.#socket.write(this.out.take());
  }

  write(bytes: Uint8Array): void {
    this.#socket.write(bytes);
  }

  hangUp(): void {
    this.#socket.destroy();
  }

  #receive(frame: Frame): void {
    this.received.push(frame);
    if (frame.type !== FRAME_TYPE.headers) return;
    const known = this.#headers.get(frame.streamId) ?? {};
    for (const { name, value } of this.#decoder.decode(frame.payload).fields) known[name] = value;
    this.#headers.set(frame.streamId, known);
  }
}

export function requestFields(path: string): Fields {
  return {
    ":method": "POST",
    ":scheme": "http",
    ":path": path,
    ":authority": "test",
    te: "trailers",
    "content-type": "application/grpc",
  };
}

/** Connects as a client. `settings`: see FrameWriter.settings. */
export function rawClient(
  port: number,
  settings: readonly (readonly [id: number, value: number])[] = [],
): RawPeer {
  const peer = new RawPeer(connect({ port, host: "127.0.0.1", allowHalfOpen: true }));
  peer.out.appendBytes(PREFACE);
  peer.out.appendSettings(settings);
  peer.flush();
  return peer;
}

/** Listens as a server that sends its SETTINGS, and calls `serve` for every connection. Returns the port. */
export async function rawServer(serve: (peer: RawPeer) => void): Promise<number> {
  const server = createServer((socket) => {
    const peer = new RawPeer(socket, PREFACE.length);
    peer.out.appendSettings([]);
    peer.flush();
    serve(peer);
  });
  await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
  onCleanUp(() => server.close());
  return (server.address() as AddressInfo).port;
}

/** Waits until the connection was closed with this error code. */
export async function expectGoAway(peer: RawPeer, code: number): Promise<void> {
  await waitFor(`GOAWAY with error code ${code}`, () => peer.goAwayCode === code && peer.isClosed);
}

export async function expectReset(peer: RawPeer, streamId: number, code: number): Promise<void> {
  await waitFor(`a reset with error code ${code}`, () => peer.resetCodeOf(streamId) === code);
}

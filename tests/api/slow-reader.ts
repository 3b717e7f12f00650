/** A client in the simulator that lets an answer through HTTP/2's flow control at a fixed rate. */
import { PREFACE } from "../../src/net/grpc/http2/connection.ts";
import { FLAG, FRAME_TYPE, type Frame } from "../../src/net/grpc/http2/frame.ts";
import { FrameReader } from "../../src/net/grpc/http2/frame-reader.ts";
import { FrameWriter } from "../../src/net/grpc/http2/frame-writer.ts";
import { HeaderDecoder } from "../../src/net/grpc/http2/hpack/header-decoder.ts";
import { HeaderEncoder } from "../../src/net/grpc/http2/hpack/header-encoder.ts";
import { HeaderField } from "../../src/net/grpc/http2/hpack/header-table.ts";
import { frameMessage } from "../../src/net/grpc/message.ts";
import { requestFields } from "../net/grpc/raw-peer.ts";

const STREAM_ID = 1;
const UPDATES_PER_SECOND = 2;

export class SlowReader {
  receivedBytes = 0;
  /** The call's gRPC status, or "closed" if the connection has ended first. Null while the call lasts. */
  outcome: string | null = null;
  readonly #decoder = new HeaderDecoder(1e6);

  constructor(address: string, path: string, request: Uint8Array, bytesPerSecond: number) {
    const out = new FrameWriter();
    const growWindow = (streamId: number, bytes: number): void => {
      const increment = Buffer.alloc(4);
      increment.writeUInt32BE(bytes);
      out.appendFrame(FRAME_TYPE.windowUpdate, 0, streamId, increment);
    };
    const fields = Object.entries(requestFields(path)).map(([name, value]) => new HeaderField(name, value));
    out.appendBytes(PREFACE);
    out.appendSettings([]);
    growWindow(0, 2 ** 30);
    out.appendHeaders(STREAM_ID, new HeaderEncoder().encode([], fields), false, 16_384);
    out.appendFrame(FRAME_TYPE.data, FLAG.endStream, STREAM_ID, frameMessage(request));
    const frames = new FrameReader((frame) => this.#receive(frame));
    const [hostname = "", port] = address.split(":");
    const send = (socket: Bun.Socket): void => {
      if (this.outcome !== null) return;
      if (this.receivedBytes > 0) growWindow(STREAM_ID, bytesPerSecond / UPDATES_PER_SECOND);
      const bytes = out.take();
      socket.write(bytes, 0, bytes.length);
      setTimeout(() => send(socket), 1000 / UPDATES_PER_SECOND);
    };
    void Bun.connect({
      hostname,
      port: Number(port),
      socket: {
        open: send,
        data: (_, bytes) => frames.read(bytes, 0, bytes.length),
        close: () => void (this.outcome ??= "closed"),
      },
    });
  }

  #receive({ type, payload }: Frame): void {
    if (type === FRAME_TYPE.data) this.receivedBytes += payload.length;
    if (type !== FRAME_TYPE.headers) return;
    const status = this.#decoder.decode(payload).fields.find(({ name }) => name === "grpc-status");
    this.outcome ??= status?.value ?? null;
  }
}

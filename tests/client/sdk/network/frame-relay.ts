/** Passes HTTP/2 on frame by frame, so that a test can act between any two steps of a call. Runs on Node.js, too. */
import { once } from "node:events";
import { createServer, Socket, type AddressInfo, type Server } from "node:net";
import { FLAG, FRAME_TYPE } from "../../../../src/net/grpc/http2/frame.ts";

const PREFACE_BYTES = 24;
const HEADER_BYTES = 9;

interface Link {
  readonly client: Socket;
  readonly member: Socket;
  readonly streams: Set<number>;
  isSilent: boolean;
}

export class FrameRelay {
  /** Called when a client connects, and before a request or a part of an answer is passed on. */
  onStep: () => void = () => {};
  /** Whether new connections get no answer. */
  isDown = false;
  readonly #links: Link[] = [];
  readonly #server: Server;

  constructor(memberPort: number) {
    // A paused member does not close its side when the client does.
    this.#server = createServer({ allowHalfOpen: true, noDelay: true }, (client) => {
      const member = new Socket().connect(memberPort, "127.0.0.1").setNoDelay();
      const link = { client, member, streams: new Set<number>(), isSilent: this.isDown };
      this.#links.push(link);
      this.#forward(link, client, member);
      this.#forward(link, member, client);
      this.onStep();
    });
  }

  /** Resolves to the address. */
  async listen(): Promise<string> {
    await once(this.#server.listen(0, "127.0.0.1"), "listening");
    return `127.0.0.1:${(this.#server.address() as AddressInfo).port}`;
  }

  /** The calls and watches that the member is serving. */
  get openStreams(): number {
    const live = this.#links.filter(({ isSilent, member }) => !isSilent && !member.destroyed);
    return live.reduce((sum, { streams }) => sum + streams.size, 0);
  }

  silence(): void {
    for (const link of this.#links) link.isSilent = true;
  }

  cut(): void {
    for (const { client, member } of this.#links.splice(0)) {
      client.destroy();
      member.destroy();
    }
  }

  /** Leaves the member and stops listening. It keeps the connections of clients, which must close them by themselves. */
  retire(): void {
    for (const { member } of this.#links) member.destroy();
    this.#server.close();
  }

  #forward(link: Link, from: Socket, to: Socket): void {
    let pending = Buffer.alloc(0);
    let start = from === link.client ? PREFACE_BYTES : 0;
    for (const event of ["end", "error"])
      from.on(event, () => link.isSilent || [from.destroy(), to.destroy()]);
    from.on("data", (bytes: Buffer) => {
      pending = Buffer.concat([pending, bytes]);
      while (pending.length >= start + HEADER_BYTES) {
        const end = start + HEADER_BYTES + pending.readUIntBE(start, 3);
        if (pending.length < end) return;
        this.#notice(link, pending.subarray(start, end), from === link.client);
        if (!link.isSilent && !to.destroyed) to.write(pending.subarray(0, end));
        pending = pending.subarray(end);
        start = 0;
      }
    });
  }

  #notice({ streams }: Link, frame: Buffer, isFromClient: boolean): void {
    const type = frame.readUInt8(3);
    const id = frame.readUInt32BE(5);
    const isTrailers = type === FRAME_TYPE.headers && (frame.readUInt8(4) & FLAG.endStream) !== 0;
    if (type === FRAME_TYPE.headers && isFromClient) streams.add(id);
    if (type === FRAME_TYPE.resetStream || isTrailers) streams.delete(id);
    if (type === FRAME_TYPE.data && frame.length > HEADER_BYTES) this.onStep();
  }
}

/** An in-memory socket pair, for a client and a server in the same process. */
import type { X509Certificate } from "node:crypto";
import { EventEmitter } from "node:events";
import type { ByteStream } from "./tcp-socket.ts";

type ClientAddressAndCertificate = Pick<ByteStream, "remoteAddress" | "remotePort" | "certificate">;

class MemorySocket extends EventEmitter implements ByteStream {
  destroyed = false;
  readonly isInProcess = true;
  readonly remoteAddress: string | undefined;
  readonly remotePort: number | undefined;
  readonly certificate: X509Certificate | null;
  #peerSocket: MemorySocket | null = null;
  #hasEnded = false;

  constructor({ remoteAddress, remotePort, certificate }: ClientAddressAndCertificate = {}) {
    super();
    this.remoteAddress = remoteAddress;
    this.remotePort = remotePort;
    this.certificate = certificate ?? null;
  }

  connect(other: MemorySocket): void {
    this.#peerSocket = other;
  }

  /** Always accepts the bytes: HTTP/2 flow control already bounds the data in flight. */
  write(bytes: Uint8Array): boolean {
    // Copy the bytes, because the caller reuses its buffer.
    this.#emitToPeer("data", Buffer.from(bytes));
    return true;
  }

  /** As with TCP, the connection closes once both sides have ended, and have received everything. */
  end(): void {
    this.#hasEnded = true;
    this.#emitToPeer("end");
    if (this.#peerSocket !== null && this.#peerSocket.#hasEnded) setImmediate(() => this.destroy());
  }

  destroy(): void {
    if (this.destroyed) return;
    this.destroyed = true;
    setImmediate(() => {
      this.emit("close");
      this.#peerSocket?.destroy();
    });
  }

  #emitToPeer(event: string, ...values: readonly Buffer[]): void {
    setImmediate(() => {
      if (this.#peerSocket?.destroyed === false) this.#peerSocket.emit(event, ...values);
    });
  }
}

/** Creates a connected pair of in-memory sockets. The server's socket reports the client address and certificate of `origin`. */
export function createMemorySocketPair(origin: ClientAddressAndCertificate): {
  readonly client: ByteStream;
  readonly server: ByteStream;
} {
  const [client, server] = [new MemorySocket(), new MemorySocket(origin)];
  client.connect(server);
  server.connect(client);
  return { client, server };
}

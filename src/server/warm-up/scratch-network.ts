/** Connects scratch members and their clients within the process. It opens no port, and looks up no name. */
import type { Socket } from "bun";
import type { GrpcPort } from "../../api/rpc-server.ts";
import type { Clock } from "../../engine/node/clock.ts";
import { NO_CREDENTIALS } from "../../net/credentials.ts";
import { Dialer } from "../../net/dialer.ts";
import { Peers } from "../../net/dialing/peer.ts";
import { Resolver } from "../../net/dialing/resolver.ts";
import { ClientCall } from "../../net/grpc/client/client-call.ts";
import { SocketConnection } from "../../net/grpc/client/socket-connection.ts";
import { holdConnection } from "../../net/grpc/server/client-hold.ts";
import { ConnectionLimit } from "../../net/grpc/server/connection-limit.ts";
import { GrpcServer, type GrpcServerOptions } from "../../net/grpc/server/server.ts";
import { TcpSocket } from "../../net/grpc/tcp-socket.ts";

/** What a scratch server reports as its port. The process remembers since when each port is open, and no real one has this number. */
const NO_PORT = -1;
const LOOPBACK = "127.0.0.1";

export class ScratchNetwork {
  readonly #clock: Clock;
  /** By "host:port". */
  readonly #servers = new Map<string, GrpcServer>();
  readonly #sockets = new Set<TcpSocket>();

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  newServer(options: GrpcServerOptions): GrpcPort {
    const server = new GrpcServer({ ...options, connectionLimit: new ConnectionLimit(Infinity, 0) });
    return {
      serve: (connection) => server.serve(connection),
      listen: async ([host], port) => {
        this.#servers.set(`${host}:${port}`, server);
        return NO_PORT;
      },
      drain: async () => {},
      close: async () => {},
    };
  }

  /** It has no peer URLs, with which a member would take the offered connections of a real port (mixed-schemes.ts). */
  newDialer(): Dialer {
    const clock = this.#clock;
    return new Dialer(null, null, NO_CREDENTIALS, {
      clock,
      resolver: new Resolver({ isAddress: () => true, lookUp: async () => "there are no names" }, clock),
      peers: new Peers(clock),
      connect: ({ address }, _, settings, timeoutMs, done) =>
        new SocketConnection(this.#connect(address), address, settings, timeoutMs, done),
      hold: ({ address }, _, onEnd) => holdConnection(this.#connect(address), onEnd),
      newCall: (...parts) => new ClientCall(...parts),
    });
  }

  /** Closes all connections, which ends the timers of HTTP/2. */
  close(): void {
    this.#servers.clear();
    for (const socket of this.#sockets) this.#close(socket);
  }

  /** Both ends are of the class that real connections have, because compiled code is specific to the classes that it has seen. */
  #connect(address: string): TcpSocket {
    const near = new TcpSocket(null);
    const far = new TcpSocket(null);
    this.#open(near, far);
    this.#open(far, near);
    const server = this.#servers.get(address);
    if (server === undefined) far.destroy();
    else server.serve(far);
    return near;
  }

  #open(own: TcpSocket, other: TcpSocket): void {
    const deliver = (event: string, bytes?: Buffer): void =>
      this.#clock.defer(() => {
        if (!other.destroyed) other.emit(event, bytes);
      });
    const socket: Partial<Socket<TcpSocket>> = {
      remoteAddress: LOOPBACK,
      remotePort: NO_PORT,
      localAddress: LOOPBACK,
      localPort: NO_PORT,
      write(bytes: Uint8Array, offset: number, byteLength: number) {
        // The writer uses its buffer again.
        deliver("data", Buffer.from(bytes.subarray(offset, offset + byteLength)));
        return byteLength;
      },
      pause: () => {},
      resume: () => {},
      shutdown: () => deliver("end"),
      terminate: () =>
        this.#clock.defer(() => {
          this.#close(own);
          this.#close(other);
        }),
    };
    this.#sockets.add(own);
    own.opened(socket as Socket<TcpSocket>);
    own.connected();
  }

  #close(socket: TcpSocket): void {
    if (this.#sockets.delete(socket)) socket.closed();
  }
}

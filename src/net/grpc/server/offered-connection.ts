/** Reverse connections: a server dials a client that cannot reach it. After a short preamble, the client makes calls as usual. */
import type { SocketHandler } from "bun";
import { openPlain } from "../client/client-socket.ts";
import { TcpSocket, type ByteStream } from "../tcp-socket.ts";

/** The preamble of a reverse connection. No other protocol on these ports begins with a zero byte. */
const GREETING = "\0offer ";

type ReverseConnectionHandler = (connection: ByteStream, text: string) => void;

/** The handler for reverse connections on each port. */
const handlersByPort = new Map<number, ReverseConnectionHandler>();

/** Opens a reverse connection to `address`, and sends the short `text` in its preamble. */
export function offerConnection(address: string, ip: string, text: string): ByteStream {
  const connection = openPlain(address, ip);
  connection.write(Buffer.from(GREETING + text, "latin1"));
  return connection;
}

/** Registers `take` for the reverse connections that arrive at a plaintext port. `take` must close them. */
export function takeOffers(port: number, take: ReverseConnectionHandler): void {
  handlersByPort.set(port, take);
}

/** Adds detection of reverse connections to a socket handler. A fragmented preamble is missed, and its sender retries later. */
export function withOffers(plain: SocketHandler<TcpSocket>): SocketHandler<TcpSocket> {
  return {
    ...plain,
    data(socket, bytes) {
      const { data: connection } = socket;
      const take =
        connection.hasBegun || bytes[0] !== 0 ? undefined : handlersByPort.get(connection.localPort ?? 0);
      connection.hasBegun = true;
      if (take === undefined || bytes.toString("latin1", 0, GREETING.length) !== GREETING) {
        return void connection.emit("data", bytes);
      }
      socket.data = new TcpSocket(socket);
      socket.data.hasBegun = true;
      socket.data.localPath = connection.localPath;
      // Detach the socket from this port's gRPC server, which sees it as closed.
      connection.closed();
      take(socket.data, bytes.toString("latin1", GREETING.length));
    },
  };
}

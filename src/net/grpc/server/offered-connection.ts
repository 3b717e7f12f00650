/** Connections that a server opens to a client, which cannot reach it otherwise. After one line of greeting, the roles are as usual. */
import type { SocketHandler } from "bun";
import { openPlain } from "../client/client-socket.ts";
import { TcpSocket, type ByteStream } from "../tcp-socket.ts";

/** No other protocol that we serve begins with a zero byte. */
const GREETING = "\0offer ";

type Taker = (connection: ByteStream, text: string) => void;

/** By port. */
const takers = new Map<number, Taker>();

/** Opens a connection on which the process at `address` may call. It gets `text`, which must be short. */
export function offerConnection(address: string, ip: string, text: string): ByteStream {
  const connection = openPlain(address, ip);
  connection.write(Buffer.from(GREETING + text, "latin1"));
  return connection;
}

/** From now on, `take` gets the connections that are offered at a port without TLS, and must close them. */
export function takeOffers(port: number, take: Taker): void {
  takers.set(port, take);
}

/** Makes a port recognise offers. A greeting that arrives in parts is not recognised, and is repeated later. */
export function withOffers(plain: SocketHandler<TcpSocket>): SocketHandler<TcpSocket> {
  return {
    ...plain,
    data(socket, bytes) {
      const { data: connection } = socket;
      const take = connection.hasBegun || bytes[0] !== 0 ? undefined : takers.get(connection.localPort ?? 0);
      connection.hasBegun = true;
      if (take === undefined || bytes.toString("latin1", 0, GREETING.length) !== GREETING) {
        return void connection.emit("data", bytes);
      }
      socket.data = new TcpSocket(socket);
      socket.data.hasBegun = true;
      socket.data.localPath = connection.localPath;
      // The server of the port lets go of it.
      connection.closed();
      take(socket.data, bytes.toString("latin1", GREETING.length));
    },
  };
}

/**
 * The clients with which the JSON gateway calls its own process. Each request has one to itself, so that a slow reader holds up no other.
 * The next request of the same connection takes it over, because a new one costs more than most calls.
 */
import { GrpcClient } from "../../net/grpc/client/client.ts";
import { memoryConnection } from "../../net/grpc/memory-socket.ts";
import type { TurnClock } from "../../net/grpc/server/turn-queue.ts";
import type { ByteStream } from "../../net/grpc/tcp-socket.ts";

/** What the server may send of an answer before its client has taken the earlier parts. */
const WINDOW_BYTES = 256 * 1024;

/** HTTP connections stay open for minutes, and must not keep the buffers of a client that long. */
const IDLE_MS = 1000;

interface Spare {
  readonly client: GrpcClient;
  /** Stops waiting to close the client. */
  readonly forget: () => void;
}

const spares = new WeakMap<ByteStream, Spare>();

export interface TakenClient {
  readonly client: GrpcClient;
  /** Only the first call counts. `isReusable`: the call has ended by itself. */
  readonly release: (isReusable: boolean) => void;
}

/** Returns a client whose calls seem to come from `origin`. `serve` serves a new connection with gRPC. */
export function takeClient(
  origin: ByteStream,
  serve: (connection: ByteStream) => void,
  clock: TurnClock,
): TakenClient {
  const spare = spares.get(origin);
  const client = spare?.client ?? newClient(origin, serve);
  spare?.forget();
  let isReleased = false;
  const release = (isReusable: boolean): void => {
    if (isReleased) return;
    isReleased = true;
    if (isReusable && !origin.destroyed && !spares.has(origin)) keep(origin, client, clock);
    else client.close();
  };
  return { client, release };
}

function keep(origin: ByteStream, client: GrpcClient, clock: TurnClock): void {
  const forget = (): void => {
    timer.cancel();
    origin.off("close", drop);
    spares.delete(origin);
  };
  const drop = (): void => {
    forget();
    client.close();
  };
  const timer = clock.setTimer(IDLE_MS, drop);
  origin.on("close", drop);
  spares.set(origin, { client, forget });
}

function newClient(origin: ByteStream, serve: (connection: ByteStream) => void): GrpcClient {
  return new GrpcClient("", {
    maxMessageBytes: Infinity,
    streamWindowBytes: WINDOW_BYTES,
    open: () => {
      const connection = memoryConnection(origin);
      serve(connection.server);
      return connection.client;
    },
  });
}

/**
 * A pool of the gRPC clients with which the JSON gateway calls its own process. Each in-flight HTTP request has its own
 * client, so that a slow reader blocks no other request. The next request on the same HTTP connection reuses the
 * client, because creating a client costs more than most calls.
 */
import type { Clock } from "../../base/clock.ts";
import { GrpcClient } from "../../net/grpc/client/client.ts";
import { createMemorySocketPair } from "../../net/grpc/memory-socket.ts";
import type { ByteStream } from "../../net/grpc/tcp-socket.ts";
import { memoryShares } from "../../base/process/memory-shares.ts";
import { ProcessLocal } from "../../base/process/process-local.ts";

/** The flow-control window: how many unread bytes the server may send of a response that has no slot yet. */
export const INITIAL_WINDOW_BYTES = 32 * 1024;

/** An unused gRPC client is closed after this time to free its buffers. Its HTTP connection may stay open for minutes. */
const IDLE_TIMEOUT_MS = 1000;

/** The estimated memory of an unused client and its server's end. */
const IDLE_CLIENT_BYTES = 16 * 1024;

interface IdleClient {
  readonly client: GrpcClient;
  /** Removes the client from the pool without closing it, and cancels its idle timer. */
  readonly removeFromPool: () => void;
}

const idleClientByConnection = new ProcessLocal(() => new Map<ByteStream, IdleClient>());

export interface PooledClient {
  readonly client: GrpcClient;
  /**
   * Returns the client to the pool if `isReusable`, and closes it otherwise. A client is reusable if its RPC has
   * completed. Releasing twice has no effect.
   */
  readonly release: (isReusable: boolean) => void;
}

/**
 * Returns an in-process gRPC client whose calls are attributed to the HTTP connection `origin`. `serve` attaches a new
 * connection to the gRPC server.
 */
export function acquireGatewayClient(
  origin: ByteStream,
  serve: (connection: ByteStream) => void,
  clock: Clock,
): PooledClient {
  const pool = idleClientByConnection.get();
  const spare = pool.get(origin);
  const client = spare?.client ?? newClient(origin, serve);
  spare?.removeFromPool();
  let isReleased = false;
  const release = (isReusable: boolean): void => {
    if (isReleased) return;
    isReleased = true;
    const hasRoom = pool.size * IDLE_CLIENT_BYTES < memoryShares.get().cacheBytes;
    if (isReusable && hasRoom && !origin.destroyed && !pool.has(origin)) returnToPool(origin, client, clock);
    else client.close();
  };
  return { client, release };
}

function returnToPool(origin: ByteStream, client: GrpcClient, clock: Clock): void {
  const pool = idleClientByConnection.get();
  const forget = (): void => {
    timer.cancel();
    origin.off("close", drop);
    pool.delete(origin);
  };
  const drop = (): void => {
    forget();
    client.close();
  };
  const timer = clock.setTimer(IDLE_TIMEOUT_MS, drop);
  origin.on("close", drop);
  pool.set(origin, { client, removeFromPool: forget });
}

function newClient(origin: ByteStream, serve: (connection: ByteStream) => void): GrpcClient {
  return new GrpcClient("", {
    maxMessageBytes: Infinity,
    streamWindowBytes: INITIAL_WINDOW_BYTES,
    open: () => {
      const connection = createMemorySocketPair(origin);
      serve(connection.server);
      return connection.client;
    },
  });
}

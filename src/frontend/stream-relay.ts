import type { ClientStream } from "../net/grpc/client/client-stream.ts";
import { frameMessage, sendMessage } from "../net/grpc/message.ts";
import type { Method } from "../net/grpc/server/server-call.ts";
import { streaming } from "../net/grpc/server/streaming-method.ts";
import { ignoreGrpcError, type LeaderStreams } from "./leader-streams.ts";

/** What the frontend knows of a call with any number of messages, so that the next leader can continue it. */
export interface RelayedStream {
  /** Sent every 10 s. */
  readonly reminder?: Buffer;
  /** Notes a request of the client. */
  requested(request: Buffer): void;
  /** Returns the requests with which the next leader continues. */
  resume(): readonly Buffer[];
  /** Notes a response of the server. Returns what the client gets of it; null: nothing. */
  responded(response: Buffer): Buffer | null;
}

const REMINDER_MS = 10_000;

export function relayStream(leaders: LeaderStreams, path: string, begin: () => RelayedStream): Method {
  return streaming(async (stream) => {
    const relayed = begin();
    let server: ClientStream | null = null;
    let hasServer = Promise.withResolvers<void>();
    let hasEnded = false;
    const passRequests = async (): Promise<void> => {
      for await (const request of stream) {
        // A request is kept until its answer is passed on, so a client that does not read cannot ask for more.
        await stream.room();
        relayed.requested(request);
        server?.call.send(frameMessage(request));
        // Further requests wait at the client while there is no server.
        await (server?.room().catch(() => hasServer.promise) ?? hasServer.promise);
      }
      hasEnded = true;
      server?.call.finish();
    };
    passRequests().catch(ignoreGrpcError);
    await leaders.follow(stream, path, async (next) => {
      server = next;
      hasServer.resolve();
      hasServer = Promise.withResolvers();
      for (const request of relayed.resume()) next.call.send(frameMessage(request));
      if (hasEnded) next.call.finish();
      const timer = setInterval(() => {
        if (relayed.reminder !== undefined && !hasEnded) next.call.send(frameMessage(relayed.reminder));
      }, REMINDER_MS);
      try {
        for await (const response of next) {
          const passed = relayed.responded(response);
          if (passed === null) continue;
          sendMessage(stream.call, passed);
          await stream.room();
        }
      } finally {
        clearInterval(timer);
      }
    });
  });
}

import type { ClientStream } from "../net/grpc/client/client-stream.ts";
import { frameMessage, sendMessage } from "../net/grpc/message.ts";
import type { GrpcMethodImplementation } from "../net/grpc/server/server-call.ts";
import { createStreamingMethod } from "../net/grpc/server/streaming-method.ts";
import { ignoreGrpcError, type LeaderStreamRelay } from "./leader-streams.ts";

/** The state of a bidirectional stream that the frontend keeps, so that it can resume the stream at the next leader. */
export interface ResumableStreamState {
  /** A request that the frontend sends to the server every 10 s. Watches use it to keep their resume revision up to date. */
  readonly periodicRequest?: Buffer;
  /** Records a client request, so that it can be replayed at the next leader. */
  trackClientRequest(request: Buffer): void;
  /** Returns the requests to send to a new leader so that the stream resumes where it left off. */
  prepareRequestsForResume(): readonly Buffer[];
  /** Records a server response. Returns the part to forward to the client, or null for none. */
  trackAndFilterResponse(response: Buffer): Buffer | null;
}

const PROGRESS_REQUEST_INTERVAL_MS = 10_000;

export function relayStream(
  leaders: LeaderStreamRelay,
  path: string,
  begin: () => ResumableStreamState,
): GrpcMethodImplementation {
  return createStreamingMethod(async (stream) => {
    const relayed = begin();
    let server: ClientStream | null = null;
    let hasServer = Promise.withResolvers<void>();
    let hasEnded = false;
    const passRequests = async (): Promise<void> => {
      for await (const request of stream) {
        // Backpressure: accept no more requests while the client is not reading responses. Each request stays in memory
        // until it is answered.
        await stream.waitUntilDrained();
        relayed.trackClientRequest(request);
        server?.call.send(frameMessage(request));
        // Backpressure: read no further request until a server is connected and can accept it.
        await (server?.waitUntilDrained().catch(() => hasServer.promise) ?? hasServer.promise);
      }
      hasEnded = true;
      server?.call.halfClose();
    };
    passRequests().catch(ignoreGrpcError);
    await leaders.relayToLeader(stream, path, async (next) => {
      server = next;
      hasServer.resolve();
      hasServer = Promise.withResolvers();
      for (const request of relayed.prepareRequestsForResume()) next.call.send(frameMessage(request));
      if (hasEnded) next.call.halfClose();
      const timer = setInterval(() => {
        if (relayed.periodicRequest !== undefined && !hasEnded)
          next.call.send(frameMessage(relayed.periodicRequest));
      }, PROGRESS_REQUEST_INTERVAL_MS);
      try {
        for await (const response of next) {
          const passed = relayed.trackAndFilterResponse(response);
          if (passed === null) continue;
          sendMessage(stream.call, passed);
          await stream.waitUntilDrained();
        }
      } finally {
        clearInterval(timer);
      }
    });
  });
}

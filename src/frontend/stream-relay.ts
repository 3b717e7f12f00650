import type { ClientStream } from "../net/grpc/client/client-stream.ts";
import { frameMessage, sendMessage } from "../net/grpc/message.ts";
import type { GrpcMethodImplementation } from "../net/grpc/server/server-call.ts";
import { createStreamingMethod, type ServerStreamHandler } from "../net/grpc/server/streaming-method.ts";
import { ignoreGrpcError, type LeaderStreamRelay, type RelayFunction } from "./leader-streams.ts";
import { GrpcError } from "../net/grpc/status.ts";
import { RPC } from "../net/methods.ts";
import { deadlineIn } from "../base/deadline.ts";
import type { ClusterConnection } from "../routing/calls/cluster-connection.ts";
import type { CurrentCluster } from "../routing/calls/current-cluster.ts";

/** The state of a bidirectional stream that the frontend keeps, so that it can resume the stream at the next leader. */
export interface ResumableStreamState {
  /** A request that the frontend sends to the server every 10 s. Watches use it to keep their resume revision up to date. */
  readonly periodicRequest?: Buffer;
  /** How many of the requests for a new leader continue something that a member has already authorized. */
  readonly resumedCount?: number;
  /** Whether the client has only a part of a response. Nothing else may reach it before the rest. */
  readonly isWithinResponse?: boolean;
  /** Records a client request, so that it can be replayed at the next leader. Returns the request to send on. */
  trackClientRequest(request: Buffer): Buffer;
  /** Begins a new leader's stream. Returns the request that completes the client's partial response, if there is one. */
  beginResume?(): Buffer | null;
  /** Returns the other requests to send to a new leader, so that the stream resumes where it left off. */
  prepareRequestsForResume(): readonly Buffer[];
  /**
   * Records a server response. Returns the part to forward to the client, or null for none. Returns an error if the
   * stream cannot be resumed, so that the client must open a new one.
   */
  trackAndFilterResponse(response: Buffer): Buffer | GrpcError | null;
  /** Returns the last responses for the client, if the frontend has replaced the cluster. */
  responsesForReplacedCluster?(): readonly Buffer[];
}

const PROGRESS_REQUEST_INTERVAL_MS = 10_000;
/** Longer than StartRaft may take. */
const NEW_CLUSTER_WAIT_MS = 20_000;

export function relayStream(
  leaders: LeaderStreamRelay,
  path: string,
  begin: () => ResumableStreamState,
): GrpcMethodImplementation {
  const relay: ServerStreamHandler = async (stream) => {
    const relayed = begin();
    let server: ClientStream | null = null;
    let hasServer = Promise.withResolvers<void>();
    let hasEnded = false;
    const passRequests = async (): Promise<void> => {
      for await (const request of stream) {
        // Backpressure: accept no more requests while the client is not reading responses. Each request stays in memory
        // until it is answered.
        await stream.waitUntilDrained();
        leaders.currentCluster.authenticator.recordTokenUse(stream.call);
        const tracked = relayed.trackClientRequest(request);
        server?.call.send(frameMessage(tracked));
        // Backpressure: read no further request until a server is connected and can accept it.
        await (server?.waitUntilDrained().catch(() => hasServer.promise) ?? hasServer.promise);
      }
      hasEnded = true;
      server?.call.halfClose();
    };
    passRequests().catch(ignoreGrpcError);
    const resumeAt = (next: ClientStream): void => {
      server = next;
      hasServer.resolve();
      hasServer = Promise.withResolvers();
      for (const request of relayed.prepareRequestsForResume()) next.call.send(frameMessage(request));
      if (hasEnded) next.call.halfClose();
    };
    const { call, signal } = stream;
    const countResumed = (): number => relayed.resumedCount ?? 0;
    let cluster: ClusterConnection | null = null;
    const relayFrom: RelayFunction = async (next) => {
      cluster ??= leaders.currentCluster.connection;
      server = null;
      const unfinished = relayed.beginResume?.() ?? null;
      if (unfinished === null) resumeAt(next);
      else next.call.send(frameMessage(unfinished));
      const timer = setInterval(() => {
        if (relayed.periodicRequest !== undefined && !hasEnded)
          server?.call.send(frameMessage(relayed.periodicRequest));
      }, PROGRESS_REQUEST_INTERVAL_MS);
      try {
        for await (const response of next) {
          const passed = relayed.trackAndFilterResponse(response);
          if (passed instanceof GrpcError) return call.fail(passed);
          if (server === null && relayed.isWithinResponse !== true) resumeAt(next);
          if (passed === null) continue;
          sendMessage(call, passed);
          await stream.waitUntilDrained();
        }
      } finally {
        clearInterval(timer);
      }
    };
    try {
      await leaders.relayToLeader({ call, signal, countResumed }, path, relayFrom);
    } catch (error) {
      if (relayed.responsesForReplacedCluster && (await isReplaced(leaders.currentCluster, cluster)))
        for (const response of relayed.responsesForReplacedCluster()) sendMessage(call, response);
      throw error;
    }
  };
  return createStreamingMethod(relay, undefined, path === RPC.Lease.LeaseKeepAlive.path);
}

/** Waits for the end of a replacement, because one that fails brings the former cluster back. */
async function isReplaced(current: CurrentCluster, former: ClusterConnection | null): Promise<boolean> {
  if (former === null || !former.closed) return false;
  const next = await current.waitForConnection(deadlineIn(NEW_CLUSTER_WAIT_MS));
  return next?.cluster.clusterId !== former.cluster.clusterId;
}

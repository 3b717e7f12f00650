import { declarePendingWork } from "../base/process/pending-work.ts";
import { callTimeoutMs } from "../net/grpc/client/round-trips.ts";
import { backoffMs, type Backoff } from "../base/backoff.ts";
import { deadlineIn } from "../base/deadline.ts";
import type { GrpcClient } from "../net/grpc/client/client.ts";
import type { Metadata } from "../net/grpc/metadata.ts";
import { GrpcError } from "../net/grpc/status.ts";
import type { ServerStream } from "../net/grpc/server/streaming-method.ts";
import type { ByteStream } from "../net/grpc/tcp-socket.ts";
import { GUARANTEED_CALLS_PER_CONNECTION } from "../api/rpc-server.ts";
import { etcdError } from "../net/wire/etcd-errors.ts";
import { FRONTEND_WILL_RETRY_HEADER } from "../api/etcd/locks/queue.ts";
import { shouldRetryForwardedCall } from "../routing/calls/attempt-outcome.ts";
import { requiresLeader } from "../api/etcd/leader-requirement.ts";
import type { MemberRpcClient } from "../routing/calls/server-clients.ts";
import type { CurrentCluster } from "../routing/calls/current-cluster.ts";
import type { MemberId } from "../engine/raft/entry.ts";
import type { ServerStatus } from "../net/wire/wire.ts";
import { UpstreamStream } from "./upstream.ts";
import { RESUMED_STREAMS_HEADER } from "../auth/identity.ts";
import { withClientVersionOf } from "../api/metrics/client-versions.ts";

/** How long a stream waits for a leader. After that, a call with etcd's "hasleader" metadata fails with "no leader". */
const LEADER_WAIT_MS = 5000;
/** How long to wait for a leader before falling back to another member, for calls that any member can serve. */
const FALL_BACK_TO_FOLLOWER_AFTER_MS = 1000;
const MAX_RELAY_ATTEMPTS = 3;
/** An upstream call that lasts this long resets the reconnect backoff. One that fails sooner increases it. */
const BACKOFF_RESET_AFTER_MS = 1000;
const RELAY_RETRY_BACKOFF: Backoff = { firstMs: 50, maxMs: 1000 };
/**
 * The maximum number of streams per connection. It is half the server's limit, because the server keeps counting a
 * cancelled call for a short time.
 */
const MAX_STREAMS_PER_CONNECTION = GUARANTEED_CALLS_PER_CONNECTION / 2;
/** After this long without data, the frontend sends the server a PING. It then waits equally long for the reply. */
const PING_AFTER_IDLE_MS = 1000;
/** How long a leader gets to commit what a cancelled call asks of it, and then to confirm that it still runs. */
const CANCELLATION_GRACE_MS = 400;
/** The flow-control window, which bounds the unread response bytes that the frontend buffers per stream. */
const STREAM_WINDOW_BYTES = 64 * 1024;
/**
 * Beyond this many streams, a client gets a dedicated upstream connection, so that its unread messages do not block
 * other clients.
 */
const MAX_SHARED_STREAMS_PER_CLIENT = 16;

interface UpstreamConnection {
  readonly memberClient: MemberRpcClient;
  readonly streamClient: GrpcClient;
  /** The client connection to which this upstream connection is dedicated, or null if it is shared. */
  readonly owningClientConnection: ByteStream | null;
  openStreamCount: number;
}

interface DownstreamCall extends Pick<ServerStream, "call" | "signal"> {
  /** Returns how many watches or waiting calls the next upstream call resumes. By default it resumes none. */
  readonly countResumed?: () => number;
  readonly moreMetadata?: () => Metadata;
  /** Whether to wait for a leader although the client has asked to fail without one. */
  readonly outlastsLeaderLoss?: boolean;
}

/**
 * Passes messages between a client and `upstream`, a call to one member. Rejects with GrpcError, for example if
 * `upstream` fails.
 */
export type RelayFunction = (upstream: UpstreamStream) => Promise<void>;

/**
 * Relays long-lived calls, such as watches and locks, to the leader. Any member could serve them, but a follower may
 * lag. A new watch on such a follower could report a put that had completed before the watch was created.
 *
 * These calls use separate connections, so that watches cannot use up the HTTP/2 streams that puts need.
 */
export class LeaderStreamRelay {
  readonly currentCluster: CurrentCluster;
  readonly #connections = new Set<UpstreamConnection>();
  /** For each client connection, the number of its streams on shared upstream connections. */
  readonly #streamCountsOnSharedConnections = new WeakMap<ByteStream, number>();
  /** The pending question to each member whether it runs. All calls that were cancelled at about one time share it. */
  readonly #pendingStatuses = new Map<MemberId, Promise<ServerStatus | null>>();

  constructor(current: CurrentCluster) {
    this.currentCluster = current;
    declarePendingWork("streams relayed to members", () =>
      this.#connections.values().reduce((sum, { openStreamCount }) => sum + openStreamCount, 0),
    );
  }

  /**
   * Opens a call to the leader, and runs `relay` on it. If that call breaks, does the same at the next leader. Resolves
   * when `relay` resolves, or when the client cancels while there is no leader. Rejects with GrpcError.
   */
  async relayToLeader(downstream: DownstreamCall, path: string, relay: RelayFunction): Promise<void> {
    const { call, signal } = downstream;
    const cluster = await this.currentCluster.waitForConnection(deadlineIn(LEADER_WAIT_MS));
    if (cluster === null) throw etcdError("no leader");
    const needsLeader = requiresLeader(call) && downstream.outlastsLeaderLoss !== true;
    let shortCalls = 0;
    while (!signal.aborted) {
      if (cluster.closed) throw etcdError("server stopped");
      const leader = await cluster.waitForLeaderPatiently(LEADER_WAIT_MS);
      if (signal.aborted) return;
      const client = leader === null ? null : cluster.clientForMember(leader.id);
      if (leader === null || client === null) {
        if (needsLeader && !cluster.closed) throw etcdError("no leader");
        continue;
      }
      const begunAtMs = performance.now();
      if ((await this.#tryRelayToMember(downstream, client, path, relay)) === null) return;
      cluster.forgetLeader(leader);
      shortCalls = performance.now() - begunAtMs > BACKOFF_RESET_AFTER_MS ? 0 : shortCalls + 1;
      await Bun.sleep(backoffMs(RELAY_RETRY_BACKOFF, shortCalls + 1));
    }
  }

  /**
   * Relays a call that any member can serve. Prefers the leader, but after a short wait falls back to the member with
   * the highest applied index. Rejects with GrpcError if a few attempts in a row fail without progress.
   */
  async relayToAnyMember(client: DownstreamCall, path: string, relay: RelayFunction): Promise<void> {
    const cluster = await this.currentCluster.waitForConnection(deadlineIn(LEADER_WAIT_MS));
    if (cluster === null) throw etcdError("no leader");
    let error = etcdError("no leader");
    for (let attempt = 0; attempt < MAX_RELAY_ATTEMPTS && !client.signal.aborted; attempt++) {
      const target =
        (await cluster.waitForLeaderPatiently(FALL_BACK_TO_FOLLOWER_AFTER_MS)) ??
        cluster.bestAnsweringMember();
      const member = cluster.clientForMember(target?.id ?? -1);
      if (target === null || member === null) continue;
      const { sentBytes } = client.call.record;
      const failure = await this.#tryRelayToMember(client, member, path, relay, requiresLeader(client.call));
      if (failure === null) return;
      error = failure;
      if (client.call.record.sentBytes > sentBytes) attempt = 0;
      cluster.avoidForLocalReads(target);
      cluster.forgetLeader(target);
      await Bun.sleep(backoffMs(RELAY_RETRY_BACKOFF, attempt + 1));
    }
    throw error;
  }

  /** Resolves to whether the present leader still leads when it has had the time to act on a cancellation. */
  async outlastsCancellation(): Promise<boolean> {
    const cluster = this.currentCluster.connection;
    const leader = cluster?.leader ?? null;
    if (cluster === null || leader === null) return false;
    const graceMs = callTimeoutMs(CANCELLATION_GRACE_MS, cluster.farthestRoundTripMs);
    await Bun.sleep(graceMs);
    const status = await this.#pendingStatuses.getOrInsertComputed(leader.id, (id) =>
      cluster.status(id, graceMs).finally(() => this.#pendingStatuses.delete(id)),
    );
    const stillLeads = status?.role === "leader" && status.term === leader.term;
    if (!stillLeads) cluster.forgetLeader(leader);
    return stillLeads;
  }

  /** Relays the call to one member. Resolves to null, or to the error if the upstream call broke off and should be retried. */
  async #tryRelayToMember(
    { call, signal, countResumed, moreMetadata }: DownstreamCall,
    member: MemberRpcClient,
    path: string,
    relay: RelayFunction,
    needsLeader = true,
  ): Promise<GrpcError | null> {
    const isShared =
      (this.#streamCountsOnSharedConnections.get(call.connection) ?? 0) < MAX_SHARED_STREAMS_PER_CLIENT;
    const connection = this.#connectionTo(member, isShared ? null : call.connection);
    if (isShared) this.#adjustSharedStreamCount(call.connection, 1);
    connection.openStreamCount += 1;
    const resumedCount = countResumed?.() ?? 0;
    // "hasleader" makes a member end the call when it loses its leader. Otherwise the call could hang on a partitioned
    // member.
    const metadata: Metadata = [
      ["hasleader", `${needsLeader}`],
      [FRONTEND_WILL_RETRY_HEADER, "1"],
      ...this.currentCluster.authenticator.forwardingCredentialsOf(call)(member.address),
      ...(resumedCount > 0 ? [[RESUMED_STREAMS_HEADER, `${resumedCount}`] as const] : []),
      ...(moreMetadata?.() ?? []),
    ];
    const options = { timeoutMs: Infinity, metadata: withClientVersionOf(call, metadata) };
    const upstream = new UpstreamStream(connection.streamClient, path, options, call);
    const cancel = (): void => upstream.call.cancel();
    signal.addEventListener("abort", cancel);
    try {
      await relay(upstream);
      return null;
    } catch (error) {
      if (error instanceof GrpcError && shouldRetryForwardedCall(error) && !signal.aborted) return error;
      throw error;
    } finally {
      signal.removeEventListener("abort", cancel);
      cancel();
      upstream.releaseMemory();
      if (isShared) this.#adjustSharedStreamCount(call.connection, -1);
      this.#release(connection);
    }
  }

  #adjustSharedStreamCount(client: ByteStream, streams: number): void {
    this.#streamCountsOnSharedConnections.set(
      client,
      (this.#streamCountsOnSharedConnections.get(client) ?? 0) + streams,
    );
  }

  #connectionTo(member: MemberRpcClient, owner: ByteStream | null): UpstreamConnection {
    for (const connection of this.#connections) {
      const isSuitable = connection.owningClientConnection === owner && connection.memberClient === member;
      if (isSuitable && connection.openStreamCount < MAX_STREAMS_PER_CONNECTION) return connection;
    }
    const client = member.dialer.newClient(member.address, {
      maxMessageBytes: Infinity,
      keepaliveIntervalMs: callTimeoutMs(PING_AFTER_IDLE_MS, member.roundTripMs),
      streamWindowBytes: STREAM_WINDOW_BYTES,
    });
    const connection = {
      memberClient: member,
      streamClient: client,
      owningClientConnection: owner,
      openStreamCount: 0,
    };
    this.#connections.add(connection);
    return connection;
  }

  /**
   * Closes a connection when its last stream ends. As an exception, one shared connection per member stays open,
   * because most Lock calls are short and would otherwise each open a new one.
   */
  #release(connection: UpstreamConnection): void {
    connection.openStreamCount -= 1;
    if (connection.openStreamCount > 0) return;
    if (
      connection.owningClientConnection === null &&
      this.#connectionTo(connection.memberClient, null) === connection
    )
      return;
    this.#connections.delete(connection);
    connection.streamClient.close();
  }
}

/** Ignores any GrpcError. Use it where no client is left to receive the error. Any other error is a bug, and is rethrown. */
export function ignoreGrpcError(error: unknown): void {
  if (!(error instanceof GrpcError)) throw error;
}

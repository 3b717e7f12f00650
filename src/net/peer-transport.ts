import { unreachable } from "../base/assert.ts";
import { nullIfRaftKvError, RaftKvError } from "../base/errors.ts";
import type { Dialer } from "./dialer.ts";
import { callTimeoutMs } from "./grpc/client/round-trips.ts";
import { flushConnections } from "./grpc/http2/flush-queue.ts";
import type { UploadProgressListener } from "./grpc/http2/pacer.ts";
import type { TrafficCounters } from "./grpc/http2/stream.ts";
import { clusterVersionOrDefault } from "../engine/kv/cluster-version.ts";
import { msUntilNextPoll, type Timer } from "../base/clock.ts";
import type { PeerReply, PeerRequest, SnapshotChunk } from "../engine/node/peer-message.ts";
import type { DisconnectReason, LinkState, Transport } from "../engine/node/transport.ts";
import type { Configuration } from "../engine/raft/configuration.ts";
import { entriesByteLength, type Member, type MemberId } from "../engine/raft/entry.ts";
import {
  appendEntriesReplyFromWire,
  appendEntriesRequestToWire,
  readIndexReplyFromWire,
  requestVoteReplyFromWire,
  timeoutNowReplyFromWire,
} from "./wire/codec.ts";
import { RpcClient } from "./rpc-client.ts";
import { chunkReplyFromWire, chunkToWire } from "./wire/snapshot-codec.ts";
import type { ServerStatus, WireFetchValuesReply, WireHashStateReply } from "./wire/wire.ts";

/**
 * How long a candidate waits for a vote, which the voter must first save. A voter whose disk hangs refuses sooner. The
 * wait does not delay the next election.
 */
export const VOTE_TIMEOUT_MS = 10_000;
/** How long a follower may show no progress before entries are resent. Enough to store a full batch on a busy machine. */
const APPEND_ENTRIES_TIMEOUT_MS = 1000;
/**
 * The assumed write speed of a follower's disk, about 2 MiB/s. The AppendEntries timeout grows with the request's size
 * at this rate, because a single entry can be far larger than a normal batch.
 */
const ASSUMED_DISK_BYTES_PER_MS = 2048;
/**
 * A leader either confirms its leadership within a round trip of its own, or soon loses it. That round trip is unknown
 * here, and may take a second even if the leader is near.
 */
const READ_INDEX_TIMEOUT_MS = 1500;
/** How long the receiver may show no progress before a snapshot chunk counts as lost. */
const SNAPSHOT_CHUNK_TIMEOUT_MS = 5000;
/**
 * The last snapshot chunk has a longer timeout, because the receiver verifies and installs the whole snapshot before it
 * replies.
 */
const LAST_SNAPSHOT_CHUNK_TIMEOUT_MS = 60_000;
const RECONNECT_INTERVAL_MS = 500;
/** The pacer reports a slow link about every two seconds, while it uploads. */
const SLOW_UPLOAD_IS_RECENT_MS = 5000;
/** The narrowest link on which heartbeats must pass: 1 Mbit/s. */
const NARROWEST_LINK_BYTES_PER_MS = 125;
/** The time between heartbeats with the default settings, at most. */
const HEARTBEAT_INTERVAL_MS = 100;
/** From this round trip on, a handshake would noticeably delay the first write after a change of leader. */
const KEEP_ENTRY_CONNECTION_FROM_MS = 5;

/**
 * Three connections to each server, so that heartbeats, votes and reads do not wait behind entries, nor entries behind
 * chunks of a snapshot. A follower uses the first two for its calls to the leader (routing/writes/grpc-link.ts).
 */
export interface PeerClients {
  readonly clientForControlMessages: RpcClient<"KeyValueStore">;
  readonly clientForLogEntries: RpcClient<"KeyValueStore">;
  readonly snapshotClient: RpcClient<"KeyValueStore">;
  /** When the peer last read part of a large request, as a `performance.now()` time, or null if it never has. */
  lastSendProgressAtMs: number | null;
  /** How much the peer has read of all large requests. */
  uploadedBytes: number;
  /** The pacer's last report of a slow link. */
  slowUpload: { readonly bytesPerSecond: number; readonly atMs: number } | null;
  /** Whether this member last called the peer as its leader, and not as its follower. */
  isCalledAsLeader: boolean;
}

/** Receives traffic counts and slow-link reports for each peer. */
export interface LinkObserver {
  trafficOf(id: MemberId): TrafficCounters;
  /** Called repeatedly with the measured throughput, as long as the link to member `id` is slow. */
  onSlowLink(id: MemberId, bytesPerSecond: number): void;
}

/**
 * Sends Raft messages to peers over gRPC. A call that carries entries or a snapshot chunk does not time out as long as
 * the peer keeps reading the request, nor does FetchValues while its response keeps arriving.
 */
export class PeerTransport implements Transport {
  readonly #clusterId: string;
  readonly #addressOf: (member: Member) => string;
  readonly #electionTimeoutMs: number;
  readonly #dialer: Dialer;
  readonly #observer: LinkObserver | undefined;
  readonly #peers = new Map<MemberId, PeerClients>();
  #reconnectTimer: Timer | null = null;

  /**
   * `addressOf` returns a member's "host:port".
   *
   * `electionTimeoutMs` is the maximum election timeout. A pre-vote times out after this time, and votes, AppendEntries
   * and ReadIndex wait at least as long. So an operator who raises the election timeout for slow disks also gives
   * these calls more time.
   */
  constructor(
    clusterId: string,
    addressOf: (member: Member) => string,
    electionTimeoutMs: number,
    dialer: Dialer,
    observer?: LinkObserver,
  ) {
    this.#dialer = dialer;
    this.#observer = observer;
    this.#clusterId = clusterId;
    this.#addressOf = addressOf;
    this.#electionTimeoutMs = electionTimeoutMs;
  }

  setPeers(peers: Configuration): void {
    const addresses = new Map(peers.map((member) => [member.id, this.#addressOf(member)]));
    for (const [id, peer] of this.#peers) {
      if (peer.clientForControlMessages.address !== addresses.get(id)) this.#disconnect(id, peer);
    }
    for (const [id, address] of addresses) {
      if (!this.#peers.has(id)) this.#peers.set(id, this.#connect(id, address));
    }
    this.#stayConnected();
  }

  send(to: MemberId, request: PeerRequest, settle: (reply: PeerReply | null) => void): void {
    const peer = this.#peers.get(to);
    if (peer === undefined) {
      this.#dialer.scheduleFailureCallback(() => settle(null));
      return;
    }
    const settleWith =
      <W>(decode: (wire: W) => PeerReply) =>
      (outcome: W | RaftKvError): void => {
        if (outcome instanceof RaftKvError && outcome.code === "permissionDenied") this.reconnect(to, peer);
        settle(decodeReplyOrNull(decode, outcome));
      };
    const { roundTripMs } = peer.clientForControlMessages;
    switch (request.kind) {
      case "requestVote": {
        const args = { ...request, clusterId: this.#clusterId, to };
        peer.clientForControlMessages.send(
          "RequestVote",
          args,
          this.#timeoutMs(request.preVote ? 0 : VOTE_TIMEOUT_MS, roundTripMs),
          settleWith(requestVoteReplyFromWire),
        );
        return;
      }
      case "appendEntries": {
        peer.isCalledAsLeader = false;
        const args = appendEntriesRequestToWire(request, this.#clusterId, to);
        const connection =
          request.entries.length === 0 ? peer.clientForControlMessages : peer.clientForLogEntries;
        const bytes = entriesByteLength(request.entries);
        connection.send(
          "AppendEntries",
          args,
          this.#timeoutMs(APPEND_ENTRIES_TIMEOUT_MS, roundTripMs) +
            Math.floor(bytes / ASSUMED_DISK_BYTES_PER_MS),
          settleWith(appendEntriesReplyFromWire),
        );
        return;
      }
      case "snapshotChunk": {
        const args = { ...chunkToWire(request, this.#clusterId), to };
        peer.snapshotClient.send(
          "InstallSnapshot",
          args,
          snapshotChunkTimeoutMs(request),
          settleWith(chunkReplyFromWire),
        );
        return;
      }
      case "timeoutNow": {
        const args = { ...request, clusterId: this.#clusterId, to };
        peer.clientForControlMessages.send(
          "TimeoutNow",
          args,
          this.#timeoutMs(0, roundTripMs),
          settleWith(timeoutNowReplyFromWire),
        );
        return;
      }
      case "readIndex": {
        const args = {
          clusterId: this.#clusterId,
          askerId: request.asker?.id ?? 0,
          askerTerm: request.asker?.term ?? 0,
          runId: request.runId,
        };
        peer.clientForControlMessages.send(
          "ReadIndex",
          args,
          this.#timeoutMs(READ_INDEX_TIMEOUT_MS, roundTripMs),
          settleWith(readIndexReplyFromWire),
        );
        return;
      }
      case "hashState": {
        const args = { index: request.index, round: request.round, clusterId: this.#clusterId, to };
        peer.clientForControlMessages.send(
          "HashState",
          args,
          this.#timeoutMs(APPEND_ENTRIES_TIMEOUT_MS, roundTripMs),
          settleWith(hashReplyFromWire),
        );
        return;
      }
      case "fetchValues": {
        const values = request.values.map((name) => ({ ...name, key: Buffer.from(name.key, "latin1") }));
        peer.snapshotClient.send(
          "FetchValues",
          { values, clusterId: this.#clusterId, to, padding: Buffer.alloc(request.paddingBytes ?? 0) },
          this.#timeoutMs(APPEND_ENTRIES_TIMEOUT_MS, roundTripMs),
          settleWith(fetchValuesReplyFromWire),
        );
        return;
      }
      case "versions": {
        const decode = (status: ServerStatus): PeerReply =>
          clusterVersionsReplyFromStatus(status, to, this.#clusterId);
        peer.clientForControlMessages.send(
          "Status",
          {},
          this.#timeoutMs(APPEND_ENTRIES_TIMEOUT_MS, roundTripMs),
          settleWith(decode),
        );
        return;
      }
      default:
        unreachable(request);
    }
  }

  flush(): void {
    flushConnections();
  }

  /** Returns the connections for a follower's call to its leader, or null if that is no peer. */
  clientsOfLeader(id: MemberId): PeerClients | null {
    const peer = this.#peers.get(id) ?? null;
    if (peer !== null) peer.isCalledAsLeader = true;
    return peer;
  }

  roundTripMs(to: MemberId): number {
    return this.#peers.get(to)?.clientForControlMessages.roundTripMs ?? 0;
  }

  linkTo(to: MemberId): LinkState | null {
    const peer = this.#peers.get(to);
    if (peer === undefined) return null;
    const { address, roundTripMs } = peer.clientForControlMessages;
    if (this.#dialer.network.peers.getByAddress(address)?.isAnswering !== true) return null;
    const isRecent = performance.now() - (peer.slowUpload?.atMs ?? -Infinity) < SLOW_UPLOAD_IS_RECENT_MS;
    const slowUploadBytesPerSecond = isRecent ? peer.slowUpload?.bytesPerSecond : undefined;
    return { roundTripMs, uploadedBytes: peer.uploadedBytes, slowUploadBytesPerSecond };
  }

  msSinceUploadProgress(to: MemberId): number | null {
    const atMs = this.#peers.get(to)?.lastSendProgressAtMs ?? null;
    return atMs === null ? null : performance.now() - atMs;
  }

  connectToDetectPeerExit(to: MemberId, onEnd: (end: DisconnectReason) => void): () => void {
    const peer = this.#peers.get(to);
    if (peer !== undefined)
      return this.#dialer.connectToDetectPeerExit(peer.clientForControlMessages.address, onEnd);
    return this.#dialer.scheduleFailureCallback(() => onEnd("failed"));
  }

  connectAndCountReachablePeers(): number {
    let reached = 0;
    for (const { clientForControlMessages } of this.#peers.values()) {
      clientForControlMessages.grpc.ensureConnected();
      if (this.#dialer.network.peers.getByAddress(clientForControlMessages.address)?.isReachable === true)
        reached += 1;
    }
    return reached;
  }

  close(): void {
    this.#reconnectTimer?.cancel();
    for (const [id, peer] of this.#peers) this.#disconnect(id, peer);
  }

  /**
   * Keeps connections to all peers open, even between followers, so that neither an election nor the first write after
   * it needs a DNS lookup or a handshake.
   */
  #stayConnected(): void {
    const { clock } = this.#dialer.network;
    this.#reconnectTimer?.cancel();
    this.connectAndCountReachablePeers();
    for (const { clientForLogEntries: client } of this.#peers.values())
      if (client.roundTripMs >= KEEP_ENTRY_CONNECTION_FROM_MS) client.grpc.ensureConnected();
    if (this.#peers.size > 0)
      this.#reconnectTimer = clock.setTimer(msUntilNextPoll(clock, RECONNECT_INTERVAL_MS), () =>
        this.#stayConnected(),
      );
  }

  #timeoutMs(leastMs: number, roundTripMs: number): number {
    return callTimeoutMs(Math.max(leastMs, this.#electionTimeoutMs), roundTripMs);
  }

  /**
   * The first flights between a leader and all its followers must not cause an election, even if the leader's link has
   * become as narrow as may be. Entries delay heartbeats, for which a follower waits about half the maximum election
   * timeout. Forwarded writes delay only replies, for which the leader waits all of it.
   */
  #maxFirstFlightBytes({ clientForControlMessages, isCalledAsLeader }: PeerClients): number {
    const maxTimeoutMs = this.#timeoutMs(0, clientForControlMessages.roundTripMs);
    const delayMs = (isCalledAsLeader ? maxTimeoutMs : maxTimeoutMs / 2) - HEARTBEAT_INTERVAL_MS;
    return Math.floor((NARROWEST_LINK_BYTES_PER_MS * delayMs) / Math.max(1, this.#peers.size));
  }

  #connect(id: MemberId, address: string): PeerClients {
    const dialer = this.#dialer.withExpectedMember({ clusterId: this.#clusterId, id });
    const newClient = (pace?: UploadProgressListener): RpcClient<"KeyValueStore"> =>
      new RpcClient("KeyValueStore", address, dialer, this.#observer?.trafficOf(id), { pace });
    const pace: UploadProgressListener = {
      maxFirstFlightBytes: () => this.#maxFirstFlightBytes(peer),
      onProgress: (bytes) => {
        peer.lastSendProgressAtMs = performance.now();
        peer.uploadedBytes += bytes;
      },
      onSlowLink: (bytesPerSecond) => {
        peer.slowUpload = { bytesPerSecond, atMs: performance.now() };
        this.#observer?.onSlowLink(id, bytesPerSecond);
      },
    };
    const peer: PeerClients = {
      clientForControlMessages: newClient(),
      clientForLogEntries: newClient(pace),
      snapshotClient: newClient(pace),
      lastSendProgressAtMs: null,
      uploadedBytes: 0,
      slowUpload: null,
      isCalledAsLeader: false,
    };
    return peer;
  }

  /**
   * Reconnects to a peer that denied a call, in order to authenticate again. A connection derives its credential from
   * the cluster secret only once, when it opens. A peer rejects credentials that were created before it began to
   * listen, so only a new connection can succeed.
   */
  reconnect(id: MemberId, peer: PeerClients): void {
    if (this.#peers.get(id) !== peer) return;
    this.#disconnect(id, peer);
    this.#peers.set(id, this.#connect(id, peer.clientForControlMessages.address));
  }

  /** Closes a peer's connections gracefully: calls in flight still complete or time out. */
  #disconnect(
    id: MemberId,
    { clientForControlMessages, clientForLogEntries, snapshotClient }: PeerClients,
  ): void {
    this.#peers.delete(id);
    for (const connection of [clientForControlMessages, clientForLogEntries, snapshotClient])
      connection.close();
  }
}

function fetchValuesReplyFromWire(reply: WireFetchValuesReply): PeerReply {
  return { ...reply, kind: "fetchValuesReply" };
}

function hashReplyFromWire({ hash, isPast }: WireHashStateReply): PeerReply {
  return { kind: "hashStateReply", hash, isPast };
}

function clusterVersionsReplyFromStatus(status: ServerStatus, id: MemberId, clusterId: string): PeerReply {
  if (status.id !== id || status.clusterId !== clusterId) {
    throw new RaftKvError("failedPrecondition", "another server has answered");
  }
  return {
    kind: "versionsReply",
    clusterVersion: clusterVersionOrDefault(status.clusterVersion),
    maxSupportedClusterVersion: clusterVersionOrDefault(status.supportedVersion),
    upgradeWaitLeftMs: Math.max(0, (status.upgradeWaitEndsAtMs ?? 0) - (status.timeOfDayMs ?? 0)),
    appliedIndex: status.lastApplied,
  };
}

function snapshotChunkTimeoutMs({ offset, data, info }: SnapshotChunk): number {
  return offset + data.length === info.totalBytes
    ? LAST_SNAPSHOT_CHUNK_TIMEOUT_MS
    : SNAPSHOT_CHUNK_TIMEOUT_MS;
}

/** Returns null if there was no reply, or an invalid one. */
function decodeReplyOrNull<W, R>(decode: (wire: W) => R, outcome: W | RaftKvError): R | null {
  if (outcome instanceof RaftKvError) return null;
  try {
    return decode(outcome);
  } catch (error) {
    return nullIfRaftKvError(error);
  }
}

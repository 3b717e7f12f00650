/** Metrics on the traffic, round-trip times and snapshot transfers between members. */
import {
  counter,
  gauge,
  histogram,
  Histogram,
  monotonicMs,
  type Metric,
  type Sample,
} from "../../base/observability/metrics.ts";
import type { NodeEvent } from "../../engine/node/node-event.ts";
import type { PeerRequest } from "../../engine/node/peer-message.ts";
import type { Transport } from "../../engine/node/transport.ts";
import type { MemberId } from "../../engine/raft/entry.ts";
import type { RaftStatus } from "../../engine/raft/status.ts";
import type { TrafficCounters } from "../../net/grpc/http2/stream.ts";
import { hexMemberIdOf, type EtcdIdSettings } from "../../engine/storage/member-ids.ts";

/** The calls that only a leader makes. */
const METHODS_SENT_BY_LEADER: ReadonlySet<string> = new Set([
  "AppendEntries",
  "InstallSnapshot",
  "TimeoutNow",
  "HashState",
]);

/** Statistics on the snapshots sent to, or received from, one peer. */
class SnapshotTransferStats {
  readonly durations = new Histogram();
  failureCount = 0;
  #stopTimingCurrentTransfer: (() => void) | null = null;

  get isRunning(): boolean {
    return this.#stopTimingCurrentTransfer !== null;
  }

  begin(): void {
    this.#stopTimingCurrentTransfer ??= this.durations.startTimer();
  }

  end(hasSucceeded: boolean): void {
    if (hasSucceeded) this.#stopTimingCurrentTransfer?.();
    else if (this.isRunning) this.failureCount += 1;
    this.#stopTimingCurrentTransfer = null;
  }
}

/** A heartbeat counts as slow if it takes this much longer than the distance explains. */
const SLOW_ROUND_TRIP_MS = 150;
/** A link is flagged after this many slow round trips in a row. A shorter run may only mean that one process was paused. */
const SLOW_ROUND_TRIPS_TO_FLAG_LINK = 20;

class PeerStats {
  readonly traffic: TrafficCounters = { sentBytes: 0, receivedBytes: 0 };
  readonly roundTripDurations = new Histogram();
  readonly sentSnapshotStats = new SnapshotTransferStats();
  readonly receivedSnapshotStats = new SnapshotTransferStats();
  failedRequestCount = 0;
  disconnections = 0;
  /** The number of consecutive slow round trips. */
  consecutiveSlowRoundTrips = 0;
  /** Whether the last request was answered. */
  answeredLastRequest = false;
  /** The shortest of the recent round trips, as of the last heartbeat. */
  distanceMs = 0;
}

export class PeerMetrics {
  /** Called for each heartbeat while the round trips to a member stay slow. */
  onSlowLink: ((to: MemberId, roundTripMs: number) => void) | null = null;
  readonly #peers = new Map<MemberId, PeerStats>();
  /** Byte counters for calls from an unknown sender, which etcd labels with the id 0. */
  readonly #unknownSenderTraffic: TrafficCounters = { sentBytes: 0, receivedBytes: 0 };
  #trafficWithCurrentLeader = this.#unknownSenderTraffic;
  readonly #nowMs: () => number;

  constructor(nowMs: () => number = monotonicMs) {
    this.#nowMs = nowMs;
  }

  /** Returns the byte counters for calls to a peer. */
  readonly trafficOf = (id: MemberId): TrafficCounters => this.#getOrCreatePeerStats(id).traffic;

  /**
   * Returns the byte counters for an incoming peer call. The message is not decoded yet, so its sender is unknown. If
   * only leaders call the method, the bytes are attributed to the current leader.
   */
  readonly incomingTrafficOf = (method: string): TrafficCounters =>
    METHODS_SENT_BY_LEADER.has(method) ? this.#trafficWithCurrentLeader : this.#unknownSenderTraffic;

  recordNodeEvent(event: NodeEvent): void {
    switch (event.kind) {
      case "snapshotSending":
        return this.#getOrCreatePeerStats(event.to).sentSnapshotStats.begin();
      case "snapshotSent":
      case "snapshotUnreadable":
        return this.#getOrCreatePeerStats(event.to).sentSnapshotStats.end(event.kind === "snapshotSent");
      case "snapshotReceiving":
        return this.#getOrCreatePeerStats(event.from).receivedSnapshotStats.begin();
      case "snapshotRefused":
        return this.#getOrCreatePeerStats(event.from).receivedSnapshotStats.end(false);
      case "installed":
        for (const { receivedSnapshotStats } of this.#peers.values()) receivedSnapshotStats.end(true);
        return;
      case "leaderKnown":
      case "becameLeader":
        this.#trafficWithCurrentLeader =
          event.kind === "leaderKnown" ? this.trafficOf(event.leaderId) : this.#unknownSenderTraffic;
        for (const { sentSnapshotStats, receivedSnapshotStats } of this.#peers.values())
          for (const each of [sentSnapshotStats, receivedSnapshotStats]) each.end(false);
        return;
      default:
    }
  }

  /** Wraps a transport to record round-trip times and failures. */
  instrument(transport: Transport): Transport {
    return {
      setPeers: (peers) => transport.setPeers(peers),
      close: () => transport.close(),
      flush: () => transport.flush?.(),
      connectToDetectPeerExit: (to, onEnd) => transport.connectToDetectPeerExit(to, onEnd),
      connectAndCountReachablePeers: () => transport.connectAndCountReachablePeers?.() ?? 0,
      roundTripMs: (to) => transport.roundTripMs?.(to) ?? 0,
      linkTo: (to) => transport.linkTo?.(to) ?? null,
      msSinceUploadProgress: (to) => transport.msSinceUploadProgress?.(to) ?? null,
      send: (to, request, settle) => {
        const peer = this.#getOrCreatePeerStats(to);
        const startMs = this.#nowMs();
        // After a failure, requests wait for a dial, which takes several round trips.
        const isConnected = peer.answeredLastRequest;
        transport.send(to, request, (reply) => {
          if (reply === null) {
            peer.failedRequestCount += 1;
            if (peer.answeredLastRequest) peer.disconnections += 1;
            peer.sentSnapshotStats.end(false);
          } else if (isHeartbeat(request))
            this.#recordRoundTrip(
              to,
              peer,
              this.#nowMs() - startMs,
              isConnected ? (transport.roundTripMs?.(to) ?? 0) : Infinity,
            );
          peer.answeredLastRequest = reply !== null;
          settle(reply);
        });
      },
    };
  }

  #recordRoundTrip(to: MemberId, peer: PeerStats, roundTripMs: number, expectedMs: number): void {
    peer.roundTripDurations.observe(roundTripMs);
    if (expectedMs < Infinity) peer.distanceMs = expectedMs;
    peer.consecutiveSlowRoundTrips =
      roundTripMs > expectedMs + SLOW_ROUND_TRIP_MS ? peer.consecutiveSlowRoundTrips + 1 : 0;
    if (peer.consecutiveSlowRoundTrips >= SLOW_ROUND_TRIPS_TO_FLAG_LINK)
      this.onSlowLink?.(to, Math.round(roundTripMs));
  }

  collect({ id, leaderId, configuration }: RaftStatus, cluster: EtcdIdSettings): readonly Metric[] {
    const pair = (other: MemberId) => ({
      Local: hexMemberIdOf(cluster, id),
      Remote: hexMemberIdOf(cluster, other),
    });
    const members = configuration.map((member) => member.id);
    const others = members.filter((other) => other !== id);
    const by = <Value>(label: string, valueOf: (peer: PeerStats) => Value) =>
      others.map(
        (other) =>
          [{ [label]: hexMemberIdOf(cluster, other) }, valueOf(this.#getOrCreatePeerStats(other))] as const,
      );
    // Report only the connections between the leader and its followers, because followers do not call each other.
    const active = others
      .filter((other) => leaderId === id || leaderId === other)
      .map(
        (other) =>
          [
            pair(other),
            Number(leaderId === other || this.#getOrCreatePeerStats(other).answeredLastRequest),
          ] as const,
      );
    const isReceiving = this.#peers
      .values()
      .some(({ receivedSnapshotStats }) => receivedSnapshotStats.isRunning);
    const bytes = (label: string, way: keyof TrafficCounters) => [
      ...by(label, (peer) => peer.traffic[way]),
      [{ [label]: "0" }, this.#unknownSenderTraffic[way]] as const,
    ];
    return [
      counter("etcd_network_peer_sent_bytes_total", "Bytes to other servers.", bytes("To", "sentBytes")),
      counter(
        "etcd_network_peer_received_bytes_total",
        "Bytes from other servers.",
        bytes("From", "receivedBytes"),
      ),
      histogram(
        "etcd_snap_db_save_total_duration_seconds",
        "How long it takes to receive and save a leader's snapshot.",
        Histogram.sum(
          Array.from(this.#peers.values(), ({ receivedSnapshotStats }) => receivedSnapshotStats.durations),
        ),
      ),
      gauge(
        "etcd_network_known_peers",
        "Members.",
        members.map((member) => [pair(member), 1]),
      ),
      gauge("etcd_network_active_peers", "Whether a leader and its follower are connected.", active),
      counter(
        "etcd_network_disconnected_peers_total",
        "How often a server has stopped answering.",
        others.map((other) => [pair(other), this.#getOrCreatePeerStats(other).disconnections]),
      ),
      histogram(
        "etcd_network_peer_round_trip_time_seconds",
        "How long heartbeats take.",
        by("To", (peer) => peer.roundTripDurations),
      ),
      gauge(
        "raftkv_peer_distance_seconds",
        "The shortest of the recent round trips to a follower.",
        by("To", (peer) => peer.distanceMs / 1000),
      ),
      counter(
        "etcd_network_peer_sent_failures_total",
        "Requests to other servers that were not answered.",
        by("To", (peer) => peer.failedRequestCount),
      ),
      ...snapshotTransferMetrics(
        "etcd_network_snapshot_send",
        by("To", (peer) => peer.sentSnapshotStats),
      ),
      ...snapshotTransferMetrics(
        "etcd_network_snapshot_receive",
        by("From", (peer) => peer.receivedSnapshotStats),
      ),
      gauge(
        "etcd_server_snapshot_apply_in_progress_total",
        "Whether a leader's snapshot is being installed.",
        isReceiving,
      ),
    ];
  }

  #getOrCreatePeerStats(id: MemberId): PeerStats {
    return this.#peers.getOrInsertComputed(id, createPeerStats);
  }
}

function snapshotTransferMetrics(
  name: string,
  all: readonly Sample<SnapshotTransferStats>[],
): readonly Metric[] {
  const each = <Value>(valueOf: (transfers: SnapshotTransferStats) => Value): readonly Sample<Value>[] =>
    all.map(([labels, transfers]) => [labels, valueOf(transfers)]);
  const complete = each(({ durations }) => durations.count);
  const interrupted = each(({ failureCount }) => failureCount);
  const running = each(({ isRunning }) => Number(isRunning));
  const durations = each((transfers) => transfers.durations);
  return [
    counter(`${name}_success`, "Complete snapshots.", complete),
    counter(`${name}_failures`, "Interrupted snapshots.", interrupted),
    gauge(`${name}_inflights_total`, "Snapshots on their way.", running),
    histogram(`${name}_total_duration_seconds`, "How long snapshots take.", durations),
  ];
}

const createPeerStats = (): PeerStats => new PeerStats();

/** Only heartbeats measure the network's round trip, because other requests also wait for the disk. */
function isHeartbeat(request: PeerRequest): boolean {
  return request.kind === "appendEntries" && request.entries.length === 0;
}

/** What a server tells Prometheus. Where etcd has the same number, it has the same name here, so that its dashboards and alerts work. */
import type { KvStateMachine } from "../../engine/kv/state-machine.ts";
import type { Capacity } from "../../engine/node/capacity.ts";
import type { NodeEvent } from "../../engine/node/node-event.ts";
import type { Node } from "../../engine/node/node.ts";
import type { PeerRequest } from "../../engine/node/peer-message.ts";
import type { Transport } from "../../engine/node/transport.ts";
import { counter, gauge, Histogram, type Metric } from "../../base/observability/metrics.ts";
import type { ServerId } from "../../engine/raft/entry.ts";
import { ETCD_VERSION, memberIdOf } from "../etcd/header.ts";
import { CallMetrics } from "./call-metrics.ts";

interface Peer {
  readonly roundTrips: Histogram;
  failures: number;
}

export class ServerMetrics {
  readonly calls = new CallMetrics();
  readonly syncs = new Histogram();
  readonly #peers = new Map<ServerId, Peer>();
  #leaderChanges = 0;

  happened({ kind }: NodeEvent): void {
    if (kind === "leaderKnown" || kind === "becameLeader") this.#leaderChanges += 1;
  }

  /** Returns the same transport, but measured. */
  measured(transport: Transport): Transport {
    return {
      setPeers: (peers) => transport.setPeers(peers),
      close: () => transport.close(),
      hold: (to, onEnd) => transport.hold(to, onEnd),
      send: (to, request, settle) => {
        const peer = this.#peerOf(to);
        const observe = peer.roundTrips.start();
        transport.send(to, request, (reply) => {
          if (reply === null) peer.failures += 1;
          else if (isHeartbeat(request)) observe();
          settle(reply);
        });
      },
    };
  }

  read(node: Node, machine: KvStateMachine, capacity: Capacity): readonly Metric[] {
    const { id, role, leaderId, commitIndex, configuration, diskFull } = node.status();
    const { store } = machine;
    const isLearner = configuration.some((member) => member.id === id && !member.voter);
    const { pending, failed } = node.proposals;
    const { sentBytes, receivedBytes } = this.calls.peerTraffic;
    return [
      gauge("etcd_server_id", "The id of this server.", 1, { server_id: hexIdOf(id) }),
      gauge("etcd_server_version", "The etcd whose API this is.", 1, { server_version: ETCD_VERSION }),
      gauge("etcd_server_has_leader", "Whether this server knows a leader.", leaderId !== null),
      gauge("etcd_server_is_leader", "Whether this server leads.", role === "leader"),
      gauge("etcd_server_is_learner", "Whether this server has no vote.", isLearner),
      counter("etcd_server_leader_changes_seen_total", "New leaders.", this.#leaderChanges),
      gauge("etcd_server_proposals_committed_total", "The last committed entry.", commitIndex),
      gauge("etcd_server_proposals_applied_total", "The last applied entry.", machine.appliedIndex),
      gauge("etcd_server_proposals_pending", "Writes that are not committed yet.", pending),
      counter("etcd_server_proposals_failed_total", "Writes with an unknown outcome.", failed),
      gauge(
        "etcd_mvcc_db_total_size_in_bytes",
        "The segments, with their dead records.",
        store.segments.size,
      ),
      gauge("etcd_mvcc_db_total_size_in_use_in_bytes", "Keys and their history.", store.byteLength),
      gauge(
        "etcd_server_quota_backend_bytes",
        "The quota, or else what the disk has room for.",
        capacity.quotaBytes,
      ),
      gauge("raftkv_index_bytes", "The memory of the index.", store.memoryBytes),
      gauge(
        "raftkv_index_limit_bytes",
        "The memory of the index at which new keys are refused.",
        capacity.maxIndexBytes,
      ),
      gauge("etcd_debugging_mvcc_keys_total", "Keys.", machine.size),
      gauge("etcd_debugging_mvcc_current_revision", "The last revision.", machine.revision),
      gauge("etcd_debugging_mvcc_compact_revision", "The last compacted revision.", store.compactedRevision),
      counter("etcd_network_peer_sent_bytes_total", "Bytes to other servers.", sentBytes),
      counter("etcd_network_peer_received_bytes_total", "Bytes from other servers.", receivedBytes),
      gauge("raftkv_disk_stalled", "Whether a write to the disk hangs.", node.stall === "disk"),
      gauge("raftkv_disk_full", "Whether writes wait for free disk space.", diskFull),
      {
        name: "etcd_disk_wal_fsync_duration_seconds",
        help: "How long fsyncs take.",
        type: "histogram",
        samples: [{ labels: {}, value: this.syncs }],
      },
      {
        name: "etcd_network_peer_round_trip_time_seconds",
        help: "How long heartbeats take.",
        type: "histogram",
        samples: Array.from(this.#peers, ([to, { roundTrips }]) => {
          return { labels: { To: hexIdOf(to) }, value: roundTrips };
        }),
      },
      {
        name: "etcd_network_peer_sent_failures_total",
        help: "Requests to other servers that were not answered.",
        type: "counter",
        samples: Array.from(this.#peers, ([to, { failures }]) => {
          return { labels: { To: hexIdOf(to) }, value: failures };
        }),
      },
      ...this.calls.read(),
    ];
  }

  #peerOf(id: ServerId): Peer {
    let peer = this.#peers.get(id);
    if (peer === undefined) {
      peer = { roundTrips: new Histogram(), failures: 0 };
      this.#peers.set(id, peer);
    }
    return peer;
  }
}

/** Other requests wait for the disk. */
function isHeartbeat(request: PeerRequest): boolean {
  return request.kind === "appendEntries" && request.entries.length === 0;
}

/** As etcd prints the ids of members. */
function hexIdOf(id: ServerId): string {
  return memberIdOf(id).toString(16);
}

/** Checks the limits on traffic between servers: message size, and the number of messages in flight (rule I4). */
import { MAX_CHUNKS_IN_FLIGHT, type PeerRequest } from "../../engine/node/peer-message.ts";
import { MAX_PIPELINED_MESSAGES } from "../../engine/node/pipeline.ts";
import { findMemberById, type Configuration } from "../../engine/raft/configuration.ts";
import type { MemberId, Term } from "../../engine/raft/entry.ts";
import { MAX_DEFERRED_REQUESTS } from "../../engine/raft/progress.ts";
import type { SimulationSettings } from "../settings.ts";
import { pipelinesOnlyFullBatches } from "../world/node-options.ts";
import { check } from "./violation.ts";

interface InflightWindow {
  readonly name: string;
  readonly maxMessages: number;
}

/** Counts the messages of one server process. */
export class PeerTrafficChecker {
  readonly #serverId: MemberId;
  readonly #settings: Pick<SimulationSettings, "maxBatchEntries" | "maxInflight" | "snapshot">;
  readonly #inFlightCountByWindow = new Map<string, number>();
  #peers: Configuration = [];
  /** How many times the leader has reset each peer's in-flight window, because the peer was removed or got a new incarnation. */
  readonly #inflightResetCountByPeer = new Map<MemberId, number>();

  constructor(
    id: MemberId,
    settings: Pick<SimulationSettings, "maxBatchEntries" | "maxInflight" | "snapshot">,
  ) {
    this.#serverId = id;
    this.#settings = settings;
  }

  setPeers(peers: Configuration): void {
    for (const { id, incarnation } of this.#peers) {
      const peer = findMemberById(peers, id);
      if (peer === null || peer.incarnation !== incarnation)
        this.#inflightResetCountByPeer.set(id, (this.#inflightResetCountByPeer.get(id) ?? 0) + 1);
    }
    this.#peers = peers;
  }

  /** Checks and counts an outgoing request. Returns the function to call when the request is answered or lost. */
  onSend(to: MemberId, request: PeerRequest): () => void {
    this.#checkRequestSize(request);
    const window = this.#inflightWindowFor(to, request);
    if (window === null) return () => {};
    const { name, maxMessages } = window;
    const count = (this.#inFlightCountByWindow.get(name) ?? 0) + 1;
    check("Bounded queues", count <= maxMessages, () => {
      return `server ${this.#serverId} has ${count} messages in flight: ${name}`;
    });
    this.#inFlightCountByWindow.set(name, count);
    return () => this.#inFlightCountByWindow.set(name, (this.#inFlightCountByWindow.get(name) ?? 0) - 1);
  }

  /** Returns the number of non-empty AppendEntries in flight to a peer. */
  inFlightAppendCount(to: MemberId, term: Term): number {
    return this.#inFlightCountByWindow.get(this.#nameOfAppendEntriesWindow(to, term)) ?? 0;
  }

  #checkRequestSize(request: PeerRequest): void {
    const { maxBatchEntries, snapshot } = this.#settings;
    if (request.kind === "appendEntries") {
      check("Bounded queues", request.entries.length <= maxBatchEntries, () => {
        return `server ${this.#serverId} sends ${request.entries.length} entries at once; the limit is ${maxBatchEntries}`;
      });
    } else if (request.kind === "snapshotChunk") {
      check("Bounded queues", request.data.length <= snapshot.maxChunkBytes, () => {
        return `server ${this.#serverId} sends ${request.data.length} bytes at once; the limit is ${snapshot.maxChunkBytes}`;
      });
    }
  }

  /** Returns the in-flight window that limits the request, or null. */
  #inflightWindowFor(to: MemberId, request: PeerRequest): InflightWindow | null {
    if (request.kind === "snapshotChunk")
      return {
        name: `snapshot chunks to ${this.#peerIdWithResetCount(to)}`,
        maxMessages: MAX_CHUNKS_IN_FLIGHT,
      };
    if (request.kind !== "appendEntries" || request.entries.length === 0) return null;
    const pipelined = pipelinesOnlyFullBatches(this.#settings)
      ? MAX_PIPELINED_MESSAGES + MAX_DEFERRED_REQUESTS
      : 0;
    // While the leader searches for a follower's match index, it may send one AppendEntries beyond `maxInflight`.
    return {
      name: this.#nameOfAppendEntriesWindow(to, request.term),
      maxMessages: this.#settings.maxInflight + 1 + pipelined,
    };
  }

  #nameOfAppendEntriesWindow(to: MemberId, term: Term): string {
    return `entries to ${this.#peerIdWithResetCount(to)} in term ${term}`;
  }

  #peerIdWithResetCount(to: MemberId): string {
    return `${to}/${this.#inflightResetCountByPeer.get(to) ?? 0}`;
  }
}

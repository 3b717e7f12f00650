import { callTimeoutMs } from "../../../src/net/grpc/client/round-trips.ts";
import { pause, type Clock } from "../../../src/base/clock.ts";
import { defaultConfig } from "../../../src/base/config/config.ts";
import { MIN_SERVING_CLUSTER_VERSION } from "../../../src/engine/kv/cluster-version.ts";
import type { Command } from "../../../src/engine/kv/commands/command.ts";
import { KvStateMachine } from "../../../src/engine/kv/state-machine.ts";
import { StoreCapacity } from "../../../src/engine/node/maintenance/capacity.ts";
import { Compactor } from "../../../src/engine/node/maintenance/compactor.ts";
import { DiskSpace } from "../../../src/engine/node/maintenance/disk-space.ts";
import type { NodeEvent } from "../../../src/engine/node/node-event.ts";
import type { NodeLimits, SnapshotOptions, HistoryLimits } from "../../../src/engine/node/node-parts.ts";
import { Node } from "../../../src/engine/node/node.ts";
import type { PeerReply, PeerRequest } from "../../../src/engine/node/peer-message.ts";
import type { Transport } from "../../../src/engine/node/transport.ts";
import { initialConfiguration, type Configuration } from "../../../src/engine/raft/configuration.ts";
import type { MemberId } from "../../../src/engine/raft/entry.ts";
import type { RaftOptions } from "../../../src/engine/raft/options.ts";
import { FakeStorage } from "./fake-storage.ts";
import { VirtualClock } from "./virtual-clock.ts";

const LIMITS: NodeLimits = {
  maxPendingProposals: 200,
  maxPendingBytes: 1_000_000,
  maxPendingReads: 200,
  maxPendingRpcs: 50,
};

/** Small numbers, so that a few hundred puts cause several snapshots of several chunks each. */
const SNAPSHOTS: SnapshotOptions = {
  entries: 1_000_000,
  bytes: 1_000_000_000,
  keepEntries: 10,
  transferBytesPerSecond: 10_000_000,
  chunkBytes: 500,
};

/** Real nodes with a virtual clock, fake stores, and a network in memory that tests can disturb. */
export class NodeCluster {
  readonly clock = new VirtualClock();
  /** Clocks that replace the shared one, for servers that start from now on. */
  readonly ownClocks = new Map<MemberId, Clock>();
  readonly nodes = new Map<MemberId, Node>();
  readonly storages = new Map<MemberId, FakeStorage>();
  readonly events: { readonly id: MemberId; readonly event: NodeEvent }[] = [];
  readonly history = { revisions: 1_000_000, bytes: 1_000_000_000 };
  /** Of a message, in one direction. */
  latencyMs = 1;
  /** What the transport reports as the speed of slow uploads. */
  slowUploads: (from: MemberId, to: MemberId) => number | undefined = () => undefined;
  /** The round trip between two sites, which adds to the latencies, and which the transport reports. */
  distanceMs: (from: MemberId, to: MemberId) => number = () => 0;
  /** For servers that start from now on. */
  corruptCheckMs = 0;
  /** What the programs support, if not cluster version 5. */
  readonly versions = new Map<MemberId, number>();
  /** For servers that start from now on without a snapshot. */
  firstVersion = MIN_SERVING_CLUSTER_VERSION;
  /** For the nodes that start from now on. */
  upgradeWaitMs = 0;
  /** The servers whose files are marked as a copy. Removing a mark takes 50 ms. */
  readonly rewound = new Set<MemberId>();
  readonly machines = new Map<MemberId, KvStateMachine>();
  readonly closedTransports = new Set<MemberId>();
  readonly failures: unknown[] = [];
  onApplied: (id: MemberId) => void = () => {};
  /** Returns the request that arrives instead of the sent one; null if it is lost. */
  intercept: (from: MemberId, to: MemberId, request: PeerRequest) => PeerRequest | null = (
    _from,
    _to,
    request,
  ) => request;
  /** Returns the latency of the reply to a request from `from`. */
  replyLatencyMs: (from: MemberId, to: MemberId, request: PeerRequest) => number = () => this.latencyMs;
  /** What every transport reports about its transfers. */
  sinceProgressMs: number | null = null;
  /** What a member has uploaded to each other one so far. */
  uploadedBytes = (_from: MemberId): number => 0;
  #starts = 0;
  readonly #isolated = new Set<MemberId>();
  readonly #processes = new Map<MemberId, { isDead: boolean }>();
  /** The members that each server was created with. */
  readonly #created = new Map<MemberId, Configuration>();
  readonly #snapshots: SnapshotOptions;
  readonly #raftOptions: Partial<RaftOptions>;

  constructor(
    size: number,
    snapshots: Partial<SnapshotOptions> = {},
    raftOptions: Partial<RaftOptions> = {},
  ) {
    this.#raftOptions = raftOptions;
    this.#snapshots = { ...SNAPSHOTS, ...snapshots };
    const ids = Array.from({ length: size }, (_, id) => id);
    for (const id of ids) this.#create(id, initialConfiguration(ids));
  }

  /** Starts a new server that is not a member yet. */
  join(id: MemberId): Node {
    return this.#create(id, []);
  }

  /** Starts the server with the content of its store. */
  start(id: MemberId): Node {
    const storage = this.storage(id);
    const process = { isDead: false };
    this.#processes.set(id, process);
    const diskSpace = new DiskSpace(this.clock);
    storage.diskSpace = diskSpace;
    const machine = new KvStateMachine();
    this.machines.set(id, machine);
    const removeMark = async (): Promise<void> => {
      await pause(this.clock, 50);
      if (!process.isDead) this.rewound.delete(id);
    };
    const node = new Node({
      raftOptions: {
        id,
        electionTimeoutMinTicks: 15,
        electionTimeoutMaxTicks: 30,
        heartbeatTicks: 5,
        maxBatchEntries: 100,
        maxBatchBytes: 1_000_000,
        maxInflight: 4,
        maxEntriesPerApplyBatch: 50,
        // Server 0 is always first, so tests know who leads.
        randomInt: (min, max) => Math.min(max, min + id * 5),
        ...this.#raftOptions,
      },
      tickMs: 10,
      runId: (this.#starts += 1),
      limits: LIMITS,
      snapshots: this.#snapshots,
      history: this.history,
      corruptionCheckIntervalMs: this.corruptCheckMs,
      maxSupportedClusterVersion: () => this.versions.get(id) ?? MIN_SERVING_CLUSTER_VERSION,
      clock: this.ownClocks.get(id) ?? this.clock,
      transport: this.#transportOf(id, process),
      storage,
      diskSpace,
      upgradeWaitMs: this.upgradeWaitMs,
      rewound: this.rewound.has(id) ? { waitsForIntactVoters: false, removeMark } : undefined,
      recovered: storage.recovered(id, this.#created.get(id) ?? [], this.firstVersion),
      machine,
      onEvent: (event) => !process.isDead && this.events.push({ id, event }),
      onApplied: () => this.onApplied(id),
      onFailure: (error) => !process.isDead && this.failures.push(error),
    });
    this.nodes.set(id, node);
    node.start();
    compactorOf(machine, this.history).start(node, this.clock);
    return node;
  }

  /** Stops the server and starts it again. */
  async restart(id: MemberId): Promise<Node> {
    await this.finish(this.node(id).stop());
    return this.start(id);
  }

  /** Kills the server and starts it again with what was durable. */
  killAndStart(id: MemberId): Node {
    const process = this.#processes.get(id);
    if (process !== undefined) process.isDead = true;
    this.storages.set(id, this.storage(id).copy());
    return this.start(id);
  }

  /** Returns how many events of this kind server `id` has reported; null: all servers together. */
  count(kind: NodeEvent["kind"], id: MemberId | null = null): number {
    return this.events.filter((entry) => entry.event.kind === kind && (id === null || entry.id === id))
      .length;
  }

  /** Lets time pass until `condition` holds. Throws after `deadlineMs` of virtual time. */
  async until(condition: () => boolean, deadlineMs = 10_000): Promise<void> {
    const untilMs = this.clock.nowMs() + deadlineMs;
    while (!condition()) {
      if (this.clock.nowMs() >= untilMs) throw new Error(`not within ${deadlineMs} ms: ${condition}`);
      await this.clock.advance(1);
    }
  }

  /** Lets time pass until `promise` is settled, and returns its outcome. */
  async finish<T>(promise: Promise<T>, deadlineMs = 10_000): Promise<T> {
    let pending = true;
    const end = (): void => void (pending = false);
    promise.then(end, end);
    await this.until(() => !pending, deadlineMs);
    return promise;
  }

  /** Returns whether the server leads and has applied its no-op. */
  isReady(id: MemberId): boolean {
    const { noopIndex } = this.node(id).status();
    return noopIndex !== null && this.node(id).appliedIndex >= noopIndex;
  }

  node(id: MemberId): Node {
    const node = this.nodes.get(id);
    if (node === undefined) throw new TypeError(`no server ${id}`);
    return node;
  }

  storage(id: MemberId): FakeStorage {
    const store = this.storages.get(id);
    if (store === undefined) throw new TypeError(`no server ${id}`);
    return store;
  }

  /** Returns a list to which every request of `kind` is added when it arrives. */
  record<K extends PeerRequest["kind"]>(kind: K): Extract<PeerRequest, { readonly kind: K }>[] {
    const recorded: Extract<PeerRequest, { readonly kind: K }>[] = [];
    const previous = this.intercept;
    this.intercept = (from, to, request) => {
      const arrives = previous(from, to, request);
      if (arrives !== null && isOf(kind, arrives)) recorded.push(arrives);
      return arrives;
    };
    return recorded;
  }

  isolate(id: MemberId): void {
    this.#isolated.add(id);
  }

  /** Isolates the server, and waits until the leader no longer keeps its log for it. */
  async loseContact(id: MemberId): Promise<void> {
    this.isolate(id);
    await this.clock.advance(300);
  }

  heal(): void {
    this.#isolated.clear();
  }

  #create(id: MemberId, members: Configuration): Node {
    this.storages.set(id, new FakeStorage(this.clock));
    this.#created.set(id, members);
    return this.start(id);
  }

  #transportOf(from: MemberId, process: { readonly isDead: boolean }): Transport {
    const reaches = (to: MemberId): boolean => !this.#isolated.has(from) && !this.#isolated.has(to);
    let peers: Configuration = [];
    return {
      connectToDetectPeerExit: () => () => {},
      msSinceUploadProgress: () => this.sinceProgressMs,
      linkTo: (to) =>
        to === from || !reaches(to)
          ? null
          : {
              roundTripMs: this.distanceMs(from, to),
              uploadedBytes: this.uploadedBytes(from),
              slowUploadBytesPerSecond: this.slowUploads(from, to),
            },
      roundTripMs: (to) => (to === from ? 0 : this.distanceMs(from, to)),
      setPeers: (latest) => {
        peers = latest;
      },
      send: (to, request, settle) => {
        if (process.isDead) return;
        if (!peers.some(({ id }) => id === to)) {
          settle(null);
          return;
        }
        let settled = false;
        const once = (reply: PeerReply | null): void => {
          if (!settled) settle(reply);
          settled = true;
        };
        const distanceMs = this.distanceMs(from, to);
        this.clock.setTimer(callTimeoutMs(200, distanceMs), () => once(null));
        this.clock.setTimer(this.latencyMs + distanceMs / 2, () => {
          const arrives = reaches(to) ? this.intercept(from, to, request) : null;
          if (arrives === null) return;
          const receiver = this.#processes.get(to);
          const answer = (reply: PeerReply | null): void => {
            this.clock.setTimer(this.replyLatencyMs(from, to, arrives) + distanceMs / 2, () => {
              if (reaches(to) && receiver?.isDead === false) once(reply);
            });
          };
          this.nodes
            .get(to)
            ?.handleRequest(arrives)
            .then(answer, () => answer(null));
        });
      },
      close: () => void this.closedTransports.add(from),
    };
  }
}

function isOf<K extends PeerRequest["kind"]>(
  kind: K,
  request: PeerRequest,
): request is Extract<PeerRequest, { readonly kind: K }> {
  return request.kind === kind;
}

/** Returns a cluster whose servers all follow server 0. */
export async function ledByServer0(
  size: number,
  snapshots: Partial<SnapshotOptions> = {},
): Promise<NodeCluster> {
  const cluster = new NodeCluster(size, snapshots);
  await cluster.until(() => cluster.isReady(0));
  await cluster.until(() => [...cluster.nodes.values()].every((node) => node.status().leaderId === 0));
  return cluster;
}

export function put(key: string, value: string): Command {
  return { kind: "put", key, value, request: null, routed: null };
}

/** Puts `count` keys, beginning with k<first>, and expects all puts to succeed. */
export async function fill(
  cluster: NodeCluster,
  leader: MemberId,
  count: number,
  { first = 0, valueLength = 20 } = {},
): Promise<void> {
  for (let at = 0; at < count; at += 100) {
    const keys = Array.from({ length: Math.min(100, count - at) }, (_, i) => `k${first + at + i}`);
    const outcomes = keys.map((key) => cluster.node(leader).execute(put(key, key.padEnd(valueLength, "."))));
    let pending = outcomes.length;
    for (const outcome of outcomes) void outcome.then(() => (pending -= 1));
    await cluster.until(() => pending === 0);
    const kinds = new Set((await Promise.all(outcomes)).map(({ kind }) => kind));
    if (kinds.size !== 1 || !kinds.has("done")) throw new Error(`puts ended: ${[...kinds].join(", ")}`);
  }
}

/** Returns the compactor of a member that has no retention, no quota, and memory and disk space without end. */
export function compactorOf(machine: KvStateMachine, history: HistoryLimits): Compactor {
  const config = { ...defaultConfig(), history };
  const actions = { propose: () => Promise.resolve(), freeCompactedVersions: () => Promise.resolve() };
  return new Compactor(machine, config, new StoreCapacity(0, machine, config, actions));
}

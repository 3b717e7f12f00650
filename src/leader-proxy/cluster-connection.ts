import { backoffMs, type Backoff } from "../base/backoff.ts";
import { RaftKvError } from "../base/errors.ts";
import type { MemberId, Term } from "../engine/raft/entry.ts";
import type { Dialer } from "../net/dialer.ts";
import type { ServerStatus } from "../net/wire/wire.ts";
import type { AddressOverrides, Cluster } from "./cluster.ts";
import { remainingMs, type Deadline } from "../base/deadline.ts";
import {
  MemberRpcClients,
  type StatusAnswer,
  type MemberRpcClient,
  type ServerConnection,
} from "./server-clients.ts";

import { KnownMembers } from "./known-members.ts";
import type { MemberStatus } from "../../proto/raft.ts";

export type ObservedMember = Omit<MemberStatus, "supervised" | "name" | "etcdId">;

/** The leader of one term. */
export interface TermLeader {
  readonly id: MemberId;
  readonly term: Term;
}

export interface ClusterConnectionOptions {
  readonly cluster: Cluster;
  readonly dialer: Dialer;
  readonly addresses?: AddressOverrides;
  /** Called when the leader reports a changed member list. */
  readonly onMembersChanged?: (cluster: Cluster) => void;
}

const STATUS_TIMEOUT_MS = 500;
/** The pause between two rounds of the search for a leader. */
const LEADER_POLL_BACKOFF: Backoff = { firstMs: 10, maxMs: 100 };

interface LeaderWaiter {
  readonly excludedLeader: TermLeader | null;
  readonly wake: () => void;
}

/**
 * Holds the connections to a cluster's servers, and tracks its members and its leader.
 *
 * While a call waits for a leader, all servers are polled for their status, every 10 ms at first and later every 100
 * ms. An unresponsive server is skipped until its request times out. A server counts as the leader only by its own
 * report, because the other servers' view may be stale. If two servers claim to lead, the higher term wins.
 */
export class ClusterConnection {
  /** The members that did not respond to the last `pollMemberStatuses`, each with the wall-clock time of its first missed poll. */
  unreachableSinceMsByMember: ReadonlyMap<MemberId, number> = new Map();
  readonly #onMembersChanged: (cluster: Cluster) => void;
  readonly #members: KnownMembers;
  readonly #clients: MemberRpcClients;
  #leader: TermLeader | null = null;
  /** The highest term in which a server was known to lead. */
  #highestTerm: Term = 0;
  readonly #leaderWaiters = new Set<LeaderWaiter>();
  /** The servers with an outstanding Status call from leader discovery. They are not polled again until it ends. */
  readonly #clientsWithPendingStatusCall = new Set<MemberRpcClient>();
  #pollTimer: ReturnType<typeof setTimeout> | null = null;
  #pollCount = 0;
  #closed = false;

  constructor({
    cluster,
    dialer,
    addresses = new Map(),
    onMembersChanged = () => {},
  }: ClusterConnectionOptions) {
    this.#onMembersChanged = onMembersChanged;
    this.#members = new KnownMembers(cluster, addresses);
    this.#clients = new MemberRpcClients(this.#members.cluster, dialer);
  }

  /** The cluster's id and members, as last reported by the leader. */
  get cluster(): Cluster {
    return this.#members.cluster;
  }

  /** Whether the cluster was replaced or stopped. */
  get closed(): boolean {
    return this.#closed;
  }

  /** Returns the RPC client for a member, or null if `id` is not a member. */
  clientForMember(id: MemberId): MemberRpcClient | null {
    return this.#clients.clientForMember(id);
  }

  /** Resolves to the leader once it is known; to null after the deadline or when the connection is closed. */
  waitForLeader(deadline: Deadline): Promise<TermLeader | null> {
    if (this.#leader !== null || this.#closed) return Promise.resolve(this.#closed ? null : this.#leader);
    return new Promise((resolve) => {
      const settle = (): void => {
        clearTimeout(timer);
        unwatch();
        resolve(this.#closed ? null : this.#leader);
      };
      const timer = setTimeout(settle, remainingMs(deadline));
      const unwatch = this.watchForNewLeader(null, settle);
    });
  }

  /**
   * Searches for a leader other than `unwanted`. Calls `wake` once, asynchronously, when such a leader is found or this
   * connection is closed. Returns a function that cancels the search.
   */
  watchForNewLeader(unwanted: TermLeader | null, wake: () => void): () => void {
    if (this.#closed) {
      queueMicrotask(wake);
      return () => {};
    }
    const watcher = { excludedLeader: unwanted, wake };
    const isFirst = this.#leaderWaiters.size === 0;
    this.#leaderWaiters.add(watcher);
    if (isFirst) this.#startLeaderSearch();
    return () => {
      this.#leaderWaiters.delete(watcher);
    };
  }

  /** Forgets a leader that did not serve a call. */
  forgetLeader(leader: TermLeader): void {
    if (isSameLeaderAndTerm(this.#leader, leader)) this.#leader = null;
  }

  /** Asks a server for its status. Resolves to null if it does not answer in time or is not the expected server. */
  async status(id: MemberId, timeoutMs: number): Promise<ServerStatus | null> {
    return (await this.#fetchStatus(id, timeoutMs)).status;
  }

  async #fetchStatus(id: MemberId, timeoutMs: number): Promise<StatusAnswer> {
    const answer = await this.#clients.fetchStatusOrFailure(id, timeoutMs);
    if (answer.status !== null) this.#updateFromStatus(id, answer.status);
    return answer;
  }

  /** Asks all members for their status. */
  async fetchAllStatuses(timeoutMs: number): Promise<readonly StatusAnswer[]> {
    // Also poll the alternative addresses that followers have reported, because a member may have moved there.
    const alternatives = this.#clients.connections.filter(
      ({ id, client }) => this.clientForMember(id) !== client,
    );
    for (const connection of alternatives) this.#pollStatus(connection);
    return Promise.all(this.#clients.ids.map((id) => this.#fetchStatus(id, timeoutMs)));
  }

  /** Returns the members with their status. */
  async pollMemberStatuses(): Promise<readonly ObservedMember[]> {
    const answers = await this.fetchAllStatuses(STATUS_TIMEOUT_MS);
    const silent = answers.filter(({ status }) => status === null);
    this.unreachableSinceMsByMember = new Map(
      silent.map(({ id }) => [id, this.unreachableSinceMsByMember.get(id) ?? Date.now()]),
    );
    return this.cluster.members.map(({ id, address, voter }) => {
      const { status: server = null, failureDetails } = answers.find((answer) => answer.id === id) ?? {};
      return { id, address, voter, reachable: server !== null, server, ...failureDetails };
    });
  }

  /** Stops leader discovery, and wakes all callers that wait for a leader. Outstanding calls still get their replies. */
  close(): void {
    this.#closed = true;
    if (this.#pollTimer !== null) clearTimeout(this.#pollTimer);
    for (const watcher of this.#leaderWaiters) this.#wake(watcher);
    this.#clients.close();
  }

  #startLeaderSearch(): void {
    if (this.#pollTimer !== null) clearTimeout(this.#pollTimer);
    this.#pollCount = 0;
    this.#pollForLeader();
  }

  #pollForLeader(): void {
    this.#pollTimer = null;
    if (this.#closed || this.#leaderWaiters.size === 0) return;
    for (const connection of this.#clients.connections) this.#pollStatus(connection);
    this.#pollCount += 1;
    this.#pollTimer = setTimeout(
      () => this.#pollForLeader(),
      backoffMs(LEADER_POLL_BACKOFF, this.#pollCount),
    );
  }

  #pollStatus({ id, client }: ServerConnection): void {
    if (this.#clientsWithPendingStatusCall.has(client)) return;
    this.#clientsWithPendingStatusCall.add(client);
    client.send("Status", {}, STATUS_TIMEOUT_MS, (answer) => {
      this.#clientsWithPendingStatusCall.delete(client);
      if (!(answer instanceof RaftKvError) && this.#clients.isExpectedServer(id, answer))
        this.#updateFromStatus(id, answer);
    });
  }

  #updateFromStatus(id: MemberId, status: ServerStatus): void {
    if (this.#closed) return;
    this.#updateMembers(status);
    const { role, term } = status;
    if (role !== "leader" || term < this.#highestTerm || this.clientForMember(id) === null) return;
    const leader = { id, term };
    this.#highestTerm = term;
    this.#leader = leader;
    for (const watcher of this.#leaderWaiters) {
      if (!isSameLeaderAndTerm(watcher.excludedLeader, leader)) this.#wake(watcher);
    }
  }

  #updateMembers(status: ServerStatus): void {
    const changed = this.#members.updateFromServerStatus(status);
    if (changed === "nothing") return;
    this.#clients.setServers(this.#members.serversToPoll);
    // Forget a leader that is no longer in the member list, although it keeps leading until its removal is committed.
    if (this.#leader !== null && this.clientForMember(this.#leader.id) === null) this.#leader = null;
    if (changed === "cluster") this.#onMembersChanged(this.cluster);
  }

  #wake(watcher: LeaderWaiter): void {
    if (this.#leaderWaiters.delete(watcher)) watcher.wake();
  }
}

function isSameLeaderAndTerm(left: TermLeader | null, right: TermLeader): boolean {
  return left !== null && left.id === right.id && left.term === right.term;
}

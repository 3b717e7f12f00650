import { declarePendingWork } from "../../base/process/pending-work.ts";
import { callTimeoutMs, elasticTimeout, MAX_ROUND_TRIP_MS } from "../../net/grpc/client/round-trips.ts";
import { backoffMs, type Backoff } from "../../base/backoff.ts";
import { RaftKvError } from "../../base/errors.ts";
import type { MemberId, Term } from "../../engine/raft/entry.ts";
import type { Dialer } from "../../net/dialer.ts";
import type { ServerStatus } from "../../net/wire/wire.ts";
import type { AddressOverrides, Cluster } from "./cluster.ts";
import { deadlineIn, remainingMs, type Deadline } from "../../base/deadline.ts";
import {
  MemberRpcClients,
  type StatusAnswer,
  type MemberRpcClient,
  type ServerConnection,
} from "./server-clients.ts";

import { KnownMembers } from "./known-members.ts";
import type { MemberStatus } from "../../../proto/raft.ts";

export type ObservedMember = Omit<MemberStatus, "supervised" | "name" | "etcdId">;

/** The leader of one term. */
export interface TermLeader {
  readonly id: MemberId;
  readonly term: Term;
  /** Whether `id` is a follower that gets the leader's calls, because the leader's address has never answered. */
  readonly isRelay?: true;
}

export interface ClusterConnectionOptions {
  readonly cluster: Cluster;
  readonly dialer: Dialer;
  readonly addresses?: AddressOverrides;
  /** Whether some members may be out of reach for good, so that a follower must stand in for the leader. */
  readonly mayRelay?: boolean;
  /** Called when the leader reports a changed member list. */
  readonly onMembersChanged?: (cluster: Cluster) => void;
}

const STATUS_TIMEOUT_MS = 500;
/** The pause between two rounds of the search for a leader. */
const LEADER_POLL_BACKOFF: Backoff = { firstMs: 10, maxMs: 100 };

/** An election timeout, a pre-vote, a vote and a poll. */
const ROUND_TRIPS_PER_LEADER_SEARCH = 8;

/** How long to wait for a near member's reply before searching for a new leader. */
export const SEARCH_FOR_NEW_LEADER_AFTER_MS = 250;
/** Another server may take over a member's address, and a read names no cluster. So an older status proves nothing. */
const STATUS_IS_FRESH_MS = 1000;
/** A member that has failed a local read is the last choice for this long. A restarted one may hold each read for seconds. */
const AVOID_FAILED_MEMBER_MS = 10_000;

/** A call that waits for a leader, or for the reply of `target`. */
export interface Waiter {
  readonly target: TermLeader | null;
  /** Whether any member can serve the call. It is then also woken when `target` stops answering. */
  readonly acceptsFollower: boolean;
  readonly searchFrom: Deadline;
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
  /** When the present search for a leader began. Null while the leader is known, and until a call needs one. */
  #searchBeganAtMs: number | null = null;
  /** The last status of each member, unless a later poll has failed. */
  readonly #lastStatuses = new Map<
    MemberId,
    { readonly lastApplied: number; readonly freshUntil: Deadline }
  >();
  readonly #mayRelay: boolean;
  /** For each member that has been polled, whether it has ever answered. */
  readonly #hasEverAnswered = new Map<MemberId, boolean>();
  readonly #avoidedUntil = new Map<MemberId, Deadline>();
  readonly #waiters = new Set<Waiter>();
  /** The servers with an outstanding Status call from leader discovery. They are not polled again until it ends. */
  readonly #clientsWithPendingStatusCall = new Set<MemberRpcClient>();
  #pollTimer: ReturnType<typeof setTimeout> | null = null;
  /** The number of polls in a row, or 0 if no search is running. */
  #pollCount = 0;
  #mustCheckLeader = false;
  #closed = false;

  constructor({
    cluster,
    dialer,
    addresses = new Map(),
    mayRelay = false,
    onMembersChanged = () => {},
  }: ClusterConnectionOptions) {
    this.#onMembersChanged = onMembersChanged;
    this.#mayRelay = mayRelay;
    this.#members = new KnownMembers(cluster, addresses);
    this.#clients = new MemberRpcClients(this.#members.cluster, dialer);
    declarePendingWork("calls that wait for a leader", () => this.#waiters.size);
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

  /** The known leader, or null. */
  get leader(): TermLeader | null {
    return this.#leader;
  }

  /** The round trip to the farthest member, or 0 while none is known. */
  get farthestRoundTripMs(): number {
    return Math.max(0, ...this.#clients.connections.map(({ client }) => client.roundTripMs));
  }

  /** Returns how long to wait for a leader: `leastMs`, or the time of an election and a poll if the members are far apart. */
  leaderSearchMs(leastMs: number): number {
    return Math.max(leastMs, ROUND_TRIPS_PER_LEADER_SEARCH * this.farthestRoundTripMs);
  }

  /** How long the search for a leader has been in vain. */
  get leaderMissingMs(): number {
    return this.#searchBeganAtMs === null ? 0 : performance.now() - this.#searchBeganAtMs;
  }

  /**
   * Returns a member that has just answered a poll, or null. Prefers those that have not failed a local read lately,
   * and among them the leader, and then the most up-to-date one.
   */
  bestAnsweringMember(): TermLeader | null {
    const avoidance = (id: MemberId): number => remainingMs(this.#avoidedUntil.get(id) ?? 0);
    const leads = (id: MemberId): number => Number(id === this.#leader?.id);
    const [best] = [...this.#lastStatuses]
      .filter(([id, { freshUntil }]) => remainingMs(freshUntil) > 0 && this.clientForMember(id) !== null)
      .toSorted(
        ([a, ofA], [b, ofB]) =>
          avoidance(a) - avoidance(b) || leads(b) - leads(a) || ofB.lastApplied - ofA.lastApplied,
      );
    return best === undefined ? null : { id: best[0], term: this.#highestTerm };
  }

  avoidForLocalReads({ id }: TermLeader): void {
    this.#avoidedUntil.set(id, deadlineIn(AVOID_FAILED_MEMBER_MS));
  }

  /** Resolves to the leader once it is known; to null after the deadline or when the connection is closed. */
  waitForLeader(deadline: Deadline): Promise<TermLeader | null> {
    if (this.#leader !== null || this.#closed) return Promise.resolve(this.#leader);
    this.#searchBeganAtMs ??= performance.now();
    return new Promise((resolve) => {
      const wake = (): void => {
        clearTimeout(timer);
        this.unwatch(waiter);
        resolve(this.#leader);
      };
      const timer = setTimeout(wake, remainingMs(deadline));
      const waiter = { target: null, acceptsFollower: false, searchFrom: 0, wake };
      this.#waiters.add(waiter);
      if (this.#pollCount === 0) this.#pollIfDue();
    });
  }

  /** Resolves to the leader, or to null after `leaderSearchMs(leastMs)`. Also waits for dials that are making progress. */
  async waitForLeaderPatiently(leastMs: number): Promise<TermLeader | null> {
    const beganAtMs = performance.now();
    const latestAtMs = beganAtMs + ROUND_TRIPS_PER_LEADER_SEARCH * MAX_ROUND_TRIP_MS;
    for (let deadline = beganAtMs + leastMs; ;) {
      const leader = await this.waitForLeader(deadline);
      const dialsDueAtMs = this.#clients.connections.map(({ client }) => client.grpc.dialStepDueAtMs);
      const neededUntil = Math.max(
        beganAtMs + this.leaderSearchMs(leastMs),
        Math.min(latestAtMs, Math.max(...dialsDueAtMs)),
      );
      if (leader !== null || this.#closed || neededUntil <= Math.max(deadline, performance.now()))
        return leader;
      deadline = neededUntil;
    }
  }

  /** Calls `wake` if an attempt at `target` takes long, and should be given up for another member. */
  watchAttempt(target: TermLeader, acceptsFollower: boolean, wake: () => void): Waiter {
    const patienceMs = callTimeoutMs(
      SEARCH_FOR_NEW_LEADER_AFTER_MS,
      this.clientForMember(target.id)?.roundTripMs ?? 0,
    );
    const waiter = { target, acceptsFollower, searchFrom: deadlineIn(patienceMs), wake };
    this.#waiters.add(waiter);
    this.#pollAtTheLatestIn(SEARCH_FOR_NEW_LEADER_AFTER_MS);
    return waiter;
  }

  unwatch(waiter: Waiter): void {
    this.#waiters.delete(waiter);
  }

  /** Polls the members once, because a call has ended too early to tell whether the leader still answers. */
  checkLeaderSoon(): void {
    this.#mustCheckLeader = true;
    this.#pollAtTheLatestIn(SEARCH_FOR_NEW_LEADER_AFTER_MS);
  }

  /** Forgets a leader that did not serve a call. */
  forgetLeader(leader: TermLeader): void {
    if (isSameLeaderAndTerm(this.#leader, leader)) this.#leader = null;
  }

  /** Asks a server for its status. Resolves to null if it does not answer in time or is not the expected server. */
  async status(id: MemberId, timeoutMs: number, maxTimeoutMs?: number): Promise<ServerStatus | null> {
    return (await this.#fetchStatus(id, timeoutMs, maxTimeoutMs)).status;
  }

  async #fetchStatus(id: MemberId, timeoutMs: number, maxTimeoutMs?: number): Promise<StatusAnswer> {
    const answer = await this.#clients.fetchStatusOrFailure(id, timeoutMs, maxTimeoutMs);
    if (answer.status === null) this.#noteSilence(id);
    else this.#updateFromStatus(id, answer.status);
    return answer;
  }

  /** Whether a leader is known, and all members have answered the last `pollMemberStatuses`. */
  get reachesAllMembers(): boolean {
    return this.#leader !== null && this.unreachableSinceMsByMember.size === 0;
  }

  /** The addresses at which members are called because their own do not answer. */
  get detours(): ReadonlyMap<MemberId, string> {
    return this.#members.detours;
  }

  /** Calls a member at `address` in place of its own address. Null ends that. */
  setDetour(id: MemberId, address: string | null): void {
    if (this.#closed) return;
    this.#members.setDetour(id, address);
    this.#connectToServers();
  }

  /**
   * Learns the members from any server of this cluster, also from one that is not a known member. Only a poll finds the
   * leader, because the status may have come from another address than the one that calls would go to.
   */
  learnFromStatus(status: ServerStatus): void {
    if (!this.#closed && status.clusterId === this.cluster.clusterId) this.#updateMembers(status);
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
    return this.cluster.members.map((member) => {
      const { id, address, voter } = this.#members.withDetour(member);
      const { status: server = null, failureDetails } = answers.find((answer) => answer.id === id) ?? {};
      return { id, address, voter, reachable: server !== null, server, ...failureDetails };
    });
  }

  /** Stops leader discovery, and wakes all callers that wait for a leader. Outstanding calls still get their replies. */
  close(): void {
    this.#closed = true;
    this.#leader = null;
    this.#pollIfDue();
    this.#clients.close();
  }

  #pollAtTheLatestIn(delayMs: number): void {
    this.#pollTimer ??= setTimeout(() => this.#pollIfDue(), delayMs);
  }

  /** One timer serves all waiters, because most calls are answered long before a search would begin. */
  #pollIfDue(): void {
    clearTimeout(this.#pollTimer ?? undefined);
    this.#pollTimer = null;
    this.#wakeWaiters();
    let searchFrom = this.#mustCheckLeader ? 0 : Infinity;
    for (const waiter of this.#waiters) searchFrom = Math.min(searchFrom, waiter.searchFrom);
    this.#mustCheckLeader = false;
    const isDue = remainingMs(searchFrom) === 0 && !this.#closed;
    this.#pollCount = isDue ? this.#pollCount + 1 : 0;
    if (isDue) for (const connection of this.#clients.connections) this.#pollStatus(connection);
    if (this.#waiters.size === 0) this.#pollCount = 0;
    else
      this.#pollAtTheLatestIn(
        isDue ? backoffMs(LEADER_POLL_BACKOFF, this.#pollCount) : remainingMs(searchFrom),
      );
  }

  #pollStatus({ id, client }: ServerConnection): void {
    if (this.#clientsWithPendingStatusCall.has(client)) return;
    this.#clientsWithPendingStatusCall.add(client);
    client.send("Status", {}, elasticTimeout(STATUS_TIMEOUT_MS), (answer) => {
      this.#clientsWithPendingStatusCall.delete(client);
      if (!(answer instanceof RaftKvError) && this.#clients.isExpectedServer(id, answer))
        this.#updateFromStatus(id, answer);
      else if (client === this.clientForMember(id)) {
        this.#lastStatuses.delete(id);
        this.#noteSilence(id);
      }
    });
  }

  #noteSilence(id: MemberId): void {
    if (!this.#hasEverAnswered.has(id)) this.#hasEverAnswered.set(id, false);
  }

  #updateFromStatus(id: MemberId, status: ServerStatus): void {
    if (this.#closed) return;
    this.#updateMembers(status);
    const { role, term, lastApplied } = status;
    const freshMs = STATUS_IS_FRESH_MS + (this.clientForMember(id)?.roundTripMs ?? 0);
    this.#lastStatuses.set(id, { lastApplied, freshUntil: deadlineIn(freshMs) });
    this.#hasEverAnswered.set(id, true);
    const isRelay = this.#mayRelay && this.#hasEverAnswered.get(status.leaderId ?? id) === false;
    const takesCalls = role === "leader" || isRelay;
    if (!takesCalls && this.#leader?.id === id && term >= this.#highestTerm) this.#leader = null;
    if (!takesCalls || term < this.#highestTerm || this.clientForMember(id) === null) return;
    // Keep the relay of this term, because each change sends the in-flight calls again.
    if (isRelay && this.#leader?.term === term) return;
    this.#highestTerm = term;
    this.#leader = isRelay ? { id, term, isRelay } : { id, term };
    this.#searchBeganAtMs = null;
    this.#wakeWaiters();
  }

  #updateMembers(status: ServerStatus): void {
    const changed = this.#members.updateFromServerStatus(status);
    if (changed === "nothing") return;
    this.#connectToServers();
    // Forget a leader that is no longer in the member list, although it keeps leading until its removal is committed.
    if (this.#leader !== null && this.clientForMember(this.#leader.id) === null) this.#leader = null;
    if (changed === "cluster") this.#onMembersChanged(this.cluster);
  }

  #connectToServers(): void {
    const { cluster, serversToPoll } = this.#members;
    const unconfirmed = serversToPoll.filter((server) => !cluster.members.includes(server));
    this.#clients.setServers([
      ...cluster.members.map((each) => this.#members.withDetour(each)),
      ...unconfirmed,
    ]);
  }

  #wakeWaiters(): void {
    for (const waiter of this.#waiters) {
      const { target, acceptsFollower, searchFrom } = waiter;
      const isOver =
        target !== null && acceptsFollower
          ? !this.#lastStatuses.has(target.id) || this.#highestTerm > target.term
          : this.#leader !== null && !isSameLeaderAndTerm(target, this.#leader);
      if ((isOver || this.#closed) && remainingMs(searchFrom) === 0 && this.#waiters.delete(waiter))
        waiter.wake();
    }
  }
}

function isSameLeaderAndTerm(left: TermLeader | null, right: TermLeader): boolean {
  return left !== null && left.id === right.id && left.term === right.term;
}

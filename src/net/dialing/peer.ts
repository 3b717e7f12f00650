/**
 * Tracks the connections to one member: its last working IP address, its last failure, and which connections are alive
 * (rule N3).
 *
 * A firewall that drops its state, or a machine that loses power, sends no FIN or RST. So silent connections are
 * probed:
 *
 *   1. A connection gets a PING if it is idle or has an unanswered call.
 *   2. If the PING is unanswered, all connections to the member get a PING, and a new connection is dialed.
 *   3. If the member answers on the new connection, the silent ones are closed, and their calls can be retried.
 *
 * Example: a PING sent at 0 ms is unanswered at the check at 250 ms, so a new connection is dialed. If that works at
 * once, the check at 500 ms closes the old one. If the member is only paused, the new connection is silent too, so the
 * old connections stay open.
 */
import { msUntilNextPoll, type Clock } from "../../base/clock.ts";
import type { DialSuccess, PeerDialFailure, ClusterAndMemberId } from "./outcome.ts";
import { RecentRoundTrips } from "../grpc/client/round-trips.ts";

const LIVENESS_CHECK_INTERVAL_MS = 250;
/** The PING timeout is twice the round trip, and at least this. */
const MIN_PING_TIMEOUT_MS = 120;
/** The minimum silence before a connection counts as dead. It allows for one TCP retransmission, which takes 200 ms. */
const MIN_SILENCE_BEFORE_CLOSE_MS = 350;
const IDLE_PING_INTERVAL_MS = 2000;
/**
 * A process without data reports no member identity, so it may not be the expected member. After this delay, the client
 * reconnects to check again. The process may have become a different member meanwhile, or DNS may point elsewhere.
 */
const REDIAL_UNIDENTIFIED_PEER_AFTER_MS = 400;

interface MonitoredConnection extends DialSuccess {
  readonly connectedAtMs: number;
  /** Makes the client connect again, if it still uses this connection. */
  readonly reconnect: () => void;
  /** When the last PING was sent. Any bytes received later count as its answer. */
  lastPingAtMs: number;
}

export class Peer {
  /** Why the last dial failed, or null if the member has responded since then. */
  lastDialFailure: PeerDialFailure | null = null;
  /** The newest connection on which the member confirmed its identity. */
  lastVerifiedDial: DialSuccess | null = null;
  /** An IP address at which the member was seen, but which DNS does not return for the member's host name. */
  observedIpNotInDns: string | null = null;
  /**
   * Further IP addresses to try while this member is unreachable. The set is cleared when this member answers.
   *
   * Members can swap IP addresses. Suppose that a dial to 10.0.0.2 reaches the wrong member, and fails with a TLS
   * error. It is unknown which member answered, so 10.0.0.2 becomes a fallback for every unreachable member.
   */
  readonly fallbackIps: Set<string> = new Set();
  /** Called when connections to the member have turned out to be dead. */
  readonly deadConnectionListeners: Set<() => void> = new Set();
  readonly #clock: Clock;
  readonly #onConnectionAdded: () => void;
  readonly #connections = new Set<MonitoredConnection>();
  #lastDialFailureAtMs = 0;
  readonly #roundTrips = new RecentRoundTrips();
  /** The connection of the measurement that waits for its answer. One at a time, so that a pause spoils only one. */
  #measuredConnection: MonitoredConnection | null = null;
  #lastMeasuredAtMs = -Infinity;

  constructor(clock: Clock, onWatched: () => void) {
    this.#clock = clock;
    this.#onConnectionAdded = onWatched;
  }

  /** The shortest of the recent round trips to the member, or 0 if it has never answered. */
  get roundTripMs(): number {
    return this.#roundTrips.shortestMs;
  }

  get isMeasured(): boolean {
    return !this.#roundTrips.isEmpty;
  }

  /** Whether the member has answered the last measurements of the round trip. */
  get isAnswering(): boolean {
    return this.isReachable && this.#clock.nowMs() - this.#lastMeasuredAtMs < 3 * IDLE_PING_INTERVAL_MS;
  }

  get isConnected(): boolean {
    return this.#connections.size > 0;
  }

  /**
   * Whether the member has an open, verified connection at its last known IP address, and has responded since the last
   * failed dial.
   */
  get isReachable(): boolean {
    const ip = this.lastVerifiedDial?.ip ?? null;
    return (
      this.lastDialFailure === null &&
      this.#connections.values().some((each) => isVerifiedConnectionToIp(each, ip))
    );
  }

  /** If the last verified connection was dialed to `address`, returns its IP address. If not, returns null. */
  lastVerifiedIpFor(address: string): string | null {
    return this.lastVerifiedDial?.connection.address === address ? this.lastVerifiedDial.ip : null;
  }

  /**
   * Returns the IP addresses to dial, best first:
   * 1. The last verified address, if the member is reachable or DNS still returns that address.
   * 2. `resolved`, which comes from DNS.
   * 3. Guesses, such as former addresses. They may lead to a different member, so they require `verifiesIdentity`.
   */
  chooseIpsToTry(address: string, resolved: readonly string[], verifiesIdentity: boolean): readonly string[] {
    const last = this.lastVerifiedIpFor(address);
    const best = last !== null && (this.isReachable || resolved.includes(last)) ? [last] : [];
    const strays = this.lastDialFailure?.cause === "tls" ? this.fallbackIps : [];
    const guesses = verifiesIdentity ? [this.observedIpNotInDns, last, ...strays] : [];
    return [...best, ...resolved, ...guesses.filter((ip) => ip !== null)];
  }

  recordFailure(failure: PeerDialFailure): void {
    this.lastDialFailure = failure;
    this.#lastDialFailureAtMs = this.#clock.nowMs();
  }

  addConnection(dialed: DialSuccess, replace: () => void): void {
    const watched = {
      ...dialed,
      reconnect: replace,
      connectedAtMs: this.#clock.nowMs(),
      lastPingAtMs: -Infinity,
    };
    if (this.#roundTrips.isEmpty) this.#recordRoundTrip(dialed.roundTripMs);
    this.lastDialFailure = null;
    this.#connections.add(watched);
    this.#onConnectionAdded();
    if (dialed.processId === null) return;
    this.lastVerifiedDial = watched;
    this.fallbackIps.clear();
    for (const other of this.#connections) {
      if (other.processId !== null && other.processId !== dialed.processId)
        this.#closeDeadConnection(other, "the member has restarted");
    }
  }

  checkConnections(nowMs: number): void {
    this.#measureRoundTripIfDue(nowMs);
    for (const watched of this.#connections) {
      const { connection, lastPingAtMs } = watched;
      if (connection.isClosed) this.#connections.delete(watched);
      else if (connection.lastReceivedAtMs > lastPingAtMs) this.#pingOrRedialIfDue(watched, nowMs);
      else this.#checkUnansweredPing(watched, lastPingAtMs, nowMs);
    }
  }

  #pingOrRedialIfDue(watched: MonitoredConnection, nowMs: number): void {
    const { lastReceivedAtMs, isServerSilentSinceLastCallBegan } = watched.connection;
    if (watched.processId !== null && lastReceivedAtMs > this.#lastDialFailureAtMs)
      this.lastDialFailure = null;
    if (
      nowMs - lastReceivedAtMs >=
      (isServerSilentSinceLastCallBegan ? this.#pingTimeoutMs : IDLE_PING_INTERVAL_MS)
    )
      pingUnlessAwaitingReply(watched, nowMs);
    if (watched.processId === null && nowMs - watched.connectedAtMs >= REDIAL_UNIDENTIFIED_PEER_AFTER_MS)
      watched.reconnect();
  }

  #measureRoundTripIfDue(sentAtMs: number): void {
    if (this.#measuredConnection?.connection.isClosed === false) return;
    if (!this.#roundTrips.isInDoubt && sentAtMs - this.#lastMeasuredAtMs < IDLE_PING_INTERVAL_MS) return;
    const watched = this.#connections
      .values()
      .find(({ connection }) => !connection.isClosed && !connection.hasLargeRequestInFlight);
    if (watched === undefined) return;
    this.#measuredConnection = watched;
    watched.connection.ping(() => {
      this.#measuredConnection = null;
      this.#recordRoundTrip(this.#clock.nowMs() - sentAtMs);
    });
  }

  #recordRoundTrip(roundTripMs: number): void {
    this.#roundTrips.record(roundTripMs);
    this.#lastMeasuredAtMs = this.#clock.nowMs() - roundTripMs;
  }

  get #pingTimeoutMs(): number {
    return Math.max(2 * this.roundTripMs, MIN_PING_TIMEOUT_MS);
  }

  #checkUnansweredPing(watched: MonitoredConnection, pingedAtMs: number, nowMs: number): void {
    if (nowMs - pingedAtMs < this.#pingTimeoutMs || watched.connection.hasLargeRequestInFlight) return;
    const newerConnection = this.#connections.values().find(({ beganAtMs }) => beganAtMs >= pingedAtMs);
    for (const other of this.#connections) pingUnlessAwaitingReply(other, nowMs);
    if (newerConnection === undefined) {
      watched.reconnect();
    } else if (
      nowMs - pingedAtMs >= MIN_SILENCE_BEFORE_CLOSE_MS &&
      nowMs - newerConnection.connectedAtMs >= Math.max(this.#pingTimeoutMs, 2 * newerConnection.roundTripMs)
    ) {
      this.#closeDeadConnection(watched, "the connection has gone silent");
    }
  }

  #closeDeadConnection(watched: MonitoredConnection, reason: string): void {
    this.#connections.delete(watched);
    if (watched.connection.isClosed) return;
    watched.connection.close(reason);
    for (const listener of Array.from(this.deadConnectionListeners)) listener();
  }
}

function isVerifiedConnectionToIp(
  { ip, processId, connection }: MonitoredConnection,
  wanted: string | null,
): boolean {
  return ip === wanted && processId !== null && !connection.isClosed;
}

function pingUnlessAwaitingReply(watched: MonitoredConnection, nowMs: number): void {
  if (watched.lastPingAtMs >= watched.connection.lastReceivedAtMs || watched.connection.isClosed) return;
  watched.lastPingAtMs = nowMs;
  watched.connection.ping();
}

/** The members that a process calls. One timer checks all their connections. */
export class Peers {
  readonly #clock: Clock;
  readonly #byAddress = new Map<string, Peer>();
  readonly #peersByMemberIdentity = new Map<string, Peer>();
  #isLivenessCheckScheduled = false;

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  /** Returns null if no member is registered at `address`. */
  getByAddress(address: string): Peer | null {
    return this.#byAddress.get(address) ?? null;
  }

  registerMember(member: ClusterAndMemberId, address: string): Peer {
    const peer = this.getByAddress(address) ?? new Peer(this.#clock, () => this.#scheduleLivenessCheck());
    this.#byAddress.set(address, peer);
    this.#peersByMemberIdentity.set(memberIdentityKey(member), peer);
    return peer;
  }

  /** Records a fallback IP address, which is tried when the member's resolved addresses fail. */
  recordFallbackIp(member: ClusterAndMemberId, ip: string): void {
    const peer = this.#peersByMemberIdentity.get(memberIdentityKey(member));
    if (peer !== undefined) peer.observedIpNotInDns = ip;
  }

  /** Records `ip` as a fallback address for every unreachable member. Use it when it is unknown which member runs at `ip`. */
  addFallbackIpToUnreachablePeers(ip: string): void {
    for (const peer of this.#byAddress.values())
      if (!peer.isReachable && peer.fallbackIps.size < this.#byAddress.size) peer.fallbackIps.add(ip);
  }

  #scheduleLivenessCheck(): void {
    if (this.#isLivenessCheckScheduled) return;
    this.#isLivenessCheckScheduled = true;
    this.#clock.setTimer(msUntilNextPoll(this.#clock, LIVENESS_CHECK_INTERVAL_MS), () => {
      this.#isLivenessCheckScheduled = false;
      for (const peer of this.#byAddress.values()) {
        peer.checkConnections(this.#clock.nowMs());
        if (peer.isConnected) this.#scheduleLivenessCheck();
      }
    });
  }
}

function memberIdentityKey({ clusterId, id }: ClusterAndMemberId): string {
  return `${clusterId} ${id}`;
}

/**
 * What a process knows about the member at one address: where it has answered, why it does not, and which connections to it work (N3).
 *
 * A firewall that has forgotten a connection and a machine that has lost power close nothing. So silence is examined:
 *
 *   1. A connection gets a PING when a call is unanswered, and when it has been idle.
 *   2. If that is unanswered, too, all connections to the member get one, and a new connection is made.
 *   3. If the member answers there, the connections that are still silent are closed, and their calls can be repeated.
 *
 * A member that is slow or paused answers no new connection either, and keeps its old ones.
 */
import { untilPollMs, type Clock } from "../../base/clock.ts";
import type { Dialed, DialFailure, MemberIdentity } from "./outcome.ts";

const CHECK_MS = 250;
/** A PING may take twice as long as the greeting, within these limits. */
const MIN_PATIENCE_MS = 120;
const MAX_PATIENCE_MS = 1000;
/** TCP repeats a lost packet after 200 ms. */
const MIN_DEAD_MS = 350;
const IDLE_MS = 2000;
/** A process that has not said who it is may become another member, or the name may move on. */
const UNVERIFIED_MS = 400;

interface Watched extends Dialed {
  readonly madeAtMs: number;
  /** Makes the client connect again, if it still uses this connection. */
  readonly replace: () => void;
  /** Of the last PING. It counts as answered when anything has arrived since. */
  pingedAtMs: number;
}

export class Peer {
  /** Why the last attempt to connect has failed; null: the member has answered since. */
  failure: DialFailure | null = null;
  /** The newest connection on which the member has said who it is. */
  verified: Dialed | null = null;
  /** Where the member was seen although its name does not lead there. */
  suggestedIp: string | null = null;
  /** Where the name of a member has led to another certificate, since this member last answered. It may be there. */
  readonly strayIps: Set<string> = new Set();
  /** Called when connections to the member have turned out to be dead. */
  readonly onDead: Set<() => void> = new Set();
  readonly #clock: Clock;
  readonly #onWatched: () => void;
  readonly #watched = new Set<Watched>();
  #failedAtMs = 0;

  constructor(clock: Clock, onWatched: () => void) {
    this.#clock = clock;
    this.#onWatched = onWatched;
  }

  get isConnected(): boolean {
    return this.#watched.size > 0;
  }

  /** Whether a connection is open where the member has last answered, and no attempt has failed since. */
  get isReachable(): boolean {
    const ip = this.verified?.ip ?? null;
    return this.failure === null && this.#watched.values().some((each) => isVerifiedAt(each, ip));
  }

  /** Returns the IP address at which the member has last answered when `address` was called. */
  lastIp(address: string): string | null {
    return this.verified?.connection.address === address ? this.verified.ip : null;
  }

  /** Returns the IP addresses to try, the best first. `willGreet`: a wrong guess does no harm. */
  candidates(address: string, resolved: readonly string[], willGreet: boolean): readonly string[] {
    const last = this.lastIp(address);
    const best = last !== null && (this.isReachable || resolved.includes(last)) ? [last] : [];
    const strays = this.failure?.cause === "tls" ? this.strayIps : [];
    const guesses = willGreet ? [this.suggestedIp, last, ...strays] : [];
    return [...best, ...resolved, ...guesses.filter((ip) => ip !== null)];
  }

  failed(failure: DialFailure): void {
    this.failure = failure;
    this.#failedAtMs = this.#clock.nowMs();
  }

  connected(dialed: Dialed, replace: () => void): void {
    const watched = { ...dialed, replace, madeAtMs: this.#clock.nowMs(), pingedAtMs: -Infinity };
    this.failure = null;
    this.#watched.add(watched);
    this.#onWatched();
    if (dialed.processId === null) return;
    this.verified = watched;
    this.strayIps.clear();
    for (const other of this.#watched) {
      if (other.processId !== null && other.processId !== dialed.processId)
        this.#close(other, "the member has restarted");
    }
  }

  check(nowMs: number): void {
    for (const watched of this.#watched) {
      const { connection, pingedAtMs } = watched;
      if (connection.isClosed) this.#watched.delete(watched);
      else if (connection.receivedAtMs > pingedAtMs) this.#checkWorking(watched, nowMs);
      else this.#checkSilent(watched, pingedAtMs, nowMs);
    }
  }

  #checkWorking(watched: Watched, nowMs: number): void {
    const { receivedAtMs, awaitsAnswer } = watched.connection;
    if (watched.processId !== null && receivedAtMs > this.#failedAtMs) this.failure = null;
    if (nowMs - receivedAtMs >= (awaitsAnswer ? patienceOf(watched) : IDLE_MS)) ping(watched, nowMs);
    if (watched.processId === null && nowMs - watched.madeAtMs >= UNVERIFIED_MS) watched.replace();
  }

  #checkSilent(watched: Watched, pingedAtMs: number, nowMs: number): void {
    const patienceMs = patienceOf(watched);
    if (nowMs - pingedAtMs < patienceMs || watched.connection.hasLargeRequest) return;
    const proof = this.#watched.values().find(({ beganAtMs }) => beganAtMs >= pingedAtMs);
    if (proof === undefined) {
      for (const other of this.#watched) ping(other, nowMs);
      watched.replace();
    } else if (nowMs - pingedAtMs >= MIN_DEAD_MS && nowMs - proof.madeAtMs >= patienceOf(proof)) {
      this.#close(watched, "the connection has gone silent");
    }
  }

  #close(watched: Watched, reason: string): void {
    this.#watched.delete(watched);
    if (watched.connection.isClosed) return;
    watched.connection.close(reason);
    for (const listener of Array.from(this.onDead)) listener();
  }
}

function isVerifiedAt({ ip, processId, connection }: Watched, wanted: string | null): boolean {
  return ip === wanted && processId !== null && !connection.isClosed;
}

function patienceOf({ roundTripMs }: Watched): number {
  return Math.min(Math.max(2 * roundTripMs, MIN_PATIENCE_MS), MAX_PATIENCE_MS);
}

function ping(watched: Watched, nowMs: number): void {
  if (watched.pingedAtMs >= watched.connection.receivedAtMs || watched.connection.isClosed) return;
  watched.pingedAtMs = nowMs;
  watched.connection.ping();
}

/** The members that a process calls. One timer checks all their connections. */
export class Peers {
  readonly #clock: Clock;
  readonly #byAddress = new Map<string, Peer>();
  readonly #byIdentity = new Map<string, Peer>();
  #isChecking = false;

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  /** Returns null unless a member is expected at this address. */
  at(address: string): Peer | null {
    return this.#byAddress.get(address) ?? null;
  }

  expect(member: MemberIdentity, address: string): Peer {
    const peer = this.at(address) ?? new Peer(this.#clock, () => this.#planCheck());
    this.#byAddress.set(address, peer);
    this.#byIdentity.set(keyOf(member), peer);
    return peer;
  }

  /** Notes an IP address that is tried when those of the member's name fail. */
  suggest(member: MemberIdentity, ip: string): void {
    const peer = this.#byIdentity.get(keyOf(member));
    if (peer !== undefined) peer.suggestedIp = ip;
  }

  /** As `suggest`, for an address that may be that of any member which is missing. */
  suggestToAll(ip: string): void {
    for (const peer of this.#byAddress.values())
      if (!peer.isReachable && peer.strayIps.size < this.#byAddress.size) peer.strayIps.add(ip);
  }

  #planCheck(): void {
    if (this.#isChecking) return;
    this.#isChecking = true;
    this.#clock.setTimer(untilPollMs(this.#clock, CHECK_MS), () => {
      this.#isChecking = false;
      for (const peer of this.#byAddress.values()) {
        peer.check(this.#clock.nowMs());
        if (peer.isConnected) this.#planCheck();
      }
    });
  }
}

function keyOf({ clusterId, id }: MemberIdentity): string {
  return `${clusterId} ${id}`;
}

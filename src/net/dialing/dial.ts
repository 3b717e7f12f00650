/**
 * One attempt to connect to "host:port", in the style of Happy Eyeballs. The host's addresses are dialed with staggered
 * starts, and the first that reaches the expected member wins. Addresses that DNS returns meanwhile join the race.
 *
 * Example: 10.0.0.1 is dialed at 0 ms and does not respond, so 10.0.0.2 is dialed at 150 ms. Another member answers
 * there, so 10.0.0.3 is dialed at once. The expected member answers, and the other two connections are closed.
 */
import type { Timer } from "../../base/clock.ts";
import { splitAddress } from "../grpc/client/client-socket.ts";
import type { ClientConnection } from "../grpc/client/connector.ts";
import type { DialTiming } from "../grpc/client/handshake-timer.ts";
import { callTimeoutMs } from "../grpc/client/round-trips.ts";
import { SocketConnection, type GrpcConnectionSettings } from "../grpc/client/socket-connection.ts";
import { verifyPeerIdentity } from "./identity-check.ts";
import { openByteStream, type Network, type DialRoute } from "./network.ts";
import type { DialSuccess, PeerDialFailure, IdentityCheckResult, ClusterAndMemberId } from "./outcome.ts";

/**
 * The delay before the host's next IP address is dialed. It is shorter than in RFC 8305, so that a status request can
 * get past two dead addresses before it times out.
 */
const NEXT_ADDRESS_DELAY_MS = 150;
const UNNEEDED_CONNECTION_MESSAGE = "the connection is not needed any more";

export interface DialPlan {
  readonly route: DialRoute;
  readonly settings: GrpcConnectionSettings;
  /** The timeout for each address. */
  readonly timing: DialTiming;
  /** The member that must answer, or null to accept any process. */
  readonly expectedMember: ClusterAndMemberId | null;
  /** Returns the IP addresses to try, best first, given the host's resolved addresses. */
  readonly chooseIpsToTry: (resolved: readonly string[]) => readonly string[];
  /** Called when an address turns out to belong to a different member. */
  readonly onWrongMember: (member: ClusterAndMemberId, ip: string) => void;
  /** Called when TLS fails at an address, which may mean that the address now belongs to another member. */
  readonly onTlsFailure: (ip: string) => void;
  /** Called once, asynchronously, unless the dial is cancelled. */
  readonly onDone: (outcome: DialSuccess | PeerDialFailure) => void;
}

export class Dial {
  readonly #network: Network;
  readonly #plan: DialPlan;
  readonly #host: string;
  readonly #beganAtMs: number;
  /** The outcome for each IP address dialed, or null while it is still connecting. */
  readonly #outcomeByIp = new Map<string, DialSuccess | PeerDialFailure | null>();
  readonly #connections: ClientConnection[] = [];
  #unsubscribeLookup: (() => void) | null = null;
  #nextAttemptTimer: Timer | null = null;
  #isFinished = false;

  constructor(network: Network, plan: DialPlan) {
    this.#network = network;
    this.#plan = plan;
    this.#beganAtMs = network.clock.nowMs();
    this.#host = splitAddress(plan.route.address).host;
    this.#refreshDns();
    this.#dialNextOrFinish();
  }

  cancel(): void {
    this.#cleanUp(null);
  }

  get #needsNoDnsLookup(): boolean {
    return (
      this.#plan.route.connectionOpenedByPeer !== null || this.#network.resolver.needsNoLookup(this.#host)
    );
  }

  #refreshDns(): void {
    if (this.#needsNoDnsLookup) return;
    this.#unsubscribeLookup ??= this.#network.resolver.refresh(this.#host, () => {
      this.#unsubscribeLookup = null;
      this.#dialNextOrFinish();
    });
  }

  /** Tries the next address, or waits, or ends the attempt. */
  #dialNextOrFinish(): void {
    const { resolver, clock } = this.#network;
    const lookupWaitMs = this.#needsNoDnsLookup ? 0 : resolver.remainingLookupWaitMs(this.#host);
    // A cached IP address may now belong to another process. If this dial does not verify which member answers, it
    // would not notice that, so it waits for the DNS lookup.
    const resolved =
      this.#plan.expectedMember === null && lookupWaitMs > 0 ? [] : resolver.cachedAddresses(this.#host);
    const candidates = this.#needsNoDnsLookup ? [this.#host] : this.#plan.chooseIpsToTry(resolved);
    const next = candidates.find((ip) => !this.#outcomeByIp.has(ip));
    this.#nextAttemptTimer?.cancel();
    if (next !== undefined) this.#dialIp(next);
    const isConnecting = [...this.#outcomeByIp.values()].includes(null);
    if (!isConnecting && !this.#shouldWaitForDns(lookupWaitMs)) {
      this.#nextAttemptTimer = clock.setTimer(0, () =>
        this.#end(this.#connectionToUnidentifiedPeer() ?? this.#combinedFailure()),
      );
    } else if (!this.#needsNoDnsLookup) {
      this.#nextAttemptTimer = clock.setTimer(
        Math.min(NEXT_ADDRESS_DELAY_MS, lookupWaitMs || Infinity),
        () => {
          this.#refreshDns();
          this.#dialNextOrFinish();
        },
      );
    }
  }

  /**
   * Returns whether to keep waiting for the DNS lookup.
   * - If addresses are cached, `lookupWaitMs` is the time left to wait.
   * - If none are cached, `lookupWaitMs` is Infinity, and the dial waits until the resolver reports an error. An error
   *   in the dial's first NEXT_ADDRESS_DELAY_MS is ignored, because it may be left from an earlier lookup.
   */
  #shouldWaitForDns(lookupWaitMs: number): boolean {
    if (lookupWaitMs < Infinity) return lookupWaitMs > 0;
    const { resolver, clock } = this.#network;
    return (
      resolver.lookupErrorFor(this.#host) === null || clock.nowMs() - this.#beganAtMs < NEXT_ADDRESS_DELAY_MS
    );
  }

  #dialIp(ip: string): void {
    const { route, settings, timing, expectedMember } = this.#plan;
    const { clock } = this.#network;
    const beganAtMs = clock.nowMs();
    let readyAtMs = beganAtMs;
    const settle = (outcome: IdentityCheckResult | PeerDialFailure): void =>
      this.#recordOutcome(
        ip,
        "cause" in outcome
          ? outcome
          : {
              ...outcome,
              connection,
              ip: route.connectionOpenedByPeer === null ? ip : null,
              beganAtMs,
              roundTripMs: clock.nowMs() - readyAtMs,
            },
      );
    const socket = openByteStream(route, ip);
    const connection: ClientConnection = new SocketConnection(
      socket,
      route.address,
      settings,
      timing,
      (failure) => {
        readyAtMs = clock.nowMs();
        const timeoutMs = callTimeoutMs(timing.timeoutMs, failure === null ? connection.roundTripMs : 0);
        if (failure !== null || expectedMember === null || !connection.canOpenStream)
          settle(failure ?? { processId: null });
        else verifyPeerIdentity(connection, expectedMember, timeoutMs, settle);
      },
    );
    this.#outcomeByIp.set(ip, null);
    this.#connections.push(connection);
  }

  #recordOutcome(ip: string, outcome: DialSuccess | PeerDialFailure): void {
    if (this.#isFinished) return;
    this.#outcomeByIp.set(ip, outcome);
    if ("cause" in outcome) {
      if (outcome.actualMember !== undefined && !this.#needsNoDnsLookup)
        this.#plan.onWrongMember(outcome.actualMember, ip);
      if (outcome.cause === "tls" && !this.#needsNoDnsLookup) this.#plan.onTlsFailure(ip);
    } else if (
      this.#plan.expectedMember === null ||
      (outcome.processId !== null && outcome.connection.canOpenStream)
    ) {
      return this.#end(outcome);
    }
    this.#dialNextOrFinish();
  }

  /**
   * Returns an open connection to a process that reported no member identity, as a last resort. That process may be the
   * expected member, which has no identity while it has no data. Sending Raft messages to an empty member is useful: it
   * learns that its cluster exists, and does not bootstrap a second one.
   */
  #connectionToUnidentifiedPeer(): DialSuccess | undefined {
    return this.#outcomeByIp
      .values()
      .filter((each) => each !== null && "connection" in each)
      .find(({ connection }) => connection.canOpenStream);
  }

  /** Combines the failures of all addresses. The cause is taken from the first address tried. */
  #combinedFailure(): PeerDialFailure {
    const failures = Array.from(this.#outcomeByIp, ([ip, outcome]): PeerDialFailure => {
      const failure: PeerDialFailure =
        outcome !== null && "cause" in outcome
          ? outcome
          : { cause: "refused", detail: "the connection was lost" };
      return ip === this.#host ? failure : { ...failure, detail: `at ${ip}, ${failure.detail}` };
    });
    const details = [
      ...failures.map(({ detail }) => detail),
      this.#network.resolver.lookupErrorFor(this.#host),
    ];
    return { cause: "noAddress", ...failures[0], detail: details.filter(Boolean).join("; ") };
  }

  #end(outcome: DialSuccess | PeerDialFailure): void {
    this.#cleanUp("connection" in outcome ? outcome.connection : null);
    this.#plan.onDone(outcome);
  }

  #cleanUp(kept: ClientConnection | null): void {
    this.#isFinished = true;
    this.#nextAttemptTimer?.cancel();
    this.#unsubscribeLookup?.();
    for (const connection of this.#connections)
      if (connection !== kept) connection.close(UNNEEDED_CONNECTION_MESSAGE);
  }
}

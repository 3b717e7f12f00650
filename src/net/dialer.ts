import type { Timer } from "../base/clock.ts";
import { NO_CREDENTIALS, type CallCredentialsProvider } from "./credentials.ts";
import { Dial } from "./dialing/dial.ts";
import type { ClusterAndMemberId } from "./dialing/outcome.ts";
import { openByteStream, type Network, type DialRoute } from "./dialing/network.ts";
import { OS_NETWORK } from "./dialing/os-network.ts";
import { GrpcClient, type GrpcClientOptions } from "./grpc/client/client.ts";
import { splitAddress, type ClientTls } from "./grpc/client/client-socket.ts";
import type { ClientConnection } from "./grpc/client/connector.ts";
import type { DialTiming } from "./grpc/client/handshake-timer.ts";
import type { PeerUrlSelector, UrlChosenForDial } from "./peer-urls.ts";
import { monitorIdleConnection, type IdleConnectionEndReason } from "./grpc/client/client-hold.ts";

/**
 * A peer URL is marked as failed after this long without a response, unless the distance explains that. The next dial
 * then tries another URL. This timer is separate from the dial's own timeout, and keeps running if the dial is cancelled.
 */
const MARK_PEER_URL_FAILED_AFTER_MS = 900;

/** Opens connections to other RaftKV processes, and holds the credentials for calls on them. */
export class Dialer {
  /** The client TLS settings, or null for plaintext. */
  readonly tls: ClientTls | null;
  /** The members' peer URLs, whose schemes decide on TLS. If null, `tls` applies to every address. */
  readonly urls: PeerUrlSelector | null;
  readonly credentials: CallCredentialsProvider;
  readonly network: Network;
  /** Whether a command's timeouts grow with the distance to the server, because its user has chosen none. */
  readonly hasElasticTimeouts: boolean;
  readonly #expectedMember: ClusterAndMemberId | null;

  constructor(
    tls: ClientTls | null,
    urls: PeerUrlSelector | null = null,
    credentials: CallCredentialsProvider = NO_CREDENTIALS,
    network: Network = OS_NETWORK,
    wanted: ClusterAndMemberId | null = null,
    hasElasticTimeouts: boolean = false,
  ) {
    this.hasElasticTimeouts = hasElasticTimeouts;
    this.tls = tls;
    this.urls = urls;
    this.credentials = credentials;
    this.network = network;
    this.#expectedMember = wanted;
  }

  withCredentials(credentials: CallCredentialsProvider): Dialer {
    return new Dialer(
      this.tls,
      this.urls,
      credentials,
      this.network,
      this.#expectedMember,
      this.hasElasticTimeouts,
    );
  }

  withElasticTimeouts(): Dialer {
    return new Dialer(this.tls, this.urls, this.credentials, this.network, this.#expectedMember, true);
  }

  /**
   * Returns a dialer for long-lived connections to `member`. It verifies the peer's identity on each new connection,
   * and replaces connections that stop responding.
   */
  withExpectedMember(member: ClusterAndMemberId): Dialer {
    return new Dialer(this.tls, this.urls, this.credentials, this.network, member, this.hasElasticTimeouts);
  }

  /**
   * Returns the IP address for `called`, the "host:port" to dial, without a DNS lookup. Returns null if the host is a
   * name for which no working IP address is known. `address` only identifies the member.
   */
  lastKnownIp(address: string, called: string = address): string | null {
    const { host } = splitAddress(called);
    if (this.network.resolver.needsNoLookup(host)) return host;
    return this.network.peers.getByAddress(address)?.lastVerifiedIpFor(called) ?? null;
  }

  /**
   * Opens an idle connection to the member's last known IP address, to detect when the member's process exits. Returns
   * a function that closes the connection.
   */
  connectToDetectPeerExit(address: string, onEnd: (end: IdleConnectionEndReason) => void): () => void {
    const route = this.#routeForUrl(this.#chooseUrl(address));
    const peer = this.network.peers.getByAddress(address);
    const ip = route.connectionOpenedByPeer === null ? this.lastKnownIp(address, route.address) : "";
    if (ip === null) return this.scheduleFailureCallback(() => onEnd("failed"));
    const release = (): void => {
      peer?.deadConnectionListeners.delete(ended);
      close();
    };
    const ended = (end: IdleConnectionEndReason = "failed"): void => {
      release();
      onEnd(end);
    };
    const close = monitorIdleConnection(openByteStream(route, ip), ended);
    peer?.deadConnectionListeners.add(ended);
    return release;
  }

  /**
   * Calls `fail` asynchronously, for an operation that has no IP address to connect to. Returns a function that cancels
   * the callback.
   */
  scheduleFailureCallback(fail: () => void): () => void {
    const timer = this.network.clock.setTimer(0, fail);
    return () => timer.cancel();
  }

  /** Creates a gRPC client. It does not attach this dialer's credentials: each call must pass its own. */
  newClient(address: string, options: GrpcClientOptions): GrpcClient {
    const { network } = this;
    const client: GrpcClient = new GrpcClient(address, options, {
      nowMs: () => network.clock.nowMs(),
      defer: (action) => network.clock.defer(action),
      monitoredRoundTripMs: () => {
        const peer = network.peers.getByAddress(address);
        return peer?.isMeasured === true ? peer.roundTripMs : null;
      },
      connect: (timing, done) => this.#dial(client, options, timing, done),
    });
    return client;
  }

  #dial(
    client: GrpcClient,
    settings: GrpcClientOptions,
    timing: DialTiming,
    done: (outcome: ClientConnection | string) => void,
  ): () => void {
    const { peers, clock } = this.network;
    const wanted = this.#expectedMember;
    const peer =
      wanted === null ? peers.getByAddress(client.address) : peers.registerMember(wanted, client.address);
    const choice = this.#chooseUrl(client.address);
    const markFailedIn = (delayMs: number): Timer | null =>
      this.urls && clock.setTimer(delayMs, () => choice.reportDialResult(false));
    const failsAtMs = clock.nowMs() + MARK_PEER_URL_FAILED_AFTER_MS;
    let silence = markFailedIn(MARK_PEER_URL_FAILED_AFTER_MS);
    const onStep = (dueAtMs: number): void => {
      silence?.cancel();
      silence = markFailedIn(Math.max(failsAtMs, dueAtMs) - clock.nowMs());
      timing.onStep(dueAtMs);
    };
    const dial = new Dial(this.network, {
      route: this.#routeForUrl(choice),
      settings,
      timing: { ...timing, onStep },
      expectedMember: wanted,
      chooseIpsToTry: (resolved) =>
        peer?.chooseIpsToTry(choice.address, resolved, wanted !== null) ?? resolved,
      onWrongMember: (member, ip) => peers.recordFallbackIp(member, ip),
      onTlsFailure: (ip) => peers.addFallbackIpToUnreachablePeers(ip),
      onDone: (outcome) => {
        silence?.cancel();
        if ("cause" in outcome) {
          choice.reportDialResult(false);
          if (wanted !== null) peer?.recordFailure(outcome);
          return done(outcome.detail);
        }
        const { connection, processId } = outcome;
        if (wanted !== null) choice.reportDialResult(processId !== null);
        done(connection);
        if (wanted !== null) peer?.addConnection(outcome, () => client.dialReplacementFor(connection));
      },
    });
    return () => dial.cancel();
  }

  #chooseUrl(address: string): UrlChosenForDial {
    return (
      this.urls?.choose(address) ?? {
        address,
        isTls: true,
        connectionOpenedByPeer: null,
        reportDialResult: () => {},
      }
    );
  }

  /**
   * Builds the route for a URL. If this dialer has no TLS settings, even an https URL is dialed in plaintext. The peer
   * then responds with an error that explains the mismatch.
   */
  #routeForUrl({ address, isTls, connectionOpenedByPeer }: UrlChosenForDial): DialRoute {
    return { address, tls: isTls ? this.tls : null, connectionOpenedByPeer };
  }
}

/** A dialer without TLS or credentials. */
export const ANONYMOUS_PLAINTEXT_DIALER: Dialer = new Dialer(null);

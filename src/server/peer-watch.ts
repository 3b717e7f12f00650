/** Logs failed connections to peers, and announces this member's IP address to them in case their DNS is stale or down. */
import { nullIfRaftKvError } from "../base/errors.ts";
import { callTimeoutMs, ROUND_TRIPS_PER_NESTED_CALL } from "../net/grpc/client/round-trips.ts";
import { waitForNextPoll } from "../base/clock.ts";
import type { Node } from "../engine/node/node.ts";
import { findMemberById } from "../engine/raft/configuration.ts";
import type { Member, MemberId } from "../engine/raft/entry.ts";
import type { PeerDialFailure } from "../net/dialing/outcome.ts";
import { splitAddress } from "../net/grpc/client/client-socket.ts";
import { OLD_RELEASE_ADVICE } from "../net/old-release.ts";
import { callMemberOnce, probeMember } from "../net/probe.ts";
import type { ServerStatus } from "../net/wire/wire.ts";
import type { MemberComponents } from "./options.ts";

const PEER_POLL_INTERVAL_MS = 500;
/**
 * Without a leader, check the peers more often, so that a new IP address of this member is announced sooner. Until that
 * announcement, peers with stale DNS may be unable to ask for this member's vote.
 */
const LEADERLESS_POLL_MS = 50;
const ANNOUNCE_OWN_IP_TIMEOUT_MS = 2000;
/**
 * Before this member announces a new IP address, it checks that no duplicate of it runs at the old address. The timeout
 * is short unless the cluster is far away, because the old address may never respond.
 */
const DUPLICATE_MEMBER_PROBE_TIMEOUT_MS = 200;
/** The interval for retrying a failed DNS lookup. While connections stay open, nothing else would show that DNS is back. */
const DNS_RETRY_INTERVAL_MS = 15_000;
/** How long DNS must work before its recovery is logged, so that a slow name server does not flood the log. */
const DNS_RECOVERY_LOG_DELAY_MS = 30_000;

/** How long a failure must last to be logged. A closed or silent port is usual during a restart. */
const LOGGING_DELAY_MS_BY_FAILURE_CAUSE: Readonly<Record<PeerDialFailure["cause"], number>> = {
  noAddress: 1000,
  wrongMember: 1000,
  oldRelease: 0,
  tls: 1000,
  refused: 10_000,
  silent: 10_000,
};

type DialDependencies = Pick<MemberComponents, "authenticator" | "addresses">;
type PeerConnectionMonitorDependencies = DialDependencies & Pick<MemberComponents, "log" | "processId">;

interface PeerConnectivityState {
  failingSinceMs: number | null;
  /** The failure causes logged since the peer last answered. */
  readonly loggedFailureCauses: Set<string>;
  /** When the DNS lookup of the peer last failed and was last retried. null unless a DNS failure is being reported. */
  dnsFailure: { failedAtMs: number; retriedAtMs: number } | null;
  /**
   * The connection to the peer that was open when this member last announced its own IP address. A new connection
   * triggers a new announcement.
   */
  connectionWhenOwnIpWasLastSent: object | null;
}

/** Returns the other members that this one cannot connect to. */
export function listPeerDialFailures(
  { authenticator, addresses }: DialDependencies,
  node: Pick<Node, "status">,
): ServerStatus["peerFailures"] {
  return otherMembersOf(node).flatMap((member) => {
    const failure = authenticator.dialer.network.peers.getByAddress(
      addresses.addressToDial(member),
    )?.lastDialFailure;
    return failure ? [{ id: member.id, cause: failure.cause, detail: failure.detail }] : [];
  });
}

export class PeerConnectionMonitor {
  readonly #dependencies: PeerConnectionMonitorDependencies;
  readonly #node: Pick<Node, "status">;
  readonly #clusterId: string;
  readonly #peerObservations = new Map<MemberId, PeerConnectivityState>();

  constructor(server: PeerConnectionMonitorDependencies, node: Pick<Node, "status">, clusterId: string) {
    this.#dependencies = server;
    this.#node = node;
    this.#clusterId = clusterId;
  }

  /** Resolves when `stop` is aborted. Calls `onLeaderless` repeatedly while the member has no leader. */
  async run(stop: AbortSignal, onLeaderless: () => void = () => {}): Promise<void> {
    const { clock } = this.#dependencies.authenticator.dialer.network;
    while (!stop.aborted) {
      for (const member of otherMembersOf(this.#node)) this.#pollPeer(member);
      const isLeaderless = this.#node.status().leaderId === null;
      if (isLeaderless) onLeaderless();
      await waitForNextPoll(clock, isLeaderless ? LEADERLESS_POLL_MS : PEER_POLL_INTERVAL_MS);
    }
  }

  #pollPeer(member: Member): void {
    const { authenticator, addresses } = this.#dependencies;
    const address = addresses.addressToDial(member);
    const { lastDialFailure = null, lastVerifiedDial = null } =
      authenticator.dialer.network.peers.getByAddress(address) ?? {};
    const seen = this.#peerObservations.getOrInsertComputed(member.id, () => ({
      failingSinceMs: null,
      loggedFailureCauses: new Set(),
      dnsFailure: null,
      connectionWhenOwnIpWasLastSent: null,
    }));
    this.#reportFailure(member.id, address, lastDialFailure, seen);
    this.#reportDnsFailures(member.id, splitAddress(address).host, seen);
    if (lastDialFailure !== null || lastVerifiedDial === seen.connectionWhenOwnIpWasLastSent) return;
    seen.connectionWhenOwnIpWasLastSent = lastVerifiedDial;
    void this.#announceOwnIp(address);
  }

  #reportFailure(
    to: MemberId,
    address: string,
    failure: PeerDialFailure | null,
    seen: PeerConnectivityState,
  ): void {
    const { authenticator, log } = this.#dependencies;
    if (failure === null) {
      if (seen.loggedFailureCauses.size > 0) log.info("connected to a member again", { to, address });
      seen.loggedFailureCauses.clear();
      seen.failingSinceMs = null;
      return;
    }
    const { cause, detail } = failure;
    const nowMs = authenticator.dialer.network.clock.nowMs();
    seen.failingSinceMs ??= nowMs;
    if (
      seen.loggedFailureCauses.has(cause) ||
      nowMs - seen.failingSinceMs < LOGGING_DELAY_MS_BY_FAILURE_CAUSE[cause]
    )
      return;
    seen.loggedFailureCauses.add(cause);
    if (cause === "oldRelease")
      log.error(`a member is refused: ${detail}. ${OLD_RELEASE_ADVICE}`, { to, address });
    else log.warn("cannot connect to a member", { to, address, cause, detail });
  }

  #reportDnsFailures(to: MemberId, host: string, seen: PeerConnectivityState): void {
    const { authenticator, log } = this.#dependencies;
    const { resolver, clock } = authenticator.dialer.network;
    const detail = resolver.lookupErrorFor(host);
    const [ip] = resolver.cachedAddresses(host);
    const nowMs = clock.nowMs();
    if (seen.dnsFailure === null) {
      if (ip === undefined || detail === null) return;
      seen.dnsFailure = { failedAtMs: nowMs, retriedAtMs: nowMs };
      log.warn("DNS fails for a member's name, so its last address is used", { to, ip, detail });
    }
    if (detail !== null) seen.dnsFailure.failedAtMs = nowMs;
    if (nowMs - seen.dnsFailure.failedAtMs >= DNS_RECOVERY_LOG_DELAY_MS) {
      seen.dnsFailure = null;
      log.info("DNS knows a member's name again", { to, host });
    } else if (nowMs - seen.dnsFailure.retriedAtMs >= DNS_RETRY_INTERVAL_MS) {
      seen.dnsFailure.retriedAtMs = nowMs;
      resolver.refresh(host, () => {});
    }
  }

  /**
   * Tells a peer this member's IP address. The peer opens its own connections to this member, so after an address
   * change it would otherwise have to wait for a DNS update.
   */
  async #announceOwnIp(address: string): Promise<void> {
    const { authenticator, addresses, processId } = this.#dependencies;
    const { dialer, privilegedDialer } = authenticator;
    const { id, configuration } = this.#node.status();
    const self = findMemberById(configuration, id);
    const own = self && addresses.advertisedAddress(self);
    if (own === null || dialer.network.resolver.needsNoLookup(splitAddress(own).host)) return;
    const clusterId = this.#clusterId;
    const timeoutMs = DUPLICATE_MEMBER_PROBE_TIMEOUT_MS;
    const peerRoundTripMs = dialer.network.peers.getByAddress(address)?.roundTripMs ?? 0;
    const maxTimeoutMs = callTimeoutMs(timeoutMs, peerRoundTripMs, ROUND_TRIPS_PER_NESTED_CALL);
    const listed = await probeMember(dialer, own, id, clusterId, timeoutMs, maxTimeoutMs);
    if (listed.kind === "answered" && listed.status.processId !== processId) return;
    await callMemberOnce(
      privilegedDialer,
      address,
      "Announce",
      { clusterId, id },
      ANNOUNCE_OWN_IP_TIMEOUT_MS,
    ).catch(nullIfRaftKvError);
  }
}

export function otherMembersOf(node: Pick<Node, "status">): readonly Member[] {
  const { id, configuration } = node.status();
  return configuration.filter((member) => member.id !== id);
}

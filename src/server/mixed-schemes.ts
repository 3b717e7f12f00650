/**
 * Keeps all members connected while their peer URLs change between http and https.
 *
 * An http member has no certificate, so it cannot connect to an https member that requires one. etcd keeps working,
 * because it needs a connection in only one direction. RaftKV gets the same result with reverse connections: the https
 * member opens a connection to the http member, and the http member uses that connection for its own calls.
 */
import type { Authenticator } from "../auth/identity.ts";
import type { Members } from "../api/members.ts";
import type { MemberId } from "../engine/raft/entry.ts";
import { openReverseConnection, acceptReverseConnections } from "../net/grpc/server/offered-connection.ts";
import type { ByteStream } from "../net/grpc/tcp-socket.ts";
import { MAX_REVERSE_CONNECTIONS, type PeerUrlSelector } from "../net/peer-urls.ts";
import type { StartupIntent } from "./lifecycle/model/intent.ts";
import { announceNewPeerUrl } from "./membership/moved-member.ts";
import { msUntilNextPoll, type Clock } from "../base/clock.ts";

const REVERSE_CONNECTION_POLL_INTERVAL_MS = 100;
/**
 * An unused reverse connection (see above) is replaced after this time, because an idle connection does not detect a
 * reboot of the peer's machine.
 */
const IDLE_REVERSE_CONNECTION_TTL_MS = 3000;

interface LocalMemberContext {
  readonly clock: Clock;
  readonly id: MemberId;
  readonly clusterId: string;
  readonly intent: StartupIntent;
  readonly members: Members;
  /** This member's peer port. */
  readonly peerPort: number;
  readonly isTls: boolean;
  readonly authenticator: Authenticator;
  readonly serveConnection: (connection: ByteStream) => void;
  /** Returns whether peers must authenticate with the cluster's shared secret. */
  readonly requiresClusterSecret: () => boolean;
}

/**
 * Tells the dialer to reach peers at the URLs in the member list, until `stop` is aborted. Also sets up the reverse
 * connections that the top of this file describes. Does nothing unless the member was started with etcd's flags.
 */
export function dialPeersAtAdvertisedUrls(member: LocalMemberContext, stop: AbortSignal): void {
  const { urls: peerUrls } = member.authenticator.dialer;
  if (peerUrls === null) return;
  peerUrls.members = () => member.members.listWithPeerUrls();
  void announceNewPeerUrl(
    member.clock,
    member.authenticator,
    peerUrls,
    member.id,
    member.clusterId,
    stop,
    member.intent,
  );
  if (!member.isTls)
    acceptReverseConnections(member.peerPort, (offer, text) =>
      acceptReverseConnection(peerUrls, member, offer, text),
    );
  else maintainReverseConnections(peerUrls, member, stop);
}

function acceptReverseConnection(
  urls: PeerUrlSelector,
  member: LocalMemberContext,
  offer: ByteStream,
  text: string,
): void {
  const [clusterId, id, proof = ""] = text.split(" ");
  const isAllowed =
    !member.requiresClusterSecret() ||
    member.authenticator.secretProverAndVerifier.verifyProof(
      proof,
      offer.localAddress ?? "",
      member.peerPort,
    );
  if (isAllowed && clusterId === member.clusterId) urls.addReverseConnection(Number(id), offer);
  else offer.destroy();
}

function maintainReverseConnections(
  urls: PeerUrlSelector,
  member: LocalMemberContext,
  stop: AbortSignal,
): void {
  /** The reverse connections on which the peer has not sent anything yet, each mapped to the peer's address. */
  const open = new Map<ByteStream, string>();
  /**
   * The addresses of the peers to which this member opens reverse connections. A peer is not dropped when its listed
   * URL changes to https, because it keeps using http until it restarts. It is dropped when one of the unused
   * connections ends, as happens at a restart.
   */
  const targets = new Set<string>();
  const offer = (address: string): void => {
    const ip = member.authenticator.dialer.lastKnownIp(address);
    if (ip === null) return;
    const connection = openReverseConnection(
      address,
      ip,
      `${member.clusterId} ${member.id} ${member.authenticator.secretProverAndVerifier.proofFor(address) ?? ""}`,
    );
    const withdraw = (): void => {
      expiry.cancel();
      if (open.delete(connection)) connection.destroy();
    };
    const expiry = member.clock.setTimer(IDLE_REVERSE_CONNECTION_TTL_MS, withdraw);
    open.set(connection, address);
    const ended = (): void => {
      if (open.has(connection)) targets.delete(address);
      withdraw();
    };
    for (const event of ["error", "end", "close"]) connection.on(event, ended);
    connection.once("data", (bytes: Buffer) => {
      open.delete(connection);
      // The http peer has no certificate. It is trusted anyway, because this member opened the connection to the peer's
      // listed URL.
      member.authenticator.treatAsMemberOrFrontend(connection);
      member.serveConnection(connection);
      connection.emit("data", bytes);
    });
  };
  const refill = (): void => {
    const plain = urls
      .members()
      .filter((each) => each.id !== member.id && !each.urls.some((url) => url.isTls));
    for (const { address } of plain) targets.add(address);
    for (const address of targets) {
      const count = [...open.values()].filter((each) => each === address).length;
      // If no connection to the peer is open, the peer may be down, so try just one.
      for (let missing = count === 0 ? 1 : MAX_REVERSE_CONNECTIONS - count; missing > 0; missing--)
        offer(address);
    }
    const delayMs =
      targets.size === 0
        ? msUntilNextPoll(member.clock, 10 * REVERSE_CONNECTION_POLL_INTERVAL_MS)
        : REVERSE_CONNECTION_POLL_INTERVAL_MS;
    timer = member.clock.setTimer(delayMs, refill);
  };
  let timer = member.clock.setTimer(0, refill);
  stop.addEventListener("abort", () => {
    timer.cancel();
    for (const connection of open.keys()) connection.destroy();
  });
}

/**
 * Keeps a member reachable if the operator has restarted it at a new peer URL, but has not yet run "raftkv member
 * update".
 *
 * In etcd it is enough that the member can connect to its peers. In RaftKV the leader opens the connection. So the
 * member keeps announcing its new URL to all peers, until the member list has it. The peers keep that URL in memory,
 * and use it when the listed URLs fail (net/peer-urls.ts).
 *
 * With --auto-join, the peers may have moved, too, so the announcement also goes to the addresses in the flags. The
 * leader then corrects the member list, if its own flags name the new address, and not the old one (rule B13).
 */
import type { Authenticator } from "../../auth/identity.ts";
import { askAll } from "../../base/ask-all.ts";
import { formatAddress, formatUrl, type ServerUrl } from "../../base/config/peers.ts";
import { nullIfRaftKvError } from "../../base/errors.ts";
import { isLoopback } from "../../base/loopback.ts";
import { createLogger } from "../../base/observability/logger.ts";
import { waitForNextPoll, type Clock } from "../../base/clock.ts";
import type { MemberId } from "../../engine/raft/entry.ts";
import type { PeerUrlSelector } from "../../net/peer-urls.ts";
import { probeMember, callMemberOnce } from "../../net/probe.ts";
import type { StartupIntent } from "../lifecycle/model/intent.ts";
import { peersInOrdinalRange } from "../lifecycle/model/platform.ts";

const ANNOUNCE_PEER_URL_INTERVAL_MS = 1000;
/** With --auto-join, the leader usually corrects the member list sooner. */
const ANNOUNCEMENTS_BEFORE_WARNING = 10;
const RPC_TIMEOUT_MS = 1000;

/** Sends this member's peer URL to the other members whenever the member list lacks it. Runs until `stop` is aborted. */
export async function announceNewPeerUrl(
  clock: Clock,
  authenticator: Authenticator,
  urls: PeerUrlSelector,
  id: MemberId,
  clusterId: string,
  stop: AbortSignal,
  intent: StartupIntent,
): Promise<void> {
  /**
   * The address at which a probe last reached this member. While the member list has this address, the peers can reach
   * the member, and need no new URL. The answer could also have come from a duplicate of this member, but
   * own-address.ts handles that case.
   */
  let answeredAt: string | null = null;
  /** If the list has had this member's URL, an operator has changed the list ahead of a move. That change must stay. */
  let wasListed = false;
  let announcements = 0;
  for (; !stop.aborted; await waitForNextPoll(clock, ANNOUNCE_PEER_URL_INTERVAL_MS)) {
    const members = urls.members();
    const self = members.find((member) => member.id === id);
    if (self === undefined || self.address === answeredAt) continue;
    const url = peerUrlToAnnounce(urls.advertisedUrls, self.urls);
    wasListed ||= url === null;
    if (url === null) continue;
    const listed = members.filter((member) => member !== self).map(({ address }) => address);
    const contacts = new Set([...listed, ...(await addressesToWhichMembersMayMove(intent))]);
    if (contacts.size === 0) continue;
    if (
      (await probeMember(authenticator.dialer, self.address, id, clusterId, RPC_TIMEOUT_MS)).kind ===
      "answered"
    ) {
      answeredAt = self.address;
      continue;
    }
    const peerUrl = formatUrl(url);
    announcements += 1;
    if (announcements === (intent.kind === "manual" ? 1 : ANNOUNCEMENTS_BEFORE_WARNING)) {
      const message =
        'the cluster lists another peer URL for this member: correct the flags, or run "raftkv member update"';
      createLogger("server", String(id)).warn(message, { listed: self.urls.map(formatUrl), peerUrl });
    }
    const request = { clusterId, id, peerUrl, hasMoved: !wasListed };
    await askAll([...contacts], (address) =>
      callMemberOnce(authenticator.privilegedDialer, address, "Publish", request, RPC_TIMEOUT_MS),
    );
  }
}

/** Resolves to the addresses that the flags of --auto-join name, including this member's. On a platform, there are none. */
export async function addressesToWhichMembersMayMove(intent: StartupIntent): Promise<readonly string[]> {
  if (intent.kind === "manual" || intent.platform !== null) return [];
  const initial = (await intent.peers.initialMembers().catch(nullIfRaftKvError)) ?? [];
  return [intent.self, ...initial, ...peersInOrdinalRange(intent.peers, 0, Infinity)].map(
    ({ address }) => address,
  );
}

/**
 * Returns the peer URL that this member should announce. Returns null if the cluster already lists one of the URLs in
 * `own`, or if all of them are wildcard or loopback addresses that peers cannot reach.
 */
function peerUrlToAnnounce(own: readonly ServerUrl[], listed: readonly ServerUrl[]): ServerUrl | null {
  if (own.some((url) => listed.map(formatAddress).includes(formatAddress(url)))) return null;
  const isLocal = listed.some(({ host }) => isLoopback(host));
  return (
    own.find(({ host }) => host !== "0.0.0.0" && host !== "::" && (isLocal || !isLoopback(host))) ?? null
  );
}

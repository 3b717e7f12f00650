/** Builds a PeerAddressSource from --initial-cluster, which holds either explicit URLs or a pattern such as m{n}=http://m{n}:2380. */
import { formatAddress, formatUrl } from "../../../base/config/peers.ts";
import {
  type PeerAddressSource,
  type NamedPeer,
  possibleOrdinalsIn,
} from "../../../server/lifecycle/model/platform.ts";
import { MAX_MEMBERS } from "../../../engine/raft/configuration.ts";
import { UsageError } from "../../shared/result.ts";
import { expandMemberPattern, type NamedPeerUrl } from "../flag-values.ts";

export function namedPeerFromUrl(url: NamedPeerUrl): NamedPeer {
  return { name: url.name, address: formatAddress(url), url: formatUrl(url) };
}

/**
 * Returns one URL per member: the first that is listed for it. The members are sorted by `sortKey` or name, because a
 * member's position becomes its id, and ids must not depend on the order of members in --initial-cluster.
 */
export function initialMemberUrls(urls: readonly NamedPeerUrl[]): readonly NamedPeerUrl[] {
  return urls
    .filter((url) => url === urls.find(({ name }) => name === url.name))
    .toSorted((a, b) => ((a.sortKey ?? a.name) < (b.sortKey ?? b.name) ? -1 : 1));
}

/** Throws UsageError if there are too many initial members, or two share a URL. */
export function checkInitialMembers(initialMembers: readonly NamedPeerUrl[]): void {
  if (
    initialMembers.length > MAX_MEMBERS ||
    new Set(initialMembers.map(formatAddress)).size < initialMembers.length
  )
    throw new UsageError(`--initial-cluster must have at most ${MAX_MEMBERS} members, with distinct URLs`);
}

/** Returns a PeerAddressSource for explicitly listed URLs. These peers have no ordinals, unlike those of `peerListFromPattern`. */
export function peerListFromUrls(urls: () => Promise<readonly NamedPeerUrl[]>): PeerAddressSource {
  return {
    initialMembers: async () => initialMemberUrls(await urls()).map(namedPeerFromUrl),
    at: () => null,
    ordinalOf: () => null,
  };
}

export function peerListFromPattern(
  pattern: string,
  initialMembers: readonly NamedPeerUrl[],
): PeerAddressSource {
  const at = (ordinal: number): NamedPeer | null => {
    const url = expandMemberPattern(pattern, ordinal);
    return url && namedPeerFromUrl(url);
  };
  return {
    ...peerListFromUrls(async () => initialMembers),
    at,
    ordinalOf: (address) => possibleOrdinalsIn(address).find((n) => at(n)?.address === address) ?? null,
  };
}

/** Returns the member with this name in an --initial-cluster pattern; null if the name does not fit the pattern. */
export function findMemberInInitialClusterPattern(pattern: string, name: string): NamedPeerUrl | null {
  const members = possibleOrdinalsIn(name).map((n) => expandMemberPattern(pattern, n));
  return members.find((member) => member?.name === name) ?? null;
}

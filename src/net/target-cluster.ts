/**
 * Decides which cluster a list of addresses refers to, since a stale host name may lead to a member of another cluster.
 *
 * Of several clusters, it chooses the one that answers at a majority of the addresses. Failing that, it chooses the one
 * whose member list contains any of the addresses, but only if there is exactly one such cluster (rule P10).
 */
import { majority } from "../engine/raft/quorum.ts";
import type { ServerStatus } from "./wire/wire.ts";

type ClusterMembership = Pick<ServerStatus, "clusterId" | "members">;

/**
 * Returns true if a server reports a member list that contains none of `addresses`. This does not prove that it is the
 * wrong cluster, because the list may use other host names for the same machines.
 */
export function hasNoMemberAt({ members }: ClusterMembership, addresses: readonly string[]): boolean {
  return members.length > 0 && !members.some(({ address }) => addresses.includes(address));
}

/**
 * Keeps the answers of one cluster. If several clusters answered, it chooses the cluster that answered at a majority of
 * the addresses, or returns null if none did. `asked` is the number of addresses that were called.
 */
export function keepAnswersOfMajorityCluster<T extends { readonly clusterId: string }>(
  answers: readonly T[],
  asked: number,
): readonly T[] | null {
  const clusters = [...Map.groupBy(answers, ({ clusterId }) => clusterId).values()];
  if (clusters.length <= 1) return answers;
  return clusters.find(({ length }) => length >= majority(asked)) ?? null;
}

/**
 * Returns the statuses from the one cluster that `addresses` refer to. Returns null if several clusters answered and
 * none is clearly the intended one.
 */
export function keepStatusesOfIntendedCluster<T extends ClusterMembership>(
  statuses: readonly T[],
  addresses: readonly string[],
): readonly T[] | null {
  const listing = new Set(statuses.flatMap((each) => (hasNoMemberAt(each, addresses) ? [] : each.clusterId)));
  return (
    keepAnswersOfMajorityCluster(statuses, addresses.length) ??
    (listing.size === 1 ? statuses.filter(({ clusterId }) => listing.has(clusterId)) : null)
  );
}

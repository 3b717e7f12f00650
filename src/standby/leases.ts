/** Copies leases by polling. Watch events carry a lease's id but not its TTL, and a lease without keys causes no event. */
import { type LeaseId, NO_LEASE } from "../engine/kv/key-version.ts";
import { decodeCopiedVersionsAndLeases, encodeCopiedLease } from "../engine/kv/standby/items.ts";
import { typedRpc } from "../client/commands/typed-rpc.ts";
import { fetchLatestRevision } from "./rpc/calls.ts";
import type { StandbyWriter } from "./claim.ts";
import { BULK_DATA_CALL_TIMEOUT_MS, type ClusterLink } from "./rpc/link.ts";

const LIST_LEASES_RPC = typedRpc("etcdserverpb.Lease", "LeaseLeases");
const LEASE_TTL_RPC = typedRpc("etcdserverpb.Lease", "LeaseTimeToLive");
const MAX_PARALLEL_TTL_CALLS = 32;
const MAX_LEASES_PER_WRITE = 32_768;
/** The minimum average time between two refetches of cached TTLs. Refetching 1,000 TTLs thus takes at least 10 s. */
const MIN_TTL_REFETCH_SPACING_MS = 10;
/** A prime multiplier that spreads the refresh times of consecutive lease ids over the refresh period. */
const ID_HASH_PRIME = 2_654_435_761n;

/** The TTL of each lease, in seconds. */
export type TtlSecondsByLease = Map<LeaseId, number>;

/** Resolves to the source's leases, and fetches only the TTLs that are not in `known`. Rejects with ClusterCallError. */
export async function fetchSourceLeases(
  source: ClusterLink,
  known: TtlSecondsByLease,
): Promise<TtlSecondsByLease> {
  await fetchLatestRevision(source);
  const { leases } = await source.call(LIST_LEASES_RPC, {}, BULK_DATA_CALL_TIMEOUT_MS);
  return fetchLeaseTtls(
    source,
    leases.map(({ ID }) => ID),
    known,
  );
}

/** Resolves to the standby's leases with their TTLs. Rejects with RaftKvError. */
export async function fetchStandbyLeases({ standby }: StandbyWriter): Promise<TtlSecondsByLease> {
  const ttls: TtlSecondsByLease = new Map();
  for (const item of decodeCopiedVersionsAndLeases((await standby.fetchStandbyState(true)).leases))
    if ("id" in item) ttls.set(item.id, item.ttlSeconds);
  return ttls;
}

/**
 * Drops the cached TTLs that are due to be refetched from the source between `fromMs` and `toMs`. Each lease is due at
 * fixed wall-clock times that depend on its id. For example, with a period of one minute, a lease may be due at second
 * 17 of every minute. Restarting the agent therefore does not postpone a refetch.
 */
export function expireCachedTtls(
  known: TtlSecondsByLease,
  fromMs: number,
  toMs: number,
  minPeriodMs: number,
): void {
  // Each TTL is refetched once per `periodMs`, so more leases need a longer period. Any change of the period
  // reschedules all leases, so grow it by doubling, which keeps changes rare.
  let periodMs = Math.max(MIN_TTL_REFETCH_SPACING_MS, Math.ceil(minPeriodMs));
  while (periodMs < known.size * MIN_TTL_REFETCH_SPACING_MS) periodMs *= 2;
  for (const id of known.keys()) {
    const refreshAtMs = Number((id * ID_HASH_PRIME) % BigInt(periodMs));
    if (Math.floor((toMs - refreshAtMs) / periodMs) > Math.floor((fromMs - refreshAtMs) / periodMs))
      known.delete(id);
  }
}

/**
 * Fetches and encodes the leases to which these key versions are attached, so that they can be stored together with the
 * keys. `copyLeasesPeriodically` would copy the TTLs too, but only later. Until then, a backup of the standby would
 * have the keys without their TTLs. Fetches only as many leases as the source's rate limit allows without waiting.
 */
export async function fetchLeasesOfKeys(
  source: ClusterLink,
  versions: readonly Buffer[],
): Promise<readonly Buffer[]> {
  const ids = new Set<LeaseId>();
  for (const bytes of versions)
    for (const item of decodeCopiedVersionsAndLeases(bytes))
      if ("lease" in item && item.lease !== NO_LEASE) ids.add(item.lease);
  if (ids.size === 0) return [];
  const asked = [...ids].slice(0, source.rateLimiter?.availableCallCount);
  return Array.from(await fetchLeaseTtls(source, asked, new Map()), ([id, ttlSeconds]) =>
    encodeCopiedLease({ id, ttlSeconds }),
  );
}

/** Resolves to the granted TTL of each lease, and omits leases that have expired or been revoked. */
async function fetchLeaseTtls(
  source: ClusterLink,
  ids: readonly LeaseId[],
  known: TtlSecondsByLease,
): Promise<TtlSecondsByLease> {
  const listed = ids.values();
  const ttls = new Map<LeaseId, number>();
  const ask = async (): Promise<void> => {
    for (const ID of listed) {
      const ttlSeconds = known.get(ID) ?? Number((await source.call(LEASE_TTL_RPC, { ID })).grantedTTL);
      if (ttlSeconds > 0) ttls.set(ID, ttlSeconds);
    }
  };
  await Promise.all(Array.from({ length: MAX_PARALLEL_TTL_CALLS }, ask));
  return ttls;
}

/**
 * Makes the standby's leases equal to `wanted`, the cached list of the source's leases. If the two disagree on a TTL,
 * the cache may be stale, so that TTL is first refetched into `wanted`. Resolves to true if the standby needed no
 * change. Rejects with RaftKvError.
 */
export async function reconcileLeases(
  source: ClusterLink,
  writer: StandbyWriter,
  wanted: TtlSecondsByLease,
): Promise<boolean> {
  const corrections = new Map(wanted);
  for (const [id, ttlSeconds] of await fetchStandbyLeases(writer)) {
    // The cached TTL may be stale, because a client can grant the same lease id again with a different TTL.
    if (wanted.has(id) && wanted.get(id) !== ttlSeconds)
      wanted.set(id, (await fetchLeaseTtls(source, [id], new Map())).get(id) ?? 0);
    if (wanted.get(id) === ttlSeconds) corrections.delete(id);
    else corrections.set(id, wanted.get(id) ?? 0);
  }
  const items = Array.from(corrections, ([id, ttlSeconds]) => encodeCopiedLease({ id, ttlSeconds }));
  for (let at = 0; at < items.length; at += MAX_LEASES_PER_WRITE)
    await writer.write({ items: Buffer.concat(items.slice(at, at + MAX_LEASES_PER_WRITE)) });
  return items.length === 0;
}

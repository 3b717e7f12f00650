import { NO_LEASE, type LeaseId } from "../../engine/kv/key-version.ts";
import type { PutOperation } from "../../engine/kv/transaction.ts";
import type { DirectClient } from "./direct-client.ts";

const MAX_TTL_SECONDS = 2;
const MAX_KEYS = 3;
const MAX_RENEWALS = 12;
/** The share of the puts that give a key the new lease. The others take its lease away. */
const LEASED = 0.8;
/** The share of the leases that the client revokes. It forgets the others. */
const REVOKED = 0.3;

const NO_IDS = { request: null, routed: null };

/**
 * Grants one lease after the other, puts keys with it, and renews it for a while. `firstLease` is the id of the first one. All
 * leases of a client get the same keys, often while the lease before still exists.
 */
export async function holdLeases(client: DirectClient, firstLease: LeaseId): Promise<void> {
  const { random } = client.cluster;
  for (let lease = firstLease; await client.sleep(random.int(1, 500_000)); lease += 1n) {
    const ttlSeconds = random.int(1, MAX_TTL_SECONDS);
    const isGranted = await client.put({ kind: "grantLease", lease, ttlSeconds, ...NO_IDS });
    if (!isGranted) continue;
    const success = Array.from({ length: random.int(1, MAX_KEYS) }, (_, n): PutOperation => {
      const key = `lease-${firstLease}/${n}`;
      return {
        kind: "put",
        key,
        // An empty value replaces another one, too.
        value: random.chance(0.5) ? "" : `${lease}`,
        lease: random.chance(LEASED) ? lease : NO_LEASE,
        wantsFormer: false,
      };
    });
    const operation = { kind: "transaction", compare: [], success, failure: [] } as const;
    await client.put({ kind: "operation", operation, ...NO_IDS });
    await renew(client, lease, ttlSeconds);
    if (random.chance(REVOKED) && (await client.sleep(1))) {
      client.cluster.checks.leases.givenUp(lease);
      await client.put({ kind: "revokeLease", lease, ...NO_IDS });
    }
  }
}

/** Renews a lease until it has ended, or as often as the client needs it. */
async function renew(client: DirectClient, lease: LeaseId, ttlSeconds: number): Promise<void> {
  const { random, timeline, checks } = client.cluster;
  for (let left = random.int(0, MAX_RENEWALS); left > 0; left -= 1) {
    // Some renewals come too late.
    if (!(await client.sleep(random.int(1, ttlSeconds * 1_200_000)))) return;
    const sentUs = timeline.nowUs;
    const renewed = await client.askLeader(async ({ node, leaseClock }) => {
      if (!(await node.confirmLeadership())) return null;
      const seconds = leaseClock.renew(lease);
      checks.leases.renewed(lease, seconds, sentUs);
      return seconds;
    });
    client.record("renews a lease", { lease: `${lease}`, renewed });
    if (renewed === 0) return;
  }
}

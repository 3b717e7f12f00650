import { NO_LEASE, type LeaseId } from "../../engine/kv/key-version.ts";
import type { DirectClient } from "./direct-client.ts";
import { Fields, grant, keepAlive, putAll, revoke, secondsOf } from "./etcd-messages.ts";

/** The least that servers grant. */
const TTL_SECONDS = 2;
const MAX_KEYS = 3;
const MAX_RENEWALS = 6;
/** The share of the puts that give a key the new lease. The others take its lease away. */
const LEASED = 0.8;
/** The share of the leases that the client revokes. It forgets the others. */
const REVOKED = 0.3;

/**
 * Grants one lease after the other, puts keys with it, and renews it for a while. `firstLease` is the id of the first one. All
 * leases of a client get the same keys, often while the lease before still exists.
 */
export async function holdLeases(client: DirectClient, firstLease: LeaseId): Promise<void> {
  const { random } = client.cluster;
  for (let lease = firstLease; await client.sleep(random.int(1, 500_000)); lease += 1n) {
    const detail = { lease: `${lease}` };
    if (!((await client.call(grant(lease, TTL_SECONDS), detail)) instanceof Fields)) continue;
    const puts = Array.from({ length: random.int(1, MAX_KEYS) }, (_, n) => ({
      key: `lease-${firstLease}/${n}`,
      // An empty value replaces another one, too.
      value: random.chance(0.5) ? "" : `${lease}`,
      lease: random.chance(LEASED) ? lease : NO_LEASE,
    }));
    await client.call(putAll(puts), detail);
    await renew(client, lease);
    if (random.chance(REVOKED) && (await client.sleep(1))) {
      client.cluster.checks.leases.givenUp(lease);
      await client.call(revoke(lease), detail);
    }
  }
}

/** Renews a lease until it has ended, or as often as the client needs it. */
async function renew(client: DirectClient, lease: LeaseId): Promise<void> {
  const { random, timeline, checks } = client.cluster;
  for (let left = random.int(0, MAX_RENEWALS); left > 0; left -= 1) {
    // Some renewals come too late.
    if (!(await client.sleep(random.int(1, TTL_SECONDS * 1_200_000)))) return;
    const sentUs = timeline.nowUs;
    const answer = await client.call(keepAlive(lease), { lease: `${lease}` });
    if (!(answer instanceof Fields)) continue;
    checks.leases.renewed(lease, secondsOf(answer), sentUs);
    if (secondsOf(answer) === 0) return;
  }
}

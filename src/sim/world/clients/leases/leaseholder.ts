import { ProtoFields } from "../../../../base/protobuf/proto-fields.ts";
import { NO_LEASE, type LeaseId } from "../../../../engine/kv/key-version.ts";
import { unconditionalTxn } from "../../../../engine/kv/txn/transaction.ts";
import { check } from "../../../checks/violation.ts";
import type { DirectToServerClient } from "../direct-client.ts";
import {
  leaseGrantRequest,
  parseResponseHeader,
  leaseKeepAliveRequest,
  etcdRequest,
  parseLeaseTtl,
} from "../etcd-messages.ts";
import { sendAndCheckOperation, sendAndCheckWrite } from "../checked-calls.ts";

/**
 * The shortest lease TTL in the workload. It equals the servers' minimum TTL, unless the run speeds up the lease clock
 * (`settings.leaseSpeed`).
 */
const SHORT_TTL_SECONDS = 2;
const LONG_TTL_SECONDS = 6;
export const MAX_LEASE_TTL_US = LONG_TTL_SECONDS * 1_000_000;
const MAX_KEYS_PER_LEASE = 3;
const MAX_RENEWALS = 6;
/** The probability that a put attaches the new lease. Otherwise it detaches the key from any lease. */
const ATTACH_LEASE_CHANCE = 0.8;
/** The probability that the client revokes a lease instead of letting it expire. */
const REVOKE_CHANCE = 0.4;
/** The probability that the client lets the server choose a lease's id. */
const SERVER_PICKS_LEASE_ID_CHANCE = 0.2;

/**
 * Repeatedly grants a lease, attaches keys to it, and renews it for a while. Most lease ids come from a small set
 * derived from `firstLease`. The keys are reused, so a key often moves from one live lease to another.
 */
export async function runLeaseWorkload(client: DirectToServerClient, firstLease: LeaseId): Promise<void> {
  const { random, settings } = client.cluster;
  let lease = firstLease;
  while (await client.sleep(random.intSkewedToMin(1, 1_000_000))) {
    const ttlSeconds =
      random.pick([SHORT_TTL_SECONDS, SHORT_TTL_SECONDS + 1, LONG_TTL_SECONDS]) * settings.leaseSpeed;
    const chosen = random.pick([lease, lease, firstLease, -firstLease, firstLease + 2n ** 62n]);
    const granted = random.chance(SERVER_PICKS_LEASE_ID_CHANCE)
      ? await grantWithAutoId(client, ttlSeconds)
      : await grantWithId(client, chosen, ttlSeconds);
    if (granted === null) continue;
    lease = granted;
    const success = Array.from({ length: random.int(1, MAX_KEYS_PER_LEASE) }, (_, n) => ({
      kind: "put" as const,
      key: `lease-${firstLease}/${MAX_KEYS_PER_LEASE - n}`,
      // Include empty values, to test that they overwrite the previous value.
      value: random.chance(0.5) ? "" : `${lease}`,
      lease: random.chance(ATTACH_LEASE_CHANCE) ? lease : NO_LEASE,
      wantsFormer: random.chance(0.3),
    }));
    await sendAndCheckOperation(client, unconditionalTxn(success));
    await renewAndQueryLease(client, lease);
    if (!random.chance(REVOKE_CHANCE)) continue;
    // Sometimes do not wait for the revocation, to provoke this race: the leader decides to revoke an expired lease,
    // but before that is applied, the client revokes the lease itself and grants a new one with the same id.
    const revoked = sendAndCheckWrite(client, { kind: "revokeLease", lease }).catch(client.cluster.fail);
    if (random.chance(0.5)) await revoked;
  }
}

async function grantWithId(
  client: DirectToServerClient,
  lease: LeaseId,
  ttlSeconds: number,
): Promise<LeaseId | null> {
  const response = await sendAndCheckWrite(client, { kind: "grantLease", lease, ttlSeconds });
  if (response === null) return null;
  check("Leases", response.bigIntegerField(2) === lease && parseLeaseTtl(response) === ttlSeconds, () => {
    return `lease ${lease} of ${ttlSeconds} s is granted as ${response.bigIntegerField(2)} of ${parseLeaseTtl(response)} s`;
  });
  return lease;
}

/** Grants a lease whose id the server chooses. Resolves to that id, or to null if the call fails. */
export async function grantWithAutoId(
  client: DirectToServerClient,
  ttlSeconds: number,
): Promise<LeaseId | null> {
  const { appliedEntries } = client.cluster.checks.stateMachineChecker.model;
  const first = appliedEntries.length;
  // If the caller wants the minimum TTL, ask for only 1 s, to check that the server raises it to the minimum.
  const answer = await client.call(
    leaseGrantRequest(NO_LEASE, ttlSeconds === SHORT_TTL_SECONDS ? 1 : ttlSeconds),
    {
      ttlSeconds,
    },
  );
  if (!(answer instanceof ProtoFields)) return null;
  const lease = answer.bigIntegerField(2);
  const isLogged = appliedEntries
    .slice(first)
    .some(
      ({ command }) =>
        command.kind === "grantLease" && command.lease === lease && command.ttlSeconds === ttlSeconds,
    );
  check("Leases", isLogged && lease > 0n && parseLeaseTtl(answer) === ttlSeconds, () => {
    return `a lease of ${ttlSeconds} s is granted as ${lease} of ${parseLeaseTtl(answer)} s, which is not in the log`;
  });
  return lease;
}

/** Renews a lease and queries its TTL a random number of times. Stops early if the lease has ended. */
async function renewAndQueryLease(client: DirectToServerClient, lease: LeaseId): Promise<void> {
  const { random } = client.cluster;
  for (let left = random.int(0, MAX_RENEWALS); left > 0; left -= 1) {
    // Sometimes sleep past the TTL, to test renewals of expired leases.
    if (!(await client.sleep(random.int(1, SHORT_TTL_SECONDS * random.pick([200_000, 1_200_000]))))) return;
    await (random.chance(0.7) ? queryLeaseTtlAndCheck(client, lease) : listLeases(client));
    if (random.chance(0.7) && (await renewLeaseAndCheck(client, lease)) === 0) return;
  }
}

/** Sends a LeaseKeepAlive and checks the response. Resolves to the new TTL in seconds, or null on failure. */
export async function renewLeaseAndCheck(
  client: DirectToServerClient,
  lease: LeaseId,
): Promise<number | null> {
  const { leaseChecker } = client.cluster.checks;
  const sent = leaseChecker.currentTimeAndRevision;
  const answer = await client.call(leaseKeepAliveRequest(lease), { lease });
  if (!(answer instanceof ProtoFields)) return null;
  leaseChecker.checkRenewal(answer.bigIntegerField(2), parseLeaseTtl(answer), sent);
  return parseLeaseTtl(answer);
}

/** Calls LeaseTimeToLive and checks the response. Resolves to the remaining seconds, or to null if the call fails. */
export async function queryLeaseTtlAndCheck(
  client: DirectToServerClient,
  lease: LeaseId,
): Promise<number | null> {
  const { random, checks } = client.cluster;
  const [sent, wantsKeys] = [checks.leaseChecker.currentTimeAndRevision, random.chance(0.7)];
  const answer = await client.call(etcdRequest("Lease/LeaseTimeToLive", [1, lease], [2, Number(wantsKeys)]), {
    lease,
  });
  if (!(answer instanceof ProtoFields)) return null;
  const [seconds, keys] = [parseLeaseTtl(answer), answer.repeatedByteStringField(5)];
  checks.leaseChecker.checkTimeToLive(
    lease,
    { remainingSeconds: seconds, ttlSeconds: answer.integerField(4), keys: wantsKeys ? keys : null },
    sent,
  );
  return seconds;
}

export async function listLeases(client: DirectToServerClient): Promise<void> {
  const answer = await client.call(etcdRequest("Lease/LeaseLeases"), {});
  if (!(answer instanceof ProtoFields)) return;
  const leases = answer.repeatedMessageField(2).map((lease) => lease.bigIntegerField(1));
  client.cluster.checks.leaseChecker.checkLeaseList(leases, parseResponseHeader(answer).revision);
}

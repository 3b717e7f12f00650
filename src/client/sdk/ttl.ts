/** Writes keys with a TTL, and reads what is left of it. A TTL is a lease that is never renewed. */
import type { RequestOp, TxnResponse } from "../../../proto/etcd/rpc.ts";
import { callTimeoutMs } from "../../net/grpc/client/round-trips.ts";
import type { TimeBudget } from "../core/budget.ts";
import type { FailoverConnection } from "../core/connection.ts";
import { hasCode } from "../core/errors.ts";
import { RPCS, type RequestFields } from "../core/rpcs.ts";
import { requestLease } from "./lease.ts";
import { requireGuard, sendGuardedTxn, type PlannedOperation, type PlannedTxn } from "./transaction.ts";
import type { Guard } from "./types.ts";

/** How long the revocation of unused leases may delay a call's result. */
const REVOKE_TIMEOUT_MS = 1000;

/**
 * Runs a transaction, with a new lease for each `ttl` of each branch. Revokes the leases of a branch that has certainly
 * not run, because they count towards the cluster's limit until they expire. Rejects with KvError.
 */
export async function sendTxnWithTtls(
  connection: FailoverConnection,
  { compare, success = [], failure = [] }: PlannedTxn,
  guard: Guard | undefined,
  budget: TimeBudget,
): Promise<TxnResponse> {
  if (guard !== undefined) requireGuard(guard);
  const successLeases = new Map<number, bigint>();
  const failureLeases = new Map<number, bigint>();
  try {
    const request = {
      compare,
      success: await attachLeases(connection, success, successLeases, budget),
      failure: await attachLeases(connection, failure, failureLeases, budget),
    };
    const response = await sendGuardedTxn(connection, request, guard, budget);
    await tryToRevoke(connection, [...(response.succeeded ? failureLeases : successLeases).values()], budget);
    return response;
  } catch (error) {
    if (!hasCode(error, "unknownOutcome"))
      await tryToRevoke(connection, [...successLeases.values(), ...failureLeases.values()], budget);
    throw error;
  }
}

/** Replaces each `ttl` with a lease, and adds the leases that it grants to `leasesByTtl`. */
async function attachLeases(
  connection: FailoverConnection,
  operations: readonly PlannedOperation[],
  leasesByTtl: Map<number, bigint>,
  budget: TimeBudget,
): Promise<readonly RequestFields<RequestOp>[]> {
  for (const { ttl } of operations)
    if (ttl !== undefined && !leasesByTtl.has(ttl))
      leasesByTtl.set(ttl, (await requestLease(connection, ttl, budget)).ID);
  return operations.map(({ ttl, ...operation }) =>
    ttl === undefined
      ? operation
      : { request_put: { ...operation.request_put, lease: leasesByTtl.get(ttl) } },
  );
}

/** Never rejects: a lease that cannot be revoked expires. */
async function tryToRevoke(
  connection: FailoverConnection,
  leases: readonly bigint[],
  { deadline, signal }: TimeBudget,
): Promise<void> {
  const timeoutMs = callTimeoutMs(REVOKE_TIMEOUT_MS, connection.roundTripMs);
  const budget = { deadline: Math.min(deadline, performance.now() + timeoutMs), signal };
  // Revoking is idempotent, so it is retried like a read.
  await Promise.allSettled(leases.map((ID) => connection.read(RPCS.revoke, { ID }, budget)));
}

/** Resolves to the whole seconds until a key expires, to Infinity if it has no lease, or to undefined if it is missing. */
export async function remainingTtl(
  connection: FailoverConnection,
  key: Buffer,
  budget: TimeBudget,
): Promise<number | undefined> {
  for (;;) {
    const [kv] = (await connection.read(RPCS.range, { key }, budget)).kvs;
    if (kv === undefined) return undefined;
    if (kv.lease === 0n) return Infinity;
    const { TTL, grantedTTL } = await connection.read(RPCS.timeToLive, { ID: kv.lease }, budget);
    // If the lease has ended between the two reads, the key is gone or has been put again.
    if (grantedTTL > 0n) return Math.max(0, Number(TTL));
  }
}

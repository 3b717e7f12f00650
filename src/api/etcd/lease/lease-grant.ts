import { createHash } from "node:crypto";
import { NO_LEASE, type LeaseId } from "../../../engine/kv/key-version.ts";
import type { StoreCaller } from "../../calls/store-access.ts";
import type { EtcdContext } from "../context.ts";

const MAX_LEASE_ID = 2n ** 63n - 1n;

/**
 * Grants a lease, with a random id unless the client chose one. Resolves to a LeaseGrantResponse, or rejects with
 * GrpcError. Callers must take the lease id from the response, because a grant that a frontend has retried returns the
 * id from the first attempt.
 */
export function grantLease(
  { access, generateSecureRandomString }: EtcdContext,
  caller: StoreCaller,
  ttlSeconds: number,
  chosen: LeaseId = NO_LEASE,
): Promise<Buffer> {
  const lease = chosen === NO_LEASE ? deriveLeaseId(generateSecureRandomString()) : chosen;
  return access.write(caller, { kind: "grantLease", lease, ttlSeconds });
}

function deriveLeaseId(random: string): LeaseId {
  return 1n + (createHash("sha256").update(random).digest().readBigUInt64BE() % MAX_LEASE_ID);
}

/** Checks that apply only at cluster version 1, where a member may still run release 0.1. Each check throws GrpcError. */
import { FIRST_CLUSTER_VERSION } from "../../engine/kv/cluster-version.ts";
import { onlyKeyOf } from "../../engine/kv/key-range.ts";
import type { StateReader } from "../../engine/kv/state-reader.ts";
import type { TxnComparison, TxnOperation } from "../../engine/kv/txn/transaction.ts";
import { GrpcError, STATUS } from "../../net/grpc/status.ts";
import { etcdError } from "../../net/wire/etcd-errors.ts";
import { throwIfTooManyScansCoverOneKey } from "../etcd/kv/transaction-check.ts";
import type { EtcdContext } from "../etcd/context.ts";
import { exceedsDefaultLimits } from "../../net/requests/request-limits.ts";

/**
 * Limits on a transaction's work. A member of release 0.1 blocks its event loop while it applies a transaction, and
 * could lose contact with its leader.
 */
const CLUSTER_V1_MAX_COMPARED_KEYS = 100_000;
const CLUSTER_V1_MAX_SCANS_OF_ONE_KEY = 32;

/**
 * Returns whether the default request limits must be enforced although higher limits are configured. A member of
 * release 0.1 cannot handle requests above the defaults.
 */
export function mustUseClusterV1RequestLimits({ machine, requestLimits }: EtcdContext): boolean {
  return machine.clusterInfo.version === FIRST_CLUSTER_VERSION && exceedsDefaultLimits(requestLimits);
}

/** Rejects `hashedPassword` at cluster version 1, because the leader may run release 0.1, which ignores the field. */
export function requireHashedPasswordSupport({ clusterInfo }: Pick<StateReader, "clusterInfo">): void {
  if (clusterInfo.version > FIRST_CLUSTER_VERSION) return;
  throw new GrpcError(
    STATUS.failedPrecondition,
    "hashedPassword needs cluster version 2: upgrade and start all members",
  );
}

/** Refuses a transaction that compares or scans too many keys. */
export function checkClusterV1TransactionLimits(
  { store, clusterInfo }: Pick<StateReader, "store" | "clusterInfo">,
  transaction: TxnOperation,
): void {
  if (clusterInfo.version > FIRST_CLUSTER_VERSION) return;
  throwIfTooManyScansCoverOneKey(transaction, CLUSTER_V1_MAX_SCANS_OF_ONE_KEY);
  let compared = 0;
  for (const { range } of comparisonsOf(transaction)) {
    if (onlyKeyOf(range) !== null) continue;
    compared += store.count(range);
    if (compared > CLUSTER_V1_MAX_COMPARED_KEYS) throw etcdError("too many operations in txn request");
  }
}

function* comparisonsOf({
  compare,
  success,
  failure,
}: TxnOperation): Generator<TxnComparison, void, undefined> {
  yield* compare;
  for (const operation of [...success, ...failure]) {
    if (operation.kind === "transaction") yield* comparisonsOf(operation);
  }
}

/** What a cluster refuses at version 1, because a member may run release 0.1. Each check throws GrpcError. */
import { FIRST_VERSION } from "../../engine/kv/cluster-version.ts";
import { onlyKeyOf } from "../../engine/kv/key-range.ts";
import type { StateReader } from "../../engine/kv/state-reader.ts";
import type { Comparison, Transaction } from "../../engine/kv/txn/transaction.ts";
import { GrpcError, STATUS } from "../../net/grpc/status.ts";
import { etcdError } from "../../net/wire/etcd-errors.ts";
import { checkOverlap } from "../etcd/kv/transaction-check.ts";
import type { EtcdContext } from "../etcd/context.ts";
import { isRaised } from "../../net/requests/request-limits.ts";

/** An old member does nothing else while it applies a transaction, so it could lose its leader. */
const FIRST_VERSION_COMPARED = 100_000;
const FIRST_VERSION_SCANS = 32;

/** An old member cannot decode a transaction beyond the default limits, nor receive every size. So those limits hold, too. */
export function hasLowerLimits({ machine, requestLimits }: EtcdContext): boolean {
  return machine.clusterInfo.version === FIRST_VERSION && isRaised(requestLimits);
}

/** An old leader would ignore the field `hashedPassword`. */
export function checkHashedPassword({ clusterInfo }: Pick<StateReader, "clusterInfo">): void {
  if (clusterInfo.version > FIRST_VERSION) return;
  throw new GrpcError(
    STATUS.failedPrecondition,
    "hashedPassword needs cluster version 2: upgrade and start all members",
  );
}

/** Refuses a transaction that compares or scans too many keys. */
export function checkComparisons(
  { store, clusterInfo }: Pick<StateReader, "store" | "clusterInfo">,
  transaction: Transaction,
): void {
  if (clusterInfo.version > FIRST_VERSION) return;
  checkOverlap(transaction, FIRST_VERSION_SCANS);
  let compared = 0;
  for (const { range } of comparisonsOf(transaction)) {
    if (onlyKeyOf(range) !== null) continue;
    compared += store.count(range);
    if (compared > FIRST_VERSION_COMPARED) throw etcdError("too many operations in txn request");
  }
}

function* comparisonsOf({ compare, success, failure }: Transaction): Generator<Comparison, void, undefined> {
  yield* compare;
  for (const operation of [...success, ...failure]) {
    if (operation.kind === "transaction") yield* comparisonsOf(operation);
  }
}

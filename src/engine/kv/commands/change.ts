/** Applies transactions, lease commands and compactions to the store. Their results are cached to answer retries. */
import { unreachable } from "../../../base/assert.ts";
import { encodeMessage } from "../../../base/protobuf/message-writer.ts";
import { FIRST_CLUSTER_VERSION } from "../cluster-version.ts";
import type {
  AuthCommand,
  PutsFromLegacyLogCommand,
  ChangeClusterInfoCommand,
  Command,
  CommandRefusal,
  GrantLeaseCommand,
  PutCommand,
  PutManyCommand,
  UpdateStandbyCommand,
} from "./command.ts";
import type { LeaseId, Revision } from "../key-version.ts";
import type { RevisionStore } from "../store/revision-store.ts";
import { singleKeyRange } from "../key-range.ts";
import { sortedKeys } from "../sorting.ts";
import type { Steps } from "../steps.ts";
import { unconditionalTxn, type OperationResult } from "../txn/transaction.ts";
import { runTransaction } from "../txn/transaction-run.ts";

export type StoreCommandOutcome =
  /**
   * For etcd's Put, DeleteRange and Txn, `result` is an OperationResult. For other commands, such as a lease grant, it
   * is etcd's encoded response without the header.
   */
  | { readonly kind: "done"; readonly result: OperationResult | Buffer }
  | { readonly kind: "refused"; readonly why: CommandRefusal };

const EMPTY_RESPONSE = encodeMessage([]);

/** Applies the command at log index `index` to the store. The caller must `commit` the store. */
export function* applyStoreCommand(
  store: RevisionStore,
  command: Exclude<
    Command,
    | PutCommand
    | PutManyCommand
    | PutsFromLegacyLogCommand
    | AuthCommand
    | ChangeClusterInfoCommand
    | UpdateStandbyCommand
  >,
  index: number,
  clusterVersion: number,
): Steps<StoreCommandOutcome> {
  const pace = store.newWorkBudget();
  switch (command.kind) {
    case "operation": {
      const { operation, maxResultKeys = null } = command;
      const run = { store, writer: store.writer, workBudget: pace, readRevision: Infinity, maxResultKeys };
      if (operation.kind === "transaction") return yield* runTransaction(run, operation);
      const single = unconditionalTxn([operation]);
      const outcome = yield* runTransaction(run, single);
      return outcome.kind === "refused"
        ? outcome
        : { kind: "done", result: outcome.result.results[0] ?? EMPTY_RESPONSE };
    }
    case "grantLease":
      return grantLease(store, command, index, clusterVersion);
    case "leaseTimes":
      for (const { id, grantIndex, remainingSeconds } of command.savedTtls) {
        if (store.leases.get(id)?.grantIndex === grantIndex)
          store.leases.setRemainingSeconds(id, remainingSeconds);
      }
      return { kind: "done", result: EMPTY_RESPONSE };
    case "revokeLease": {
      const lease = store.leases.get(command.lease);
      if (lease === null) return { kind: "refused", why: "leaseNotFound" };
      const keys = yield* sortedKeys([...lease.keys], pace);
      for (const key of keys) {
        store.writer.tryDeleteSingleKeyOrEmptyRange(singleKeyRange(key), () => {});
        if (pace.chargeAndCheckExhausted(1 / 2)) yield;
      }
      store.leases.remove(command.lease);
      return { kind: "done", result: EMPTY_RESPONSE };
    }
    case "compact": {
      const { revision } = command;
      const why = compactionRefusal(store, revision);
      if (why !== null) return { kind: "refused", why };
      store.compact(revision);
      return { kind: "done", result: EMPTY_RESPONSE };
    }
    case "jump":
      store.jumpToRevision(command.revision);
      return { kind: "done", result: EMPTY_RESPONSE };
    default:
      return unreachable(command);
  }
}

/** Returns why the store cannot be compacted to a revision; null if it can. */
export function compactionRefusal(store: RevisionStore, revision: Revision): CommandRefusal | null {
  if (revision <= store.compactedRevision) return "compacted";
  return revision > store.revision ? "futureRevision" : null;
}

/**
 * Grants a lease. Release 0.1 could log a grant without a lease id. Such a grant gets the first free id at or above its
 * log index.
 */
function grantLease(
  store: RevisionStore,
  { lease, ttlSeconds }: GrantLeaseCommand,
  index: number,
  clusterVersion: number,
): StoreCommandOutcome {
  let id: LeaseId = lease;
  if (lease === 0n) for (id = BigInt(index); store.leases.has(id);) id += 1n;
  // A lease records the log index at which it was granted, except at cluster version 1, whose snapshots cannot store
  // it.
  const grantIndex = clusterVersion > FIRST_CLUSTER_VERSION ? index : 0;
  if (!store.leases.grant(id, ttlSeconds, grantIndex)) return { kind: "refused", why: "leaseExists" };
  return { kind: "done", result: encodeLeaseGrant(id, ttlSeconds) };
}

/** Returns a LeaseGrantResponse without its header. */
function encodeLeaseGrant(id: LeaseId, ttlSeconds: number): Buffer {
  return encodeMessage([
    [2, id],
    [3, ttlSeconds],
  ]);
}

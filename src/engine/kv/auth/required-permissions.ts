/** The rights that operations on keys and leases need. */
import { unreachable } from "../../../base/assert.ts";
import { singleKeyRange, type KeyRange } from "../key-range.ts";
import { NO_LEASE, type LeaseId } from "../key-version.ts";
import type { KvOperation } from "../txn/transaction.ts";
import type { StoreReader } from "../store/store-reader.ts";

/**
 * A permission that a request needs, in addition to being allowed to call the method. The value "root" requires the
 * caller to have the root role.
 */
export type RequiredPermission = { readonly access: "read" | "write"; readonly range: KeyRange } | "root";

export type LeaseOnlyStoreReader = Pick<StoreReader, "leases">;

/**
 * Yields the permissions that an operation needs. `checked` holds the leases that were already handled for earlier puts
 * in the same transaction. They are skipped, because checking all keys of a large lease for every put would take
 * seconds.
 */
export function* permissionsNeededForOperation(
  operation: KvOperation,
  store: LeaseOnlyStoreReader,
  checked?: Set<LeaseId>,
): Generator<RequiredPermission, void, undefined> {
  switch (operation.kind) {
    case "range":
      return yield { access: "read", range: operation.range };
    case "put": {
      const range = singleKeyRange(operation.key);
      yield { access: "write", range };
      if (operation.wantsFormer) yield { access: "read", range };
      const lease = operation.lease ?? NO_LEASE;
      if (checked?.has(lease)) return;
      checked?.add(lease);
      // Attaching a key to a lease needs the same permission as revoking the lease: write access to every key that is
      // already attached.
      return yield* permissionsNeededForLease(lease, store);
    }
    case "delete": {
      const { range, wantsFormer } = operation;
      yield { access: "write", range };
      if (wantsFormer) yield { access: "read", range };
      return;
    }
    case "transaction": {
      for (const { range } of operation.compare) yield { access: "read", range };
      const leases = checked ?? new Set();
      for (const each of [...operation.success, ...operation.failure])
        yield* permissionsNeededForOperation(each, store, leases);
      return;
    }
    default:
      return unreachable(operation);
  }
}

/** Yields the permissions that are needed to revoke or renew a lease: write access to each of its keys. */
export function* permissionsNeededForLease(
  lease: LeaseId,
  { leases }: LeaseOnlyStoreReader,
): Generator<RequiredPermission, void, undefined> {
  for (const key of leases.get(lease)?.keys ?? []) yield { access: "write", range: singleKeyRange(key) };
}

/** Runs the commands whose results are remembered for a retry. */
import { unreachable } from "../../base/assert.ts";
import { encodeMessage } from "../../base/message-writer.ts";
import type {
  AuthCommand,
  BaseWritesCommand,
  ClusterInfoCommand,
  Command,
  CommandRefusal,
  GrantLeaseCommand,
  PutCommand,
  PutManyCommand,
} from "./command.ts";
import type { LeaseId } from "./key-version.ts";
import type { RevisionStore } from "./revision-store.ts";
import { encodeResult } from "./result-codec.ts";
import { runTransaction } from "./transaction-run.ts";

export type ChangeOutcome =
  /** `response` is that of etcd, without its header. */
  | { readonly kind: "done"; readonly response: Buffer }
  | { readonly kind: "refused"; readonly why: CommandRefusal };

const EMPTY = encodeMessage([]);

/** `index` is the log index of the command. The caller must `commit` the store. */
export function change(
  store: RevisionStore,
  command: Exclude<
    Command,
    PutCommand | PutManyCommand | BaseWritesCommand | AuthCommand | ClusterInfoCommand
  >,
  index: number,
): ChangeOutcome {
  switch (command.kind) {
    case "operation": {
      const { operation } = command;
      if (operation.kind === "transaction") {
        const outcome = runTransaction(store, operation, command.maxResultBytes);
        return outcome.kind === "refused"
          ? outcome
          : { kind: "done", response: encodeResult(outcome.result) };
      }
      const single = { kind: "transaction", compare: [], success: [operation], failure: [] } as const;
      const outcome = runTransaction(store, single, command.maxResultBytes);
      if (outcome.kind === "refused") return outcome;
      const [result = outcome.result] = outcome.result.results;
      return { kind: "done", response: encodeResult(result) };
    }
    case "grantLease":
      return grantLease(store, command, index);
    case "revokeLease": {
      const lease = store.leases.get(command.lease);
      if (lease === null) return { kind: "refused", why: "leaseNotFound" };
      for (const key of [...lease.keys].toSorted()) store.delete(key);
      store.leases.remove(command.lease);
      return { kind: "done", response: EMPTY };
    }
    case "compact": {
      const { revision } = command;
      if (revision <= store.compactedRevision) return { kind: "refused", why: "compacted" };
      if (revision > store.revision) return { kind: "refused", why: "futureRevision" };
      store.compact(revision);
      return { kind: "done", response: EMPTY };
    }
    default:
      return unreachable(command);
  }
}

/** Entries of 08cada9 can lack an id. Then the lease gets the first free one from its log index on. */
function grantLease(
  store: RevisionStore,
  { lease, ttlSeconds }: GrantLeaseCommand,
  index: number,
): ChangeOutcome {
  let id: LeaseId = lease;
  if (lease === 0n) for (id = BigInt(index); store.leases.has(id);) id += 1n;
  if (!store.leases.grant(id, ttlSeconds)) return { kind: "refused", why: "leaseExists" };
  return { kind: "done", response: encodeLeaseGrant(id, ttlSeconds) };
}

/** Returns a LeaseGrantResponse without its header. */
function encodeLeaseGrant(id: LeaseId, ttlSeconds: number): Buffer {
  return encodeMessage([
    [2, id],
    [3, ttlSeconds],
  ]);
}

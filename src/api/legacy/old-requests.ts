/**
 * Converts a log command back to the etcd request that caused it, because a leader of release 0.1 accepts only client
 * requests.
 */
import { MessageCursor } from "../../base/protobuf/message-cursor.ts";
import type { AuthChange } from "../../engine/kv/auth/auth-change.ts";
import type { Command } from "../../engine/kv/commands/command.ts";
import { encodeOperation } from "../../engine/kv/txn/transaction-codec.ts";
import { encodeFields, type OutgoingEtcdMessage, type EtcdMessages } from "../../net/wire/etcd-codec.ts";
import type { MethodDeclaration } from "../../net/declaration.ts";
import { RPC } from "../../net/methods.ts";

export type EtcdPathAndRequest = readonly [path: string, request: Buffer];

const OPERATION_METHODS = { put: RPC.KV.Put, delete: RPC.KV.DeleteRange, transaction: RPC.KV.Txn } as const;

const requestByAuthChange = new WeakMap<AuthChange, EtcdPathAndRequest>();

/**
 * Remembers the original request of an auth change. The request cannot be rebuilt from the change, which holds only the
 * password's hash.
 */
export function rememberAuthRequest(change: AuthChange, request: EtcdPathAndRequest): void {
  requestByAuthChange.set(change, request);
}

/** Returns the etcd request that produces a command, or null if there is no such request. */
export function encodeCommandAsEtcdRequest(command: Command): EtcdPathAndRequest | null {
  switch (command.kind) {
    case "put":
      return encodeEtcdRequest(RPC.KV.Put, "PutRequest", { key: command.key, value: command.value });
    case "operation": {
      // `encodeOperation` returns a RequestOp in which exactly one field is set: the request. Extract that field.
      const cursor = new MessageCursor(encodeOperation(command.operation));
      cursor.nextTag();
      return [OPERATION_METHODS[command.operation.kind].path, cursor.readBytes()];
    }
    case "compact":
      return encodeEtcdRequest(RPC.KV.Compact, "CompactionRequest", { revision: command.revision });
    case "grantLease":
      return encodeEtcdRequest(RPC.Lease.LeaseGrant, "LeaseGrantRequest", {
        TTL: command.ttlSeconds,
        ID: command.lease,
      });
    case "revokeLease":
      return encodeEtcdRequest(RPC.Lease.LeaseRevoke, "LeaseRevokeRequest", { ID: command.lease });
    case "auth":
      return requestByAuthChange.get(command.change) ?? null;
    case "clusterInfo": {
      if (command.change.kind !== "alarm") return null;
      const { alarm, isActive } = command.change;
      const action = isActive ? 1 : 2;
      return encodeEtcdRequest(RPC.Maintenance.Alarm, "AlarmRequest", {
        action,
        memberID: BigInt(alarm.member),
        alarm: alarm.type,
      });
    }
    default:
      return null;
  }
}

function encodeEtcdRequest<Type extends keyof EtcdMessages>(
  { path }: MethodDeclaration,
  type: Type,
  fields: OutgoingEtcdMessage<Type>,
): EtcdPathAndRequest {
  return [path, encodeFields(type, fields)];
}

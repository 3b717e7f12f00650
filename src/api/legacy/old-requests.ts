/** Rebuilds the request of a client from its command. A leader of release 0.1 accepts no commands. */
import { MessageCursor } from "../../base/protobuf/message-cursor.ts";
import type { AuthChange } from "../../engine/kv/auth/auth-change.ts";
import type { Command } from "../../engine/kv/commands/command.ts";
import { encodeOperation } from "../../engine/kv/txn/transaction-codec.ts";
import { encodeFields, type Fields, type Etcd } from "../../net/wire/etcd-codec.ts";
import type { Declaration } from "../../net/declaration.ts";
import { RPC } from "../../net/methods.ts";

export type EtcdRequest = readonly [path: string, request: Buffer];

const OPERATION_METHODS = { put: RPC.KV.Put, delete: RPC.KV.DeleteRange, transaction: RPC.KV.Txn } as const;

const authRequests = new WeakMap<AuthChange, EtcdRequest>();

/** Keeps the request for a change of users. It cannot be rebuilt: the change has only the hash of a password. */
export function keepAuthRequest(change: AuthChange, request: EtcdRequest): void {
  authRequests.set(change, request);
}

/** Returns null for a command that no client of etcd can cause. */
export function etcdRequestOf(command: Command): EtcdRequest | null {
  switch (command.kind) {
    case "put":
      return requestTo(RPC.KV.Put, "PutRequest", { key: command.key, value: command.value });
    case "operation": {
      // A RequestOp has the request as its only field.
      const cursor = new MessageCursor(encodeOperation(command.operation));
      cursor.nextTag();
      return [OPERATION_METHODS[command.operation.kind].path, cursor.view()];
    }
    case "compact":
      return requestTo(RPC.KV.Compact, "CompactionRequest", { revision: command.revision });
    case "grantLease":
      return requestTo(RPC.Lease.LeaseGrant, "LeaseGrantRequest", {
        TTL: command.ttlSeconds,
        ID: command.lease,
      });
    case "revokeLease":
      return requestTo(RPC.Lease.LeaseRevoke, "LeaseRevokeRequest", { ID: command.lease });
    case "auth":
      return authRequests.get(command.change) ?? null;
    case "clusterInfo": {
      if (command.change.kind !== "alarm") return null;
      const { alarm, isActive } = command.change;
      const action = isActive ? 1 : 2;
      return requestTo(RPC.Maintenance.Alarm, "AlarmRequest", {
        action,
        memberID: BigInt(alarm.member),
        alarm: alarm.type,
      });
    }
    default:
      return null;
  }
}

function requestTo<Type extends keyof Etcd>(
  { path }: Declaration,
  type: Type,
  fields: Fields<Type>,
): EtcdRequest {
  return [path, encodeFields(type, fields)];
}

/** Rebuilds the request of a client from its command. A leader of release 0.1 accepts no commands. */
import { MessageCursor } from "../../base/protobuf/message-cursor.ts";
import type { AuthChange } from "../../engine/kv/auth/auth-change.ts";
import type { Command } from "../../engine/kv/commands/command.ts";
import { encodeOperation } from "../../engine/kv/txn/transaction-codec.ts";
import { encodeFields, type Fields } from "../../net/wire/etcd-codec.ts";

export type EtcdRequest = readonly [path: string, request: Buffer];

const OPERATION_METHODS = { put: "KV/Put", delete: "KV/DeleteRange", transaction: "KV/Txn" } as const;

const authRequests = new WeakMap<AuthChange, EtcdRequest>();

/** Keeps the request for a change of users. It cannot be rebuilt: the change has only the hash of a password. */
export function keepAuthRequest(change: AuthChange, request: EtcdRequest): void {
  authRequests.set(change, request);
}

/** Returns null for a command that no client of etcd can cause. */
export function etcdRequestOf(command: Command): EtcdRequest | null {
  switch (command.kind) {
    case "put":
      return requestTo("KV/Put", "PutRequest", { key: command.key, value: command.value });
    case "operation": {
      // A RequestOp has the request as its only field.
      const cursor = new MessageCursor(encodeOperation(command.operation));
      cursor.nextTag();
      return [`/etcdserverpb.${OPERATION_METHODS[command.operation.kind]}`, cursor.view()];
    }
    case "compact":
      return requestTo("KV/Compact", "CompactionRequest", { revision: command.revision });
    case "grantLease":
      return requestTo("Lease/LeaseGrant", "LeaseGrantRequest", {
        TTL: command.ttlSeconds,
        ID: command.lease,
      });
    case "revokeLease":
      return requestTo("Lease/LeaseRevoke", "LeaseRevokeRequest", { ID: command.lease });
    case "auth":
      return authRequests.get(command.change) ?? null;
    case "clusterInfo": {
      if (command.change.kind !== "alarm") return null;
      const { alarm, isActive } = command.change;
      const action = isActive ? 1 : 2;
      return requestTo("Maintenance/Alarm", "AlarmRequest", {
        action,
        memberID: BigInt(alarm.member),
        alarm: alarm.type,
      });
    }
    default:
      return null;
  }
}

function requestTo(method: string, type: string, fields: Fields): EtcdRequest {
  return [`/etcdserverpb.${method}`, encodeFields(type, fields)];
}

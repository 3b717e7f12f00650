/** What an entry of etcd's log changes, as far as a conversion needs to know. */
import { bytesTag, integerTag, MessageCursor } from "../../../base/message-cursor.ts";
import type { LeaseId, Revision } from "../../kv/key-version.ts";
import { fieldOf, idOf, type EtcdId } from "./items.ts";

/** In the order of raftpb.ConfChangeType. */
const MEMBER_CHANGES = ["add", "remove", "update", "addLearner"] as const;

export type LoggedChange =
  /** Of keys, users or roles, or one that this program does not know. */
  | { readonly kind: "write" }
  | { readonly kind: "lease"; readonly id: LeaseId; readonly isGrant: boolean }
  | { readonly kind: "compaction"; readonly revision: Revision }
  | { readonly kind: "enableAuth" }
  /** `member` is JSON, as in the bucket of members. To promote a learner, it is added again. */
  | {
      readonly kind: "member";
      readonly how: (typeof MEMBER_CHANGES)[number];
      readonly id: EtcdId;
      readonly member: string;
    }
  /** Of a key of the API v2. */
  | { readonly kind: "v2" };

/**
 * The fields of InternalRaftRequest that change no data of clients: the id and the header, reads, alarms, checkpoints of leases,
 * logins, and what members say of themselves.
 */
const HARMLESS: ReadonlySet<number> = new Set([
  1, 100, 3, 10, 11, 1012, 1013, 1102, 1106, 1107, 1202, 1300, 1301, 1302, 9900,
]);
const REQUEST = { v2: 2, compaction: 7, leaseGrant: 8, leaseRevoke: 9, enableAuth: 1000 } as const;
const ENTRY = { normal: 0, configuration: 1 } as const;

/** Returns null for an entry that changes nothing. Throws as MessageCursor. */
export function changeOf(entry: Buffer): LoggedChange | null {
  const type = numberOf(entry, 1);
  const data = fieldOf(entry, bytesTag(4))?.view() ?? Buffer.alloc(0);
  if (type === ENTRY.normal) return requestedChange(data);
  const how = type === ENTRY.configuration ? MEMBER_CHANGES[numberOf(data, 2)] : undefined;
  if (how === undefined) return { kind: "write" };
  return {
    kind: "member",
    how,
    id: idOf(data, 3),
    member: fieldOf(data, bytesTag(4))?.view().toString() ?? "",
  };
}

function requestedChange(data: Buffer): LoggedChange | null {
  const cursor = new MessageCursor(data);
  for (let tag = cursor.nextTag(); tag !== null; tag = cursor.nextTag()) {
    const field = Math.floor(tag / 8);
    if (HARMLESS.has(field)) {
      cursor.skip(tag & 7);
      continue;
    }
    const request = cursor.view();
    switch (field) {
      case REQUEST.v2:
        // A request of v2 can also be the whole entry. Then this field is its method, and the next one its path.
        return v2Change(fieldOf(data, bytesTag(3)) === null ? request : data);
      case REQUEST.compaction:
        return { kind: "compaction", revision: numberOf(request, 1) };
      case REQUEST.leaseGrant:
      case REQUEST.leaseRevoke: {
        const isGrant = field === REQUEST.leaseGrant;
        return {
          kind: "lease",
          isGrant,
          id: fieldOf(request, integerTag(isGrant ? 2 : 1))?.bigInteger() ?? 0n,
        };
      }
      case REQUEST.enableAuth:
        return { kind: "enableAuth" };
      default:
        return { kind: "write" };
    }
  }
  return null;
}

/** Keys are under /1. Under /0, etcd keeps its members. */
function v2Change(request: Buffer): LoggedChange | null {
  const [method, path] = [2, 3].map((field) => fieldOf(request, bytesTag(field))?.byteString() ?? "");
  return (method === "PUT" || method === "POST") && path?.startsWith("/1/") === true ? { kind: "v2" } : null;
}

function numberOf(message: Buffer, field: number): number {
  return fieldOf(message, integerTag(field))?.integer() ?? 0;
}

/** Classifies the entries of etcd's WAL by what they change, for the conversion of a data directory. */
import { MessageCursor } from "../base/protobuf/message-cursor.ts";
import { ProtoFields } from "../base/protobuf/proto-fields.ts";
import type { MemberAttributes } from "../engine/kv/cluster-info.ts";
import type { LeaseId, Revision } from "../engine/kv/key-version.ts";
import { readProtoFieldAsId, type HexMemberOrClusterId } from "./items.ts";
import { isPromotion, parseMember } from "./member-json.ts";

/** The types of membership change, indexed by their values in raftpb.ConfChangeType. */
const CONF_CHANGE_TYPES = ["add", "remove", "update", "addLearner"] as const;

export interface WalMemberChange {
  readonly kind: "member";
  readonly changeType: (typeof CONF_CHANGE_TYPES)[number] | "promote";
  readonly id: HexMemberOrClusterId;
  /** The member's name and URLs, which are empty for a removal. */
  readonly member: MemberAttributes;
}

const EMPTY_MEMBER_ATTRIBUTES: MemberAttributes = {
  name: "",
  peerUrls: [],
  clientUrls: [],
  isLearner: false,
};

export type WalChange =
  | { readonly kind: "keys" }
  /** A change of users or roles, or a request of an unknown type. */
  | { readonly kind: "write" }
  | { readonly kind: "lease"; readonly id: LeaseId; readonly isGrant: boolean }
  | { readonly kind: "compaction"; readonly revision: Revision }
  | { readonly kind: "enableAuth" }
  | {
      readonly kind: "alarm";
      readonly type: number;
      readonly id: HexMemberOrClusterId;
      readonly isRaised: boolean;
    }
  | WalMemberChange
  /** A member publishes its name and client URLs, which it does at each start. */
  | ({ readonly kind: "published"; readonly id: HexMemberOrClusterId } & Pick<
      MemberAttributes,
      "name" | "clientUrls"
    >)
  /** A write to a key of etcd's v2 API. */
  | { readonly kind: "v2" };

/**
 * The field numbers of etcd's InternalRaftRequest that change no client data: the id, the header, reads, lease
 * checkpoints, logins, and the cluster version.
 */
const IGNORED_REQUEST_FIELDS: ReadonlySet<number> = new Set([
  1, 100, 3, 11, 1012, 1013, 1102, 1106, 1107, 1202, 1300, 1302, 9900,
]);
const REQUEST_FIELD_NUMBERS = {
  v2: 2,
  put: 4,
  deleteRange: 5,
  transaction: 6,
  compaction: 7,
  leaseGrant: 8,
  leaseRevoke: 9,
  alarm: 10,
  enableAuth: 1000,
  publish: 1301,
} as const;
const ALARM_ACTION = { list: 0, raise: 1 } as const;
const ENTRY_TYPES = { normal: 0, configuration: 1 } as const;

/** Classifies a WAL entry. Returns null if it changes nothing, and throws if it is malformed. */
export function classifyWalEntry(entry: ProtoFields): WalChange | null {
  const type = entry.integerField(1);
  const data = entry.messageField(4);
  if (type === ENTRY_TYPES.normal) return classifyRaftRequest(data);
  const how = type === ENTRY_TYPES.configuration ? CONF_CHANGE_TYPES[data.integerField(2)] : undefined;
  if (how === undefined) return { kind: "write" };
  const json = data.messageField(4).encoded.toString();
  return {
    kind: "member",
    changeType: isPromotion(json) ? "promote" : how,
    id: readProtoFieldAsId(data, 3),
    member: parseMember(json) ?? EMPTY_MEMBER_ATTRIBUTES,
  };
}

function classifyRaftRequest(data: ProtoFields): WalChange | null {
  const cursor = new MessageCursor(data.encoded);
  for (let tag = cursor.nextTag(); tag !== null; tag = cursor.nextTag()) {
    const field = Math.floor(tag / 8);
    if (IGNORED_REQUEST_FIELDS.has(field)) {
      cursor.skip(tag & 7);
      continue;
    }
    const request = new ProtoFields(cursor.readMessage());
    switch (field) {
      case REQUEST_FIELD_NUMBERS.v2:
        // Field 2 is ambiguous. If `data` is an InternalRaftRequest, field 2 is a nested v2 request. If `data` is
        // itself a v2 request, field 2 is its method. Only in the second case is there also a field 3, the path.
        return classifyV2Request(data.repeatedMessageField(3).length === 0 ? request : data);
      case REQUEST_FIELD_NUMBERS.put:
      case REQUEST_FIELD_NUMBERS.deleteRange:
      case REQUEST_FIELD_NUMBERS.transaction:
        return { kind: "keys" };
      case REQUEST_FIELD_NUMBERS.alarm:
        return classifyAlarmRequest(request);
      case REQUEST_FIELD_NUMBERS.compaction:
        return { kind: "compaction", revision: request.integerField(1) };
      case REQUEST_FIELD_NUMBERS.leaseGrant:
      case REQUEST_FIELD_NUMBERS.leaseRevoke: {
        const isGrant = field === REQUEST_FIELD_NUMBERS.leaseGrant;
        return {
          kind: "lease",
          isGrant,
          id: request.bigIntegerField(isGrant ? 2 : 1),
        };
      }
      case REQUEST_FIELD_NUMBERS.enableAuth:
        return { kind: "enableAuth" };
      case REQUEST_FIELD_NUMBERS.publish:
        return decodeMemberAttributesRequest(request);
      default:
        return { kind: "write" };
    }
  }
  return null;
}

function classifyAlarmRequest(request: ProtoFields): WalChange | null {
  const action = request.integerField(1);
  if (action === ALARM_ACTION.list) return null;
  const isRaised = action === ALARM_ACTION.raise;
  return { kind: "alarm", type: request.integerField(3), id: readProtoFieldAsId(request, 2), isRaised };
}

function decodeMemberAttributesRequest(request: ProtoFields): WalChange {
  const attributes = request.messageField(2);
  return {
    kind: "published",
    id: readProtoFieldAsId(request, 1),
    name: attributes.byteStringField(1),
    clientUrls: attributes.repeatedByteStringField(2),
  };
}

/** Classifies a v2 request. Client keys are under /1. Up to etcd 3.5, members publish their attributes under /0. */
function classifyV2Request(request: ProtoFields): WalChange | null {
  const method = request.byteStringField(2);
  const path = request.byteStringField(3);
  const id = /^\/0\/members\/(\w+)\/attributes$/.exec(path)?.[1];
  if (method === "PUT" && id !== undefined) {
    const { name, clientUrls } =
      parseMember(request.messageField(4).encoded.toString()) ?? EMPTY_MEMBER_ATTRIBUTES;
    return { kind: "published", id, name, clientUrls };
  }
  return (method === "PUT" || method === "POST") && path.startsWith("/1/") ? { kind: "v2" } : null;
}

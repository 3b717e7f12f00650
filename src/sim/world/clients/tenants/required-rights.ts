/** The permissions that each request needs. This duplicates the table in net/methods.ts on purpose, to catch mistakes in it. */
import { ProtoFields } from "../../../../base/protobuf/proto-fields.ts";
import { intersection, prefixKeyRange } from "../../../../engine/kv/key-range.ts";
import { HISTORY_CHANGES_RPC } from "../../../../net/wire/history-codec.ts";
import { SIZES_UNDER_PREFIX_RPC } from "../../../../net/wire/sizes-codec.ts";
import { isSerializable } from "../../../model/evaluation.ts";
import { permissionsForOperation, permissionForKey, type ModelPermission } from "../../../model/rights.ts";
import { type SimEtcdRequest } from "../etcd-messages.ts";

const ROOT_ROLE_REQUIRED: readonly ModelPermission[] = [{ kind: "role", name: "root" }];

/** The permissions that each method needs. Unlisted methods need the root role. */
const PERMISSIONS_BY_METHOD: Readonly<Record<string, (request: ProtoFields) => readonly ModelPermission[]>> =
  {
    AuthStatus: () => [],
    LeaseGrant: () => [],
    MemberList: () => [],
    Moment: () => [],
    Status: () => [],
    Alarm: (request) => (request.integerField(1) === 0 ? [] : ROOT_ROLE_REQUIRED),
    UserGet: (request) => [{ kind: "user", name: request.byteStringField(1) }],
    RoleGet: (request) => [{ kind: "role", name: request.byteStringField(1) }],
    LeaseRevoke: (request) => [{ kind: "lease", access: "write", lease: request.bigIntegerField(1) }],
    LeaseKeepAlive: (request) => [{ kind: "lease", access: "write", lease: request.bigIntegerField(1) }],
    LeaseTimeToLive: (request) =>
      request.integerField(2) === 0
        ? []
        : [{ kind: "lease", access: "read", lease: request.bigIntegerField(1) }],
    LeaseLeases: () => [{ kind: "lease", access: "read", lease: null }],
    Lock: (request) => permissionsNeededToLock(`${request.byteStringField(1)}/`, request.bigIntegerField(2)),
    Campaign: (request) =>
      permissionsNeededToLock(`${request.byteStringField(1)}/`, request.bigIntegerField(2)),
    Proclaim: (request) =>
      permissionsNeededToLock(
        request.repeatedMessageField(1)[0]?.byteStringField(2) ?? "",
        request.repeatedMessageField(1)[0]?.bigIntegerField(4),
      ),
    Resign: (request) =>
      permissionsNeededToLock(request.repeatedMessageField(1)[0]?.byteStringField(2) ?? ""),
    Get: (request) => [permissionForKey("read", request.byteStringField(1))],
    Unlock: (request) => [permissionForKey("write", request.byteStringField(1))],
    Leader: (request) => [{ kind: "read", range: prefixKeyRange(`${request.byteStringField(1)}/`) }],
    Changes: ({ encoded }) => [
      { kind: "readPart", range: HISTORY_CHANGES_RPC.requestDeserialize(encoded).range },
    ],
    Children: ({ encoded }) => {
      const { prefix, range } = SIZES_UNDER_PREFIX_RPC.requestDeserialize(encoded);
      return [{ kind: "readPart", range: intersection(prefixKeyRange(prefix), range) }];
    },
  };

/** The methods that a member authorizes against its local state, which may be stale. */
const METHODS_USING_LOCAL_AUTH_STATE =
  /\/(Alarm|Defragment|Get|Hash|HashKV|LeaseKeepAlive|LeaseLeases|ListLimits|MemberList|Status)$/;

export function requiredRights({ method, body, operation }: SimEtcdRequest): readonly ModelPermission[] {
  if (operation !== undefined) return permissionsForOperation(operation);
  return PERMISSIONS_BY_METHOD[method.split("/")[1] ?? ""]?.(new ProtoFields(body)) ?? ROOT_ROLE_REQUIRED;
}

export function usesLocalAuthState({ method, operation }: SimEtcdRequest): boolean {
  return operation === undefined ? METHODS_USING_LOCAL_AUTH_STATE.test(method) : isSerializable(operation);
}

function permissionsNeededToLock(key: string, lease: bigint = 0n): readonly ModelPermission[] {
  return [
    permissionForKey("read", key),
    permissionForKey("write", key),
    { kind: "lease", access: "write", lease },
  ];
}

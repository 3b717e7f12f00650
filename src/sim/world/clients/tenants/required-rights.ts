/** The permissions that each request needs. This duplicates the table in net/methods.ts on purpose, to catch mistakes in it. */
import { intersection, keysWithPrefix } from "../../../../engine/kv/key-range.ts";
import { CHANGES } from "../../../../net/wire/history-codec.ts";
import { CHILDREN } from "../../../../net/wire/sizes-codec.ts";
import { isSerializable } from "../../../model/evaluation.ts";
import { rightsFor, keyRight, type Right } from "../../../model/rights.ts";
import { ProtoFields, type SimEtcdRequest } from "../etcd-messages.ts";

const ROOT: readonly Right[] = [{ kind: "role", name: "root" }];

/** The permissions that each method needs. Unlisted methods need the root role. */
const RIGHTS: Readonly<Record<string, (request: ProtoFields) => readonly Right[]>> = {
  AuthStatus: () => [],
  LeaseGrant: () => [],
  MemberList: () => [],
  Moment: () => [],
  Status: () => [],
  Alarm: (request) => (request.integer(1) === 0 ? [] : ROOT),
  UserGet: (request) => [{ kind: "user", name: request.bytes(1) }],
  RoleGet: (request) => [{ kind: "role", name: request.bytes(1) }],
  LeaseRevoke: (request) => [{ kind: "lease", access: "write", lease: request.bigInteger(1) }],
  LeaseKeepAlive: (request) => [{ kind: "lease", access: "write", lease: request.bigInteger(1) }],
  LeaseTimeToLive: (request) =>
    request.integer(2) === 0 ? [] : [{ kind: "lease", access: "read", lease: request.bigInteger(1) }],
  LeaseLeases: () => [{ kind: "lease", access: "read", lease: null }],
  Lock: (request) => lockRights(`${request.bytes(1)}/`, request.bigInteger(2)),
  Campaign: (request) => lockRights(`${request.bytes(1)}/`, request.bigInteger(2)),
  Proclaim: (request) =>
    lockRights(request.messages(1)[0]?.bytes(2) ?? "", request.messages(1)[0]?.bigInteger(4)),
  Resign: (request) => lockRights(request.messages(1)[0]?.bytes(2) ?? ""),
  Get: (request) => [keyRight("read", request.bytes(1))],
  Unlock: (request) => [keyRight("write", request.bytes(1))],
  Leader: (request) => [{ kind: "read", range: keysWithPrefix(`${request.bytes(1)}/`) }],
  Changes: ({ encoded }) => [{ kind: "readPart", range: CHANGES.requestDeserialize(encoded).range }],
  Children: ({ encoded }) => {
    const { prefix, range } = CHILDREN.requestDeserialize(encoded);
    return [{ kind: "readPart", range: intersection(keysWithPrefix(prefix), range) }];
  },
};

/** The methods that a member authorizes against its local state, which may be stale. */
const LOCALLY_AUTHORIZED =
  /\/(Alarm|Defragment|Get|Hash|HashKV|LeaseKeepAlive|LeaseLeases|ListLimits|MemberList|Status)$/;

export function requiredRights({ method, body, operation }: SimEtcdRequest): readonly Right[] {
  if (operation !== undefined) return rightsFor(operation);
  return RIGHTS[method.split("/")[1] ?? ""]?.(new ProtoFields(body)) ?? ROOT;
}

export function isCheckedLocally({ method, operation }: SimEtcdRequest): boolean {
  return operation === undefined ? LOCALLY_AUTHORIZED.test(method) : isSerializable(operation);
}

function lockRights(key: string, lease: bigint = 0n): readonly Right[] {
  return [keyRight("read", key), keyRight("write", key), { kind: "lease", access: "write", lease }];
}

/** Encodes permissions as protobuf. This is separate from permission.ts, which the dashboard imports: browsers have no Buffer. */
import { encodeMessage } from "../../../base/protobuf/message-writer.ts";
import { onlyKeyOf } from "../key-range.ts";
import { ACCESS_TYPES, type Permission } from "./permission.ts";

/** Returns the fields of an authpb.Permission of etcd. */
export function permissionFields({ range, access }: Permission): {
  permType: number;
  key: string;
  range_end: string;
} {
  const end = onlyKeyOf(range) === null ? (range.end ?? "\0") : "";
  return { permType: ACCESS_TYPES.indexOf(access), key: range.start, range_end: end };
}

export function encodePermission(permission: Permission): Buffer {
  const { permType, key, range_end } = permissionFields(permission);
  return encodeMessage([
    [1, permType],
    [2, key],
    [3, range_end],
  ]);
}

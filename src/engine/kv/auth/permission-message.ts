/** Not in permission.ts, because the dashboard imports that, and browsers have no Buffer. */
import { encodeMessage } from "../../../base/protobuf/message-writer.ts";
import { onlyKeyOf } from "../key-range.ts";
import { ACCESS, type Permission } from "./permission.ts";

/** Returns an authpb.Permission of etcd. */
export function encodePermission({ range, access }: Permission): Buffer {
  const end = range.end ?? "\0";
  return encodeMessage([
    [1, ACCESS.indexOf(access)],
    [2, range.start],
    [3, onlyKeyOf(range) === null ? end : ""],
  ]);
}

import { unreachable } from "../../../base/assert.ts";
import type { AuthChange } from "../../../engine/kv/auth/auth-change.ts";
import { ACCESS_TYPES } from "../../../engine/kv/auth/permission.ts";
import { nestedField, keyRangeFields, request, type SimEtcdRequest } from "./etcd-messages.ts";

/**
 * Encodes a change as a request to etcd's Auth service. `passwordHash` is sent as the password, because simulated
 * servers do not hash passwords.
 */
export function authRequest(change: AuthChange): SimEtcdRequest {
  switch (change.kind) {
    case "enable":
      return request("Auth/AuthEnable");
    case "disable":
      return request("Auth/AuthDisable");
    case "addUser":
      return request("Auth/UserAdd", [1, change.user], [2, change.passwordHash ?? ""]);
    case "setPassword":
      return request("Auth/UserChangePassword", [1, change.user], [2, change.passwordHash ?? ""]);
    case "deleteUser":
      return request("Auth/UserDelete", [1, change.user]);
    case "grantRole":
      return request("Auth/UserGrantRole", [1, change.user], [2, change.role]);
    case "revokeRole":
      return request("Auth/UserRevokeRole", [1, change.user], [2, change.role]);
    case "addRole":
      return request("Auth/RoleAdd", [1, change.role]);
    case "deleteRole":
      return request("Auth/RoleDelete", [1, change.role]);
    case "grantPermission": {
      const permission = nestedField(
        2,
        [1, ACCESS_TYPES.indexOf(change.access)],
        ...keyRangeFields(change.range, 2, 3),
      );
      return request("Auth/RoleGrantPermission", [1, change.role], permission);
    }
    case "revokePermission":
      return request("Auth/RoleRevokePermission", [1, change.role], ...keyRangeFields(change.range, 2, 3));
    default:
      return unreachable(change);
  }
}

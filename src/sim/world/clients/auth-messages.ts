import { unreachable } from "../../../base/assert.ts";
import type { AuthChange } from "../../../engine/kv/auth/auth-change.ts";
import { ACCESS_TYPES } from "../../../engine/kv/auth/permission.ts";
import { nestedField, keyRangeFields, etcdRequest, type SimEtcdRequest } from "./etcd-messages.ts";

/**
 * Encodes a change as a request to etcd's Auth service. Simulated servers do not hash passwords, so
 * `change.passwordHash` is simply the password.
 */
export function etcdRequestForAuthChange(change: AuthChange): SimEtcdRequest {
  switch (change.kind) {
    case "enable":
      return etcdRequest("Auth/AuthEnable");
    case "disable":
      return etcdRequest("Auth/AuthDisable");
    case "replaceTokenKey":
      return etcdRequest("raft.Tokens/ReplaceTokenKey");
    case "addUser":
      return etcdRequest("Auth/UserAdd", [1, change.user], [2, change.passwordHash ?? ""]);
    case "setPassword":
      return etcdRequest("Auth/UserChangePassword", [1, change.user], [2, change.passwordHash ?? ""]);
    case "deleteUser":
      return etcdRequest("Auth/UserDelete", [1, change.user]);
    case "grantRole":
      return etcdRequest("Auth/UserGrantRole", [1, change.user], [2, change.role]);
    case "revokeRole":
      return etcdRequest("Auth/UserRevokeRole", [1, change.user], [2, change.role]);
    case "addRole":
      return etcdRequest("Auth/RoleAdd", [1, change.role]);
    case "deleteRole":
      return etcdRequest("Auth/RoleDelete", [1, change.role]);
    case "grantPermission": {
      const permission = nestedField(
        2,
        [1, ACCESS_TYPES.indexOf(change.access)],
        ...keyRangeFields(change.range, 2, 3),
      );
      return etcdRequest("Auth/RoleGrantPermission", [1, change.role], permission);
    }
    case "revokePermission":
      return etcdRequest(
        "Auth/RoleRevokePermission",
        [1, change.role],
        ...keyRangeFields(change.range, 2, 3),
      );
    case "revokeCertificate":
    case "unrevokeCertificate": {
      // The time is left out, so the member takes it from its own clock.
      const { id, name } = change.revocation;
      const method = change.kind === "revokeCertificate" ? "RevokeCertificate" : "UnrevokeCertificate";
      return etcdRequest(`raft.Certificates/${method}`, id === "*" ? [2, name] : [1, id]);
    }
    default:
      return unreachable(change);
  }
}

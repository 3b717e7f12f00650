/** Users and roles by the rules of etcd. */
import { unreachable } from "../../base/assert.ts";
import type { AuthChange } from "../../engine/kv/auth/auth-change.ts";
import type { Permission } from "../../engine/kv/auth/permission.ts";

export interface ModelAuthState {
  isEnabled: boolean;
  /** The number of times that authentication has been enabled, or its key replaced. Each invalidates all earlier tokens. */
  tokenEpoch: number;
  /** The roles of each user. */
  readonly rolesByUser: Map<string, Set<string>>;
  /** Each user's password. Clients never set the same password twice. */
  readonly passwords: Map<string, string | null>;
  /** Maps each role to its permissions, which are indexed by key range. */
  readonly permissionsByRole: Map<string, Map<string, Permission>>;
  /** The time of each revocation, by the id of its certificate, or by "*" and a name. */
  readonly revocations: Map<string, number>;
}

export const USER_NOT_FOUND = "user name not found";
export const ROLE_NOT_FOUND = "role name not found";
const INVALID_AUTH_MANAGEMENT_MESSAGE = "invalid auth management";

/** Applies a change of users or roles to `state`. Returns etcd's error message, or null on success. */
export function applyModelAuthChange(state: ModelAuthState, change: AuthChange): string | null {
  const { isEnabled, rolesByUser, passwords, permissionsByRole, revocations } = state;
  const held = "user" in change ? rolesByUser.get(change.user) : rolesByUser.get("root");
  const permissions = "role" in change ? permissionsByRole.get(change.role) : undefined;
  const concernsRoot =
    (!("user" in change) || change.user === "root") && (!("role" in change) || change.role === "root");
  switch (change.kind) {
    case "enable":
      if (held === undefined) return "root user does not exist";
      if (!held.has("root")) return "root user does not have root role";
      if (!isEnabled) state.tokenEpoch += 1;
      state.isEnabled = true;
      return null;
    case "disable":
      state.isEnabled = false;
      return null;
    case "replaceTokenKey":
      if (isEnabled) state.tokenEpoch += 1;
      return null;
    case "addUser":
      if (held !== undefined) return "user name already exists";
      rolesByUser.set(change.user, new Set());
      passwords.set(change.user, change.passwordHash);
      return null;
    case "setPassword":
      passwords.set(change.user, change.passwordHash);
      return held === undefined ? USER_NOT_FOUND : null;
    case "deleteUser":
      if (isEnabled && concernsRoot) return INVALID_AUTH_MANAGEMENT_MESSAGE;
      passwords.delete(change.user);
      return rolesByUser.delete(change.user) ? null : USER_NOT_FOUND;
    case "grantRole":
      if (held === undefined) return USER_NOT_FOUND;
      if (permissions === undefined && change.role !== "root") return ROLE_NOT_FOUND;
      held.add(change.role);
      return null;
    case "revokeRole":
      if (isEnabled && concernsRoot) return INVALID_AUTH_MANAGEMENT_MESSAGE;
      if (held === undefined) return USER_NOT_FOUND;
      return held.delete(change.role) ? null : "role is not granted to the user";
    case "addRole":
      if (permissions !== undefined) return "role name already exists";
      permissionsByRole.set(change.role, new Map());
      return null;
    case "deleteRole":
      if (isEnabled && concernsRoot) return INVALID_AUTH_MANAGEMENT_MESSAGE;
      if (!permissionsByRole.delete(change.role)) return ROLE_NOT_FOUND;
      for (const ofUser of rolesByUser.values()) ofUser.delete(change.role);
      return null;
    case "grantPermission":
      permissions?.set(`${change.range.start} ${change.range.end}`, change);
      return permissions === undefined ? ROLE_NOT_FOUND : null;
    case "revokePermission":
      if (permissions === undefined) return ROLE_NOT_FOUND;
      return permissions.delete(`${change.range.start} ${change.range.end}`)
        ? null
        : "permission is not granted to the role";
    case "revokeCertificate": {
      const { id, name, revokedAtMs } = change.revocation;
      if (id === "*") revocations.set(id + name, Math.max(revocations.get(id + name) ?? 0, revokedAtMs));
      else revocations.getOrInsert(id, revokedAtMs);
      return null;
    }
    case "unrevokeCertificate": {
      const { id, name } = change.revocation;
      revocations.delete(id === "*" ? id + name : id);
      return null;
    }
    default:
      return unreachable(change);
  }
}

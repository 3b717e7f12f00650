import { hash } from "node:crypto";
import { unreachable } from "../../../base/assert.ts";
import type { ByteString } from "../../../base/byte-string.ts";
import type { KeyRange } from "../key-range.ts";
import { ROOT_NAME } from "../log-rules.ts";
import type { AuthChange } from "./auth-change.ts";
import { comparePermissionRanges, PermittedKeys, type Permission } from "./permission.ts";
import { withoutRevocation, withRevocation, type Revocation } from "./revocations.ts";

export interface User {
  /** The hash of the password, or null if the user cannot log in with a password. */
  readonly passwordHash: string | null;
  /** The auth revision at which the password was set. Tokens issued before it are invalid. */
  readonly passwordRevision: number;
  /** The user's role names, sorted. */
  readonly roles: readonly ByteString[];
}

/** Why a change of users and roles was refused. */
export type AuthRefusal =
  | "userExists"
  | "userNotFound"
  | "roleExists"
  | "roleNotFound"
  | "roleNotGranted"
  | "permissionNotGranted"
  | "rootUserMissing"
  | "rootRoleMissing"
  /** The change would delete the root user or role, or revoke that role from root, while authentication is enabled. */
  | "rootNeeded";

interface AuthContent {
  /** The auth revision. It starts at 1 and grows with each change. */
  readonly revision: number;
  /**
   * Null while authentication is disabled. A new value ends all tokens. Backups contain it, so it signs no token, and only
   * selects the secrets that do (auth/token-secrets.ts).
   */
  readonly tokenKey: string | null;
  readonly users: ReadonlyMap<ByteString, User>;
  readonly roles: ReadonlyMap<ByteString, readonly Permission[]>;
  /** The revoked client certificates. They are refused whether or not authentication is enabled. */
  readonly revocations: readonly Revocation[];
}

/**
 * The merged ranges of each role, by its list of permissions. An entry is no larger than twice its list, and goes with it.
 * Nothing is kept for a user or a combination of roles, because memory would then grow with users times permissions.
 */
const mergedRoles = new WeakMap<readonly Permission[], Readonly<Record<"read" | "write", PermittedKeys>>>();

const NO_PERMISSIONS: readonly Permission[] = [];

/**
 * An import from etcd derives the token signing key from the users' password hashes. If no user has a password, it uses
 * this placeholder. No user can log in then, so no token is issued. The hash of the first password that is set later
 * becomes the real signing key.
 */
export const DUMMY_TOKEN_SIGNING_KEY = "none";

export const RETIRED_TOKEN_KEY_PREFIX = "retired:";

/** Returns what replaces a token key when the cluster reaches version 5, so that later backups do not reveal that key. */
export function retiredTokenKey(tokenKey: string): string {
  return RETIRED_TOKEN_KEY_PREFIX + hash("sha256", `cluster ${tokenKey}`, "base64url");
}

const INITIAL_AUTH_CONTENT: AuthContent = {
  revision: 1,
  tokenKey: null,
  users: new Map(),
  roles: new Map(),
  revocations: [],
};

/** Users, roles, and whether authentication is enabled. The state is immutable, so a snapshot needs no copy. */
export class AuthState implements AuthContent {
  readonly revision: number;
  readonly tokenKey: string | null;
  readonly users: ReadonlyMap<ByteString, User>;
  readonly roles: ReadonlyMap<ByteString, readonly Permission[]>;
  readonly revocations: readonly Revocation[];

  constructor({ revision, tokenKey, users, roles, revocations }: AuthContent = INITIAL_AUTH_CONTENT) {
    this.revision = revision;
    this.tokenKey = tokenKey;
    this.users = users;
    this.roles = roles;
    this.revocations = revocations;
  }

  /** Whether users and roles have never been changed. */
  get hasNeverChanged(): boolean {
    return this.revision === INITIAL_AUTH_CONTENT.revision;
  }

  get isEnabled(): boolean {
    return this.tokenKey !== null;
  }

  /** Returns whether the user may do everything. */
  isRoot(user: ByteString): boolean {
    return this.users.get(user)?.roles.includes(ROOT_NAME) === true;
  }

  /** Returns whether the user may read, or write, every key of the range. */
  permits(user: ByteString, access: "read" | "write", range: KeyRange): boolean {
    const roles = this.users.get(user)?.roles ?? [];
    if (roles.includes(ROOT_NAME)) return true;
    const sets = roles.map(
      (role) => mergedRoles.getOrInsertComputed(this.roles.get(role) ?? NO_PERMISSIONS, mergeRole)[access],
    );
    return PermittedKeys.coverTogether(sets, range);
  }

  /** Returns the state with `retiredTokenKey`. Users and roles do not change, so the revision stays. */
  withRetiredTokenKey(): AuthState {
    const { revision, tokenKey, users, roles, revocations } = this;
    if (tokenKey === null || tokenKey === DUMMY_TOKEN_SIGNING_KEY) return this;
    return new AuthState({ revision, tokenKey: retiredTokenKey(tokenKey), users, roles, revocations });
  }

  /** Returns the state after a change, or why the change is refused. */
  withChange(change: AuthChange): AuthState | AuthRefusal {
    switch (change.kind) {
      case "enable":
        if (this.isEnabled) return this;
        if (!this.users.has(ROOT_NAME)) return "rootUserMissing";
        return this.isRoot(ROOT_NAME)
          ? this.#withChangesAndNextRevision({ tokenKey: change.tokenKey })
          : "rootRoleMissing";
      case "disable":
        return this.isEnabled ? this.#withChangesAndNextRevision({ tokenKey: null }) : this;
      case "replaceTokenKey":
        return this.isEnabled ? this.#withChangesAndNextRevision({ tokenKey: change.tokenKey }) : this;
      case "addRole":
        return this.roles.has(change.role) ? "roleExists" : this.#withRole(change.role, []);
      case "deleteRole":
        return this.#withoutRole(change.role);
      case "grantPermission":
      case "revokePermission": {
        const permissions = this.roles.get(change.role);
        if (permissions === undefined) return "roleNotFound";
        const others = permissions.filter(({ range }) => !isSameRange(range, change.range));
        if (change.kind === "grantPermission") {
          const { range, access } = change;
          return this.#withRole(
            change.role,
            [...others, { range, access }].toSorted(comparePermissionRanges),
          );
        }
        const isMissing = others.length === permissions.length;
        return isMissing ? "permissionNotGranted" : this.#withRole(change.role, others);
      }
      case "revokeCertificate":
        return this.#withRevocations(withRevocation(this.revocations, change.revocation));
      case "unrevokeCertificate":
        return this.#withRevocations(withoutRevocation(this.revocations, change.revocation));
      default:
        return this.#withUserChange(change);
    }
  }

  #withUserChange(change: Extract<AuthChange, { readonly user: ByteString }>): AuthState | AuthRefusal {
    const { kind, user: name } = change;
    const user = this.users.get(name);
    if (kind === "addUser") {
      if (user !== undefined) return "userExists";
      const { passwordHash } = change;
      return this.#withUser(name, { passwordHash, passwordRevision: this.revision + 1, roles: [] });
    }
    const isRootNeeded = this.isEnabled && name === ROOT_NAME;
    if (isRootNeeded && (kind === "deleteUser" || (kind === "revokeRole" && change.role === ROOT_NAME))) {
      return "rootNeeded";
    }
    if (user === undefined) return "userNotFound";
    switch (kind) {
      case "setPassword": {
        const { passwordHash } = change;
        return this.#withUser(name, { ...user, passwordHash, passwordRevision: this.revision + 1 });
      }
      case "deleteUser":
        return this.#withChangesAndNextRevision({ users: withoutKey(this.users, name) });
      case "grantRole": {
        const { role } = change;
        if (role !== ROOT_NAME && !this.roles.has(role)) return "roleNotFound";
        if (user.roles.includes(role)) return this;
        return this.#withUser(name, { ...user, roles: [...user.roles, role].toSorted() });
      }
      case "revokeRole": {
        const roles = user.roles.filter((role) => role !== change.role);
        return roles.length === user.roles.length
          ? "roleNotGranted"
          : this.#withUser(name, { ...user, roles });
      }
      default:
        return unreachable(kind);
    }
  }

  /** Deletes a role, and revokes it from all users. */
  #withoutRole(name: ByteString): AuthState | AuthRefusal {
    if (this.isEnabled && name === ROOT_NAME) return "rootNeeded";
    if (!this.roles.has(name)) return "roleNotFound";
    const users = new Map(this.users);
    for (const [userName, user] of this.users)
      if (user.roles.includes(name))
        users.set(userName, { ...user, roles: user.roles.filter((role) => role !== name) });
    return this.#withChangesAndNextRevision({ users, roles: withoutKey(this.roles, name) });
  }

  #withUser(name: ByteString, user: User): AuthState {
    const tokenKey =
      this.tokenKey === DUMMY_TOKEN_SIGNING_KEY
        ? (user.passwordHash ?? DUMMY_TOKEN_SIGNING_KEY)
        : this.tokenKey;
    return this.#withChangesAndNextRevision({ tokenKey, users: new Map(this.users).set(name, user) });
  }

  #withRole(name: ByteString, permissions: readonly Permission[]): AuthState {
    return this.#withChangesAndNextRevision({ roles: new Map(this.roles).set(name, permissions) });
  }

  #withRevocations(revocations: readonly Revocation[]): AuthState {
    return revocations === this.revocations ? this : this.#withChangesAndNextRevision({ revocations });
  }

  #withChangesAndNextRevision(changed: Partial<AuthContent>): AuthState {
    const { revision, tokenKey, users, roles, revocations } = this;
    return new AuthState({ tokenKey, users, roles, revocations, ...changed, revision: revision + 1 });
  }

  /** Returns the permissions of all roles of a user. */
  permissionsGrantedTo(user: ByteString): readonly Permission[] {
    return this.users.get(user)?.roles.flatMap((role) => this.roles.get(role) ?? []) ?? [];
  }
}

function mergeRole(permissions: readonly Permission[]): Readonly<Record<"read" | "write", PermittedKeys>> {
  return { read: new PermittedKeys(permissions, "read"), write: new PermittedKeys(permissions, "write") };
}

function isSameRange(a: KeyRange, b: KeyRange): boolean {
  return a.start === b.start && a.end === b.end;
}

function withoutKey<K, V>(map: ReadonlyMap<K, V>, key: K): ReadonlyMap<K, V> {
  const rest = new Map(map);
  rest.delete(key);
  return rest;
}

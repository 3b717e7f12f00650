/**
 * Encodes users and roles as sections of a snapshot (see kv-state.ts). The sections are omitted if users and roles have
 * never been changed.
 *
 *   {"auth":[9,"<key>"]}                           auth revision, token signing key ("" if authentication is disabled)
 *   {"roles":["reader"]}                           role name
 *   {"permissions":["reader","a","b","read"]}      role, range start, range end (null if unbounded), access
 *   {"users":["ann","<hash>",7]}                   user, password hash ("" if none), auth revision when it was set
 *   {"userRoles":["ann","reader"]}                 user, granted role
 *   {"revocations":["*","ann",17,0]}               certificate id, name, revoked at, expires at (revocations.ts)
 *
 * The last section is omitted while it is empty, because releases before cluster version 6 do not know it.
 */
import type { ByteString } from "../../../base/byte-string.ts";
import { ROOT_NAME } from "../log-rules.ts";
import { AuthState, type User } from "./auth-state.ts";
import { ACCESS_TYPES, comparePermissionRanges, type Permission } from "./permission.ts";
import { revocationKey, type Revocation } from "./revocations.ts";
import { isNonNegativeInteger } from "../state/sections.ts";

export const AUTH_SECTIONS = ["auth", "roles", "permissions", "users", "userRoles", "revocations"] as const;

export type AuthSectionName = (typeof AUTH_SECTIONS)[number];

type SectionValue = string | number | null;
type SectionValues = readonly SectionValue[];

/** Each snapshot section is a flat array. This is the number of consecutive values that make up one item, such as one user. */
const TUPLE_LENGTH_BY_SECTION: Readonly<Record<AuthSectionName, number>> = {
  auth: 2,
  roles: 1,
  permissions: 4,
  users: 3,
  userRoles: 2,
  revocations: 4,
};

/** Serializes the users and roles. Returns one pair for each section: its name, and the values of all its items. */
export function authSectionValues(state: AuthState): readonly (readonly [AuthSectionName, SectionValues])[] {
  if (state.hasNeverChanged) return [];
  const permissions: SectionValue[] = [];
  const users: SectionValue[] = [];
  const userRoles: SectionValue[] = [];
  state.roles.forEach((granted, name) => {
    for (const { range, access } of granted) permissions.push(name, range.start, range.end, access);
  });
  state.users.forEach(({ passwordHash, passwordRevision, roles }, name) => {
    users.push(name, passwordHash ?? "", passwordRevision);
    for (const role of roles) userRoles.push(name, role);
  });
  const revocations = state.revocations.flatMap(({ id, name, revokedAtMs, expiresAtMs }) => [
    id,
    name,
    revokedAtMs,
    expiresAtMs,
  ]);
  return [
    ["auth", [state.revision, state.tokenKey ?? ""]],
    ["roles", [...state.roles.keys()]],
    ["permissions", permissions],
    ["users", users],
    ["userRoles", userRoles],
    ...(revocations.length === 0 ? [] : [["revocations", revocations] as const]),
  ];
}

/** Returns the sections of `authSectionValues`, split into items. */
export function authSectionItems(
  state: AuthState,
): readonly (readonly [AuthSectionName, readonly SectionValues[]])[] {
  return authSectionValues(state).map(([section, values]) => {
    const width = TUPLE_LENGTH_BY_SECTION[section];
    const itemAt = (_: unknown, at: number): SectionValues => values.slice(at * width, (at + 1) * width);
    return [section, Array.from({ length: values.length / width }, itemAt)];
  });
}

/** Restores users and roles from a snapshot. Rejects duplicate, unsorted or inconsistent items. */
export class AuthLoader {
  #revision = new AuthState().revision;
  #tokenKey: string | null = null;
  readonly #users = new Map<ByteString, User & { readonly roles: ByteString[] }>();
  readonly #roles = new Map<ByteString, Permission[]>();
  readonly #revocationsByKey = new Map<string, Revocation>();

  /** Loads the next snapshot section. Returns false if its content is invalid. */
  add(section: AuthSectionName, values: readonly unknown[]): boolean {
    const width = TUPLE_LENGTH_BY_SECTION[section];
    if (values.length % width !== 0) return false;
    for (let at = 0; at < values.length; at += width) {
      if (!this.#addItem(section, values.slice(at, at + width))) return false;
    }
    return true;
  }

  /** Returns the loaded state, or null if authentication is enabled without a root user that has the root role. */
  finish(): AuthState | null {
    const [revision, tokenKey, users, roles] = [this.#revision, this.#tokenKey, this.#users, this.#roles];
    const revocations = [...this.#revocationsByKey.values()];
    const state = new AuthState({ revision, tokenKey, users, roles, revocations });
    return state.isEnabled && !state.isRoot(ROOT_NAME) ? null : state;
  }

  #addItem(section: AuthSectionName, [first, second, third, fourth]: readonly unknown[]): boolean {
    if (section === "auth") {
      if (this.#revision !== new AuthState().revision || typeof second !== "string") return false;
      if (!isNonNegativeInteger(first) || first <= this.#revision) return false;
      [this.#revision, this.#tokenKey] = [first, second === "" ? null : second];
      return true;
    }
    // Items of all other sections start with a non-empty name, and must follow the "auth" section. If `#revision` still
    // has its initial value, the "auth" section has not been read yet.
    if (typeof first !== "string" || first === "" || this.#revision === new AuthState().revision)
      return false;
    switch (section) {
      case "roles":
        if (this.#roles.has(first)) return false;
        this.#roles.set(first, []);
        return true;
      case "permissions":
        return this.#addPermission(first, second, third, fourth);
      case "users":
        if (this.#users.has(first) || typeof second !== "string") return false;
        if (!isNonNegativeInteger(third) || third > this.#revision) return false;
        this.#users.set(first, {
          passwordHash: second === "" ? null : second,
          passwordRevision: third,
          roles: [],
        });
        return true;
      case "userRoles": {
        const roles = this.#users.get(first)?.roles;
        if (roles === undefined || typeof second !== "string" || second <= (roles.at(-1) ?? "")) return false;
        if (second !== ROOT_NAME && !this.#roles.has(second)) return false;
        roles.push(second);
        return true;
      }
      case "revocations":
        return this.#addRevocation(first, second, third, fourth);
    }
  }

  #addRevocation(id: string, name: unknown, revokedAtMs: unknown, expiresAtMs: unknown): boolean {
    if (typeof name !== "string" || !isNonNegativeInteger(revokedAtMs) || !isNonNegativeInteger(expiresAtMs))
      return false;
    const key = revocationKey({ id, name });
    if (this.#revocationsByKey.has(key)) return false;
    this.#revocationsByKey.set(key, { id, name, revokedAtMs, expiresAtMs });
    return true;
  }

  #addPermission(role: ByteString, start: unknown, end: unknown, granted: unknown): boolean {
    const permissions = this.#roles.get(role);
    const access = ACCESS_TYPES.find((each) => each === granted);
    if (permissions === undefined || access === undefined) return false;
    if (typeof start !== "string" || (typeof end !== "string" && end !== null)) return false;
    const permission = { range: { start, end }, access };
    const last = permissions.at(-1);
    if (last !== undefined && comparePermissionRanges(last, permission) >= 0) return false;
    permissions.push(permission);
    return true;
  }
}

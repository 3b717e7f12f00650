/**
 * Users and roles in snapshots (kv-state.ts). There are no such sections before the first change.
 *
 *   {"auth":[9,"<key>"]}                           the revision, and the key that signs tokens; "": not enabled
 *   {"roles":["reader"]}                           their names
 *   {"permissions":["reader","a","b","read"]}      role, start and end of the range, access; null: there is no end
 *   {"users":["ann","<hash>",7]}                   name, hash of the password or "", and the revision when it was set
 *   {"userRoles":["ann","reader"]}                 user and role
 */
import type { ByteString } from "../../../base/byte-string.ts";
import { ROOT } from "../log-rules.ts";
import { AuthState, type User } from "./auth-state.ts";
import { ACCESS_TYPES, byRange, type Permission } from "./permission.ts";
import { isCount } from "../state/sections.ts";

export const AUTH_SECTIONS = ["auth", "roles", "permissions", "users", "userRoles"] as const;

export type AuthSection = (typeof AUTH_SECTIONS)[number];

type SectionItem = readonly (string | number | null)[];

/** How many values an item of a section has. */
const VALUES_PER_ITEM: Readonly<Record<AuthSection, number>> = {
  auth: 2,
  roles: 1,
  permissions: 4,
  users: 3,
  userRoles: 2,
};

/** Returns the users and roles as the items of each snapshot section. */
export function authSectionItems(
  state: AuthState,
): readonly (readonly [AuthSection, readonly SectionItem[]])[] {
  const { revision, tokenKey, users, roles } = state;
  if (state.isInitial) return [];
  return [
    ["auth", [[revision, tokenKey ?? ""]]],
    ["roles", Array.from(roles.keys(), (name) => [name])],
    [
      "permissions",
      Array.from(roles).flatMap(([name, permissions]) => {
        return permissions.map(({ range, access }) => [name, range.start, range.end, access]);
      }),
    ],
    [
      "users",
      Array.from(users, ([name, { passwordHash, passwordRevision }]) => {
        return [name, passwordHash ?? "", passwordRevision];
      }),
    ],
    ["userRoles", Array.from(users).flatMap(([name, user]) => user.roles.map((role) => [name, role]))],
  ];
}

/** Restores users and roles from a snapshot. Rejects duplicate, unsorted or inconsistent items. */
export class AuthLoader {
  #revision = new AuthState().revision;
  #tokenKey: string | null = null;
  readonly #users = new Map<ByteString, User & { readonly roles: ByteString[] }>();
  readonly #roles = new Map<ByteString, Permission[]>();

  /** Adds the content of the next section. Returns false if it is refused. */
  add(section: AuthSection, values: readonly unknown[]): boolean {
    const width = VALUES_PER_ITEM[section];
    if (values.length % width !== 0) return false;
    for (let at = 0; at < values.length; at += width) {
      if (!this.#addItem(section, values.slice(at, at + width))) return false;
    }
    return true;
  }

  /** Returns the loaded state, or null if authentication is enabled without a root user that has the root role. */
  finish(): AuthState | null {
    const [revision, tokenKey, users, roles] = [this.#revision, this.#tokenKey, this.#users, this.#roles];
    const state = new AuthState({ revision, tokenKey, users, roles });
    return state.isEnabled && !state.isRoot(ROOT) ? null : state;
  }

  #addItem(section: AuthSection, [first, second, third, fourth]: readonly unknown[]): boolean {
    if (section === "auth") {
      if (this.#revision !== new AuthState().revision || typeof second !== "string") return false;
      if (!isCount(first) || first <= this.#revision) return false;
      [this.#revision, this.#tokenKey] = [first, second === "" ? null : second];
      return true;
    }
    // The "auth" section must come first: a state with users or roles is past the initial auth revision.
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
        if (!isCount(third) || third > this.#revision) return false;
        this.#users.set(first, {
          passwordHash: second === "" ? null : second,
          passwordRevision: third,
          roles: [],
        });
        return true;
      case "userRoles": {
        const roles = this.#users.get(first)?.roles;
        if (roles === undefined || typeof second !== "string" || second <= (roles.at(-1) ?? "")) return false;
        if (second !== ROOT && !this.#roles.has(second)) return false;
        roles.push(second);
        return true;
      }
    }
  }

  #addPermission(role: ByteString, start: unknown, end: unknown, granted: unknown): boolean {
    const permissions = this.#roles.get(role);
    const access = ACCESS_TYPES.find((each) => each === granted);
    if (permissions === undefined || access === undefined) return false;
    if (typeof start !== "string" || (typeof end !== "string" && end !== null)) return false;
    const permission = { range: { start, end }, access };
    const last = permissions.at(-1);
    if (last !== undefined && byRange(last, permission) >= 0) return false;
    permissions.push(permission);
    return true;
  }
}

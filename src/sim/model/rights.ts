/** A model of etcd's authorization: which permissions a call needs, and whether a user has them. */
import type { KeyRange } from "../../engine/kv/key-range.ts";
import type { LeaseId } from "../../engine/kv/key-version.ts";
import type { KvOperation } from "../../engine/kv/txn/transaction.ts";
import { rangeContains, rangesOverlap, type KeyspaceHistory } from "./key-history.ts";
import type { ModelSnapshot } from "./store-model.ts";
import type { ModelAuthState } from "./users.ts";

/** The lifetime of auth tokens, short enough that some expire during a simulation. */
export const TOKEN_LIFETIME_MS = 1500;

export type AuthVerdict = "allowed" | "user name is empty" | "invalid auth token" | "permission denied";

/** The credentials for which an auth token was issued. */
export interface ModelTokenCredentials {
  readonly user: string;
  readonly password: string;
  readonly tokenEpoch: number;
}

type Access = "read" | "write";

/** A permission that a call needs besides a login. Root has all permissions. */
export type ModelPermission =
  | { readonly kind: Access | "readPart"; readonly range: KeyRange }
  /** Permission to access every key attached to `lease`. If `lease` is null, every key that has a lease. */
  | { readonly kind: "lease"; readonly access: Access; readonly lease: LeaseId | null }
  | { readonly kind: "user" | "role"; readonly name: string };

export function expectedAuthVerdict(
  { authState, revision }: ModelSnapshot,
  history: KeyspaceHistory,
  login: ModelTokenCredentials | null,
  rights: readonly ModelPermission[],
): AuthVerdict {
  if (!authState.isEnabled) return "allowed";
  if (login === null) return "user name is empty";
  const { user, password, tokenEpoch } = login;
  if (tokenEpoch !== authState.tokenEpoch || password !== authState.passwords.get(user))
    return "invalid auth token";
  const has = (right: ModelPermission): boolean => {
    switch (right.kind) {
      case "user":
        return right.name === user;
      case "role":
        return authState.rolesByUser.get(user)?.has(right.name) === true;
      case "readPart":
        return permittedRanges(authState, user, "read").some((range) => rangesOverlap(range, right.range));
      case "lease":
        return history
          .keyValuesInRangeAt({ start: "", end: null }, revision)
          .filter(({ lease }) => lease !== 0n && lease === (right.lease ?? lease))
          .every(({ key }) => has(permissionForKey(right.access, key)));
      default:
        return rangesCover(permittedRanges(authState, user, right.kind), right.range);
    }
  };
  return isRoot(authState, user) || rights.every(has) ? "allowed" : "permission denied";
}

export function isRoot({ rolesByUser }: ModelAuthState, user: string): boolean {
  return rolesByUser.get(user)?.has("root") === true;
}

export function permittedRanges(
  { rolesByUser, permissionsByRole }: ModelAuthState,
  user: string,
  wanted: Access,
): readonly KeyRange[] {
  return [...(rolesByUser.get(user) ?? [])]
    .flatMap((role) => Array.from(permissionsByRole.get(role)?.values() ?? []))
    .filter(({ access }) => access === wanted || access === "readWrite")
    .map(({ range }) => range);
}

/**
 * Returns whether `ranges` together cover `wanted`. It suffices to test the start of `wanted` and the end of each
 * range, because a gap can begin nowhere else.
 */
export function rangesCover(ranges: readonly KeyRange[], wanted: KeyRange): boolean {
  const ends = ranges.flatMap(({ end }) => (end !== null && rangeContains(wanted, end) ? [end] : []));
  return [wanted.start, ...ends].every((key) => ranges.some((range) => rangeContains(range, key)));
}

export function permissionForKey(kind: Access, key: string): ModelPermission {
  return { kind, range: { start: key, end: `${key}\0` } };
}

/** Returns the permissions that an operation needs. A transaction needs those of both branches. */
export function permissionsForOperation(operation: KvOperation): readonly ModelPermission[] {
  if (operation.kind === "range") return [{ kind: "read", range: operation.range }];
  if (operation.kind === "transaction") {
    const compared = operation.compare.map(({ range }): ModelPermission => ({ kind: "read", range }));
    return [...compared, ...[...operation.success, ...operation.failure].flatMap(permissionsForOperation)];
  }
  const kinds: readonly Access[] = operation.wantsFormer ? ["read", "write"] : ["write"];
  if (operation.kind === "delete") return kinds.map((kind) => ({ kind, range: operation.range }));
  const { key, lease } = operation;
  const rights = kinds.map((kind) => permissionForKey(kind, key));
  return lease ? [...rights, { kind: "lease", access: "write", lease }] : rights;
}

/** Encodes the source cluster's users and roles for replication to a standby. */
import type { ByteString } from "../../../base/byte-string.ts";
import { AUTH_SECTIONS, authSectionItems, AuthLoader } from "../auth/auth-sections.ts";
import { AuthState } from "../auth/auth-state.ts";
import { MIN_VERSION_FOR_REVOCATIONS } from "../cluster-version.ts";

/** Encodes users and roles as a JSON array. Each element holds the content of one snapshot section in AUTH_SECTIONS. */
export function encodeAuthStateJson(auth: AuthState): ByteString {
  return JSON.stringify(authSectionItems(auth).map(([, items]) => items.flat()));
}

/** Parses the output of `encodeAuthStateJson`. Returns null if it is malformed. */
export function parseAuthStateJson(text: ByteString): AuthState | null {
  const loader = new AuthLoader();
  try {
    const sections: unknown[][] = JSON.parse(text);
    return AUTH_SECTIONS.every((name, at) => loader.add(name, sections[at] ?? [])) ? loader.finish() : null;
  } catch {
    return null;
  }
}

/**
 * Returns the source's users and roles as the standby's new auth state. The auth revision always increases, because
 * members use it to tell which state is newer. A token stays valid unless its user's password has changed.
 */
export function withSourceUsers(own: AuthState, source: AuthState, clusterVersion: number): AuthState {
  if (own.hasNeverChanged && source.hasNeverChanged) return own;
  const revision = Math.max(own.revision + 1, source.revision);
  const users = Array.from(source.users, ([name, user]) => {
    const former = own.users.get(name);
    const passwordRevision = former?.passwordHash === user.passwordHash ? former.passwordRevision : revision;
    return [name, { ...user, passwordRevision }] as const;
  });
  const tokenKey = source.isEnabled ? (own.tokenKey ?? source.tokenKey) : null;
  // A member of an earlier release ignores the section of revocations, and all members must reach the same state.
  const revocations = clusterVersion >= MIN_VERSION_FOR_REVOCATIONS ? source.revocations : [];
  return new AuthState({ revision, tokenKey, users: new Map(users), roles: source.roles, revocations });
}

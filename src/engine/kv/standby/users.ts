/** The users and roles of a source, in a step of its standby. */
import type { ByteString } from "../../../base/byte-string.ts";
import { AUTH_SECTIONS, authItems, AuthLoader } from "../auth/auth-sections.ts";
import { AuthState } from "../auth/auth-state.ts";

/** Returns the values of each section, in JSON. */
export function usersText(auth: AuthState): ByteString {
  return JSON.stringify(authItems(auth).map(([, items]) => items.flat()));
}

/** Returns null if `usersText` cannot have made the text. */
export function parseUsers(text: ByteString): AuthState | null {
  const loader = new AuthLoader();
  try {
    const sections: unknown[][] = JSON.parse(text);
    return AUTH_SECTIONS.every((name, at) => loader.add(name, sections[at] ?? [])) ? loader.finish() : null;
  } catch {
    return null;
  }
}

/** The revision only grows, because members tell the later users by it. Tokens stay valid while their password does. */
export function adoptedUsers(own: AuthState, source: AuthState): AuthState {
  if (own.isInitial && source.isInitial) return own;
  const revision = Math.max(own.revision + 1, source.revision);
  const users = Array.from(source.users, ([name, user]) => {
    const former = own.users.get(name);
    const passwordRevision = former?.passwordHash === user.passwordHash ? former.passwordRevision : revision;
    return [name, { ...user, passwordRevision }] as const;
  });
  const tokenKey = source.isEnabled ? (own.tokenKey ?? source.tokenKey) : null;
  return new AuthState({ revision, tokenKey, users: new Map(users), roles: source.roles });
}

import type { AccessSettings } from "../../src/auth/admit.ts";
import { AuthGuard, type AuthGuardOptions, type UserAuthView } from "../../src/auth/guard.ts";
import { NO_CREDENTIALS_AUTHENTICATOR } from "../../src/auth/identity.ts";

export const PLAINTEXT: AccessSettings = {
  needsMemberProof: "withAuth",
  reservesAdminForRoot: false,
  requiresAuth: false,
};

const WITH_TLS: AccessSettings = {
  needsMemberProof: "always",
  reservesAdminForRoot: true,
  requiresAuth: false,
};

/** Returns the guard of a member that serves, and has peers. */
export function servingGuard(users: UserAuthView, options: Partial<AuthGuardOptions> = {}): AuthGuard {
  return new AuthGuard({
    settings: WITH_TLS,
    authenticator: NO_CREDENTIALS_AUTHENTICATOR,
    users,
    stage: {
      phase: "serving",
      isFetchingUsers: false,
      refusesClients: "nowhere",
      isAlone: false,
      get isAuthEnabled() {
        return users.isEnabled;
      },
    },
    ...options,
  });
}

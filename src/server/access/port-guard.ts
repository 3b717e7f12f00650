/**
 * The access control of a member's ports, whether it serves, is being created, or waits for a rebuild. A serving member
 * adds peer-port-guard.ts.
 */
import {
  withoutPeerPrivileges,
  guardAllowingOnlyJsonGateway,
  type AuthGuard,
  type AuthGuardOptions,
} from "../../auth/guard.ts";
import type { Authenticator } from "../../auth/identity.ts";
import { requiresClientCertificates, acceptsOnlyTls, type PortTlsSettings } from "../../net/tls.ts";

export interface PortPolicy {
  /** Whether other machines can connect without TLS, in which case only a given secret authenticates remote peers. */
  readonly allowsRemotePlaintext: boolean;
  /**
   * Whether any client may manage the cluster while authentication is disabled. If false, a cluster with TLS allows
   * that only to a client whose certificate identifies it as root.
   */
  readonly allowsAnonymousAdmin: boolean;
}

/** Derives the access rules from the TLS settings of the peer `ports`. */
export function portAccessRules(
  ports: PortTlsSettings,
  { allowsRemotePlaintext, allowsAnonymousAdmin }: PortPolicy,
  { secretProverAndVerifier: secret }: Authenticator,
): Required<Pick<AuthGuardOptions, "isEncrypted" | "mustPeersAuthenticate">> {
  return {
    isEncrypted: !allowsAnonymousAdmin && acceptsOnlyTls(ports),
    mustPeersAuthenticate:
      requiresClientCertificates(ports) || !allowsRemotePlaintext || secret.isGiven === true,
  };
}

export function clientPortGuard(
  guard: AuthGuard,
  port: { readonly serves: string },
): Pick<AuthGuard, "authorizeUnlessDeferred"> {
  const checks = withoutPeerPrivileges(guard);
  return port.serves === "http" ? guardAllowingOnlyJsonGateway(checks) : checks;
}

/** The access control of a member's ports. It is the same whether the member serves, is being created, or waits for a rebuild. */
import {
  withoutPeerPrivileges,
  guardAllowingOnlyJsonGateway,
  type AuthGuard,
  type AuthGuardOptions,
} from "../auth/guard.ts";
import { requiresClientCertificates, acceptsOnlyTls, type PortTlsSettings } from "../net/tls.ts";

export interface PortPolicy {
  /** Whether other machines can connect without TLS, in which case remote peers cannot be authenticated. */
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
): Required<Pick<AuthGuardOptions, "isEncrypted" | "mustPeersAuthenticate">> {
  return {
    isEncrypted: !allowsAnonymousAdmin && acceptsOnlyTls(ports),
    mustPeersAuthenticate: requiresClientCertificates(ports) || !allowsRemotePlaintext,
  };
}

export function clientPortGuard(
  guard: AuthGuard,
  port: { readonly serves: string; readonly grantsPeerRightsToMemberCerts: boolean },
): Pick<AuthGuard, "authorizeUnlessDeferred"> {
  const checks = port.grantsPeerRightsToMemberCerts ? guard : withoutPeerPrivileges(guard);
  return port.serves === "http" ? guardAllowingOnlyJsonGateway(checks) : checks;
}

/** The access control of a member's ports. It is the same whether the member serves, is being created, or waits for a rebuild. */
import { withoutPeerPrivileges, jsonOnlyGuard, type AuthGuard, type GuardOptions } from "../auth/guard.ts";
import { acceptsOnlyCertificates, acceptsOnlyTls, type TlsPorts } from "../net/tls.ts";

export interface PortPolicy {
  /** Whether other machines can connect without TLS, in which case remote peers cannot be authenticated. */
  readonly isOpen: boolean;
  /**
   * Whether any client may manage the cluster while authentication is disabled. If false, a cluster with TLS allows
   * only root to do so.
   */
  readonly trustsClients: boolean;
}

/** Derives the access rules from the TLS settings of the peer `ports`. */
export function portAccessRules(
  ports: TlsPorts,
  { isOpen, trustsClients }: PortPolicy,
): Required<Pick<GuardOptions, "isEncrypted" | "arePeersProven">> {
  return {
    isEncrypted: !trustsClients && acceptsOnlyTls(ports),
    arePeersProven: acceptsOnlyCertificates(ports) || !isOpen,
  };
}

export function clientPortGuard(
  guard: AuthGuard,
  port: { readonly serves: string; readonly trustsServerCertificates: boolean },
): Pick<AuthGuard, "check"> {
  const checks = port.trustsServerCertificates ? guard : withoutPeerPrivileges(guard);
  return port.serves === "http" ? jsonOnlyGuard(checks) : checks;
}

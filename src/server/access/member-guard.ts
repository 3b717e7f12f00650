/** Derives the inputs of auth/admit.ts from a member's flags. They are the same in all stages of the member. */
import type { X509Certificate } from "node:crypto";
import { resolve } from "node:path";
import type { AccessSettings, Stage } from "../../auth/admit.ts";
import { clusterSecretPath } from "../../auth/cluster-secret.ts";
import { AuthGuard, type PortGuard, type UserAuthView } from "../../auth/guard.ts";
import type { CertificateRules } from "../../auth/identity.ts";
import { belongsToMember, isPeerCertificate } from "../../auth/member-certificates.ts";
import { throttledConnectionLogger } from "../../base/observability/connection-log.ts";
import { readCertificates } from "../../net/grpc/tls/tls-credentials.ts";
import type { ServerTls } from "../../net/grpc/tls/tls-port.ts";
import { acceptsOnlyTls, verifiesClientCertificates } from "../../net/tls.ts";
import type { ClientPort, MemberComponents, ServerOptions } from "../options.ts";
import { admissionAtClientPorts } from "./client-port-rules.ts";

export type GuardedMember = Pick<MemberComponents, "options" | "authenticator" | "expectedPeers" | "log">;

const NO_CERTIFICATE_IS_A_MEMBERS: CertificateRules = { isMember: () => false };

export function accessSettingsOf({ options, authenticator }: GuardedMember): AccessSettings {
  return {
    needsMemberProof: whenMembersNeedProof(options, authenticator.secretProverAndVerifier.isGiven === true),
    reservesAdminForRoot: !options.allowsAnonymousAdmin && acceptsOnlyTls(options.peerListenOptions),
    requiresAuth: options.refusesClientsWhileAuthDisabled,
  };
}

function whenMembersNeedProof(
  options: ServerOptions,
  hasSecretText: boolean,
): AccessSettings["needsMemberProof"] {
  const { peerListenOptions, stateDirectory, clusterSecretPath: path } = options;
  if (verifiesClientCertificates(peerListenOptions)) return "always";
  if (options.isSecretOptional) return "whileAlone";
  // A frontend names the generated secret of its state directory to the servers that it starts on its machine.
  const isFrontendsSecret =
    path !== null &&
    peerListenOptions.isAddressFromConfigFile &&
    resolve(path) === resolve(clusterSecretPath(stateDirectory));
  if (isFrontendsSecret) return "withAuth";
  if (hasSecretText || path !== null) return "always";
  return options.allowsRemotePlaintext ? "whileAlone" : "withAuth";
}

export function createMemberGuard(member: GuardedMember, stage: Stage, users: UserAuthView): AuthGuard {
  return new AuthGuard({
    settings: accessSettingsOf(member),
    stage,
    users,
    authenticator: member.authenticator,
    onRefused: throttledConnectionLogger(member.log, "call refused", null),
    onUnknownMember: () => void member.expectedPeers.askOtherMembers(),
  });
}

export function clientPortGuard(guard: AuthGuard, { serves }: Pick<ClientPort, "serves">): PortGuard {
  return guard.forPort(serves === "http" ? "http" : "client", NO_CERTIFICATE_IS_A_MEMBERS);
}

export function peerPortGuard(guard: AuthGuard, member: GuardedMember, tls: ServerTls | null): PortGuard {
  const { options, expectedPeers } = member;
  /** The hosts that were known when a certificate was found to be no member's. It is not judged again until they change. */
  const hostsAtLastNo = new WeakMap<X509Certificate, readonly string[]>();
  const isMember = (certificate: X509Certificate): boolean => {
    const { hosts } = expectedPeers;
    if (tls === null || hostsAtLastNo.get(certificate) === hosts) return false;
    const isRecognised = isMemberCertificate(options, tls, certificate, hosts);
    if (!isRecognised) hostsAtLastNo.set(certificate, hosts);
    return isRecognised;
  };
  return guard.forPort("peer", {
    isMember,
    admissionAtClientPorts: (connection) => admissionAtClientPorts(options.clientPorts, connection, tls),
  });
}

/** Returns whether the peer port with these TLS settings takes a certificate that it trusts for a member's. */
export function isMemberCertificate(
  options: ServerOptions,
  tls: ServerTls,
  certificate: X509Certificate,
  memberHosts: readonly string[],
): boolean {
  if (!isPeerCertificate(certificate, options.ownCertificate)) return false;
  const { commonNames = [], hosts = [] } = tls.allowedNames ?? {};
  return belongsToMember(certificate, {
    own: [tls, options.dialer.tls].flatMap((own) => own?.credentials.certificate ?? []),
    peerCas: tls.credentials.trustedCaCertificates,
    clientCas: clientCasOf(options, tls),
    hosts: memberHosts,
    allowedNames: [...options.memberNames, ...commonNames, ...hosts],
  });
}

/** Where nothing shows that the peers' CA is separate, it counts as the clients' too. */
function clientCasOf(
  { clientCaPath, clientPorts }: ServerOptions,
  peerTls: ServerTls,
): readonly X509Certificate[] {
  const { files, trustedCaCertificates: peerCas } = peerTls.credentials;
  if (clientCaPath !== null) {
    const cas = clientCaPath === files.ca ? [] : readCertificates(clientCaPath);
    return cas.length === 0 ? peerCas : cas;
  }
  // Clients that log in with passwords know the CA of the client port's own certificate. It may be their company's.
  const issuers = new Set([
    peerTls.credentials.certificate?.issuer,
    ...peerCas.map(({ subject }) => subject),
  ]);
  const signsClientPort = clientPorts.some(
    ({ tls }) => tls && issuers.has(tls.credentials.certificate?.issuer),
  );
  return signsClientPort ? peerCas : [];
}

/**
 * Tells a member's certificate from a client's. The usage serverAuth is not enough, because many CAs give it to
 * everybody. The certificate must also be a member's for a reason that its holder cannot choose (rule B15).
 */
import type { X509Certificate } from "node:crypto";
import { commonNameOf, isForHost } from "../net/grpc/tls/tls-admission.ts";

/** The extended key usage of certificates for servers. */
const SERVER_AUTH_EKU_OID = "1.3.6.1.5.5.7.3.1";

/** The CAs of `raftkv cert` give serverAuth only to the certificates of `raftkv cert server`. */
const SUBJECT_OF_RAFTKV_CA = /^CN=RaftKV CA [0-9a-f]{8}$/;

/** What a member knows about the certificates of its peers. */
export interface MemberCertificateFacts {
  /** The certificates with which this member listens for its peers, and calls them. */
  readonly own: readonly X509Certificate[];
  readonly peerCas: readonly X509Certificate[];
  /** The CAs that sign the certificates of clients. */
  readonly clientCas: readonly X509Certificate[];
  /** The hosts of the members. */
  readonly hosts: readonly string[];
  /** The common names and hosts that a flag allows. */
  readonly allowedNames: readonly string[];
}

/**
 * Returns whether `certificate` has the usages of a member's. By default, that is serverAuth. The rule is relaxed if
 * this server's own certificate, `own`, would fail it:
 * - If `own` has no extended key usage, certificates that have none are accepted too.
 * - If `own` is valid only for clients, peers look like clients, so every certificate is accepted.
 */
export function isPeerCertificate(certificate: X509Certificate, own: X509Certificate | null = null): boolean {
  const uses: readonly string[] | undefined = certificate.keyUsage;
  const callsAsClient = own?.keyUsage?.includes(SERVER_AUTH_EKU_OID) === false;
  return (
    callsAsClient || (uses?.includes(SERVER_AUTH_EKU_OID) ?? (own !== null && own.keyUsage === undefined))
  );
}

/** Returns whether a certificate that a peer port trusts, and that passes `isPeerCertificate`, is a member's. */
export function belongsToMember(certificate: X509Certificate, facts: MemberCertificateFacts): boolean {
  const { own, hosts, allowedNames } = facts;
  return (
    own.some((each) => isSameOrRenewed(certificate, each)) ||
    allowedNames.includes(commonNameOf(certificate)) ||
    [...hosts, ...allowedNames].some((host) => isForHost(certificate, host)) ||
    hasCaOfMembers(certificate, facts)
  );
}

/** Members that share a certificate do not all load its successor at the same moment. */
function isSameOrRenewed(certificate: X509Certificate, own: X509Certificate): boolean {
  const hasSameNames =
    certificate.subject === own.subject && certificate.subjectAltName === own.subjectAltName;
  return certificate.raw.equals(own.raw) || (hasSameNames && commonNameOf(own) !== "");
}

function hasCaOfMembers(
  certificate: X509Certificate,
  { peerCas, clientCas }: MemberCertificateFacts,
): boolean {
  const issuers = peerCas.filter((ca) => isSignedBy(certificate, ca));
  const isForServers = certificate.keyUsage?.includes(SERVER_AUTH_EKU_OID) === true;
  if (isForServers && issuers.some(({ subject }) => SUBJECT_OF_RAFTKV_CA.test(subject))) return true;
  if (clientCas.some((ca) => isSignedBy(certificate, ca))) return false;
  // With an intermediate CA in between, any of the trusted CAs may be at the top of the chain.
  const anchors = issuers.length > 0 ? issuers : peerCas;
  const signsForClients = (anchor: X509Certificate): boolean =>
    clientCas.some((ca) => ca.publicKey.equals(anchor.publicKey) || isSignedBy(ca, anchor));
  return !anchors.some(signsForClients);
}

function isSignedBy(certificate: X509Certificate, ca: X509Certificate): boolean {
  return certificate.issuer === ca.subject && certificate.verify(ca.publicKey);
}

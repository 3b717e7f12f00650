/**
 * Makes certificate verification agree with Go, and so with etcd, where Bun's TLS library differs.
 *
 * The library accepts weak keys and signatures, which this module rejects.
 *
 * The library also rejects three kinds of valid chains, which this module verifies again (RFC 5280 §6):
 * - Two CAs have the same name. The library tries only one of them.
 * - A certificate has `anyExtendedKeyUsage`, which the library does not know.
 * - A CA's name constraints include IP addresses.
 *
 * The library tests the common name against name constraints. Like Go, this module does not.
 *
 * A chain stays rejected if it has any restriction that this module does not implement.
 */
import { X509Certificate } from "node:crypto";
import type { DetailedPeerCertificate } from "node:tls";
import type { TBSCertificate } from "@peculiar/asn1-x509";
import { MISSING_SIGNATURE_USAGE_MESSAGE, UNTRUSTED_CA_MESSAGE } from "../socket-problem.ts";
import { describeCertificate } from "./tls-admission.ts";
import { algorithmProblem } from "./tls-algorithms.ts";
import { hasIpNameConstraints, findNameConstraintViolation } from "./tls-constraints.ts";
import {
  asn1,
  EXTENSION_OID,
  parseCertificateFields,
  lacksDigitalSignatureUsage,
  parseExtension,
} from "./x509-fields.ts";

/** The role for which the other side's certificate must be valid. */
export type CertificatePurpose = "server" | "client";

/** A certificate, followed by its issuers. */
export type CertificateList = readonly X509Certificate[];

export interface CertificateChainPolicy {
  readonly trustedCaCertificates: CertificateList;
  /**
   * The intermediate CAs from this process's own certificate file. They are not trust anchors, but may complete the
   * peer's chain. Example: a peer sends an expired CA and its renewal, but the TLS library passes on only the expired
   * CA. If this process uses the same CA, this list can supply the renewal.
   */
  readonly intermediates?: CertificateList;
  /**
   * Uses lenient checks. Weak keys and signatures are accepted. A chain that passes this
   * module's checks is accepted, whatever reason the TLS library had to reject it.
   */
  readonly allowsWeak: boolean;
}

const EXTENDED_KEY_USAGE_OIDS: Readonly<Record<CertificatePurpose, string>> = {
  server: "1.3.6.1.5.5.7.3.1",
  client: "1.3.6.1.5.5.7.3.2",
};
const ANY_KEY_USAGE_OID = "2.5.29.37.0";
const KNOWN_X509_EXTENSION_OIDS: ReadonlySet<string> = new Set(Object.values(EXTENSION_OID));
/**
 * The extensions policyMappings, policyConstraints and inhibitAnyPolicy. They restrict a chain even if they are not
 * marked critical.
 */
const POLICY_EXTENSION_OIDS: ReadonlySet<string> = new Set(["2.5.29.33", "2.5.29.36", "2.5.29.54"]);
/** The errors that the TLS library may report when two CAs have the same name and it picks the wrong one. */
const ERROR_CODES_A_WRONG_CA_MAY_CAUSE: ReadonlySet<string> = new Set([
  "CERT_SIGNATURE_FAILURE",
  "CERT_HAS_EXPIRED",
  "CERT_NOT_YET_VALID",
  "SELF_SIGNED_CERT_IN_CHAIN",
  "UNABLE_TO_GET_ISSUER_CERT_LOCALLY",
]);
/** The TLS library's error for a valid chain with the wrong host name. Callers check the host name themselves. */
const HOST_MISMATCH_CODE = "ERR_TLS_CERT_ALTNAME_INVALID";

const ALLOW_WEAK_HINT = "until it is replaced, give the refusing process --allow-weak-certificates";

/** Limits on the certificates and signature checks in one handshake, because an unauthenticated peer can send any chain. */
const MAX_PEER_CERTIFICATES = 8;
const MAX_SIGNATURE_CHECKS = 32;

/**
 * The fingerprints of chains that have passed the check for weak algorithms, for each list of trusted CAs. The check
 * costs a tenth of a connection's CPU time, and its result never changes. The TLS library still verifies each
 * handshake.
 */
const strongChainFingerprintsByCaList = new WeakMap<CertificateList, Set<string>>();
const MAX_CACHED_CHAINS = 1024;

/** Returns the peer's certificate, followed by the issuers that the TLS library has linked to it. */
export function presentedChain(certificate: DetailedPeerCertificate | undefined): CertificateList {
  const links = new Set<DetailedPeerCertificate>();
  // A root certificate links to itself as its issuer, so stop at the first repeated certificate.
  for (let link = certificate; link?.raw !== undefined && !links.has(link); link = link.issuerCertificate)
    links.add(link);
  return Array.from(links, ({ raw }) => new X509Certificate(raw));
}

/**
 * Returns the verified chain from the peer's certificate, `presented[0]`, to a trusted CA, or the reason why there is
 * none. `libraryError` is the TLS library's verification error, or null if the library accepted the certificate.
 */
export function verifyCertificateChain(
  presented: CertificateList,
  libraryError: string | null,
  { trustedCaCertificates, intermediates = [], allowsWeak }: CertificateChainPolicy,
  purpose: CertificatePurpose,
): CertificateList | string {
  if (presented.length === 0) return "there was no certificate";
  const isAccepted = libraryError === null || libraryError === HOST_MISMATCH_CODE;
  if (isAccepted && allowsWeak) return presented;
  try {
    const strong = strongChainFingerprintsByCaList.getOrInsertComputed(
      trustedCaCertificates,
      () => new Set(),
    );
    const fingerprints = presented.map(({ fingerprint256 }) => fingerprint256).join();
    if (isAccepted && strong.has(fingerprints)) return presented;
    const considered = isAccepted
      ? presented
      : unionOf(presented.slice(0, MAX_PEER_CERTIFICATES), intermediates);
    const { chains, deadEnd } = buildCandidateChains(considered, trustedCaCertificates);
    const weakness = chains.map(algorithmProblem).find((problem) => problem !== null);
    // The TLS library does not reveal which of the candidate chains it accepted. If no candidate uses a weak algorithm,
    // that does not matter. If any does, at least one chain must pass all the checks below.
    if (isAccepted && chains.length > 0 && weakness === undefined) {
      if (strong.size === MAX_CACHED_CHAINS) strong.clear();
      strong.add(fingerprints);
      return presented;
    }
    const problems = chains.map((chain) => chainProblem(chain, purpose));
    const valid = chains.filter((_, at) => problems[at] === null);
    if (!isAccepted && valid.length === 0) return problems[0] ?? deadEnd;
    const isAllowed = (chain: CertificateList): boolean =>
      algorithmProblem(chain) === null &&
      (isAccepted ||
        isWronglyRejectedByTlsLibrary(libraryError, chain, [...trustedCaCertificates, ...considered]));
    const cause =
      weakness ?? (isAccepted ? deadEnd : `the TLS library refuses the certificate (${libraryError})`);
    return valid.find((chain) => allowsWeak || isAllowed(chain)) ?? `${cause}; ${ALLOW_WEAK_HINT}`;
  } catch {
    return `a certificate is malformed${isAccepted ? `; ${ALLOW_WEAK_HINT}` : ""}`;
  }
}

/** Returns all correctly signed chains from `leaf` to a trusted CA. If there are none, `deadEnd` gives the reason. */
function buildCandidateChains(
  [leaf, ...intermediates]: CertificateList,
  trusted: CertificateList,
): { readonly chains: readonly CertificateList[]; readonly deadEnd: string } {
  let signatures = 0;
  let deadEnd = UNTRUSTED_CA_MESSAGE;
  const issuers = unionOf(trusted, intermediates);
  const extend = (chain: CertificateList, last: X509Certificate): readonly CertificateList[] => {
    if (includesCertificate(trusted, last)) return [chain];
    return issuers.flatMap((issuer) => {
      // Like Bun's TLS library, `checkIssued` ignores letter case and spacing in names.
      if (!(issuer.subject === last.issuer || last.checkIssued(issuer)) || includesCertificate(chain, issuer))
        return [];
      signatures += 1;
      if (signatures > MAX_SIGNATURE_CHECKS) return [];
      if (isSignedBy(last, issuer)) return extend([...chain, issuer], issuer);
      deadEnd = algorithmProblem([last, issuer]) ?? deadEnd;
      return [];
    });
  };
  const chains = leaf === undefined ? [] : extend([leaf], leaf);
  return { chains, deadEnd };
}

function unionOf(certificates: CertificateList, further: CertificateList): CertificateList {
  return [...certificates, ...further.filter((each) => !includesCertificate(certificates, each))];
}

function includesCertificate(certificates: CertificateList, { raw }: X509Certificate): boolean {
  return certificates.some((each) => each.raw.equals(raw));
}

function isSignedBy(certificate: X509Certificate, issuer: X509Certificate): boolean {
  try {
    return certificate.verify(issuer.publicKey);
  } catch {
    // `node:crypto` throws if it does not support the issuer's key type.
    return false;
  }
}

/**
 * Returns whether the TLS library's error matches one of the three kinds of valid chains that the library is known to
 * reject. The top of this file lists them.
 */
function isWronglyRejectedByTlsLibrary(
  libraryError: string,
  chain: CertificateList,
  known: CertificateList,
): boolean {
  if (libraryError === "INVALID_PURPOSE")
    return chain.some(
      (each) => extendedKeyUsages(parseCertificateFields(each))?.includes(ANY_KEY_USAGE_OID) === true,
    );
  // The TLS library reports a violation of name constraints as "UNSPECIFIED".
  if (libraryError === "UNSPECIFIED") return chain.map(parseCertificateFields).some(hasIpNameConstraints);
  const hasNamesake = ({ subject, raw }: X509Certificate): boolean =>
    known.some((other) => other.subject === subject && !other.raw.equals(raw));
  return ERROR_CODES_A_WRONG_CA_MAY_CAUSE.has(libraryError) && chain.slice(1).some(hasNamesake);
}

/** Checks the validity periods, usages and constraints of a chain whose signatures are verified. Returns the problem, or null. */
function chainProblem(chain: CertificateList, purpose: CertificatePurpose): string | null {
  const all = chain.map(parseCertificateFields);
  for (const [at, certificate] of chain.entries()) {
    const fields = all[at] as TBSCertificate;
    if (at === 0 && lacksDigitalSignatureUsage(certificate)) return MISSING_SIGNATURE_USAGE_MESSAGE;
    const problem =
      validityPeriodProblem(certificate) ??
      extensionProblem(fields, purpose) ??
      (at === 0
        ? null
        : (issuerProblem(certificate, fields, at - 1) ??
          findNameConstraintViolation(fields, all.slice(0, at))));
    if (problem !== null) return problem;
  }
  return null;
}

/** Returns why a certificate is not valid at this time, or null if it is. */
export function validityPeriodProblem(certificate: X509Certificate): string | null {
  if (!(Date.parse(certificate.validFrom) <= Date.now()))
    return `${describeCertificate(certificate)} is not yet valid`;
  return Date.now() <= Date.parse(certificate.validTo)
    ? null
    : `${describeCertificate(certificate)} has expired`;
}

function extensionProblem(fields: TBSCertificate, purpose: CertificatePurpose): string | null {
  for (const { extnID: id, critical: isCritical } of fields.extensions ?? []) {
    if (POLICY_EXTENSION_OIDS.has(id) || (isCritical && !KNOWN_X509_EXTENSION_OIDS.has(id)))
      return "a certificate has policy constraints or an unknown critical extension: issue it again without them";
  }
  const ids = extendedKeyUsages(fields);
  if (ids === null || ids.includes(EXTENDED_KEY_USAGE_OIDS[purpose]) || ids.includes(ANY_KEY_USAGE_OID))
    return null;
  return `unsupported certificate purpose: the extended key usage lacks ${purpose}Auth`;
}

/** Returns the OIDs of the extended key usages, or null if the certificate does not restrict its usage. */
function extendedKeyUsages(fields: TBSCertificate): readonly string[] | null {
  return parseExtension(fields, EXTENSION_OID.extendedKeyUsage, asn1().ExtendedKeyUsage);
}

/** Checks that an issuer is a CA and allows this path length. `casBelow` counts the CAs between it and the leaf. */
function issuerProblem({ ca }: X509Certificate, fields: TBSCertificate, casBelow: number): string | null {
  const constraints = parseExtension(fields, EXTENSION_OID.basicConstraints, asn1().BasicConstraints);
  // `ca` is true only if the certificate is marked as a CA and its key usage allows keyCertSign.
  if (!ca) return "a certificate is signed by one that is no CA";
  const isTooLong = (constraints?.pathLenConstraint ?? Infinity) < casBelow;
  return isTooLong ? "path length constraint exceeded" : null;
}

/**
 * Verifies the certificates that Bun's TLS library has refused (RFC 5280 §6). That library tries only the first CA with the right name,
 * and knows neither name constraints for IP addresses nor `anyExtendedKeyUsage`. Go, and so etcd, accepts all three.
 *
 * Whatever could restrict a certificate and is not understood here refuses it.
 */
import { X509Certificate } from "node:crypto";
import type { DetailedPeerCertificate } from "node:tls";
import { HOW_TO_ALLOW_SIGNATURES, UNTRUSTED } from "../socket-problem.ts";
import { constraintProblem } from "./tls-constraints.ts";
import { childrenOf, EXTENSION, fieldsOf, forbidsSignatures, type CertificateFields } from "./tls-der.ts";

/** What the other side of the connection is. */
export type Purpose = "server" | "client";

/** A certificate, followed by its issuers. */
export type Chain = readonly X509Certificate[];

/** Object identifiers in hexadecimal DER. */
const PURPOSES: Readonly<Record<Purpose, string>> = {
  server: "2b06010505070301",
  client: "2b06010505070302",
};
const ANY_PURPOSE = "551d2500";
const UNDERSTOOD: ReadonlySet<string> = new Set(Object.values(EXTENSION));
/** policyMappings, policyConstraints and inhibitAnyPolicy restrict a chain also if they are not critical. */
const POLICY_RULES: ReadonlySet<string> = new Set(["551d21", "551d24", "551d36"]);
/** The start of an AlgorithmIdentifier: ECDSA, RSA or RSA-PSS with SHA-256, SHA-384 or SHA-512, or Ed25519. */
const STRONG_SIGNATURE =
  /^(?:06082a8648ce3d04030[234]|06092a864886f70d01010[bcd]|06092a864886f70d01010a30..a0..30..060960864801650304020[123]|06032b6570)/;

/** Anybody can send certificates, so these limit the work for one handshake. */
const MAX_PRESENTED = 8;
const MAX_SIGNATURES = 32;

/** Returns the certificate of the other side, and what the TLS library takes for its issuers. */
export function presentedChain(certificate: DetailedPeerCertificate | undefined): Chain {
  const links = new Set<DetailedPeerCertificate>();
  // A root is its own issuer.
  for (let link = certificate; link?.raw !== undefined && !links.has(link); link = link.issuerCertificate)
    links.add(link);
  return Array.from(links, ({ raw }) => new X509Certificate(raw));
}

/** Returns a valid chain from the first of `presented` to one of `trusted`, or why there is none. */
export function verifiedChain(presented: Chain, trusted: Chain, purpose: Purpose): Chain | string {
  const [leaf, ...intermediates] = presented.slice(0, MAX_PRESENTED);
  if (leaf === undefined) return "there was no certificate";
  let signatures = 0;
  const extend = (chain: Chain, last: X509Certificate): Chain | string => {
    if (trusted.some(({ raw }) => raw.equals(last.raw))) return chainProblem(chain, purpose) ?? chain;
    let problem = UNTRUSTED;
    for (const issuer of [...trusted, ...intermediates]) {
      if (issuer.subject !== last.issuer || chain.some(({ raw }) => raw.equals(issuer.raw))) continue;
      signatures += 1;
      if (signatures > MAX_SIGNATURES || !last.verify(issuer.publicKey)) continue;
      const result = extend([...chain, issuer], issuer);
      if (typeof result !== "string") return result;
      if (problem === UNTRUSTED) problem = result;
    }
    return problem;
  };
  try {
    return extend([leaf], leaf);
  } catch {
    return "a certificate is malformed";
  }
}

/** Each certificate of `chain` is signed by the next one, and the last one is trusted. */
function chainProblem(chain: Chain, purpose: Purpose): string | null {
  const all = chain.map(fieldsOf);
  for (const [at, certificate] of chain.entries()) {
    const fields = fieldsOf(certificate);
    if (at < chain.length - 1 && !STRONG_SIGNATURE.test(fields.algorithm))
      return "a certificate is signed with a weak algorithm: issue it again with SHA-256";
    if (at === 0 && forbidsSignatures(certificate)) return HOW_TO_ALLOW_SIGNATURES;
    const problem =
      timeProblem(certificate) ??
      extensionProblem(fields, purpose) ??
      (at === 0
        ? null
        : (issuerProblem(certificate, fields, at - 1) ?? constraintProblem(fields, all.slice(0, at))));
    if (problem !== null) return problem;
  }
  return null;
}

function timeProblem({ validFrom, validTo }: X509Certificate): string | null {
  if (!(Date.parse(validFrom) <= Date.now())) return "certificate is not yet valid";
  return Date.now() <= Date.parse(validTo) ? null : "certificate has expired";
}

function extensionProblem({ extensions }: CertificateFields, purpose: Purpose): string | null {
  for (const [id, { isCritical }] of extensions) {
    if (POLICY_RULES.has(id) || (isCritical && !UNDERSTOOD.has(id)))
      return "a certificate has policy constraints or an unknown critical extension: issue it again without them";
  }
  const usages = extensions.get(EXTENSION.extendedKeyUsage);
  if (usages === undefined) return null;
  const ids = new Set(childrenOf(usages.value).map(({ content }) => content.toString("hex")));
  if (ids.has(PURPOSES[purpose]) || ids.has(ANY_PURPOSE)) return null;
  return `unsupported certificate purpose: the extended key usage lacks ${purpose}Auth`;
}

/** `casBelow` is the number of CAs between this one and the leaf. */
function issuerProblem(
  { ca }: X509Certificate,
  { extensions }: CertificateFields,
  casBelow: number,
): string | null {
  const [, length] = childrenOf(extensions.get(EXTENSION.basicConstraints)?.value);
  // `ca` is false also if the key usage lacks keyCertSign.
  if (!ca) return "a certificate is signed by one that is no CA";
  const isTooLong = length !== undefined && length.content.readIntBE(0, length.content.length) < casBelow;
  return isTooLong ? "path length constraint exceeded" : null;
}

/**
 * Lists the key types and signature algorithms that certificates may use. They match Go 1.26, with which etcd 3.7 is
 * built. Bun's TLS library alone would accept more.
 */
import type { KeyObject, X509Certificate } from "node:crypto";
import { asn1, parseCertificateFields } from "./x509-fields.ts";

/** The signature algorithms allowed in the handshake. The TLS library's default would also allow SHA-1 in TLS 1.2. */
export const HANDSHAKE_SIGNATURE_ALGORITHMS: string = [
  ...["SHA256", "SHA384", "SHA512"].flatMap((hash) =>
    ["ECDSA", "RSA-PSS", "RSA"].map((key) => `${key}+${hash}`),
  ),
  "ed25519",
].join(":");

/** The accepted certificate signatures besides RSA-PSS: RSA and ECDSA with SHA-256, SHA-384 or SHA-512, and Ed25519. */
const ALLOWED_SIGNATURES = /^(?:sha(?:256|384|512)WithRSAEncryption|ecdsa-with-SHA(?:256|384|512)|ED25519)$/;
const ALLOWED_CURVES = /^(?:prime256v1|secp(?:224|384|521)r1)$/;

/** The hashes that RSA-PSS may use, with their length in bytes: SHA-256, SHA-384 and SHA-512. */
const PSS_HASH_BYTES: Readonly<Record<string, number>> = {
  "2.16.840.1.101.3.4.2.1": 32,
  "2.16.840.1.101.3.4.2.2": 48,
  "2.16.840.1.101.3.4.2.3": 64,
};
const MGF1_OID = "1.2.840.113549.1.1.8";

const MIN_RSA_BITS = 1024;
/** The largest accepted RSA key, because larger keys make a handshake expensive. The keys of trusted CAs are exempt. */
const MAX_RSA_BITS = 8192;
const MAX_RSA_EXPONENT_BITS = 31;

/**
 * Describes the first disallowed key or signature algorithm in a chain, or returns null. The last certificate is the
 * trust anchor, so its signature is not checked. Throws if a certificate is malformed.
 */
export function algorithmProblem(chain: readonly X509Certificate[]): string | null {
  for (const [at, certificate] of chain.entries()) {
    const isTrusted = at === chain.length - 1;
    const key = whyPublicKeyIsNotAllowed(certificate, isTrusted && at > 0 ? Infinity : MAX_RSA_BITS);
    if (key !== null)
      return `${describeCertificate(certificate)} has ${key}: issue it again with a key for P-256 or RSA-2048`;
    const signature = isTrusted ? null : whySignatureIsNotAllowed(certificate);
    if (signature !== null)
      return `${describeCertificate(certificate)} is signed with ${signature}: issue it again with SHA-256 and RSA or ECDSA`;
  }
  return null;
}

/** Names a certificate's signature algorithm if it is not allowed. Returns null if it is allowed. */
function whySignatureIsNotAllowed(certificate: X509Certificate): string | null {
  const name = certificate.signatureAlgorithm ?? `the algorithm ${certificate.signatureAlgorithmOid}`;
  if (name !== "rsassaPss") return ALLOWED_SIGNATURES.test(name) ? null : name;
  return hasAllowedPssParameters(certificate) ? null : "an unsupported form of RSA-PSS";
}

/** Returns whether the mask generation function uses the signature's hash, and the salt is as long as that hash. */
function hasAllowedPssParameters(certificate: X509Certificate): boolean {
  const { AsnConvert, AlgorithmIdentifier, RsaSaPssParams } = asn1();
  const { parameters } = parseCertificateFields(certificate).signature;
  const pss = AsnConvert.parse(parameters ?? new ArrayBuffer(), RsaSaPssParams);
  const maskHash = AsnConvert.parse(
    pss.maskGenAlgorithm.parameters ?? new ArrayBuffer(),
    AlgorithmIdentifier,
  );
  return (
    pss.maskGenAlgorithm.algorithm === MGF1_OID &&
    maskHash.algorithm === pss.hashAlgorithm.algorithm &&
    pss.saltLength === PSS_HASH_BYTES[maskHash.algorithm]
  );
}

/** Describes why a certificate's public key is not allowed, or returns null if it is allowed. */
function whyPublicKeyIsNotAllowed(certificate: X509Certificate, maxRsaBits: number): string | null {
  let key: KeyObject;
  try {
    key = certificate.publicKey;
  } catch {
    return "a key of an unsupported type or curve";
  }
  const { namedCurve = "", modulusLength: bits = 0, publicExponent = 0n } = key.asymmetricKeyDetails ?? {};
  if (key.asymmetricKeyType === "ed25519") return null;
  if (ALLOWED_CURVES.test(namedCurve)) {
    // `pubkey` is always the uncompressed point.
    const { pubkey = "" } = certificate.toLegacyObject();
    return certificate.raw.includes(pubkey) ? null : "a compressed ECDSA key";
  }
  if (key.asymmetricKeyType !== "rsa") return `a key for ${namedCurve || key.asymmetricKeyType}`;
  if (bits < MIN_RSA_BITS || bits > maxRsaBits) return `an RSA key of ${bits} bits`;
  const exponentBits = publicExponent.toString(2).length;
  return exponentBits > MAX_RSA_EXPONENT_BITS ? `an RSA key with an exponent of ${exponentBits} bits` : null;
}

function describeCertificate({ subject = "" }: X509Certificate): string {
  return `the certificate ${JSON.stringify(subject.replaceAll("\n", ", ").slice(0, 200))}`;
}

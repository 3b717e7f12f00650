/**
 * Lists the key types and signature algorithms that certificates may use. They match Go 1.26, with which etcd 3.7 is
 * built. Bun's TLS library alone would accept more.
 */
import type { X509Certificate } from "node:crypto";
import { parseDerChildren, parseCertificateFields, type DerElement } from "./tls-der.ts";

/** The signature algorithms allowed in the handshake. The TLS library's default would also allow SHA-1 in TLS 1.2. */
export const HANDSHAKE_SIGNATURE_ALGORITHMS: string = [
  ...["SHA256", "SHA384", "SHA512"].flatMap((hash) =>
    ["ECDSA", "RSA-PSS", "RSA"].map((key) => `${key}+${hash}`),
  ),
  "ed25519",
].join(":");

/** The accepted certificate signatures. Each pattern in this file matches the content of an AlgorithmIdentifier, in hex DER. */
const ALLOWED_SIGNATURE_OID_PATTERNS: readonly RegExp[] = [
  // ECDSA and RSA with SHA-256, SHA-384 or SHA-512, and Ed25519.
  /^(?:06082a8648ce3d04030[234]|06092a864886f70d01010[bcd]|06032b6570$)/,
  // RSA-PSS with SHA-256, SHA-384 or SHA-512. The mask generation function must use the same hash, and the salt must be
  // as long as the hash.
  ...[1, 2, 3].map((n) => {
    const hash = `30..060960864801650304020${n}(?:0500)?`;
    return new RegExp(
      `^06092a864886f70d01010a30..a0..${hash}a1..30..06092a864886f70d010108${hash}a2030201${n + 1}0`,
    );
  }),
];
const RSA_KEY_OID_PATTERN = /^06092a864886f70d010101/;
/** Matches ECDSA keys on P-256, P-224, P-384 and P-521. */
const NIST_KEY_OID_PATTERN = /^06072a8648ce3d0201(?:06082a8648ce3d030107|06052b8104002[123])$/;
const ED25519_KEY_OID_PATTERN = /^06032b6570$/;

const REFUSED_ALGORITHMS: Readonly<Record<string, RegExp>> = {
  MD5: /^06092a864886f70d010104/,
  "SHA-1": /^(?:06092a864886f70d010105|06072a8648ce3d0401|06052b0e03021d)/,
  "SHA-224": /^(?:06092a864886f70d01010e|06082a8648ce3d040301)/,
  "SHA-3": /^06096086480165030403(?:0[9a-f]|10)/,
  DSA: /^(?:06072a8648ce3804|060960864801650304030[1-8])/,
  Ed448: /^06032b6571/,
  "an unsupported form of RSA-PSS": /^06092a864886f70d01010a/,
  "an unsupported curve": /^06072a8648ce3d0201/,
};

const MIN_RSA_BITS = 1024;
/** The largest accepted RSA key, because larger keys make a handshake expensive. The keys of trusted CAs are exempt. */
const MAX_RSA_BITS = 8192;
const MAX_RSA_EXPONENT_BITS = 31;
const UNCOMPRESSED_POINT_PREFIX = 4;

/**
 * Describes the first disallowed key or signature algorithm in a chain, or returns null. The last certificate is the
 * trust anchor, so its signature is not checked. Throws if a certificate is malformed.
 */
export function algorithmProblem(chain: readonly X509Certificate[]): string | null {
  for (const [at, certificate] of chain.entries()) {
    const { signatureAlgorithm, publicKey } = parseCertificateFields(certificate);
    const isTrusted = at === chain.length - 1;
    const key = whyPublicKeyIsNotAllowed(publicKey, isTrusted && at > 0 ? Infinity : MAX_RSA_BITS);
    if (key !== null)
      return `${describeCertificate(certificate)} has ${key}: issue it again with a key for P-256 or RSA-2048`;
    if (!isTrusted && !ALLOWED_SIGNATURE_OID_PATTERNS.some((pattern) => pattern.test(signatureAlgorithm)))
      return `${describeCertificate(certificate)} is signed with ${refusedAlgorithmName(signatureAlgorithm)}: issue it again with SHA-256 and RSA or ECDSA`;
  }
  return null;
}

/**
 * Describes why a public key is not allowed, or returns null if it is allowed. The DER is parsed here, because
 * `node:crypto` throws on unknown key types.
 */
function whyPublicKeyIsNotAllowed(publicKey: DerElement | undefined, maxRsaBits: number): string | null {
  const [identifier, bitString] = parseDerChildren(publicKey);
  const algorithm = identifier?.content.toString("hex") ?? "";
  const content = bitString?.content.subarray(1) ?? Buffer.alloc(0);
  if (ED25519_KEY_OID_PATTERN.test(algorithm)) return null;
  if (NIST_KEY_OID_PATTERN.test(algorithm))
    return content[0] === UNCOMPRESSED_POINT_PREFIX ? null : "a compressed ECDSA key";
  if (!RSA_KEY_OID_PATTERN.test(algorithm)) return `a key for ${refusedAlgorithmName(algorithm)}`;
  const [bits = 0, exponentBits = 0] = parseDerChildren(parseDerChildren({ tag: 0, content })[0]).map(
    bitLength,
  );
  if (bits < MIN_RSA_BITS || bits > maxRsaBits) return `an RSA key of ${bits} bits`;
  return exponentBits > MAX_RSA_EXPONENT_BITS ? `an RSA key with an exponent of ${exponentBits} bits` : null;
}

function bitLength({ content }: DerElement): number {
  const first = content.findIndex((byte) => byte !== 0);
  return first < 0 ? 0 : 8 * (content.length - first - 1) + 32 - Math.clz32(content.readUInt8(first));
}

function refusedAlgorithmName(algorithm: string): string {
  return (
    Object.entries(REFUSED_ALGORITHMS).find(([, pattern]) => pattern.test(algorithm))?.[0] ??
    "an unknown algorithm"
  );
}

function describeCertificate({ subject = "" }: X509Certificate): string {
  return `the certificate ${JSON.stringify(subject.replaceAll("\n", ", ").slice(0, 200))}`;
}

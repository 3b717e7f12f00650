/** Creates the certificates of a cluster. */
import { KeyObject, randomUUID } from "node:crypto";
import { isIP } from "node:net";
import type { Extension, X509CertificateCreateParams } from "@peculiar/x509";
import { DAY_MS } from "../../base/time.ts";
import { BACKDATING_MS, timedSerialNumber } from "../../net/grpc/tls/certificate-id.ts";

/** A certificate and its private key, in PEM format. */
export interface CertificateWithKey {
  readonly cert: string;
  readonly key: string;
}

export interface CertificateSubject {
  /** The common name. */
  readonly commonName: string;
  /** The host names and IP addresses of a server certificate. Empty for a client certificate. */
  readonly hosts: readonly string[];
  readonly validityDays: number;
}

const SIGNING_ALGORITHM = { name: "ECDSA", namedCurve: "P-256", hash: "SHA-256" };
const CA_VALIDITY_DAYS = 20 * 365;

/** Loads the X.509 library lazily, because it would add 40 ms to every command's start. */
const loadX509Library = () => import("./x509.ts");

/** Creates a CA, whose certificate is signed by its own key. */
export async function createCa(): Promise<CertificateWithKey> {
  const { BasicConstraintsExtension, KeyUsageFlags, KeyUsagesExtension } = await loadX509Library();
  const { privateKey, publicKey } = await generateSigningKeyPair();
  // Each CA gets a unique name, because clients that trust several CAs select one by name.
  const name = [{ CN: [`RaftKV CA ${randomUUID().slice(0, 8)}`] }];
  return signCertificate(privateKey, {
    subject: name,
    issuer: name,
    publicKey,
    signingKey: privateKey,
    ...validityPeriod(CA_VALIDITY_DAYS),
    extensions: [
      new BasicConstraintsExtension(true, 0, true),
      new KeyUsagesExtension(KeyUsageFlags.keyCertSign | KeyUsageFlags.cRLSign, true),
    ],
  });
}

/**
 * Creates a certificate signed by `ca`, which must come from `createCa`. If `ca.cert` holds several certificates, the
 * first is the issuer.
 */
export async function createCertificate(
  ca: CertificateWithKey,
  { commonName, hosts, validityDays }: CertificateSubject,
): Promise<CertificateWithKey> {
  const library = await loadX509Library();
  const { ExtendedKeyUsage, KeyUsageFlags } = library;
  const [encodedKey = new ArrayBuffer(0)] = library.PemConverter.decode(ca.key);
  const signingKey = await crypto.subtle.importKey("pkcs8", encodedKey, SIGNING_ALGORITHM, false, ["sign"]);
  const [encodedCa = new ArrayBuffer(0)] = library.PemConverter.decode(ca.cert);
  const issuer = new library.X509Certificate(encodedCa);
  const { privateKey, publicKey } = await generateSigningKeyPair();
  // Server certificates also need clientAuth, because servers connect to each other.
  const uses = [...(hosts.length === 0 ? [] : [ExtendedKeyUsage.serverAuth]), ExtendedKeyUsage.clientAuth];
  const addresses = hosts.map((host) => ({ type: isIP(host) === 0 ? "dns" : "ip", value: host }) as const);
  return signCertificate(privateKey, {
    subject: [{ CN: [commonName] }],
    issuer: issuer.subjectName.toJSON(),
    publicKey,
    signingKey,
    ...validityPeriod(validityDays),
    extensions: [
      new library.BasicConstraintsExtension(false, undefined, true),
      new library.KeyUsagesExtension(KeyUsageFlags.digitalSignature, true),
      new library.ExtendedKeyUsageExtension(uses),
      ...(addresses.length === 0 ? [] : [new library.SubjectAlternativeNameExtension(addresses)]),
      await library.AuthorityKeyIdentifierExtension.create(issuer),
    ],
  });
}

async function generateSigningKeyPair(): Promise<CryptoKeyPair> {
  return crypto.subtle.generateKey(SIGNING_ALGORITHM, true, ["sign", "verify"]) as Promise<CryptoKeyPair>;
}

/** Returns a backdated validity period, and a serial number that tells the true time of issue. */
function validityPeriod(days: number): {
  readonly serialNumber: string;
  readonly notBefore: Date;
  readonly notAfter: Date;
} {
  const nowMs = Date.now();
  return {
    serialNumber: timedSerialNumber(nowMs),
    notBefore: new Date(nowMs - BACKDATING_MS),
    notAfter: new Date(nowMs + days * DAY_MS),
  };
}

async function signCertificate(
  privateKey: CryptoKey,
  parameters: X509CertificateCreateParams & {
    readonly extensions: readonly Extension[];
    readonly publicKey: CryptoKey;
  },
): Promise<CertificateWithKey> {
  const { SubjectKeyIdentifierExtension, X509CertificateGenerator } = await loadX509Library();
  const keyId = await SubjectKeyIdentifierExtension.create(parameters.publicKey);
  const cert = await X509CertificateGenerator.create({
    ...parameters,
    signingAlgorithm: SIGNING_ALGORITHM,
    extensions: [...parameters.extensions, keyId],
  });
  const key = KeyObject.from(privateKey).export({ type: "pkcs8", format: "pem" }).toString();
  return { cert: `${cert.toString("pem")}\n`, key };
}

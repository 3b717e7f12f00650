/** Certificates as `raftkv cert` makes them, and certificates and revocation lists as other tools do. */
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { KeyObject, randomBytes } from "node:crypto";
import { isIP } from "node:net";
import * as x509 from "../../src/cli/shared/x509.ts";
import {
  createCertificate,
  type CertificateWithKey,
  type CertificateSubject,
} from "../../src/cli/shared/certificates.ts";
import { clientTlsFilesIn } from "../../src/base/config/tls.ts";
import { Dialer } from "../../src/net/dialer.ts";
import { TlsCredentials } from "../../src/net/grpc/tls/tls-credentials.ts";

const EC = { name: "ECDSA", namedCurve: "P-256", hash: "SHA-256" };
const RSA = {
  name: "RSASSA-PKCS1-v1_5",
  hash: "SHA-256",
  modulusLength: 2048,
  publicExponent: Uint8Array.of(1, 0, 1),
};

export interface Issued {
  readonly certificate: x509.X509Certificate;
  readonly privateKey: CryptoKey;
  /** The path of a file with the certificate, the intermediate ones and, unless it is a CA, the key. */
  readonly path: string;
  readonly chain: string;
}

export interface Profile {
  /** Default: it signs itself. */
  readonly issuer?: Issued;
  readonly isCa?: boolean;
  /** Default: it gets a new key. */
  readonly keyOf?: Issued;
  readonly isRsa?: boolean;
  readonly hosts?: readonly string[];
  readonly usage?: x509.KeyUsageFlags;
  readonly isOnlyForClients?: boolean;
  /** Default: the name of the file. */
  readonly commonName?: string;
  readonly serialNumber?: string;
  readonly maxPathLength?: number;
  readonly isExpired?: boolean;
  readonly notAfter?: Date;
  readonly extensions?: readonly x509.Extension[];
}

export async function issue(directory: string, name: string, profile: Profile): Promise<Issued> {
  const { issuer, isCa = false, hosts = [], usage, commonName = name, keyOf } = profile;
  const algorithm = profile.isRsa ? RSA : EC;
  const keys = keyOf
    ? { publicKey: keyOf.certificate.publicKey, privateKey: keyOf.privateKey }
    : ((await crypto.subtle.generateKey(algorithm, true, ["sign", "verify"])) as CryptoKeyPair);
  const names = hosts.map((value) => ({ type: isIP(value) === 0 ? "dns" : "ip", value }) as const);
  const certificate = await x509.X509CertificateGenerator.create({
    // DER puts a zero byte before this first byte.
    serialNumber: profile.serialNumber ?? `f0${randomBytes(8).toString("hex")}`,
    subject: `CN=${commonName}`,
    issuer: issuer?.certificate.subject ?? `CN=${commonName}`,
    notBefore: new Date(Date.now() - 60_000),
    ...(profile.isExpired ? { notAfter: new Date(Date.now() - 30_000) } : {}),
    ...(profile.notAfter && { notAfter: profile.notAfter }),
    publicKey: keys.publicKey,
    signingKey: (issuer ?? keys).privateKey,
    signingAlgorithm: EC,
    extensions: [
      new x509.BasicConstraintsExtension(isCa, profile.maxPathLength, true),
      ...(profile.extensions ?? []),
      ...(usage === undefined ? [] : [new x509.KeyUsagesExtension(usage, true)]),
      ...(names.length === 0 ? [] : [new x509.SubjectAlternativeNameExtension(names)]),
      ...(profile.isOnlyForClients
        ? [new x509.ExtendedKeyUsageExtension([x509.ExtendedKeyUsage.clientAuth])]
        : []),
    ],
  });
  const own = `${certificate.toString("pem")}\n`;
  const chain = issuer === undefined ? "" : own + issuer.chain;
  const path = `${directory}/${name}.pem`;
  const key = KeyObject.from(keys.privateKey).export({ type: "pkcs8", format: "pem" }).toString();
  await Bun.write(path, (chain || own) + (isCa ? "" : key));
  return { certificate, privateKey: keys.privateKey, path, chain };
}

/** Returns a list in DER. */
export async function revocationList(issuer: Issued, revoked: readonly Issued[]): Promise<Buffer> {
  const list = await x509.X509CrlGenerator.create({
    issuer: issuer.certificate.subject,
    signingKey: issuer.privateKey,
    signingAlgorithm: EC,
    nextUpdate: new Date(Date.now() + 60_000),
    entries: revoked.map(({ certificate }) => ({ serialNumber: certificate.serialNumber })),
  });
  return Buffer.from(list.rawData);
}

export const SERVER_HOSTS = ["localhost", "127.0.0.1"];

/** Writes the files that --tls needs into `directory`. */
export async function writeCertificate(
  directory: string,
  ca: CertificateWithKey,
  subject: Omit<CertificateSubject, "validityDays">,
  trusted = ca.cert,
): Promise<void> {
  const { cert, key } = await createCertificate(ca, { ...subject, validityDays: 1 });
  const files = { "ca.crt": trusted, "tls.crt": cert, "tls.key": key };
  for (const [name, text] of Object.entries(files)) await Bun.write(join(directory, name), text);
}

/** Returns the PEM texts in `directory`, as `fetch` takes them. */
export function certificateIn(directory: string): CertificateWithKey & { readonly ca: string } {
  const read = (file: string): string => readFileSync(join(directory, file), "utf8");
  return { ca: read("ca.crt"), cert: read("tls.crt"), key: read("tls.key") };
}

/** Returns a dialer with the certificate in `directory`. */
export function dialerWith(directory: string): Dialer {
  return new Dialer({
    credentials: new TlsCredentials(clientTlsFilesIn(directory), () => {}),
    allowsPlain: false,
  });
}

/** Replaces the certificate that `raftkv cert` has put into `directory` with one in the last three hours of its day. */
export async function shortenCertificate(
  caDirectory: string,
  directory: string,
  commonName: string,
  hosts: readonly string[],
): Promise<void> {
  const [cert = "", key = ""] = await Promise.all(
    ["crt", "key"].map((end) => Bun.file(`${caDirectory}/ca.${end}`).text()),
  );
  const issued = await createCertificate({ cert, key }, { commonName, hosts, validityDays: 0.12 });
  await Bun.write(`${directory}/tls.crt`, issued.cert);
  await Bun.write(`${directory}/tls.key`, issued.key);
}

/** What a certificate needs besides the signature of a trusted CA. */
import type { X509Certificate } from "node:crypto";
import { readFileSync, statSync } from "node:fs";
import { isIP } from "node:net";
import type { DetailedPeerCertificate } from "node:tls";
import { describeError, RaftKvError } from "../../base/errors.ts";
import { revokedSerials, serialKey } from "./tls-der.ts";

/** A certificate must have one of these names, unless there are none. */
export interface AllowedNames {
  readonly commonNames: readonly string[];
  /** Host names and IP addresses. Only the subject alternative names count. */
  readonly hosts: readonly string[];
}

/** Returns why a certificate is refused; null: it is not. */
export function nameRefusal(certificate: X509Certificate, names: AllowedNames | undefined): string | null {
  if (names === undefined || names.commonNames.length + names.hosts.length === 0) return null;
  // Of several common names, Go takes the last.
  const commonName = [certificate.toLegacyObject().subject?.CN ?? ""].flat().at(-1) ?? "";
  const isAllowed =
    names.commonNames.includes(commonName) || names.hosts.some((host) => isForHost(certificate, host));
  return isAllowed ? null : `the certificate of ${JSON.stringify(commonName)} has none of the allowed names`;
}

/** Returns whether a certificate is valid for a name or an IP address. */
export function isForHost(certificate: X509Certificate, host: string): boolean {
  const address = host.replace(/^\[(.*)\]$/, "$1");
  if (isIP(address) !== 0) return certificate.checkIP(address) !== undefined;
  // To the TLS library, a leading dot means any subdomain.
  if (host.startsWith(".")) return false;
  const options = { subject: "never", partialWildcards: false } as const;
  return certificate.checkHost(host.replace(/\.$/, ""), options) !== undefined;
}

/**
 * A file of revoked certificates. Each handshake uses its present content. As in etcd, only the serial numbers count: neither
 * the issuer of the list nor its expiry does, and nobody is admitted while it cannot be read.
 */
export class RevocationList {
  readonly #path: string;
  #version = "";
  #serials: ReadonlySet<string> = new Set();

  /** Throws RaftKvError "failedPrecondition" if the file cannot be used. */
  constructor(path: string) {
    this.#path = path;
    try {
      this.#read();
    } catch (error) {
      const what = `${path} cannot be used for TLS: ${describeError(error)}`;
      throw new RaftKvError("failedPrecondition", what, { cause: error });
    }
  }

  /** Returns why a certificate is refused, for itself or for one of its issuers; null: it is not. */
  refusal(certificate: DetailedPeerCertificate | undefined): string | null {
    try {
      this.#read();
    } catch {
      return "the server cannot read its certificate revocation list";
    }
    const revoked = chainSerials(certificate).find((serial) => this.#serials.has(serialKey(serial)));
    return revoked === undefined ? null : `the certificate with the serial number ${revoked} is revoked`;
  }

  #read(): void {
    const { ino, size, ctimeMs } = statSync(this.#path);
    const version = `${ino} ${size} ${ctimeMs}`;
    if (version === this.#version) return;
    this.#serials = revokedSerials(readFileSync(this.#path));
    this.#version = version;
  }
}

/** Returns the serial numbers of a certificate and of its issuers. A root is its own issuer. */
function chainSerials(certificate: DetailedPeerCertificate | undefined): readonly string[] {
  const chain = new Set<DetailedPeerCertificate>();
  for (
    let link = certificate;
    link?.serialNumber !== undefined && !chain.has(link);
    link = link.issuerCertificate
  )
    chain.add(link);
  return Array.from(chain, ({ serialNumber }) => serialNumber);
}

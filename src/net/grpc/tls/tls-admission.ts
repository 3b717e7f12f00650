/** Checks certificates against allowed names and revocation lists. */
import type { X509Certificate } from "node:crypto";
import { readFileSync, statSync } from "node:fs";
import { isIP } from "node:net";
import { describeError, RaftKvError } from "../../../base/errors.ts";
import { escapeUnprintable } from "../../../base/observability/printable.ts";
import { parseRevocationLists, normalizeSerialNumber, type RevokedSerials } from "./revoked-serials.ts";
import { parseCertificateFields, normalizeIssuerName } from "./x509-fields.ts";

const MAX_NAMES_IN_ERROR = 16;
/** The limit of RFC 5280. The TLS library accepts longer names. */
const MAX_COMMON_NAME_LENGTH = 64;

/** An allowlist of certificate names. A certificate must match one entry, unless both lists are empty. */
export interface AllowedNames {
  readonly commonNames: readonly string[];
  /** Host names and IP addresses. Only the subject alternative names count. */
  readonly hosts: readonly string[];
}

/** Checks a certificate against the allowed names. Returns the reason to reject it, or null if it is accepted. */
export function reasonToRejectCertificateNames(
  certificate: X509Certificate,
  names: AllowedNames | undefined,
): string | null {
  if (names === undefined || names.commonNames.length + names.hosts.length === 0) return null;
  const commonName = commonNameOf(certificate);
  const isAllowed =
    names.commonNames.includes(commonName) || names.hosts.some((host) => isForHost(certificate, host));
  return isAllowed ? null : `${describeCertificate(certificate)} has none of the allowed names`;
}

/** Returns whether a certificate is valid for a name or an IP address. */
export function isForHost(certificate: X509Certificate, host: string): boolean {
  const address = host.replace(/^\[(.*)\]$/, "$1");
  if (isIP(address) !== 0) return certificate.checkIP(address) !== undefined;
  // Reject a host with a leading dot, which the TLS library would match against any subdomain.
  if (host.startsWith(".")) return false;
  const options = { subject: "never", partialWildcards: false } as const;
  return certificate.checkHost(host.replace(/\.$/, ""), options) !== undefined;
}

/**
 * A certificate revocation list (CRL) file, which is reloaded when it changes. As in etcd, a leaf certificate is
 * matched by its serial number alone, the CRL's expiry is ignored, and all peers are rejected while the file is
 * unreadable.
 *
 * An intermediate CA is revoked only by a CRL of its own issuer, and a root CA never. Matching CAs by serial number
 * alone would be wrong, because many tools give a CA and its first leaf the same number.
 */
export class RevocationList {
  readonly #path: string;
  #fileStatFingerprint = "";
  #revokedSerials: readonly RevokedSerials[] = [];

  /** Throws RaftKvError "failedPrecondition" if the file cannot be used. */
  constructor(path: string) {
    this.#path = path;
    try {
      this.#reloadIfFileChanged();
    } catch (error) {
      const what = `${path} cannot be used for TLS: ${describeError(error)}`;
      throw new RaftKvError("failedPrecondition", what, { cause: error });
    }
  }

  /**
   * Returns an error message if any certificate of the chain is revoked or the revocation list is unreadable, and null
   * otherwise.
   */
  revocationError(chain: readonly X509Certificate[]): string | null {
    try {
      this.#reloadIfFileChanged();
    } catch {
      return "the server cannot read its certificate revocation list";
    }
    const revoked = this.findRevoked(chain);
    return revoked === null
      ? null
      : `the certificate with the serial number ${revoked.serialNumber} is revoked`;
  }

  /** Returns the first certificate of the chain that the last readable content of the file revokes, or null. */
  findRevoked(chain: readonly X509Certificate[]): X509Certificate | null {
    return (
      chain.find((each, at) => this.#revokedSerials.some((list) => isRevoked(each, at === 0, list))) ?? null
    );
  }

  /** Reloads the file if it is readable, and returns a text that changes with the content in use. */
  lastReadableVersion(): string {
    try {
      this.#reloadIfFileChanged();
    } catch {
      // The next handshake reports it.
    }
    return this.#fileStatFingerprint;
  }

  #reloadIfFileChanged(): void {
    const { ino, size, ctimeMs } = statSync(this.#path);
    const version = `${ino} ${size} ${ctimeMs}`;
    if (version === this.#fileStatFingerprint) return;
    this.#revokedSerials = parseRevocationLists(readFileSync(this.#path));
    this.#fileStatFingerprint = version;
  }
}

function isRevoked(
  certificate: X509Certificate,
  isLeaf: boolean,
  { issuer, serials }: RevokedSerials,
): boolean {
  if (!serials.has(normalizeSerialNumber(certificate.serialNumber))) return false;
  if (isLeaf) return true;
  try {
    const isRoot = certificate.subject === certificate.issuer && certificate.verify(certificate.publicKey);
    return !isRoot && normalizeIssuerName(parseCertificateFields(certificate).issuer) === issuer;
  } catch {
    return true;
  }
}

export function commonNameOf(certificate: X509Certificate): string {
  // If there are several common names, use the last one, as Go and therefore etcd do.
  return [certificate.toLegacyObject().subject?.CN ?? ""].flat().at(-1) ?? "";
}

/**
 * Names a certificate for an error message, as in "the certificate of pay". The name is untrusted input, so it is
 * shortened, and quoted unless it is one plain word.
 */
export function describeCertificate(certificate: X509Certificate): string {
  const whole = commonNameOf(certificate);
  const name = whole.length > MAX_COMMON_NAME_LENGTH ? `${whole.slice(0, MAX_COMMON_NAME_LENGTH)}...` : whole;
  return `the certificate of ${/^[\w.:@*-]+$/.test(name) ? name : escapeUnprintable(JSON.stringify(name))}`;
}

/**
 * Lists the hosts of a certificate for an error message. The names are untrusted input, so their number and their
 * characters are restricted.
 */
export function describeValidHosts({ subjectAltName = "" }: X509Certificate): string {
  const names = subjectAltName
    .split(", ")
    .flatMap((entry) => /^(?:DNS|IP Address):([!-~]{1,253})$/.exec(entry)?.[1] ?? []);
  if (names.length === 0) return "it lists no host name or IP address";
  const more = names.length > MAX_NAMES_IN_ERROR ? ` and ${names.length - MAX_NAMES_IN_ERROR} more` : "";
  return `it is valid for ${names.slice(0, MAX_NAMES_IN_ERROR).join(", ")}${more}`;
}

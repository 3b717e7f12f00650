import { createPrivateKey, X509Certificate } from "node:crypto";
import { createSecureContext, type SecureContext, type SecureContextOptions } from "node:tls";
import { describeError, RaftKvError } from "../../../base/errors.ts";
import { readPem } from "./tls-pem.ts";
import { MISSING_SIGNATURE_USAGE_MESSAGE } from "../socket-problem.ts";
import { HANDSHAKE_SIGNATURE_ALGORITHMS } from "./tls-algorithms.ts";
import type { CertificateList, CertificateChainPolicy } from "./tls-chain.ts";
import { expiryTimesOf, type ExpiryTimes } from "./certificate-warning.ts";

/** The paths of PEM files. */
export interface TlsFiles {
  /**
   * The file with this process's certificate, followed by any intermediate CAs. If null, the process connects without a
   * client certificate.
   */
  readonly cert: string | null;
  /** The private key of `cert`. */
  readonly key: string | null;
  /** The CA bundle that verifies the other side's certificate. */
  readonly ca: string;
}

/**
 * The allowed TLS versions and algorithms. The default is TLS 1.2 and later with the runtime's ciphers. `ciphers`
 * affects only TLS 1.2.
 */
export type TlsProtocolOptions = Pick<
  SecureContextOptions,
  "minVersion" | "maxVersion" | "ciphers" | "ecdhCurve" | "sigalgs" | "secureOptions"
>;

export interface CertificateExpiry extends ExpiryTimes {
  readonly file: string;
}

/** The minimum interval between reloads of the certificate files. */
const RELOAD_INTERVAL_MS = 1000;

const PEM_CERTIFICATE_PATTERN = /^-----BEGIN CERTIFICATE-----[^-]*-----END CERTIFICATE-----/gm;

/**
 * The certificate of this process and the CAs that it trusts. New connections use the present content of the files, so
 * renewed certificates and CAs need no restart.
 */
export class TlsCredentials implements CertificateChainPolicy {
  readonly allowsWeak: boolean;
  readonly #files: TlsFiles;
  readonly #onReloadFailed: (message: string) => void;
  readonly #protocolOptions: TlsProtocolOptions;
  #pemTexts: readonly string[];
  #context: SecureContext;
  /** These three are parsed on first use, and reset to null when the files change. */
  #trustedCaCertificates: CertificateList | null = null;
  #chain: CertificateList | null = null;
  #expiries: readonly CertificateExpiry[] | null = null;
  #nextReloadAtMs: number;
  /** The number of consecutive failed attempts to reload the certificate files. */
  #reloadFailures = 0;

  /**
   * Loads the files, and throws RaftKvError "failedPrecondition" if they are unusable. If a later reload fails, the
   * previous certificates stay in use, and `onProblem` is called.
   */
  constructor(
    files: TlsFiles,
    onProblem: (message: string) => void,
    protocol: TlsProtocolOptions = {},
    allowsWeak: boolean = false,
  ) {
    this.allowsWeak = allowsWeak;
    this.#files = files;
    this.#protocolOptions = allowsWeak ? protocol : { sigalgs: HANDSHAKE_SIGNATURE_ALGORITHMS, ...protocol };
    this.#onReloadFailed = onProblem;
    this.#pemTexts = readPemFiles(files);
    this.#context = buildSecureContext(files, this.#pemTexts, this.#protocolOptions);
    this.#nextReloadAtMs = performance.now() + RELOAD_INTERVAL_MS;
  }

  get files(): TlsFiles {
    return this.#files;
  }

  get hasCertificate(): boolean {
    return this.#files.cert !== null;
  }

  /** The TLS context for a new connection. Reloads the files if that is due. */
  get context(): SecureContext {
    if (performance.now() >= this.#nextReloadAtMs) this.#reload();
    return this.#context;
  }

  /** The trusted CA certificates currently in use. */
  get trustedCaCertificates(): CertificateList {
    this.#trustedCaCertificates ??= certificatesIn(this.#pemTexts[0]);
    return this.#trustedCaCertificates;
  }

  /** This process's certificate, or null if it has none. */
  get certificate(): X509Certificate | null {
    return this.#ownChain[0] ?? null;
  }

  get intermediates(): CertificateList {
    return this.#ownChain.slice(1);
  }

  get #ownChain(): CertificateList {
    this.#chain ??= certificatesIn(this.#pemTexts[1]);
    return this.#chain;
  }

  /**
   * The expiry times of each certificate of the chain, and of the CA file. A CA file can hold several CAs, so the latest expiry
   * among those that signed this process's certificate chain is used. If none of them signed it, the latest expiry in
   * the file is used.
   */
  get expiries(): readonly CertificateExpiry[] {
    if (performance.now() >= this.#nextReloadAtMs) this.#reload();
    if (this.#expiries !== null) return this.#expiries;
    const chain = this.#ownChain;
    const issuers = this.trustedCaCertificates.filter((ca) =>
      chain.some(({ issuer }) => issuer === ca.subject),
    );
    const latestCa = (issuers.length > 0 ? issuers : this.trustedCaCertificates)
      .toSorted((a, b) => Date.parse(a.validTo) - Date.parse(b.validTo))
      .slice(-1);
    this.#expiries = [
      ...chain.map((each) => expiryOf(this.#files.cert ?? "", each)),
      ...latestCa.map((each) => expiryOf(this.#files.ca, each)),
    ].filter(({ expiresAtMs }) => Number.isFinite(expiresAtMs));
    return this.#expiries;
  }

  #reload(): void {
    this.#nextReloadAtMs = performance.now() + RELOAD_INTERVAL_MS;
    try {
      const texts = readPemFiles(this.#files);
      if (texts.some((text, at) => text !== this.#pemTexts[at])) {
        this.#context = buildSecureContext(this.#files, texts, this.#protocolOptions);
        this.#pemTexts = texts;
        this.#trustedCaCertificates = null;
        this.#chain = null;
        this.#expiries = null;
      }
      this.#reloadFailures = 0;
    } catch (error) {
      this.#reloadFailures += 1;
      // Report only the second failure in a row. A single failure is normal during a renewal, if the certificate file
      // has been replaced but the key file not yet.
      if (this.#reloadFailures === 2) this.#onReloadFailed(describeError(error));
    }
  }
}

/** Returns the contents of the CA, certificate and key files, in that order, with "" for a file that is not configured. */
function readPemFiles({ ca, cert, key }: TlsFiles): readonly string[] {
  return [ca, cert, key].map((path) => (path === null ? "" : wrapTlsFileErrors(path, () => readPem(path))));
}

/**
 * Builds a TLS context from the PEM texts. Each text is validated first, because the errors of `createSecureContext` do
 * not name the bad file.
 */
function buildSecureContext(
  files: TlsFiles,
  [ca = "", cert = "", key = ""]: readonly string[],
  protocol: TlsProtocolOptions,
): SecureContext {
  wrapTlsFileErrors(files.ca, () => new X509Certificate(ca));
  // Trust every certificate in the CA file, even an intermediate CA whose root is missing.
  const options = { ca, allowPartialTrustChain: true, minVersion: "TLSv1.2", ...protocol } as const;
  if (files.cert === null || files.key === null) return createSecureContext(options);
  const certificate = wrapTlsFileErrors(files.cert, () => new X509Certificate(cert));
  const privateKey = wrapTlsFileErrors(files.key, () => createPrivateKey(key));
  if (!certificate.checkPrivateKey(privateKey)) {
    throw new RaftKvError("failedPrecondition", `${files.key} is not the key of ${files.cert}`);
  }
  return wrapTlsFileErrors(files.cert, () => createSecureContext({ ...options, cert, key }));
}

function expiryOf(file: string, certificate: X509Certificate): CertificateExpiry {
  return { file, ...expiryTimesOf(certificate) };
}

/** Returns the certificates in a PEM file, or none if it cannot be read. */
export function readCertificates(path: string): CertificateList {
  try {
    return certificatesIn(readPem(path));
  } catch {
    return [];
  }
}

function certificatesIn(text: string = ""): CertificateList {
  return (text.match(PEM_CERTIFICATE_PATTERN) ?? []).flatMap(parseCertificateOrSkip);
}

function parseCertificateOrSkip(pem: string): CertificateList {
  try {
    return [new X509Certificate(pem)];
  } catch {
    return [];
  }
}

function wrapTlsFileErrors<T>(path: string, use: () => T): T {
  try {
    return use();
  } catch (error) {
    const why = describeError(error);
    const what = why.includes("KEY_USAGE_BIT_INCORRECT")
      ? `${path} cannot be used: ${MISSING_SIGNATURE_USAGE_MESSAGE}`
      : `${path} cannot be used for TLS: ${why}`;
    throw new RaftKvError("failedPrecondition", what, { cause: error });
  }
}

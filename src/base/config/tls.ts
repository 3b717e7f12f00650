/** The certificates of a process. */
import { existsSync } from "node:fs";
import { join } from "node:path";
import { invalidIniSettingError } from "./ini-file.ts";
import type { SettingValues } from "./settings.ts";

/** The paths of PEM files. */
export interface CertificateFiles {
  readonly cert: string;
  readonly key: string;
  /** The CA bundle that verifies the other side's certificate. */
  readonly ca: string;
}

export interface TlsConfig {
  /** The certificates of a frontend's or a server's client port, or null for plaintext. */
  readonly clientPortFiles: CertificateFiles | null;
  /** The certificates for the servers' peer ports and for connections to them, or null for plaintext. */
  readonly peerFiles: CertificateFiles | null;
  /** Whether clients need a certificate. If not, a certificate still counts as a login. */
  readonly needsClientCertificate: boolean;
  /**
   * Whether TLS is optional. If so, this process accepts plaintext connections. It also dials in plaintext if the other
   * process has no TLS yet.
   */
  readonly allowsPlaintext: boolean;
  /** Whether ports without TLS may be open to other machines. */
  readonly allowsInsecureRemoteAccess: boolean;
  /** Also accept certificates with weak keys or signatures. */
  readonly allowsWeakCertificates: boolean;
}

/**
 * Builds the TLS configuration from the [TLS] section. Throws RaftKvError "invalidArgument" if only some of cert, key
 * and CA are set.
 */
export function tlsConfigOf({ TLS }: SettingValues, path: string): TlsConfig {
  const clients = requireAllFilesOrNone({ cert: TLS.cert, key: TLS.key, ca: TLS.ca }, "", path);
  const servers = requireAllFilesOrNone(
    { cert: TLS.peer_cert, key: TLS.peer_key, ca: TLS.peer_ca },
    "peer_",
    path,
  );
  return {
    clientPortFiles: clients,
    peerFiles: servers ?? clients,
    needsClientCertificate: TLS.client_auth,
    allowsPlaintext: TLS.mode === "optional",
    allowsInsecureRemoteAccess: TLS.insecure,
    allowsWeakCertificates: TLS.allow_weak_certificates,
  };
}

/** Returns a copy of `tls` that uses the certificates in `directory`, the value of --tls. */
export function withCertificatesIn(directory: string, tls: TlsConfig): TlsConfig {
  const files = certificateFilesIn(directory);
  return { ...tls, clientPortFiles: files, peerFiles: files };
}

/**
 * Returns the TLS files in `directory` for a command-line client. The client certificate may be missing, because a
 * frontend without `client_auth` accepts clients that have none.
 */
export function clientTlsFilesIn(directory: string) {
  const files = certificateFilesIn(directory);
  return existsSync(files.cert) ? files : { ca: files.ca, cert: null, key: null };
}

/** Returns the certificate paths in `directory`, using the file names of a Kubernetes TLS secret. */
function certificateFilesIn(directory: string): CertificateFiles {
  const at = (name: string): string => join(directory, name);
  return { cert: at("tls.crt"), key: at("tls.key"), ca: at("ca.crt") };
}

/**
 * Returns `files` if all paths are set, or null if none is, and throws otherwise. `prefix` ("" or "peer_") completes
 * the setting names in the error message.
 */
function requireAllFilesOrNone(
  files: CertificateFiles,
  prefix: string,
  path: string,
): CertificateFiles | null {
  const names = Object.keys(files) as readonly (keyof CertificateFiles)[];
  const missing = names.filter((name) => files[name] === "");
  if (missing.length === names.length) return null;
  if (missing.length === 0) return files;
  const expected = `a path, because ${names.map((name) => prefix + name).join(", ")} belong together`;
  throw invalidIniSettingError(path, { section: "TLS", key: `${prefix}${missing[0]}`, value: "" }, expected);
}

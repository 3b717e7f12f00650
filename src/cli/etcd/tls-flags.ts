/**
 * Converts etcd's TLS flags to TLS options. As in etcd, the client ports and the peer ports have separate certificates
 * and CAs.
 */
import { existsSync } from "node:fs";
import { getCiphers } from "node:tls";
import { createLogger } from "../../base/observability/logger.ts";
import { makeDirectoryDurably, replaceFile } from "../../engine/storage/fs/durable-files.ts";
import { OsFileSystem } from "../../engine/storage/fs/os-file-system.ts";
import { RevocationList, type AllowedNames } from "../../net/grpc/tls/tls-admission.ts";
import type { TlsFiles, TlsProtocolOptions } from "../../net/grpc/tls/tls-credentials.ts";
import type { TlsOptions } from "../../net/tls.ts";
import { createCa, createCertificate } from "../shared/certificates.ts";
import { UsageError } from "../shared/result.ts";
import type { EtcdFlags } from "./flag-table.ts";

/** The prefix of the TLS flags: none for the client ports, and "peer-" for the peer ports. */
export type TlsFlagPrefix = "" | "peer-";

interface PortTlsOptions extends TlsOptions {
  readonly files: TlsFiles & { readonly cert: string };
}

const AUTO_TLS_VALIDITY_DAYS = 3650;

/**
 * Maps Go's names for the TLS 1.2 cipher suites to the names in Bun's TLS library. The map includes insecure suites
 * that the library lacks, so that naming one causes a warning instead of an "unknown suite" error.
 */
const CIPHER_BY_GO_NAME: ReadonlyMap<string, string> = new Map(
  ["ECDHE_ECDSA", "ECDHE_RSA", "RSA"].flatMap((exchange) => {
    const prefix = exchange === "RSA" ? "" : `${exchange.replace("_", "-")}-`;
    const suites = {
      AES_128_GCM_SHA256: "AES128-GCM-SHA256",
      AES_256_GCM_SHA384: "AES256-GCM-SHA384",
      AES_128_CBC_SHA: "AES128-SHA",
      AES_256_CBC_SHA: "AES256-SHA",
      AES_128_CBC_SHA256: "AES128-SHA256",
      RC4_128_SHA: "RC4-SHA",
      ...(exchange === "ECDHE_ECDSA" ? {} : { "3DES_EDE_CBC_SHA": "DES-CBC3-SHA" }),
      ...(exchange === "RSA"
        ? {}
        : { CHACHA20_POLY1305: "CHACHA20-POLY1305", CHACHA20_POLY1305_SHA256: "CHACHA20-POLY1305" }),
    };
    return Object.entries(suites).map(([go, own]) => [`TLS_${exchange}_WITH_${go}`, prefix + own] as const);
  }),
);

/** The TLS 1.3 suites. As in Go, they are always enabled. */
const TLS_13_SUITES: ReadonlySet<string> = new Set([
  "TLS_AES_128_GCM_SHA256",
  "TLS_AES_256_GCM_SHA384",
  "TLS_CHACHA20_POLY1305_SHA256",
]);

const log = createLogger("server", "tls");

export function hasCa(flags: EtcdFlags, side: TlsFlagPrefix): boolean {
  return flags[`${side}trusted-ca-file`] !== null;
}

/** Builds the TLS options of the client ports or the peer ports. Rejects with UsageError or RaftKvError. */
export async function tlsOptions(
  flags: EtcdFlags,
  side: TlsFlagPrefix,
  directory: string,
): Promise<PortTlsOptions> {
  const [restriction] = certificateRestrictionFlags(flags, side);
  if (restriction !== undefined && !hasCa(flags, side)) {
    throw new UsageError(`${restriction} needs --${side}trusted-ca-file`);
  }
  if ((flags[`${side}client-cert-file`] === null) !== (flags[`${side}client-key-file`] === null)) {
    throw new UsageError(`--${side}client-cert-file and --${side}client-key-file belong together`);
  }
  let [cert, key] = [flags[`${side}cert-file`], flags[`${side}key-file`]];
  if (cert === null && flags[`${side}auto-tls`]) cert = key = await ensureAutoTlsCertificate(directory);
  if (cert === null || key === null) {
    throw new UsageError(`https needs --${side}cert-file and --${side}key-file, or --${side}auto-tls`);
  }
  const crl = flags[`${side || "client-"}crl-file`];
  return {
    // Without a trusted CA, no certificate is verified, so the member's own certificate serves as a placeholder for
    // `ca`.
    files: { cert, key, ca: flags[`${side}trusted-ca-file`] ?? cert },
    protocol: tlsProtocolFromFlags(flags),
    allowedNames: allowedCertificateNames(flags, side),
    revoked: crl === null ? undefined : new RevocationList(crl),
    allowsPlain: false,
    allowsWeak: flags["allow-weak-certificates"],
    onReloadFailed: (problem) => log.error("new certificates are not used", { problem }),
  };
}

/** Some flags, such as --client-crl-file, restrict which certificates are accepted. Returns the names of those that are set. */
export function certificateRestrictionFlags(flags: EtcdFlags, side: TlsFlagPrefix): readonly string[] {
  const names =
    side === ""
      ? ([
          "client-cert-auth",
          "client-crl-file",
          "client-cert-allowed-cn",
          "client-cert-allowed-hostname",
        ] as const)
      : ([
          "peer-client-cert-auth",
          "peer-crl-file",
          "peer-cert-allowed-cn",
          "peer-cert-allowed-hostname",
        ] as const);
  return names.filter((name) => flags[name]).map((name) => `--${name}`);
}

function allowedCertificateNames(flags: EtcdFlags, side: TlsFlagPrefix): AllowedNames | undefined {
  const prefix = `${side || "client-"}cert-allowed` as const;
  const [commonNames, hosts] = [flags[`${prefix}-cn`], flags[`${prefix}-hostname`]];
  if (commonNames !== null && hosts !== null) {
    throw new UsageError(`--${prefix}-cn and --${prefix}-hostname exclude each other`);
  }
  return (commonNames ?? hosts) === null ? undefined : { commonNames: commonNames ?? [], hosts: hosts ?? [] };
}

/** Returns the TLS versions and cipher suites, which apply to all ports. Throws UsageError. */
export function tlsProtocolFromFlags(flags: EtcdFlags): TlsProtocolOptions {
  const minVersion = flags["tls-min-version"] === "TLS1.3" ? "TLSv1.3" : "TLSv1.2";
  const maxVersion = flags["tls-max-version"] === "TLS1.2" ? "TLSv1.2" : "TLSv1.3";
  // In TLS 1.2, a client must offer the elliptic curve that the server's certificate uses. The default list of curves
  // lacks P-521, so the list is set explicitly.
  const curves = maxVersion === "TLSv1.2" ? { ecdhCurve: "X25519:P-256:P-384:P-521" } : {};
  if (flags["cipher-suites"] === null) return { minVersion, maxVersion, ...curves };
  const ciphers = flags["cipher-suites"].flatMap(translateGoCipherSuite).join(":");
  if (ciphers !== "") return { minVersion, maxVersion, ciphers, ...curves };
  if (maxVersion === "TLSv1.3") return { minVersion: "TLSv1.3", maxVersion };
  const example = "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256 or TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256";
  throw new UsageError(`--cipher-suites has none that RaftKV can use in TLS 1.2: add ${example}`);
}

/**
 * Translates Go's name of a cipher suite to the TLS library's name, and returns `[name]`. Returns `[]` for a TLS 1.3
 * suite, and for a suite that the library does not implement.
 */
function translateGoCipherSuite(suite: string): readonly string[] {
  if (TLS_13_SUITES.has(suite)) return [];
  const cipher = CIPHER_BY_GO_NAME.get(suite);
  if (cipher === undefined) {
    const how = "use the names of Go, such as TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256";
    throw new UsageError(`--cipher-suites has the unknown suite ${JSON.stringify(suite)}: ${how}`);
  }
  if (getCiphers().includes(cipher.toLowerCase())) return [cipher];
  log.warn("this insecure cipher suite is not available: clients need another one", { suite });
  return [];
}

/** Resolves to the path of the file with the --auto-tls certificate and its key, and creates the file if it is missing. */
async function ensureAutoTlsCertificate(directory: string): Promise<string> {
  const path = `${directory}/auto-tls.pem`;
  if (existsSync(path)) return path;
  const { cert, key } = await createCertificate(await createCa(), {
    commonName: "etcd",
    hosts: ["localhost"],
    validityDays: AUTO_TLS_VALIDITY_DAYS,
  });
  const fs = new OsFileSystem();
  await makeDirectoryDurably(fs, directory);
  await replaceFile(fs, path, Buffer.from(cert + key));
  return path;
}

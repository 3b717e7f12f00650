import { RaftKvError } from "../../base/errors.ts";
import { isLoopback } from "../../base/loopback.ts";
import { loadConfig, type Config } from "../../base/config/config.ts";
import { withCertificatesIn, type CertificateFiles, type TlsConfig } from "../../base/config/tls.ts";
import { throttledConnectionLogger } from "../../base/observability/connection-log.ts";
import { configureLogging, createLogger } from "../../base/observability/logger.ts";
import { Dialer } from "../../net/dialer.ts";
import { loadServerTls, type TlsOptions, loadClientTls } from "../../net/tls.ts";
import type { ServerTls } from "../../net/grpc/tls/tls-port.ts";
import { requireTlsForHttpsUrls, type ValuesOf } from "./command.ts";
import type { TLS_OPTIONS } from "./options.ts";
import { UsageError } from "./result.ts";

type ProcessRole = "server" | "frontend";

interface ConfigAndTlsFlagValues extends ValuesOf<typeof TLS_OPTIONS> {
  /** The option --config. */
  readonly config: string | null;
  /** The option --client-auth. At a server it has a default, so that the frontend's setting in config.ini opens no server's port. */
  readonly "client-auth": "true" | "false" | null;
  /** The option --insecure. */
  readonly insecure: boolean;
  readonly "allow-weak-certificates": boolean;
  readonly httpsOption: string | null;
}

interface ProcessConfig {
  readonly config: Config;
  readonly dialer: Dialer;
}

/** Reads the settings and certificates of a server or a frontend, and sets up logging. Rejects with RaftKvError. */
export async function configureProcess(
  role: ProcessRole,
  options: ConfigAndTlsFlagValues,
): Promise<ProcessConfig> {
  const loaded = await loadConfig(options.config);
  const tls = applyTlsFlags(loaded.tls, options);
  requireTlsForHttpsUrls(options, (tls.peerFiles ?? tls.clientPortFiles) !== null);
  configureLogging(loaded.logLevel);
  const log = createLogger(role, "tls");
  const tlsOptions = commonTlsOptions(role, tls);
  const onFailure = throttledConnectionLogger(log, "connection failed");
  return {
    config: { ...loaded, tls },
    dialer: new Dialer(tls.peerFiles && loadClientTls({ ...tlsOptions, files: tls.peerFiles }, onFailure)),
  };
}

/** Returns the TLS settings of a port, or null for plaintext. Throws RaftKvError if the files cannot be used. */
export function portTls(
  role: ProcessRole,
  { tls }: Config,
  side: "clientPortFiles" | "peerFiles",
  needsCertificate: boolean = tls.needsClientCertificate,
): ServerTls | null {
  const files = tls[side];
  return files && loadServerTls({ ...commonTlsOptions(role, tls), files }, needsCertificate || "optional");
}

/** Returns whether TLS admits clients without a certificate only for a login. */
export function distrustsAnonymousClients(tls: TlsConfig): boolean {
  const isOnlyTls = (tls.clientPortFiles ?? tls.peerFiles) !== null && !tls.allowsPlaintext;
  return isOnlyTls && !tls.needsClientCertificate;
}

function commonTlsOptions(role: ProcessRole, tls: TlsConfig): Omit<TlsOptions, "files"> {
  return {
    allowsPlain: tls.allowsPlaintext,
    allowsWeak: tls.allowsWeakCertificates,
    onReloadFailed: (problem) =>
      createLogger(role, "tls").error("new certificates are not used", { problem }),
  };
}

/** Applies the TLS options. Options for single files override --tls, which overrides config.ini. */
function applyTlsFlags(loaded: TlsConfig, options: ConfigAndTlsFlagValues): TlsConfig {
  const tls = options.tls === null ? loaded : withCertificatesIn(options.tls, loaded);
  const clients = certificateFilesFromFlags(options, "") ?? tls.clientPortFiles;
  const hasPeerFiles = tls.peerFiles !== tls.clientPortFiles;
  return {
    ...tls,
    clientPortFiles: clients,
    peerFiles: certificateFilesFromFlags(options, "peer-") ?? (hasPeerFiles ? tls.peerFiles : clients),
    needsClientCertificate: (options["client-auth"] ?? String(tls.needsClientCertificate)) === "true",
    allowsInsecureRemoteAccess: tls.allowsInsecureRemoteAccess || options.insecure,
    allowsWeakCertificates: tls.allowsWeakCertificates || options["allow-weak-certificates"],
  };
}

function certificateFilesFromFlags(
  options: ConfigAndTlsFlagValues,
  prefix: "" | "peer-",
): CertificateFiles | null {
  const [cert, key, ca] = [options[`${prefix}cert`], options[`${prefix}key`], options[`${prefix}ca`]];
  if (cert !== null && key !== null && ca !== null) return { cert, key, ca };
  if ((cert ?? key ?? ca) === null) return null;
  throw new UsageError(`--${prefix}cert, --${prefix}key and --${prefix}ca belong together`);
}

/**
 * Returns whether other machines can reach the port without protection. That is allowed only with --insecure: without
 * the flag, throws RaftKvError "failedPrecondition" instead of returning true.
 */
export function checkInsecureExposure(
  role: ProcessRole,
  { tls }: Config,
  hosts: readonly string[],
  listenerTls: ServerTls | null,
): boolean {
  const host = hosts.find((each) => !isLoopback(each));
  // At a TLS-only port, clients without a certificate are refused, or must log in. Only at a frontend, --insecure lets them in.
  const isClosed =
    listenerTls?.allowsPlain === false &&
    (role === "server" || listenerTls.needsClientCertificate || !tls.allowsInsecureRemoteAccess);
  if (host === undefined || isClosed) return false;
  if (!tls.allowsInsecureRemoteAccess) {
    const how =
      'create certificates with "raftkv cert server", and start with --tls server; ' +
      "or let anybody who reaches the port read and delete everything, with --insecure";
    throw new RaftKvError(
      "failedPrecondition",
      `other machines can connect to ${host}, so TLS is needed: ${how}`,
    );
  }
  createLogger(role).warn("insecure: anybody who reaches this port can read and delete everything", { host });
  return true;
}

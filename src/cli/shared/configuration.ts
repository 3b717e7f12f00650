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
  /** The option --client-auth, which only frontends have. */
  readonly "client-auth"?: "true" | "false" | null;
  /** The option --insecure. */
  readonly insecure: boolean;
  readonly "allow-weak-certificates": boolean;
  readonly httpsOption: string | null;
}

interface ProcessConfig {
  readonly config: Config;
  /** The TLS settings of a frontend's port, or of a server's peer port. */
  readonly listenerTls: ServerTls | null;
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
  const isServer = role === "server";
  const portFiles = isServer ? tls.peerFiles : tls.clientPortFiles;
  const onFailure = throttledConnectionLogger(log, "connection failed");
  return {
    config: { ...loaded, tls },
    listenerTls:
      portFiles &&
      loadServerTls({ ...tlsOptions, files: portFiles }, isServer || tls.frontendRequiresClientCert),
    dialer: new Dialer(tls.peerFiles && loadClientTls({ ...tlsOptions, files: tls.peerFiles }, onFailure)),
  };
}

/** Returns the TLS settings of a server's client port, or null for plaintext. Throws RaftKvError if the files cannot be used. */
export function clientPortTls({ tls }: Config): ServerTls | null {
  return tls.clientPortFiles === null
    ? null
    : loadServerTls({ ...commonTlsOptions("server", tls), files: tls.clientPortFiles }, true);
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
    frontendRequiresClientCert: (options["client-auth"] ?? String(tls.frontendRequiresClientCert)) === "true",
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
  portTls: ServerTls | null,
): boolean {
  const host = hosts.find((each) => !isLoopback(each));
  // A TLS-only port is protected if it requires client certificates, as a server's always does. A frontend's TLS-only
  // port is also protected unless --insecure is set, because clients without a certificate must log in.
  const isClosed =
    portTls?.allowsPlain === false && (portTls.needsClientCertificate || !tls.allowsInsecureRemoteAccess);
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

/** Determines a command's addresses and credentials from its options and from etcdctl's environment variables. */
import { existsSync } from "node:fs";
import { loadFrontendPort } from "../../../base/config/config.ts";
import { clientTlsFilesIn } from "../../../base/config/tls.ts";
import type { TlsFiles } from "../../../net/grpc/tls/tls-credentials.ts";
import { requireTlsForHttpsUrls, type CommonFlagValues, type RawCommandLineOptions } from "../command.ts";
import type { LoginOptions } from "../password.ts";
import { UsageError } from "../result.ts";
import { dialAddressesReader } from "../values.ts";
import { resolveEtcdctlVariables, type EtcdctlVariables } from "./etcdctl-variables.ts";

export interface ConnectionTarget {
  readonly addresses: readonly string[];
  /** The TLS files; null for plaintext. */
  readonly tlsFiles: TlsFiles | null;
  /** The user to log in as, or null. */
  readonly loginOptions: LoginOptions | null;
}

/** The system CA bundles of Debian, Red Hat, and Alpine or macOS. */
const SYSTEM_CA_BUNDLE_PATHS: readonly string[] = [
  "/etc/ssl/certs/ca-certificates.crt",
  "/etc/pki/tls/certs/ca-bundle.crt",
  "/etc/ssl/cert.pem",
];

/**
 * Resolves the addresses, TLS files and user from the options and the ETCDCTL_* environment variables. Rejects with
 * UsageError or RaftKvError.
 */
export async function resolveConnectionTarget(
  values: Pick<CommonFlagValues, "given" | "httpsOption">,
  usesVariables: boolean = true,
): Promise<ConnectionTarget> {
  const { given } = values;
  if ("address" in given && "endpoints" in given)
    throw new UsageError("--address and --endpoints exclude each other");
  const variables = usesVariables ? await resolveEtcdctlVariables(given) : {};
  const endpoints = given["endpoints"] ?? variables.endpoints ?? "";
  const tlsFiles = resolveTlsFiles(given, variables, endpoints);
  requireTlsForHttpsUrls(values, tlsFiles !== null);
  const user = resolveLoginOptions(given, variables);
  const addresses = dialAddressesReader.read(given["address"] ?? endpoints);
  return { addresses: addresses ?? [`127.0.0.1:${await loadFrontendPort()}`], tlsFiles, loginOptions: user };
}

/** Returns the TLS files that the options and variables select; null for plaintext. Throws UsageError. */
export function resolveTlsFiles(
  given: RawCommandLineOptions,
  variables: EtcdctlVariables,
  endpoints: string,
): TlsFiles | null {
  if (given["tls"] !== undefined) {
    const other = ["cacert", "cert", "key"].find((name) => name in given);
    if (other !== undefined) throw new UsageError(`--tls and --${other} exclude each other`);
    return clientTlsFilesIn(given["tls"]);
  }
  const { cacert = null, cert = null, key = null } = { ...variables, ...given };
  if ((cert === null) !== (key === null)) {
    const names = "cert" in given || "key" in given ? "--cert and --key" : "ETCDCTL_CERT and ETCDCTL_KEY";
    throw new UsageError(`${names} belong together: they name a client certificate and its key`);
  }
  // As in etcdctl, http:// endpoints use plaintext even if certificate files are given.
  if (endpoints.split(",").every((endpoint) => /^\s*http:\/\//i.test(endpoint))) return null;
  if ((cacert ?? cert) === null && !/https:\/\//i.test(endpoints)) return null;
  const ca =
    cacert ?? (process.env["SSL_CERT_FILE"] || SYSTEM_CA_BUNDLE_PATHS.find((path) => existsSync(path)));
  if (ca === undefined) throw new UsageError("this machine has no list of trusted CAs: give --cacert");
  return { ca, cert, key };
}

function resolveLoginOptions(
  given: RawCommandLineOptions,
  { user, password }: EtcdctlVariables,
): LoginOptions | null {
  const { user: typed, "password-file": passwordFile = null } = given;
  if (typed !== undefined) {
    const isItsPassword = user === undefined ? !typed.includes(":") : user === typed;
    return { userName: typed, passwordFile, etcdctlPassword: isItsPassword ? password : undefined };
  }
  if (user === undefined) {
    if (passwordFile !== null) throw new UsageError("--password-file needs --user");
    return null;
  }
  if (password !== undefined) return { userName: user, passwordFile, etcdctlPassword: password };
  const [name = "", ...rest] = user.split(":");
  return { userName: name, passwordFile, etcdctlPassword: rest.join(":"), isUserNameFromEnvironment: true };
}

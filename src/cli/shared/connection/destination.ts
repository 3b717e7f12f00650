/**
 * Determines a command's addresses and credentials. The first of these names the cluster: a flag, RAFTKV_ADDRESS, the
 * ETCDCTL_* variables, config.ini, the default. Credentials in variables go only to the cluster that their own
 * variables name.
 */
import { existsSync } from "node:fs";
import { clientTlsFilesIn } from "../../../base/config/tls.ts";
import type { TlsFiles } from "../../../net/grpc/tls/tls-credentials.ts";
import { requireTlsForHttpsUrls, type CommonFlagValues, type RawCommandLineOptions } from "../command.ts";
import { DEFAULT_ADDRESS } from "../options.ts";
import type { LoginOptions } from "../password.ts";
import { UsageError } from "../result.ts";
import { dialAddressesReader } from "../values.ts";
import { haveCommonAddress, readAddressVariable } from "./address-lists.ts";
import { resolveEtcdctlVariables, type EtcdctlVariables } from "./etcdctl-variables.ts";
import { findLocalCluster, localFrontendAddress } from "./local-cluster.ts";
import { optionsFromRaftKvVariables, raftKvPassword } from "./raftkv-variables.ts";

/** The environment variables that may name a command's cluster. */
export type ClusterVariables = "all" | "onlyRaftKv" | "none";

export interface ConnectionTarget {
  readonly addresses: readonly string[];
  /** The TLS files; null for plaintext. */
  readonly tlsFiles: TlsFiles | null;
  /** The user to log in as, or null. */
  readonly loginOptions: LoginOptions | null;
  /** Whether the command may prove that it has the cluster secret. */
  readonly usesSecret: boolean;
}

/** The system CA bundles of Debian, Red Hat, and Alpine or macOS. */
const SYSTEM_CA_BUNDLE_PATHS: readonly string[] = [
  "/etc/ssl/certs/ca-certificates.crt",
  "/etc/pki/tls/certs/ca-bundle.crt",
  "/etc/ssl/cert.pem",
];

/** Resolves the addresses, TLS files and user. Rejects with UsageError or RaftKvError. */
export async function resolveConnectionTarget(
  values: Pick<CommonFlagValues, "given" | "httpsOption">,
  uses: ClusterVariables = "all",
): Promise<ConnectionTarget> {
  const { given } = values;
  if ("address" in given && "endpoints" in given)
    throw new UsageError("--address and --endpoints exclude each other");
  const flag = given["address"] ?? given["endpoints"];
  const variable = flag === undefined && uses !== "none" ? process.env["RAFTKV_ADDRESS"] || null : null;
  const usesEtcdctl = uses === "all" && variable === null && !("address" in given);
  const variables = usesEtcdctl ? await resolveEtcdctlVariables(given) : {};
  const endpoints = given["endpoints"] ?? variables.endpoints ?? "";
  const addresses =
    variable === null
      ? (dialAddressesReader.read(flag ?? endpoints) ?? [await defaultAddress(uses)])
      : readAddressVariable("RAFTKV_ADDRESS", variable);
  const hasEtcdctl = Object.keys(variables).length > 0;
  const options =
    uses === "none"
      ? given
      : { ...(await optionsFromRaftKvVariables(given, addresses, hasEtcdctl)), ...given };
  const tlsFiles = resolveTlsFiles(options, variables, endpoints);
  requireTlsForHttpsUrls(values, tlsFiles !== null);
  if (tlsFiles === null && /https:\/\//i.test(variable ?? ""))
    throw new UsageError(
      "RAFTKV_ADDRESS has an https:// URL: give the certificates with --tls DIRECTORY or RAFTKV_TLS",
    );
  const loginOptions = resolveLoginOptions(options, variables, (user) =>
    raftKvPassword(user, addresses, hasEtcdctl),
  );
  const usesSecret = "secret" in given || !(await namesAnotherCluster(variables));
  return { addresses, tlsFiles, loginOptions, usesSecret };
}

/** A command that reads files, or has its addresses from another flag, must not fail because of config.ini. */
function defaultAddress(uses: ClusterVariables): Promise<string> {
  return uses === "none" ? localFrontendAddress().catch(() => DEFAULT_ADDRESS) : localFrontendAddress();
}

/** Resolves to whether ETCDCTL_ENDPOINTS applies, and names another cluster than the one whose secret is in this directory. */
async function namesAnotherCluster({ endpoints }: EtcdctlVariables): Promise<boolean> {
  if (endpoints === undefined) return false;
  const local = await findLocalCluster();
  return local !== null && !haveCommonAddress(dialAddressesReader.read(endpoints) ?? [], local.addresses);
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
  passwordOf: (user: string) => string | undefined,
): LoginOptions | null {
  const { user: typed, "password-file": passwordFile = null } = given;
  if (typed !== undefined) {
    const isItsPassword = user === undefined ? !typed.includes(":") : user === typed;
    const variablePassword = passwordOf(typed) ?? (isItsPassword ? password : undefined);
    return { userName: typed, passwordFile, variablePassword };
  }
  if (user === undefined) {
    if (passwordFile !== null) throw new UsageError("--password-file needs --user");
    return null;
  }
  if (password !== undefined) return { userName: user, passwordFile, variablePassword: password };
  const [name = "", ...rest] = user.split(":");
  return { userName: name, passwordFile, variablePassword: rest.join(":"), isUserNameFromEnvironment: true };
}

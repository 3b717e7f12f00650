/**
 * Some messages suggest a command for the user to run next. This file builds that command's connection flags. Only
 * options from the current command line are repeated, because environment variables will still apply.
 */
import type { SuggestedConnectionFlags } from "../../../health/command-text.ts";
import type { TlsFiles } from "../../../net/grpc/tls/tls-credentials.ts";
import type { RawCommandLineOptions } from "../command.ts";
import { dialAddressesReader } from "../values.ts";

const CREDENTIAL_PATH_OPTIONS: readonly string[] = [
  "tls",
  "cacert",
  "cert",
  "key",
  "password-file",
  "secret",
];

interface ConnectionSettings {
  readonly given: RawCommandLineOptions;
  readonly addresses: readonly string[];
  readonly tlsFiles: TlsFiles | null;
  readonly login: { readonly name: string } | null;
}

/**
 * Returns the flags that connect a suggested raftkv or etcdctl command to `address`. Any other addresses that the user
 * gave are left out, because they may belong to a different cluster.
 */
export function connectionFlagsForAdvice(
  { given, addresses, tlsFiles, login }: ConnectionSettings,
  address: string,
): SuggestedConnectionFlags {
  const url = `${tlsFiles === null ? "http" : "https"}://${address}`;
  const isDefault = !("endpoints" in given) && addresses.length === 1;
  const ignoresEtcdctl =
    "address" in given || (!("endpoints" in given) && Boolean(process.env["RAFTKV_ADDRESS"]));
  const where = ignoresEtcdctl ? { address } : { endpoints: isDefault ? null : url };
  const user = "user" in given ? login?.name : null;
  const files = Object.fromEntries(CREDENTIAL_PATH_OPTIONS.map((name) => [name, given[name]]));
  const ofEtcdctl = { endpoints: url, cacert: tlsFiles?.ca, cert: tlsFiles?.cert, key: tlsFiles?.key, user };
  // etcdctl refuses a flag if the matching ETCDCTL_* variable is also set, so the suggested command normally omits that
  // flag. It keeps the flag if the variable may be wrong: the user has overridden it, or it refers to a different
  // cluster. etcdctl will then report the conflict instead of using the wrong value.
  const isNeeded = ([name]: readonly [string, unknown]): boolean =>
    name in given ||
    ignoresEtcdctl ||
    !process.env[`ETCDCTL_${name.toUpperCase()}`] ||
    !isAllowedByEtcdctlEndpoints(address);
  return {
    raftkv: [
      ...optionsToArguments(Object.entries({ ...where, ...files, user })),
      ...("allow-weak-certificates" in given ? ["--allow-weak-certificates"] : []),
    ],
    etcdctl: optionsToArguments(Object.entries(ofEtcdctl).filter(isNeeded)),
  };
}

function isAllowedByEtcdctlEndpoints(address: string): boolean {
  const endpoints = process.env["ETCDCTL_ENDPOINTS"];
  return !endpoints || dialAddressesReader.read(endpoints)?.includes(address) === true;
}

function optionsToArguments(options: readonly (readonly [string, unknown])[]): readonly string[] {
  return options.flatMap(([name, value]) => (typeof value === "string" ? [`--${name}`, value] : []));
}

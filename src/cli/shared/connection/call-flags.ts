/**
 * Some messages suggest a command for the user to run next. This file builds that command's connection flags. Only
 * options from the current command line are repeated, because environment variables will still apply.
 */
import type { SuggestedConnectionFlags } from "../../../health/command-text.ts";
import type { TlsFiles } from "../../../net/grpc/tls/tls-credentials.ts";
import type { RawCommandLineOptions } from "../command.ts";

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
 * Returns the flags that connect a suggested command to `address`. Any other addresses that the user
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
  return [
    ...optionsToArguments(Object.entries({ ...where, ...files, user })),
    ...("allow-weak-certificates" in given ? ["--allow-weak-certificates"] : []),
  ];
}

function optionsToArguments(options: readonly (readonly [string, unknown])[]): readonly string[] {
  return options.flatMap(([name, value]) => (typeof value === "string" ? [`--${name}`, value] : []));
}

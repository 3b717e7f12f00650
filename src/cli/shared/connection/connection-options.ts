/** The options with which commands connect to a cluster. `raftkv help connection` describes them. */
import { clusterSecretPath } from "../../../auth/cluster-secret.ts";
import { CONFIG_INI_SCHEMA } from "../../../base/config/settings.ts";
import { hidden, option, type Parameters } from "../command.ts";
import { ALLOW_WEAK_CERTIFICATES_FLAG } from "../options.ts";
import { dialAddressesReader, filePathReader, timeoutMsReader, utf8TextReader } from "../values.ts";

/** The default of --secret: the cluster secret's file in the default state directory. */
export const DEFAULT_SECRET_PATH = clusterSecretPath(CONFIG_INI_SCHEMA.Servers.persistent_state_path.default);

export function connectionOptions(timeoutSeconds: number) {
  return markAsConnectionOptions({
    address: option(
      "ADDRESSES",
      dialAddressesReader,
      "HOST:PORT or URL of a frontend, or of the client port of any member. Of a list with commas, the first that " +
        "responds is used. If not given, RAFTKV_ADDRESS, ETCDCTL_ENDPOINTS, or 127.0.0.1 with the port in config.ini or 8001",
    ),
    endpoints: option(
      "URLS",
      dialAddressesReader,
      "As --address, but also uses ETCDCTL_CACERT, _CERT, _KEY, _USER and _PASSWORD",
    ),
    tls: option(
      "DIRECTORY",
      filePathReader,
      "Use TLS, with the files ca.crt, tls.crt and tls.key in this directory. If not given, RAFTKV_TLS",
    ),
    cacert: option("FILE", filePathReader, "Use TLS, and trust the CAs in this file. Instead of --tls"),
    cert: option("FILE", filePathReader, "Use TLS, with this client certificate. Needs --key"),
    key: option("FILE", filePathReader, "The key of --cert"),
    "allow-weak-certificates": ALLOW_WEAK_CERTIFICATES_FLAG,
    user: option(
      "NAME[:PASSWORD]",
      utf8TextReader,
      "Log in as this user. Others on the machine can see a PASSWORD here. Without it, the terminal asks. With " +
        "RAFTKV_PASSWORD or --password-file, a colon is part of the name. If not given, RAFTKV_USER",
    ),
    "password-file": option(
      "FILE",
      filePathReader,
      "Read the password of --user from the first line of this file",
    ),
    secret: option(
      "FILE",
      filePathReader,
      "Act as root with the secret of the cluster. The default is used only for localhost",
      DEFAULT_SECRET_PATH,
    ),
    timeout: option(
      "TIME",
      timeoutMsReader,
      "How long to wait for an answer. If given, also for a member that is starting",
      String(timeoutSeconds),
    ),
  });
}

/** The connection options. Unlike other options, they may also appear before the command's name. */
export const CONNECTION_OPTIONS: ReadonlyMap<string, { readonly hasValue: boolean }> = new Map(
  Object.entries(connectionOptions(0)).map(([name, { valueNameInHelp }]) => [
    `--${name}`,
    { hasValue: valueNameInHelp !== null },
  ]),
);

/** For commands that call no cluster. They accept the options, so that a wrapper can add them to every command. */
export const IGNORED_CONNECTION_OPTIONS: Readonly<Record<never, never>> = Object.fromEntries(
  Object.entries(connectionOptions(1)).map(([name, each]) => [name, hidden<unknown>(each)]),
);

function markAsConnectionOptions<Options extends Parameters>(options: Options): Options {
  const marked = Object.entries(options).map(([name, each]) => [name, { ...each, isForConnection: true }]);
  return Object.fromEntries(marked) as Options;
}

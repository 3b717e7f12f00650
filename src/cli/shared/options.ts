/** Options and arguments that several commands have. */
import { portReader, serverIdReader } from "../../base/config/value-reader.ts";
import { argument, booleanFlag, option } from "./command.ts";
import { filePathReader, hostNamesReader } from "./values.ts";
import { memberSelectorReader } from "./named-member.ts";

/** The default address of a frontend. */
export const DEFAULT_ADDRESS = "127.0.0.1:8001";

/** The TLS options of servers and frontends. */
export const TLS_OPTIONS = {
  tls: option(
    "DIRECTORY",
    filePathReader,
    "Use TLS for all connections, with the files ca.crt, tls.crt and tls.key in this directory",
  ),
  cert: option("FILE", filePathReader, "The certificate of this machine. Needs --key and --ca"),
  key: option("FILE", filePathReader, "The key of --cert"),
  ca: option("FILE", filePathReader, "The CAs that sign the certificates of others"),
  "peer-cert": option(
    "FILE",
    filePathReader,
    "Another certificate for the ports of servers and connections to them. Needs --peer-key and --peer-ca",
  ),
  "peer-key": option("FILE", filePathReader, "The key of --peer-cert"),
  "peer-ca": option("FILE", filePathReader, "The CAs that sign the certificates of servers"),
};

/** The --secret option of servers and frontends. */
export const SECRET_FILE_OPTION = option(
  "FILE",
  filePathReader,
  "The secret with which servers recognise each other without TLS, if it is not in the state directory",
);

/** The --insecure option of servers and frontends. */
export const INSECURE_FLAG = booleanFlag(
  "Also listen on other addresses than localhost without TLS: anybody who reaches them can read and delete everything",
);

/** The --client-base-port option of servers and frontends. */
export const CLIENT_BASE_PORT_OPTION = option(
  "PORT",
  portReader,
  "Server ID also serves clients on PORT + ID, without the calls between servers",
);

export const SERVER_ID_ARGUMENT = argument(serverIdReader, "Id of the server: 0, 1, 2, …");

export const MEMBER_ARGUMENT = argument(
  memberSelectorReader,
  'ID, ADDRESS, NAME or ETCD ID of the server in "raftkv member list"',
);

/** The --allow-weak-certificates option of servers, frontends and client commands. */
export const ALLOW_WEAK_CERTIFICATES_FLAG = booleanFlag("Accept certificates with SHA-1 or short keys");

/** The --http-hosts option of servers and frontends. */
export const HTTP_HOSTS_OPTION = option(
  "NAMES",
  hostNamesReader,
  "Also serve the dashboard and JSON without TLS under these host names, such as that of a reverse proxy",
);

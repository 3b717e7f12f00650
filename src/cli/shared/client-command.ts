/** Commands that call a frontend or a member. All of them have the same options for the connection, and for who makes the calls. */
import { X509Certificate } from "node:crypto";
import { readFileSync } from "node:fs";
import { RaftKvError } from "../../base/errors.ts";
import { EtcdClient } from "../../client/etcd-client.ts";
import { SETTINGS } from "../../base/config/settings.ts";
import { clientFilesIn } from "../../base/config/tls.ts";
import { clusterSecretPath, proofFor, useClusterSecret } from "../../auth/cluster-secret.ts";
import { callWith, isForServers, serverCredentials } from "../../auth/identity.ts";
import { connectWithTls } from "../../net/tls.ts";
import {
  command,
  option,
  type CliCommand,
  type CommandDefinition,
  type Parameters,
  type ValuesOf,
} from "./command.ts";
import { DEFAULT_ADDRESS } from "./options.ts";
import { askPassword, passwordIn } from "./password.ts";
import { UsageError } from "./result.ts";
import { filePath, reachableAddress, seconds, utf8Text } from "./values.ts";

/** The default of --secret: where servers of this directory keep it. */
const SECRET_PATH = clusterSecretPath(SETTINGS.Servers.persistent_state_path.default);

/** Well below a usual token_lifetime_ms, which only the servers know. */
const TOKEN_RENEWAL_MS = 300_000;

function connectionOptions(timeoutSeconds: number) {
  return {
    address: option(
      "HOST:PORT",
      reachableAddress,
      "Address of a frontend, or the client port of any member",
      DEFAULT_ADDRESS,
    ),
    tls: option(
      "DIRECTORY",
      filePath,
      "Use TLS, with the files ca.crt, tls.crt and tls.key in this directory",
    ),
    user: option(
      "NAME",
      utf8Text,
      "Log in as this user. The password is read from the terminal, unless RAFTKV_PASSWORD is set",
    ),
    "password-file": option("FILE", filePath, "Read the password of --user from the first line of this file"),
    secret: option(
      "FILE",
      filePath,
      "Act as root with the secret of the cluster. Only on the machine of a server",
      SECRET_PATH,
    ),
    timeout: option("SECONDS", seconds, "How long to wait for an answer", String(timeoutSeconds)),
  };
}

type ConnectionOptions = ReturnType<typeof connectionOptions>;
type Connection = ValuesOf<ConnectionOptions>;

interface ClientCommandDefinition<
  Arguments extends Parameters,
  Options extends Parameters,
> extends CommandDefinition<Arguments, Options, ConnectionOptions> {
  /** The default of --timeout. */
  readonly timeoutSeconds: number;
}

/** Defines a command that calls a frontend. */
export function clientCommand<Arguments extends Parameters, Options extends Parameters>({
  timeoutSeconds,
  ...definition
}: ClientCommandDefinition<Arguments, Options>): CliCommand {
  return command<Arguments, Options, ConnectionOptions>({
    ...definition,
    sharedOptions: connectionOptions(timeoutSeconds),
    async run(values) {
      await prepare(values);
      return definition.run(values);
    },
  });
}

/** Sets how this process connects, and for whom it calls. Rejects with UsageError and RaftKvError. */
async function prepare(connection: Connection): Promise<void> {
  const { tls, user, "password-file": passwordFile, secret } = connection;
  if (passwordFile !== null && user === null) throw new UsageError("--password-file needs --user");
  const holder = tls === null ? null : useCertificate(tls);
  useClusterSecret(secret);
  callWith((address) => {
    // With a client certificate, the command acts as that user, unless --secret is given.
    const usesSecret = holder !== "client" || secret !== SECRET_PATH;
    const isServer = holder === "server" || (usesSecret && proofFor(address) !== null);
    return isServer ? serverCredentials(address) : [];
  });
  if (user === null) return;
  try {
    await logIn(connection, user);
  } catch (error) {
    if (!(error instanceof RaftKvError)) throw error;
    // Without a leader, some commands work, but only without --user.
    throw new RaftKvError(error.code, `cannot log in: ${error.message}`, { cause: error });
  }
}

/** Returns whose certificate is in the directory; null: there is none. */
function useCertificate(directory: string): "server" | "client" | null {
  const files = clientFilesIn(directory);
  connectWithTls({ files, allowsPlain: false, onProblem: () => {} });
  if (files.cert === null) return null;
  return isForServers(new X509Certificate(readFileSync(files.cert))) ? "server" : "client";
}

/** Calls for the user from now on, if authentication is enabled: scripts need not know whether it is. */
async function logIn({ address, timeout, ...options }: Connection, name: string): Promise<void> {
  using client = new EtcdClient(address, timeout);
  const { enabled } = await client.call("Auth/AuthStatus", {});
  if (!enabled) return;
  const password = await passwordOf(name, options["password-file"]);
  const authenticate = async (): Promise<void> => {
    using connection = new EtcdClient(address, timeout);
    const { token } = await connection.call("Auth/Authenticate", { name, password });
    callWith(() => [["token", token]]);
  };
  await authenticate();
  // A lock may be held for weeks.
  setInterval(() => void authenticate().catch(() => {}), TOKEN_RENEWAL_MS).unref();
}

async function passwordOf(user: string, file: string | null): Promise<string> {
  if (file !== null) return passwordIn(file);
  return process.env["RAFTKV_PASSWORD"] || askPassword(`Password of ${user}: `, "--password-file");
}

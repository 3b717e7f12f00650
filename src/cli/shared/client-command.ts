/** Commands that call a frontend or a member. All of them have the same options for the connection, and for credentials. */
import { X509Certificate } from "node:crypto";
import { RaftKvError } from "../../base/errors.ts";
import { type Account, LoginManager, type Authenticate } from "../../client/core/login.ts";
import { EtcdClient } from "../../client/commands/etcd-client.ts";
import { FrontendClient } from "../../client/commands/frontend-client.ts";
import { readPem } from "../../net/grpc/tls/tls-pem.ts";
import { ClusterSecret } from "../../auth/cluster-secret.ts";
import { isPeerCertificate } from "../../auth/member-certificates.ts";
import { Authenticator, PREFERS_CERTIFICATE_HEADER } from "../../auth/identity.ts";
import { Dialer } from "../../net/dialer.ts";
import { loadClientTls } from "../../net/tls.ts";
import { chooseAddress } from "./connection/chosen-address.ts";
import {
  resolveConnectionTarget,
  type ClusterVariables,
  type ConnectionTarget,
} from "./connection/destination.ts";
import type { TlsFiles } from "../../net/grpc/tls/tls-credentials.ts";
import {
  defineCommand,
  type CliCommand,
  type CommandDefinition,
  type CommonFlagValues,
  type Parameter,
  type Parameters,
  type ValuesOf,
} from "./command.ts";
import { logInWithGivenCredentials, type LoginOptions } from "./password.ts";
import { withFailureExitCodes } from "./process/exit-codes.ts";
import { connectionOptions, DEFAULT_SECRET_PATH } from "./connection/connection-options.ts";

/**
 * How often a command renews its auth token. A client does not know the servers' token_lifetime_ms, so this interval is
 * well below the usual lifetime.
 */
const TOKEN_RENEWAL_INTERVAL_MS = 300_000;

export type ConnectionFlagDefinitions = ReturnType<typeof connectionOptions>;

/** The resolved connection that a command receives, with one chosen `address`. */
type ResolvedConnectionOptions = Omit<ConnectionFlagDefinitions, "address" | "key"> & {
  readonly tlsFiles: Parameter<TlsFiles | null>;
  readonly address: Parameter<string>;
  /** All given addresses, beginning with `address`. */
  readonly addresses: Parameter<readonly string[]>;
  readonly dialer: Parameter<Dialer>;
  /** The logged-in account; null without --user, or if authentication is disabled. */
  readonly login: Parameter<Account | null>;
};
type ResolvedConnectionSettings = ValuesOf<ResolvedConnectionOptions>;

/**
 * The clients that a command's `run` function receives. They are closed when `run` resolves, so a command that returns
 * a long-running Job must create separate clients for the Job.
 */
type InjectedClientParameters = {
  readonly etcd: Parameter<EtcdClient>;
  readonly frontend: Parameter<FrontendClient>;
};

interface ClientCommandDefinition<Arguments extends Parameters, Options extends Parameters> extends Omit<
  CommandDefinition<Arguments, Options, ResolvedConnectionOptions & InjectedClientParameters>,
  "sharedOptions"
> {
  /** The default of --timeout. */
  readonly defaultTimeoutSeconds: number;
  /** Returns whether the ETCDCTL_* variables apply. By default they do. A command that only reads files must return false. */
  readonly usesEtcdctlVariables?: (options: ValuesOf<Options> & CommonFlagValues) => boolean;
  /** The variables that apply if those of etcdctl do not. By default none, so that a command for files calls nothing. */
  readonly otherVariables?: ClusterVariables;
  /** Rejects with UsageError if the command must not call `target`. */
  readonly checkBeforeConnecting?: (
    options: ValuesOf<Options> & CommonFlagValues,
    target: ConnectionTarget,
  ) => Promise<void>;
  /**
   * Advice to append to the error if the login fails with "unavailable". A login needs a quorum. A command that itself
   * needs no quorum uses this text to explain how to skip the login.
   */
  readonly loginUnavailableAdvice?: string;
  /** Whether every failure means "no", and exits with 1. That suits a command which answers whether all is well. */
  readonly failureMeansNo?: boolean;
}

/** Defines a command that calls a frontend or a member. It connects and logs in before `run` is called. */
export function defineClientCommand<Arguments extends Parameters, Options extends Parameters>({
  defaultTimeoutSeconds,
  usesEtcdctlVariables,
  otherVariables = "none",
  checkBeforeConnecting,
  loginUnavailableAdvice,
  failureMeansNo = false,
  ...definition
}: ClientCommandDefinition<Arguments, Options>): CliCommand {
  const command = defineCommand<Arguments, Options, ConnectionFlagDefinitions>({
    ...definition,
    sharedOptions: connectionOptions(defaultTimeoutSeconds),
    async run(values) {
      const variables = usesEtcdctlVariables?.(values) === false ? otherVariables : "all";
      const destination = await resolveConnectionTarget(values, variables);
      await checkBeforeConnecting?.(values, destination);
      const waitsForStart = "timeout" in values.given && variables !== "none";
      const { tlsFiles } = destination;
      const connection = await connectAndLogIn(values, destination, waitsForStart, loginUnavailableAdvice);
      const { address, addresses, dialer } = connection;
      using etcd = new EtcdClient(addresses, values.timeout, dialer);
      using frontend = new FrontendClient(address, values.timeout, dialer);
      return await definition.run({ ...values, ...connection, tlsFiles, etcd, frontend });
    },
  });
  return failureMeansNo ? command : withFailureExitCodes(command);
}

/** Chooses a responding address, and logs in if a user is given. Rejects with RaftKvError. */
async function connectAndLogIn(
  connection: ValuesOf<ConnectionFlagDefinitions> & Pick<CommonFlagValues, "given">,
  target: ConnectionTarget,
  waitsForStart: boolean,
  withoutLogin: string | undefined,
): Promise<Pick<ResolvedConnectionSettings, "address" | "addresses" | "dialer" | "login">> {
  const { addresses: given, loginOptions } = target;
  const plain = createCommandDialer(connection, target);
  const dialer = "timeout" in connection.given ? plain : plain.withElasticTimeouts();
  const address = await chooseAddress(given, connection.timeout, dialer, waitsForStart);
  const addresses = [...new Set([address, ...given])];
  if (loginOptions === null) return { address, addresses, dialer, login: null };
  try {
    return { address, addresses, ...(await logIn({ ...connection, addresses, dialer }, loginOptions)) };
  } catch (error) {
    if (!(error instanceof RaftKvError)) throw error;
    const hasAdvice = withoutLogin !== undefined && error.code === "unavailable";
    const advice = hasAdvice ? `. A login needs a majority of the members. ${withoutLogin}` : "";
    throw new RaftKvError(error.code, `cannot log in: ${error.message}${advice}`, { cause: error });
  }
}

/** Returns the command's dialer. With a server certificate or the cluster secret, its calls have the privileges of a server. */
export function createCommandDialer(
  { secret, "allow-weak-certificates": allowsWeak }: ValuesOf<ConnectionFlagDefinitions>,
  { tlsFiles: files, usesSecret }: ConnectionTarget,
): Dialer {
  const dialer = createTlsDialer(files, allowsWeak);
  const cert = files?.cert ?? null;
  const path = usesSecret ? secret : null;
  // A secret that the command has merely found is only for localhost. One that the user names is for any address.
  const isNamed = secret !== DEFAULT_SECRET_PATH;
  const authenticator = new Authenticator(
    { dialer, clusterSecretPath: path },
    new ClusterSecret(path, isNamed ? { text: null, advertisedAddresses: [] } : null),
  );
  if (cert !== null && isPeerCertificate(new X509Certificate(readPem(cert)))) {
    const { privilegedDialer } = authenticator;
    if (isNamed) return privilegedDialer;
    return dialer.withCredentials((at) => [
      ...privilegedDialer.credentials(at),
      [PREFERS_CERTIFICATE_HEADER, "1"],
    ]);
  }
  // With a client certificate, act as the user that the certificate names. The cluster secret is then used only if
  // --secret is given.
  if (cert !== null && !isNamed) return dialer;
  return dialer.withCredentials((address) =>
    authenticator.secretProverAndVerifier.proofFor(address) === null
      ? []
      : authenticator.privilegedDialer.credentials(address),
  );
}

/**
 * Logs in, and resolves to a dialer that sends the auth token. The login is skipped if authentication is disabled, so
 * that the same script works with and without authentication.
 */
async function logIn(
  { addresses, timeout, dialer }: Pick<ResolvedConnectionSettings, "addresses" | "timeout" | "dialer">,
  user: LoginOptions,
): Promise<Pick<ResolvedConnectionSettings, "dialer" | "login">> {
  using client = new EtcdClient(addresses, timeout, dialer);
  const enabled = await client.isAuthEnabled();
  if (!enabled) return { dialer, login: null };
  let accepted: Account | null = null;
  const authenticate: Authenticate = async (account) => {
    using connection = new EtcdClient(addresses, timeout, dialer);
    const answer = await connection.call("Auth/Authenticate", account);
    accepted = account;
    return answer;
  };
  return logInWithGivenCredentials(user, async (accounts) => {
    const login = new LoginManager(async () => accounts, dialer.network.clock);
    await login.logIn(authenticate);
    // Renew the token before it expires. Some calls, such as those of a long download, are not retried, so an expired
    // token would make them fail.
    setInterval(() => void login.logIn(authenticate).catch(() => {}), TOKEN_RENEWAL_INTERVAL_MS).unref();
    return { dialer: dialer.withCredentials(login.credentialsProvider(dialer.credentials)), login: accepted };
  });
}

/** Returns a command's dialer, which uses TLS unless `files` is null. Throws RaftKvError for unusable files. */
export function createTlsDialer(
  files: TlsFiles | null,
  allowsWeak: boolean,
  allowsPlain: boolean = false,
): Dialer {
  return new Dialer(files && loadClientTls({ files, allowsPlain, allowsWeak, onReloadFailed: () => {} }));
}

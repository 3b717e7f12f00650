/** How the commands of "raftkv follow" reach the source and the standby. */
import { randomBytes, randomInt, X509Certificate } from "node:crypto";
import { ScratchFile } from "../../../backup/archive/scratch-file.ts";
import { sizeLimitReader } from "../../../base/config/amounts.ts";
import { describeError, RaftKvError } from "../../../base/errors.ts";
import { createLogger } from "../../../base/observability/logger.ts";
import { readPem } from "../../../net/grpc/tls/tls-pem.ts";
import type { Account } from "../../../client/core/login.ts";
import { fetchBodyOrEmpty } from "../../../net/dialing/http-fetch.ts";
import { commonNameOf } from "../../../net/grpc/tls/tls-admission.ts";
import { probePort } from "../../../net/dialing/port-probe.ts";
import { systemClock } from "../../../net/system-clock.ts";
import { SourceRateLimiter } from "../../../standby/rpc/budget.ts";
import type { ClusterLinkOptions } from "../../../standby/rpc/link.ts";
import type { StandbySyncDependencies } from "../../../standby/dependencies.ts";
import {
  createCommandDialer,
  createTlsDialer,
  type ConnectionFlagDefinitions,
} from "../../shared/client-command.ts";
import { argument, option, type CommonFlagValues, type ValuesOf } from "../../shared/command.ts";
import { resolveConnectionTarget, resolveTlsFiles } from "../../shared/connection/destination.ts";
import { refuseOtherClusterInEtcdctlVariables } from "../../shared/connection/etcdctl-variables.ts";
import {
  readAccountsToTry,
  askPassword,
  reloadAccounts,
  logInWithGivenCredentials,
} from "../../shared/password.ts";
import { UsageError } from "../../shared/result.ts";
import {
  directoryPathReader,
  filePathReader,
  dialAddressesReader,
  utf8TextReader,
} from "../../shared/values.ts";
import { refusePodFromOtherNamespace } from "../../kubernetes/copied-pod.ts";
import { spoolDirectory } from "../../../backup/backup-input.ts";
import { fileSystemSize } from "../../../base/process/free-space.ts";

const MAX_BYTES_PER_WRITE_TO_STANDBY = 512 * 1024;
const SOURCE_LOAD_LIMITS = { maxThrottleDelayMs: 3_600_000, maxWatchBacklogBytes: 8 * 1024 * 1024 };

/** The SOURCE argument. It is validated but kept as text, because parsing would drop the "https://" scheme, which enables TLS. */
export const SOURCE_CLUSTER_URLS_ARGUMENT = argument(
  {
    expected: dialAddressesReader.expected,
    read: (text) => (dialAddressesReader.read(text) === null ? null : text),
  },
  "The client URLs of the source, which is etcd or RaftKV, with commas. Give all members",
);

export const SOURCE_OPTIONS = {
  "source-tls": option(
    "DIRECTORY",
    filePathReader,
    "Call the source with TLS, with ca.crt, tls.crt and tls.key in this directory",
  ),
  "source-cacert": option("FILE", filePathReader, "Call the source with TLS, and trust the CAs in this file"),
  "source-cert": option("FILE", filePathReader, "The client certificate for the source. Needs --source-key"),
  "source-key": option("FILE", filePathReader, "The key of --source-cert"),
  "source-user": option(
    "NAME[:PASSWORD]",
    utf8TextReader,
    "Log in to the source as this user, who needs the role root",
  ),
  "source-password-file": option(
    "FILE",
    filePathReader,
    "Read the password of --source-user from the first line of this file",
  ),
};

export const STANDBY_AGENT_OPTIONS = {
  ...SOURCE_OPTIONS,
  "compare-rate": option(
    "SIZE",
    sizeLimitReader,
    "How much a comparison reads from the source in a second. 0 is no limit",
    "8MiB",
  ),
  "temp-dir": option(
    "DIRECTORY",
    directoryPathReader,
    "Has room for a snapshot of the source, and up to 1 GiB of its changes. If not given, TMPDIR or /var/tmp",
  ),
};

type SourceFlagValues = ValuesOf<typeof SOURCE_OPTIONS> &
  CommonFlagValues & { readonly source: string; readonly "allow-weak-certificates": boolean };
type StandbyFlagValues = ValuesOf<ConnectionFlagDefinitions> & CommonFlagValues;

/** Builds the source's connection settings from the --source-* flags. Rejects with UsageError or RaftKvError. */
export async function sourceLinkOptionsFromFlags(values: SourceFlagValues): Promise<ClusterLinkOptions> {
  const { source, given, "source-user": user, "source-password-file": file } = values;
  if (user === null && file !== null) throw new UsageError("--source-password-file needs --source-user");
  const own = Object.entries(given).flatMap(([name, text]) =>
    name.startsWith("source-") ? [[name.slice("source-".length), text]] : [],
  );
  try {
    const files = resolveTlsFiles(Object.fromEntries(own), {}, source);
    const allowsWeak = values["allow-weak-certificates"];
    const dialer = createTlsDialer(files, allowsWeak);
    const logins = createPasswordFileReloader(
      user === null ? [] : await readOrPromptForSourceAccounts(user, file),
      file,
    );
    const metrics = (address: string): Promise<string> => fetchBodyOrEmpty(address, "/metrics", files);
    const certificateName = files?.cert ? commonNameOf(new X509Certificate(readPem(files.cert))) : "";
    return {
      name: "source",
      addresses: dialAddressesReader.read(source) ?? [],
      dialer,
      loadAccounts: logins,
      fetchMetricsText: metrics,
      certificateName,
    };
  } catch (error) {
    if (error instanceof UsageError) throw new UsageError(error.message.replaceAll("--", "--source-"));
    throw wrapErrorWithClusterName("source", error);
  }
}

async function readOrPromptForSourceAccounts(user: string, file: string | null): Promise<readonly Account[]> {
  if (file !== null) return readAccountsToTry(file, user);
  const [, name = user, given] = /^([^:]+):(.+)$/s.exec(user) ?? [];
  const password = given ?? askPassword(`Password of ${user} at the source: `, "--source-password-file");
  return [{ name, password }];
}

/** Builds the standby's connection settings. ETCDCTL_* variables are ignored, because they may be meant for the source. */
export async function standbyLinkOptionsFromFlags(values: StandbyFlagValues): Promise<ClusterLinkOptions> {
  try {
    const target = await resolveConnectionTarget(values, "onlyRaftKv");
    const { addresses, loginOptions } = target;
    const accounts =
      loginOptions === null ? [] : await logInWithGivenCredentials(loginOptions, async (given) => given);
    return {
      name: "standby",
      addresses,
      dialer: createCommandDialer(values, target),
      loadAccounts: createPasswordFileReloader(accounts, loginOptions?.passwordFile ?? null),
    };
  } catch (error) {
    throw error instanceof UsageError ? error : wrapErrorWithClusterName("standby", error);
  }
}

/** Rejects with UsageError if no flag names the standby, and the ETCDCTL_* variables name neither it nor the source. */
export function refuseThirdClusterInEtcdctlVariables({ given, source }: SourceFlagValues): Promise<void> {
  return refuseOtherClusterInEtcdctlVariables(given, dialAddressesReader.read(source) ?? []);
}

function wrapErrorWithClusterName(name: ClusterLinkOptions["name"], cause: unknown): RaftKvError {
  return new RaftKvError(
    cause instanceof RaftKvError ? cause.code : "io",
    `for the ${name}: ${describeError(cause)}`,
    { cause },
  );
}

/**
 * Returns a provider that rereads the password file for each login. It also offers the previous password, because a
 * password change may not have reached the standby yet.
 */
function createPasswordFileReloader(
  first: readonly Account[],
  file: string | null,
): ClusterLinkOptions["loadAccounts"] {
  let latest = first;
  let former: readonly Account[] = [];
  return async () => {
    const current = await reloadAccounts(file, latest);
    if (!Bun.deepEquals(current, latest)) former = latest;
    latest = current;
    return [...latest, ...former];
  };
}

/** Builds the dependencies of the standby's agent from the flags. Rejects with UsageError or RaftKvError. */
export async function createFollowDependencies(
  values: SourceFlagValues & StandbyFlagValues & ValuesOf<typeof STANDBY_AGENT_OPTIONS>,
  compareEveryMs: number,
): Promise<StandbySyncDependencies> {
  refusePodFromOtherNamespace();
  const [source, standby] = [
    await sourceLinkOptionsFromFlags(values),
    await standbyLinkOptionsFromFlags(values),
  ];
  const directory = values["temp-dir"] ?? spoolDirectory();
  const budget = new SourceRateLimiter(systemClock, {
    ...SOURCE_LOAD_LIMITS,
    readBytesPerSecond: values["compare-rate"] || Infinity,
  });
  return {
    source: { ...source, budget },
    // The source's accounts are also tried at the standby, because the standby copies the source's users.
    standby: {
      ...standby,
      loadAccounts: async () => [...(await standby.loadAccounts()), ...(await source.loadAccounts())],
    },
    clock: systemClock,
    log: createLogger("follow"),
    retryTimeoutMs: values.timeout,
    keyspaceComparisonIntervalMs: compareEveryMs,
    maxWriteBytes: MAX_BYTES_PER_WRITE_TO_STANDBY,
    createScratchFile: (bytes = 0) => createScratchFile(directory, bytes),
    probePort,
    generateAgentId: () => randomInt(1, 2 ** 48),
    generateAuthTokenKey: () => randomBytes(32).toString("base64url"),
  };
}

async function createScratchFile(directory: string, bytes: number): Promise<ScratchFile> {
  const freeBytes = (await fileSystemSize(directory))?.freeBytes ?? Infinity;
  if (bytes <= freeBytes) return ScratchFile.create(directory);
  const why = `a snapshot of the source needs ${bytes} bytes, and ${directory} has ${freeBytes}`;
  throw new RaftKvError("diskFull", `${why}: free disk space, or give another --temp-dir`);
}

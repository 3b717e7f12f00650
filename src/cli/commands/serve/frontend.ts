import { dirname, resolve } from "node:path";
import { shellEscape } from "../../../health/command-text.ts";
import { isLoopback } from "../../../base/loopback.ts";
import { selfCommand } from "../../../base/process/self-command.ts";
import type { SeedServer } from "../../../frontend/seed-search.ts";
import { serverAddress, serverPort, type Config } from "../../../base/config/config.ts";
import { formatAddress, listenHosts } from "../../../base/config/peers.ts";
import { integerReader, oneOf, portReader } from "../../../base/config/value-reader.ts";
import {
  startFrontend,
  startFrontendWithoutSupervisor,
  type CommonFrontendOptions,
  type FrontendOptions,
} from "../../../frontend/frontend.ts";
import { MAX_MEMBERS } from "../../../engine/raft/configuration.ts";
import { ClusterSecret, clusterSecretPath } from "../../../auth/cluster-secret.ts";
import { Authenticator } from "../../../auth/identity.ts";
import { ARCHIVE_OPTIONS, archiveLocationReader } from "../../shared/archive/archive-options.ts";
import { backupAgentCommandLine } from "../backup/backup-to.ts";
import { defineCommand, booleanFlag, option } from "../../shared/command.ts";
import {
  checkInsecureExposure,
  configureProcess,
  distrustsAnonymousClients,
  portTls,
} from "../../shared/configuration.ts";
import {
  ALLOW_WEAK_CERTIFICATES_FLAG,
  CLIENT_BASE_PORT_OPTION,
  HTTP_HOSTS_OPTION,
  DEFAULT_ADDRESS,
  INSECURE_FLAG,
  SECRET_FILE_OPTION,
  TLS_OPTIONS,
} from "../../shared/options.ts";
import { UsageError, type Output, type LongRunningService } from "../../shared/result.ts";
import { REVISION_BUMP_OPTIONS, revisionBumpFromFlags } from "../../shared/revision-bump.ts";
import {
  directoryPathReader,
  filePathReader,
  retentionSecondsReader,
  seedAddressListReader,
  timeoutMsReader,
} from "../../shared/values.ts";
import { pageResponse } from "../../../web/pages.ts";
import { RAFTKV_VERSION } from "../version.ts";
import type { ForceNewClusterIntent } from "../../../server/lifecycle/model/intent.ts";

/** The default command, which runs when no command name is given. */
export const frontendCommand = defineCommand({
  name: "",
  summary:
    "Run a frontend: it starts the servers of a cluster on this machine and routes clients to the leader",
  options: {
    mode: option("MODE", oneOf(["frontend", "server"]), "Run a frontend or a server", "frontend"),
    start: option(
      "N",
      integerReader(1, MAX_MEMBERS),
      "Start the cluster on disk or, if there is none, a new one of N servers",
    ),
    "force-new-cluster": booleanFlag(
      "After a majority of the servers is lost for good: go on with the one that has the most complete log",
    ),
    ...REVISION_BUMP_OPTIONS,
    servers: option(
      "ADDRESSES",
      seedAddressListReader,
      "Start no servers. Route to the running cluster that has servers at these addresses",
    ),
    "backup-to": option(
      "ARCHIVE",
      archiveLocationReader,
      'Run "raftkv backup run" beside the servers: copy every write to this directory, or to s3://BUCKET/PREFIX',
    ),
    interval: option(
      "TIME",
      timeoutMsReader,
      "How often writes are uploaded to that archive. If not given, 400ms",
    ),
    "prove-every": option(
      "TIME",
      retentionSecondsReader,
      "How often that archive is restored and compared. If not given, 1d",
    ),
    keep: option(
      "TIME",
      retentionSecondsReader,
      "How far back that archive stays restorable. If not given, 7d",
    ),
    ...ARCHIVE_OPTIONS,
    config: option(
      "FILE",
      filePathReader,
      "Read the settings from this file instead of config.ini in the working directory",
    ),
    port: option("PORT", portReader, "Listen on this port instead of the one in config.ini, or 8001"),
    "state-dir": option(
      "DIRECTORY",
      directoryPathReader,
      "Keep the files here instead of where config.ini says",
    ),
    "client-base-port": CLIENT_BASE_PORT_OPTION,
    "http-hosts": HTTP_HOSTS_OPTION,
    ...TLS_OPTIONS,
    "client-auth": option(
      "BOOLEAN",
      oneOf(["true", "false"]),
      "Whether clients need a certificate. If not, those on other machines need a user",
    ),
    secret: SECRET_FILE_OPTION,
    insecure: INSECURE_FLAG,
    "allow-weak-certificates": ALLOW_WEAK_CERTIFICATES_FLAG,
  },
  examples: ["--start 3", "put greeting hello", "get greeting", "status"],
  async run({ start, servers, secret, "client-base-port": clientPort, ...values }) {
    if (start !== null && servers !== null) throw new UsageError("--start and --servers exclude each other");
    if (clientPort !== null && servers !== null)
      throw new UsageError("--client-base-port and --servers exclude each other");
    if (values["backup-to"] !== null && servers !== null)
      throw new UsageError('--backup-to and --servers exclude each other: run "raftkv backup run"');
    const bump = revisionBumpFromFlags(values);
    const forced = values["force-new-cluster"] ? { revisionBump: bump } : null;
    if (bump && forced === null) throw new UsageError("--bump-revision needs --force-new-cluster");
    if (forced !== null && servers !== null)
      throw new UsageError(
        "--force-new-cluster and --servers exclude each other: give it to the surviving server",
      );
    const { config: loaded, dialer } = await configureProcess("frontend", values);
    const config: Config = {
      ...loaded,
      stateDirectory: values["state-dir"] ?? loaded.stateDirectory,
      frontEnd: { ...loaded.frontEnd, port: values.port ?? loaded.frontEnd.port },
    };
    const owner = [0, ...config.seedServerIds].find((id) => serverPort(config, id) === values.port);
    if (owner !== undefined && servers === null)
      throw new UsageError(`--port ${values.port} is the port of server ${owner}: choose another one`);
    const hosts = listenHosts(config.baseAddress);
    const listenerTls = portTls("frontend", config, "clientPortFiles");
    checkInsecureExposure("frontend", config, hosts, listenerTls);
    const secretPath = secret ?? clusterSecretPath(config.stateDirectory);
    const base = {
      config,
      tls: listenerTls,
      httpHosts: values["http-hosts"] ?? [],
      authenticator: new Authenticator(
        {
          dialer,
          clusterSecretPath: secretPath,
          distrustsAnonymousClients:
            distrustsAnonymousClients(config.tls) &&
            !config.tls.allowsInsecureRemoteAccess &&
            !hosts.every(isLoopback),
        },
        // The servers that this frontend starts have its secret, and so may those that it is pointed at with --secret.
        new ClusterSecret(
          secretPath,
          secret !== null || servers === null ? { text: null, advertisedAddresses: [] } : null,
        ),
      ),
    };
    const agentCommand = await backupAgentCommandLine(values, config, secretPath);
    if (servers !== null) return routingFrontendService(base, servers);
    // Pass the frontend's config, TLS and secret files on to the servers that it starts.
    const names = ["config", ...Object.keys(TLS_OPTIONS)] as readonly ("config" | keyof typeof TLS_OPTIONS)[];
    const files = [...names.map((name) => [name, values[name]] as const), ["secret", secretPath] as const];
    const args = [
      ...files.flatMap(([name, path]) => (path === null ? [] : [`--${name}`, resolve(path)])),
      ...(clientPort === null ? [] : ["--client-base-port", String(clientPort)]),
      ...(bump === 0 ? ["--bump-revision", "0"] : []),
      ...(values.insecure ? ["--insecure"] : []),
      ...(values["allow-weak-certificates"] ? ["--allow-weak-certificates"] : []),
    ];
    const sharesMachine = values.port !== null || values["state-dir"] !== null;
    return supervisingFrontendService(
      { ...base, backupAgentCommand: agentCommand, mayShareHostWithOtherCluster: sharesMachine },
      [...selfCommand(), ...args],
      start,
      forced,
    );
  },
});

/** Returns a frontend that starts and supervises the servers of this machine. */
function supervisingFrontendService(
  base: CommonFrontendOptions & Pick<FrontendOptions, "backupAgentCommand" | "mayShareHostWithOtherCluster">,
  command: readonly string[],
  initialServers: number | null,
  forced: ForceNewClusterIntent | null,
): LongRunningService {
  const { config } = base;
  return {
    kind: "service",
    name: "frontend",
    async start(stop) {
      const frontend = await startFrontend({
        ...base,
        initialServerCount: initialServers,
        forceNewCluster: forced,
        version: RAFTKV_VERSION,
        webPageHandler: pageResponse,
        startupAbortSignal: stop,
        raftkvCommand: command,
      });
      return {
        startupMessage: startupBanner(config, {
          serversSummary: `servers from ${serverAddress(config, 0)} up`,
          noticeLines: [
            clusterOriginLine(
              frontend.memberCountFoundAtStartup,
              initialServers,
              resolve(config.stateDirectory),
            ),
            ...(forced === null
              ? existingClusterNotice(frontend.memberCountFoundAtStartup, initialServers)
              : []),
          ],
          exampleCommands:
            frontend.memberCountFoundAtStartup === null && initialServers === null ? ["new-cluster 3"] : [],
          howToStopHint: "Ctrl-C stops the frontend and its servers.",
        }),
        stopped: new Promise<void>(() => {}),
        stop: () => frontend.stop(),
      };
    },
  };
}

/** Says whether the cluster is new, because a start in the wrong folder would otherwise look like lost data. */
function clusterOriginLine(size: number | null, requested: number | null, directory: string): string {
  if (size !== null) return `Continuing the cluster in ${directory}/`;
  return requested === null
    ? `There is no cluster in ${directory}/ yet.`
    : `Created a new, empty cluster in ${directory}/, because there was none.`;
}

/**
 * Returns a notice that a cluster of `size` servers already exists. The notice is empty if there is no cluster, or if
 * --start requested exactly that size.
 */
function existingClusterNotice(size: number | null, requested: number | null): readonly string[] {
  if (size === null || size === requested) return [];
  if (requested === null) {
    return [
      `There is a cluster of ${size} already. Without --start, the frontend starts none of its servers.`,
      `If they are stopped, stop the frontend, and run it again with "--start ${size}". The data is kept.`,
    ];
  }
  const change =
    requested > size ? '"raftkv start-server ID" with a new id adds' : '"raftkv member remove ID" removes';
  return [
    `This is a cluster of ${size}, not ${requested}: --start keeps the size and the data of an existing cluster.`,
    `${change} a server.`,
  ];
}

/** Returns a frontend that only routes calls to a running cluster, and starts no servers itself. */
function routingFrontendService(
  base: CommonFrontendOptions,
  seeds: readonly SeedServer[],
): LongRunningService {
  return {
    kind: "service",
    name: "frontend",
    async start() {
      const frontend = await startFrontendWithoutSupervisor({
        ...base,
        seeds,
        version: RAFTKV_VERSION,
        webPageHandler: pageResponse,
      });
      return {
        startupMessage: startupBanner(base.config, {
          serversSummary: `routes to the cluster at ${seeds.map(({ address }) => address).join(", ")}`,
          noticeLines: [],
          exampleCommands: [],
          howToStopHint: "Ctrl-C stops the frontend. The servers keep running.",
        }),
        stopped: new Promise<void>(() => {}),
        stop: () => frontend.stop(),
      };
    },
  };
}

interface StartupBannerParts {
  readonly serversSummary: string;
  readonly noticeLines: readonly string[];
  /** Commands to try first. */
  readonly exampleCommands: readonly string[];
  readonly howToStopHint: string;
}

function startupBanner(
  config: Config,
  { serversSummary, noticeLines, exampleCommands, howToStopHint }: StartupBannerParts,
): Output {
  const address = `127.0.0.1:${config.frontEnd.port}`;
  // npm's command starts an executable in a cache, and says how the user has called it.
  const typed = process.env["RAFTKV_TYPED_AS"] ?? process.argv0;
  const executable = typed === "npx raftkv" ? typed : shellEscape(typed);
  const script = shellEscape(process.argv[1] ?? "src/main.ts");
  const program = Bun.isStandaloneExecutable ? executable : `bun ${script}`;
  const { clientPortFiles } = config.tls;
  const hasClusterVariables = Boolean(process.env["RAFTKV_ADDRESS"] || process.env["ETCDCTL_ENDPOINTS"]);
  const options = [
    ...(address === DEFAULT_ADDRESS && !hasClusterVariables ? [] : ["--address", address]),
    ...(clientPortFiles === null ? [] : ["--tls", shellEscape(dirname(clientPortFiles.ca))]),
    ...(config.tls.allowsWeakCertificates ? ["--allow-weak-certificates"] : []),
  ];
  const [host = ""] = listenHosts(config.baseAddress);
  const bound = formatAddress({ host, port: config.frontEnd.port });
  const isEverywhere = host === "0.0.0.0" || host === "::";
  const places = isEverywhere ? [bound] : new Set([address, bound]);
  const stdout = [
    `RaftKV ${RAFTKV_VERSION}: the frontend listens on ${[...places].join(" and ")}; ${serversSummary}`,
    ...(noticeLines.length === 0 ? [] : ["", ...noticeLines]),
    "",
    ...[...exampleCommands, "put greeting hello", "get greeting", "status"].map(
      (line) => `  ${[program, line, ...options].join(" ")}`,
    ),
    "",
    `Dashboard: ${clientPortFiles === null ? "http" : "https"}://${address}/`,
    howToStopHint,
  ].join("\n");
  return { stdout, stderr: null, json: { version: RAFTKV_VERSION, address, pid: process.pid } };
}

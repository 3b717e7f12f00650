import { resolve } from "node:path";
import { selfCommand } from "../../../base/process/self-command.ts";
import { serverAddress, serverPort, type Config } from "../../../base/config/config.ts";
import {
  formatAddress,
  listenHosts,
  parseHostAndPort,
  type HostAndPort,
  type PeerAddress,
} from "../../../base/config/peers.ts";
import { oneOf, serverIdReader } from "../../../base/config/value-reader.ts";
import { createLogger } from "../../../base/observability/logger.ts";
import { MemberAddressBook } from "../../../net/member-addresses.ts";
import { etcdRequestSizeLimit } from "../../../net/wire/arguments.ts";
import {
  DEFAULT_OPTIONS,
  type PeerListenOptions,
  type ServerOptions,
  type ServerOptionsWithoutId,
} from "../../../server/options.ts";
import { memberBunTuning } from "../../../base/config/runtime-settings.ts";
import { processName } from "../../../frontend/supervisor/process-table.ts";
import { pageResponse } from "../../../web/pages.ts";
import type { ArchiveSource } from "../../../backup/restore-source.ts";
import { RESTORE_OPTIONS, detectArchiveToRestore } from "../../shared/archive/restore-options.ts";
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
  INSECURE_FLAG,
  SECRET_FILE_OPTION,
  TLS_OPTIONS,
} from "../../shared/options.ts";
import { warningIfOwnHostIsLoopback } from "../../shared/own-name.ts";
import { UsageError, type Output } from "../../shared/result.ts";
import type { RevisionBump } from "../../../engine/kv/revision-jump.ts";
import { REVISION_BUMP_OPTIONS, revisionBumpFromFlags } from "../../shared/revision-bump.ts";
import {
  addressListReader,
  clusterNameReader,
  filePathReader,
  listenAddressReader,
  memberListReader,
  nameListReader,
  peerListReader,
  dialAddressReader,
} from "../../shared/values.ts";
import { RAFTKV_VERSION } from "../version.ts";
import { startMember } from "../../../server/lifecycle/member-loop.ts";
import type { MemberCreationMethod } from "../../../server/lifecycle/model/intent.ts";
import { MemberIdMismatchError } from "../../../server/lifecycle/steps/refusing.ts";

const MAX_PORT = 65_535;

/** Hosts that expand to several listen addresses. */
const LOCALHOST_AND_WILDCARD_HOSTS: ReadonlySet<string> = new Set(["localhost", "0.0.0.0", "::"]);

export const serverCommand = defineCommand({
  name: "--mode server",
  summary: "Run one server of a cluster",
  details:
    "Where all servers are on one machine, the frontend starts them. Use this command to spread a cluster over several " +
    "machines.\n\n" +
    "A new cluster starts when all its servers have been started with --bootstrap. Use the same options again after a " +
    "reboot: a server that has files continues with them, and ignores --bootstrap, --restore, --join and --rejoin.",
  options: {
    mode: option("MODE", oneOf(["server"]), "Run a server instead of a frontend", "server"),
    id: option("ID", serverIdReader, "Id of this server: 0, 1, 2, … Required"),
    bootstrap: booleanFlag("Create the files of this server, as a member of a new cluster. Needs --peers"),
    restore: option(
      "FILE|ARCHIVE",
      filePathReader,
      "With --bootstrap: begin with the data of this snapshot or archive. Every server needs the same one",
    ),
    ...RESTORE_OPTIONS,
    "force-new-cluster": booleanFlag(
      "After a majority of the servers is lost for good: make this one a cluster of one, with all its data",
    ),
    ...REVISION_BUMP_OPTIONS,
    join: option(
      "ADDRESSES",
      addressListReader,
      'Create the files of this server, and wait until "raftkv member add" adds it to the cluster at these addresses',
    ),
    rejoin: booleanFlag(
      "Create the files of this server again after its disk was lost, while a majority of the servers is running. Needs " +
        "--peers and --cluster-id",
    ),
    "auto-rejoin": booleanFlag(
      "With --bootstrap: rejoin if this server has no files, and a running cluster knows it",
    ),
    peers: option(
      "SERVERS",
      memberListReader,
      "All servers of the cluster, such as 0=10.0.0.1:9001,1=10.0.0.2:9001,2=10.0.0.3:9001. Ids without addresses " +
        "mean the addresses in config.ini",
    ),
    "cluster-id": option("NAME", clusterNameReader, 'The cluster to rejoin: "raftkv status" shows its name'),
    listen: option(
      "HOST:PORT",
      listenAddressReader,
      "Listen here and nowhere else. If not given, on the address in --peers, or as config.ini says",
    ),
    "listen-client": option(
      "HOST:PORT",
      listenAddressReader,
      "Also serve clients here, without the calls between servers",
    ),
    "client-base-port": CLIENT_BASE_PORT_OPTION,
    "http-hosts": HTTP_HOSTS_OPTION,
    "advertise-client": option(
      "HOST:PORT",
      dialAddressReader,
      "Where clients reach --listen-client, if not where it listens",
    ),
    via: option(
      "SERVERS",
      peerListReader,
      "Connect to these servers at other addresses than the rest of the cluster, such as 1=127.0.0.1:7001",
    ),
    "state-dir": option("DIRECTORY", filePathReader, "Keep the files here instead of where config.ini says"),
    config: option("FILE", filePathReader, "Read the settings from this file instead of ./config.ini"),
    ...TLS_OPTIONS,
    "client-auth": option(
      "BOOLEAN",
      oneOf(["true", "false"]),
      "Whether clients need a certificate. If not, those without one must log in as a user",
      "true",
    ),
    "member-names": option(
      "NAMES",
      nameListReader,
      "Take certificates with these common names or hosts for those of members, such as a frontend's on another machine",
    ),
    secret: SECRET_FILE_OPTION,
    "secret-optional": booleanFlag(
      "Take Raft messages without the secret too, while you introduce or replace it",
    ),
    insecure: INSECURE_FLAG,
    "allow-weak-certificates": ALLOW_WEAK_CERTIFICATES_FLAG,
  },
  examples: [
    "--mode server --id 0 --tls server --bootstrap --peers 0=db1:9001,1=db2:9001,2=db3:9001",
    "--mode server --id 3 --tls server --join db1:9001 --listen db4:9001",
  ],
  async run({ id, via, peers, ...values }) {
    if (id === null) throw new UsageError("--id is missing: give the server's number, from 0 up");
    const bump = revisionBumpFromFlags(values);
    const forced = values["force-new-cluster"] ? { revisionBump: bump } : null;
    if (bump && values.restore === null && forced === null) {
      throw new UsageError("--bump-revision needs --restore or --force-new-cluster");
    }
    const creation = memberCreationMethodFromFlags({
      id,
      peers,
      clusterId: values["cluster-id"],
      revisionBump: values.restore === null ? null : bump,
      archive: detectArchiveToRestore(values.restore, values, "--restore ARCHIVE"),
      ...values,
    });
    if (values["auto-rejoin"] && !values.bootstrap)
      throw new UsageError("--auto-rejoin needs --bootstrap and --peers");
    const { config, dialer } = await configureProcess("server", values);
    const clientAddress =
      values["listen-client"] ?? clientAddressFromBasePort(config, values["client-base-port"], id);
    if (values["advertise-client"] !== null && clientAddress === null) {
      throw new UsageError("--advertise-client needs --listen-client");
    }
    // A separate peer port is not for clients, so it goes on demanding a certificate.
    const listenerTls = portTls(
      "server",
      config,
      "peerFiles",
      clientAddress !== null || config.tls.needsClientCertificate,
    );
    const stateDirectory = resolve(values["state-dir"] ?? config.stateDirectory);
    const ownAddress = peers?.find((peer) => peer.id === id)?.address ?? "";
    const listening = {
      ...resolveListenAddress(id, config, values.listen ?? parseHostAndPort(ownAddress)),
      tls: listenerTls,
    };
    reexecToSetProcessName(id, stateDirectory);
    return {
      kind: "service",
      name: "server",
      async start(stop) {
        const isOpen = checkInsecureExposure("server", config, listening.hosts, listenerTls);
        // Warn if this server's host name resolves to a loopback address. The lookup runs in the background, so that
        // slow DNS does not delay startup.
        if (values.listen === null && peers !== null)
          void warningIfOwnHostIsLoopback(id, peers).then(
            (text) => text === null || createLogger("server").warn(text),
          );
        const addresses = new MemberAddressBook(config, via ?? []);
        const own = addresses.advertisedAddress({ id, address: ownAddress });
        const options: ServerOptionsWithoutId = {
          ...DEFAULT_OPTIONS,
          requestLimits: { ...DEFAULT_OPTIONS.requestLimits, maxBytes: etcdRequestSizeLimit(config.limits) },
          ...clientPortOptions(
            config,
            clientAddress,
            values["advertise-client"],
            ownAddress || serverAddress(config, id),
          ),
          config,
          stateDirectory,
          intent: {
            kind: "manual",
            id,
            ownAddresses: [own],
            howToCreateFiles: creation,
            rejoinsIfListedByCluster: values["auto-rejoin"],
            forceNewCluster: forced,
          },
          restoreFlag: values.restore,
          keepsRevisions: bump === 0,
          peerListenOptions: listening,
          dialer,
          peerAddressesFromFlags:
            values.join ??
            (peers ?? []).filter((peer) => peer.id !== id).map((peer) => addresses.addressToDial(peer)),
          peerAddressOverrides: via ?? [],
          clusterSecretPath: values.secret,
          isSecretOptional: values["secret-optional"],
          memberNames: values["member-names"] ?? [],
          clientCaPath: config.tls.clientPortFiles?.ca ?? null,
          distrustsAnonymousClients: distrustsAnonymousClients(config.tls),
          allowsRemotePlaintext: isOpen,
          releaseVersion: RAFTKV_VERSION,
          webPageHandler: pageResponse,
          siteAllowlist: { ...DEFAULT_OPTIONS.siteAllowlist, ownHosts: values["http-hosts"] ?? [] },
          stop,
        };
        const server = await startMember(options).catch((error: unknown) => {
          throw error instanceof MemberIdMismatchError ? new UsageError(error.message) : error;
        });
        const announcement = server.isJoining() ? memberAddInstructions(id, config, values.listen) : null;
        // A joining server reports that it is ready before it has joined. Otherwise, a script that waits for readiness
        // before it runs `member add` would wait forever.
        const untilReady = async (): Promise<void> =>
          announcement === null ? server.untilReady() : undefined;
        return {
          startupMessage: announcement,
          untilReady,
          stopped: server.stopped,
          stop: () => server.stop(),
        };
      },
    };
  },
});

interface FirstStartFlags {
  readonly id: number;
  readonly bootstrap: boolean;
  readonly rejoin: boolean;
  readonly join: readonly string[] | null;
  readonly peers: readonly PeerAddress[] | null;
  readonly clusterId: string | null;
  readonly restore: string | null;
  readonly archive: ArchiveSource | null;
  readonly revisionBump: RevisionBump;
}

/** Returns how a server without files becomes a member: by bootstrap, join or rejoin. Returns null if no flag chooses one. */
function memberCreationMethodFromFlags({
  id,
  bootstrap,
  rejoin,
  join,
  peers,
  clusterId,
  restore,
  archive,
  revisionBump,
}: FirstStartFlags): MemberCreationMethod | null {
  if ([bootstrap, rejoin, join !== null].filter((isGiven) => isGiven).length > 1) {
    throw new UsageError("--bootstrap, --rejoin and --join exclude each other");
  }
  if (restore !== null && !bootstrap)
    throw new UsageError("--restore needs --bootstrap: it creates a new cluster");
  if (join !== null) return { kind: "join", id, contacts: join };
  if (!bootstrap && !rejoin) return null;
  if (peers === null)
    throw new UsageError(
      "--bootstrap and --rejoin need --peers: list all servers, such as 0,1,2 or 0=db1:9001,1=db2:9001,2=db3:9001",
    );
  if (peers.every((peer) => peer.id !== id)) throw new UsageError(`--peers does not contain server ${id}`);
  const voters = peers.map((peer) => ({ ...peer, voter: true }));
  if (bootstrap) {
    if (clusterId !== null) throw new UsageError("--cluster-id is for --rejoin: a new cluster draws its id");
    return {
      kind: "bootstrap",
      id,
      members: voters,
      origin: { token: null, backupPath: restore, archive, revisionBump },
      flagNamesForMismatchError: restore === null ? "--peers" : "--peers, --restore or --bump-revision",
    };
  }
  if (clusterId === null) throw new UsageError("--rejoin needs --cluster-id");
  return { kind: "rejoin", id, clusterId, members: voters };
}

/** Returns the hosts and the port to listen on. If `address` is null, they come from config.ini. */
function resolveListenAddress(
  id: number,
  config: Config,
  address: HostAndPort | null,
): Omit<PeerListenOptions, "tls"> {
  const port = serverPort(config, id);
  if (address === null || (address.host === config.baseAddress && address.port === port)) {
    if (port <= MAX_PORT)
      return { hosts: listenHosts(config.baseAddress), port, isAddressFromConfigFile: true };
    throw new UsageError(`server ${id} would have port ${port}: give another address with --listen`);
  }
  return { hosts: hostsToBind(address), port: address.port, isAddressFromConfigFile: false };
}

function hostsToBind({ host }: HostAndPort): readonly string[] {
  return LOCALHOST_AND_WILDCARD_HOSTS.has(host) ? listenHosts(host) : [host];
}

/** Returns the client address of server `id`, whose port is --client-base-port plus the id. Returns null without that flag. */
function clientAddressFromBasePort(
  { baseAddress }: Config,
  basePort: number | null,
  id: number,
): HostAndPort | null {
  if (basePort === null) return null;
  if (basePort + id <= MAX_PORT) return { host: baseAddress, port: basePort + id };
  throw new UsageError(`server ${id} would have the client port ${basePort + id}: lower --client-base-port`);
}

/** Returns the server options for --listen-client. Throws if `checkInsecureExposure` refuses the port. */
function clientPortOptions(
  config: Config,
  listen: HostAndPort | null,
  advertised: string | null,
  peerAddress: string,
): Partial<ServerOptions> {
  if (listen === null) return {};
  const [hosts, tls] = [hostsToBind(listen), portTls("server", config, "clientPortFiles")];
  checkInsecureExposure("server", config, hosts, tls);
  const isEverywhere = listen.host === "0.0.0.0" || listen.host === "::";
  const host = (isEverywhere ? parseHostAndPort(peerAddress)?.host : null) ?? listen.host;
  const address = advertised ?? formatAddress({ host, port: listen.port });
  return {
    clientPorts: [{ hosts, port: listen.port, tls, serves: "all" }],
    publishedAttributes: { clientUrls: [`${tls === null ? "http" : "https"}://${address}`] },
  };
}

/** Returns the message that shows the `member add` command for a joining server. */
function memberAddInstructions(id: number, config: Config, listen: HostAndPort | null): Output {
  const isSpecific = listen !== null && !LOCALHOST_AND_WILDCARD_HOSTS.has(listen.host);
  const address = isSpecific ? formatAddress(listen) : serverAddress(config, id);
  const stdout = `server ${id} waits to be added to the cluster: raftkv member add ${id} --at ${address}`;
  return { stdout, stderr: null, json: { ok: true, id, waits: true, address } };
}

/**
 * Re-executes this process, so that `ps` shows it as raftserver<id + 1> with its state directory. Operators and
 * frontends find servers by that name. Does nothing if the process already has the name, as it does when a frontend
 * started it.
 */
function reexecToSetProcessName(id: number, stateDirectory: string): void {
  const name = processName(id);
  if (process.argv0 === name) return;
  const identity = ["--mode", "server", "--id", String(id), "--state-dir", stateDirectory];
  // The user's --state-dir may be another spelling of the same path, and different values would be refused.
  const others = process.argv
    .slice(2)
    .filter((arg, at, all) => !/^--state-dir(?:=|$)/.test(arg) && all[at - 1] !== "--state-dir");
  const args = [name, ...selfCommand().slice(1), ...identity, ...others];
  process.execve?.(process.execPath, args, { ...memberBunTuning(), ...process.env });
}

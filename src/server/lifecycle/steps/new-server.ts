import { describeError, RaftKvError } from "../../../base/errors.ts";
import { throttledConnectionLogger } from "../../../base/observability/connection-log.ts";
import type { Configuration } from "../../../engine/raft/configuration.ts";
import type { MemberId } from "../../../engine/raft/entry.ts";
import { services, type ServiceName } from "../../../net/wire/definition.ts";
import type { Stage } from "../../../auth/admit.ts";
import { AUTH_DISABLED_VIEW } from "../../../auth/guard.ts";
import type { Handlers, RpcServer } from "../../../api/rpc-server.ts";
import type { PortTlsSettings } from "../../../net/tls.ts";
import type { FileSystem } from "../../../engine/storage/fs/file-system.ts";
import { etcdError } from "../../../net/wire/etcd-errors.ts";
import type { MemberAddressBook } from "../../../net/member-addresses.ts";
import { httpService } from "../../../api/http/http-service.ts";
import { EMPTY_SITE_ALLOWLIST } from "../../../api/http/other-sites.ts";
import { NO_LEADER_PROBLEM } from "../../../health/problems.ts";
import { gauge } from "../../../base/observability/metrics.ts";
import type { ClientPort, MemberComponents, PeerListenOptions } from "../../options.ts";
import { ListeningPorts, type ListeningPort } from "../../open-ports.ts";
import type { HttpHandler } from "../../../net/grpc/http1/http1.ts";
import type { IncidentTracker } from "../../recording/incidents.ts";
import type { OperatingSystem } from "../../system.ts";
import {
  clientPortGuard,
  createMemberGuard,
  peerPortGuard,
  type GuardedMember,
} from "../../access/member-guard.ts";
import { makeDirectoryDurably } from "../../../engine/storage/fs/durable-files.ts";
import { removeFile } from "../../../engine/storage/fs/removal.ts";
import { type ServerPaths, serverPaths } from "../../../engine/storage/server-files.ts";
import { methodPathsWhere } from "../../../net/methods.ts";
import type { Journal } from "../../../api/journal/journal.ts";
import { MEMBER_STARTING_ERROR_REASON } from "../../../routing/calls/server-clients.ts";
import { GrpcError, STATUS } from "../../../net/grpc/status.ts";

const STATUS_URL_PATH = "/v3/raftkv/Status";

export type PeerHandlers = Partial<Handlers<"KeyValueStore">>;

/** A server whose files do not exist yet. */
export interface MemberSetupContext extends PortTlsSettings, GuardedMember {
  readonly system: OperatingSystem;
  readonly fs: FileSystem;
  readonly stateDirectory: string;
  /** The absolute path of the shared secret's file. */
  readonly clusterSecretPath: string;
  readonly id: MemberId;
  readonly addresses: MemberAddressBook;
  /** The hosts on which the peer port listens. */
  readonly hosts: readonly string[];
  readonly port: number;
  /** Additional peer ports, which differ from the main one in their port number or scheme (http or https). */
  readonly additionalPorts?: NonNullable<PeerListenOptions["additionalPorts"]>;
  /** Ports that stay open across startup steps. If absent, `whileHoldingPort` opens its own ports, and closes them afterwards. */
  readonly listeningPorts?: ListeningPorts;
  /** The process's event journal. If absent, no events are recorded. */
  readonly journal?: Pick<Journal, "storeLocally" | "events">;
  readonly incidents?: Pick<IncidentTracker, "recordRestoreWithoutEffect">;
  /** What the member knows of its cluster without usable files. If absent, it knows of no users and no members. */
  readonly knownState?: { readonly isAuthEnabled: boolean; readonly members: Configuration };
}

/** A server whose files are damaged, retired or copied. */
export type FileRepairContext = MemberSetupContext &
  MemberComponents & {
    readonly filePaths: ServerPaths;
    /** Called whenever a repair attempt fails because the other members could not supply the data. */
    readonly onWaitingForPeers?: () => void;
  };

/**
 * Runs `create` while listening on the server's port. Holding the port proves that the server's previous process has
 * ended, and keeps a second process from starting. Rejects with RaftKvError "io" if the port is in use.
 *
 * Meanwhile, health checks report the server as alive but not ready, and `raftkv status` shows "server 1 <whyWaiting>".
 * Calls that are not in `handlers` fail with "unavailable", so that a frontend looks for the leader elsewhere.
 *
 * Afterwards, `handlers` are removed. If the caller supplied `newServer.listeningPorts`, those ports stay open for the next
 * startup step. If not, the ports are closed.
 */
export async function whileHoldingPort<T>(
  newServer: MemberSetupContext,
  create: () => Promise<T>,
  handlers: PeerHandlers = {},
  whyWaiting: () => string = () => "is being created: its log tells what it waits for",
): Promise<T> {
  const ports = newServer.listeningPorts ?? new ListeningPorts(newServer.system);
  await using cleanUp = new AsyncDisposableStack();
  if (ports !== newServer.listeningPorts) cleanUp.defer(() => ports.close());
  await serveRpcsDuringStartup(newServer, ports, handlers, whyWaiting);
  let afterwards = "is starting";
  try {
    return await create();
  } catch (error) {
    afterwards = `has no usable files yet: ${describeError(error)}`;
    throw error;
  } finally {
    await serveRpcsDuringStartup(newServer, ports, {}, () => afterwards);
  }
}

/**
 * Opens the ports if necessary, and serves only `handlers` and health checks. The next stage of the startup installs
 * its own handlers on the same ports.
 */
export async function serveRpcsDuringStartup(
  newServer: MemberSetupContext,
  ports: ListeningPorts,
  handlers: PeerHandlers,
  whyWaiting: () => string,
): Promise<void> {
  const { id, additionalPorts = [], options, system, knownState } = newServer;
  const refuse = async (): Promise<never> => {
    throw new RaftKvError("unavailable", `server ${id} is being created`);
  };
  const refusals = (service: ServiceName) =>
    Object.fromEntries(Object.keys(services[service]).map((name) => [name, refuse]));
  const log = system.createLogger("server", String(id));
  const retriedPaths = [
    ...methodPathsWhere(({ service }) => service !== "FrontEnd" && service !== "KeyValueStore"),
  ];
  if (knownState !== undefined) newServer.expectedPeers.listed = () => knownState.members;
  const stage: Stage = {
    phase: "waiting",
    isFetchingUsers: false,
    refusesClients: "nowhere",
    get isAuthEnabled() {
      return knownState?.isAuthEnabled ?? false;
    },
    isAlone: knownState?.members.length === 1 && knownState.members[0]?.id === id,
  };
  // This member does not know the users, but needs none: it only tells members from other callers.
  const guard = createMemberGuard(newServer, stage, AUTH_DISABLED_VIEW);
  const newRpcServer = (open: ListeningPort, at: ClientPort, isPeerPort: boolean): RpcServer => {
    const server: RpcServer = open.newServer({
      tls: at.tls,
      maxRequestBytes: options.requestLimits.maxBytes,
      http: startupHttpHandler(newServer, at, () => server),
      onClientRefused: throttledConnectionLogger(log, "connection refused"),
      onConnectionDropped: throttledConnectionLogger(log, "connection closed"),
      guard: isPeerPort ? peerPortGuard(guard, newServer, at.tls) : clientPortGuard(guard, at),
    });
    if (at.serves !== "metrics") {
      server.addMethods(retriedPaths.map((path) => [path, throwNoLeaderError]));
      server.addService("FrontEnd", {
        ...(refusals("FrontEnd") as unknown as Handlers<"FrontEnd">),
        Status: async () => ({ code: "UNAVAILABLE", error: `server ${id} ${whyWaiting()}` }),
      });
    }
    return server;
  };
  for (const [position, { hosts, port, tls }] of [newServer, ...additionalPorts].entries()) {
    const open = ports.getOrCreatePort("peer", position);
    const server = newRpcServer(open, { hosts, port, tls, serves: "all" }, true);
    server.addService("KeyValueStore", {
      ...refusals("KeyValueStore"),
      Claim: async () => ({}),
      Status: () =>
        Promise.reject(new GrpcError(STATUS.unavailable, whyWaiting(), [], MEMBER_STARTING_ERROR_REASON)),
      ...handlers,
    } as Handlers<"KeyValueStore">);
    await open.serve(server, { hosts, port }, "waiting");
  }
  for (const [position, at] of options.clientPorts.entries()) {
    const open = ports.getOrCreatePort("client", position);
    await open.serve(newRpcServer(open, at, false), at, "waiting");
  }
}

/**
 * Returns the HTTP handler of a member that has no files yet. If the port's JSON API is disabled, the handler refuses
 * all JSON calls except Status. An accepted call would be queued and run once the member has started, and so would
 * bypass that setting.
 */
function startupHttpHandler(
  { options }: MemberSetupContext,
  at: ClientPort,
  server: () => RpcServer,
): HttpHandler {
  const serviceWith = (servesJson: boolean): HttpHandler =>
    httpService({
      version: options.releaseVersion,
      listenHosts: at.hosts,
      portRequiresTls: at.tls?.allowsPlain === false,
      siteAllowlist: at.serves === "metrics" ? EMPTY_SITE_ALLOWLIST : options.siteAllowlist,
      problems: () => [NO_LEADER_PROBLEM],
      isCatchingUpAfterStart: () => true,
      metrics: () => [gauge("etcd_server_has_leader", "Whether this server knows a leader.", false)],
      serveGrpc: (connection) => server().serve(connection),
      servesJson,
    });
  const withJson = serviceWith(true);
  if (options.servesJson && at.serves !== "grpc") return withJson;
  const withoutJson = serviceWith(false);
  return (request) => (request.target === STATUS_URL_PATH ? withJson : withoutJson)(request);
}

/** Returns the addresses at which this server dials the other servers in `members`. */
export function addressesOfOthers(
  { id, addresses }: MemberSetupContext,
  members: Configuration,
): readonly string[] {
  return members.filter((member) => member.id !== id).map((member) => addresses.addressToDial(member));
}

/**
 * Writes and syncs a test file, and rejects if that fails. An unwritable disk must be detected before the cluster
 * starts to rely on this member.
 */
export async function checkDiskIsWritable({ fs, stateDirectory, id }: MemberSetupContext): Promise<void> {
  const { temporaryStateFile } = serverPaths(stateDirectory, id);
  await makeDirectoryDurably(fs, stateDirectory);
  // Remove any leftover temporary file first. After a power loss during a rename, it may be a hard link to the state
  // file, which the test write would then overwrite.
  await removeFile(fs, temporaryStateFile, "noData");
  await fs.writeFile(temporaryStateFile, Buffer.alloc(4096));
  await fs.syncFile(temporaryStateFile);
  await removeFile(fs, temporaryStateFile, "noData");
}

/**
 * Handles an etcd call that a starting member cannot serve yet. etcd's clients retry after "no leader". Without a
 * handler, the call would fail with UNIMPLEMENTED, and they would give up.
 */
function throwNoLeaderError(): never {
  throw etcdError("no leader");
}

/**
 * The frontend process. It routes clients' calls to the servers of a cluster, and either supervises servers on this
 * machine or is pointed at servers that run elsewhere. In the second case it has no files.
 */
import type { X509Certificate } from "node:crypto";
import type { Authenticator } from "../auth/identity.ts";
import { selfCommand } from "../base/process/self-command.ts";
import { deadlineIn } from "../base/deadline.ts";
import type { ServerTls } from "../net/grpc/tls/tls-port.ts";
import {
  askSeedsWhileMembersAreMissing,
  findCluster,
  seedAddresses,
  type SeedServer,
} from "./seed-search.ts";
import type { Config } from "../base/config/config.ts";
import { listenHosts } from "../base/config/peers.ts";
import { throttledConnectionLogger } from "../base/observability/connection-log.ts";
import { createLogger } from "../base/observability/logger.ts";
import { AuthState } from "../engine/kv/auth/auth-state.ts";
import { AuthGuard } from "../auth/guard.ts";
import { etcdRequestSizeLimit } from "../net/wire/arguments.ts";
import { processMemoryBudget, RpcServer, type CallContext } from "../api/rpc-server.ts";
import { CertificateExpiryMonitor } from "../net/certificate-watch.ts";
import { acceptsOnlyTls } from "../net/tls.ts";
import { callerRights } from "../auth/caller-rights.ts";
import { Tokens } from "../auth/tokens.ts";
import { backupRelayService } from "../api/backup/backup-relay.ts";
import { createLoadServiceHandlers } from "../api/load/load-service.ts";
import { CallMetrics } from "../api/metrics/call-metrics.ts";
import { httpService, type WebPageHandler } from "../api/http/http-service.ts";
import { createUserAuthView } from "../auth/rights.ts";
import { OsFileSystem } from "../engine/storage/fs/os-file-system.ts";
import { loadLatestUsers, loadSigningKeys } from "../engine/storage/users-file.ts";
import { BackupAgentProcess } from "./supervisor/agent-process.ts";
import { Supervisor, type SupervisorTimings, type SupervisorOptions } from "./supervisor/supervisor.ts";
import { CurrentCluster } from "../routing/calls/current-cluster.ts";
import { etcdRoutes } from "./etcd-routes.ts";
import {
  frontEndService,
  createProcessManagerThatRefuses,
  type ServerProcessManager,
} from "../api/native/frontend-service.ts";
import { MembershipProxy } from "../routing/calls/membership.ts";
import { reflectionService } from "../api/reflection.ts";
import { nativeRoutes } from "./native-routes.ts";
import { RevocationPoller } from "./revocation-poller.ts";
import { Router } from "./router.ts";
import { TokenRenewals } from "./token-renewals.ts";
import { createCompareMembersHandler } from "../api/native/member-comparison.ts";
import { systemClock } from "../net/system-clock.ts";
import { createRefusalJournal } from "./refusal-journal.ts";
import { journalService } from "../api/journal/journal-service.ts";
import { reportFailuresForLackOfLeader } from "./unsent-calls.ts";
import type { CallerRights } from "../../proto/raft.ts";
import type { ForceNewClusterIntent } from "../server/lifecycle/model/intent.ts";
import type { FileSystem } from "../engine/storage/fs/file-system.ts";
import { flushConnections } from "../net/grpc/http2/flush-queue.ts";

/** The interval at which the cluster's member list is refreshed in the background. */
const MEMBER_REFRESH_INTERVAL_MS = 2000;
/** The pause between closing the port and stopping the servers. */
const LEAVE_LOCK_QUEUES_MS = 50;
/** How long to wait for the servers of an existing cluster to restart. */
const MEMBER_START_TIMEOUT_MS = 10_000;

/** The options shared by supervising and routing-only frontends. */
export interface CommonFrontendOptions {
  readonly config: Config;
  /** The TLS settings of the frontend's port, or null for plaintext. */
  readonly tls: ServerTls | null;
  readonly authenticator: Authenticator;
  /** The value of --http-hosts. Default: none. */
  readonly httpHosts?: readonly string[];
  /** The files of this machine. Default: the real ones. */
  readonly fs?: FileSystem;
}

export interface FrontendOptions
  extends CommonFrontendOptions, Pick<SupervisorOptions, "mayShareHostWithOtherCluster"> {
  /**
   * The number of servers to create if no cluster exists. If a cluster exists, its servers are restarted with their
   * data instead. With null, no server is started.
   */
  readonly initialServerCount: number | null;
  /** The settings of --force-new-cluster, which starts the server with the most complete log as a one-member cluster. */
  readonly forceNewCluster?: ForceNewClusterIntent | null;
  readonly version: string;
  readonly webPageHandler?: WebPageHandler;
  /** Aborting this signal cancels the frontend's startup, and stops any servers started so far. */
  readonly startupAbortSignal?: AbortSignal;
  /** The command that starts a server process. It defaults to this executable. */
  readonly raftkvCommand?: readonly string[];
  readonly timings?: Partial<SupervisorTimings>;
  /** The command that starts the backup agent, without its --address flag. */
  readonly backupAgentCommand?: readonly string[] | null;
}

export interface Frontend {
  /** Answers the calls in flight. Then stops the supervised servers, if any, and the frontend. */
  stop(): Promise<void>;
}

export interface SupervisingFrontend extends Frontend {
  /** The member count of the cluster that already existed when the frontend started, or null if there was none. */
  readonly memberCountFoundAtStartup: number | null;
}

/**
 * Starts a frontend that supervises servers. Resolves when the frontend is serving, and so is its initial cluster if it
 * has one. The port is bound first, so that a second frontend fails before it changes anything. Rejects with
 * RaftKvError "io" if the port is in use, or with the error from taking over an existing cluster or creating a new one.
 */
export async function startFrontend(options: FrontendOptions): Promise<SupervisingFrontend> {
  const {
    config,
    authenticator,
    initialServerCount,
    startupAbortSignal,
    forceNewCluster = null,
    backupAgentCommand = null,
  } = options;
  const agent = backupAgentCommand === null ? null : new BackupAgentProcess(backupAgentCommand);
  const current = new CurrentCluster(authenticator, {
    onMembersChanged: (cluster) => {
      supervisor.recordMembers(cluster);
      agent?.ensureRunningForCluster(cluster);
    },
  });
  const supervisor = new Supervisor({
    config,
    authenticator,
    fs: options.fs ?? new OsFileSystem(),
    raftkvCommand: options.raftkvCommand ?? selfCommand(),
    logger: createLogger("frontend", "supervisor"),
    onClusterChanged: (cluster) => {
      current.set(cluster);
      if (cluster !== null && cluster !== "changing") agent?.ensureRunningForCluster(cluster);
    },
    timings: options.timings ?? {},
    mayShareHostWithOtherCluster: options.mayShareHostWithOtherCluster,
  });
  const serving = await startFrontendServices(options, current, supervisor);
  const logger = createLogger("frontend");
  const cancel = (): void => {
    supervisor.stopAll().catch((error: unknown) => logger.error("not every server was stopped", { error }));
  };
  startupAbortSignal?.addEventListener("abort", cancel);
  let adoptedSize: number | null;
  try {
    const cluster = await supervisor.adoptExistingCluster(forceNewCluster);
    adoptedSize = cluster?.members.length ?? null;
    if (cluster === null) {
      if (initialServerCount === null) current.set(null);
      else await supervisor.replaceWithNewCluster(initialServerCount);
    } else if (initialServerCount !== null || forceNewCluster !== null) {
      await supervisor.startMembers(deadlineIn(MEMBER_START_TIMEOUT_MS));
    }
  } catch (error) {
    try {
      if (startupAbortSignal?.aborted === true) await supervisor.stopAll();
    } finally {
      await Promise.all([serving.close(), agent?.stop()]);
      await supervisor.releaseLock();
    }
    throw error;
  } finally {
    startupAbortSignal?.removeEventListener("abort", cancel);
  }
  return {
    memberCountFoundAtStartup: adoptedSize,
    stop: async () => {
      try {
        await serving.drain();
        await agent?.stop();
        // Closing cancels the calls that wait for a lock. The servers need a moment to remove their keys.
        await serving.close().finally(() => Bun.sleep(LEAVE_LOCK_QUEUES_MS).then(() => supervisor.stopAll()));
      } finally {
        await supervisor.releaseLock();
      }
    },
  };
}

export interface RoutingFrontendOptions extends CommonFrontendOptions {
  /** The server addresses at which to look for the cluster. Must not be empty. */
  readonly seeds: readonly SeedServer[];
  readonly version: string;
  readonly webPageHandler?: WebPageHandler;
}

/**
 * Starts a frontend that only routes. It serves at once; calls wait until the cluster is found. Rejects with RaftKvError
 * "io" if the port is in use.
 */
export async function startFrontendWithoutSupervisor(options: RoutingFrontendOptions): Promise<Frontend> {
  const { seeds, authenticator } = options;
  const logger = createLogger("frontend");
  const current = new CurrentCluster(authenticator, { addresses: seedAddresses(seeds), mayRelay: true });
  const serving = await startFrontendServices(options, current, createProcessManagerThatRefuses("frontend"));
  const stop = new AbortController();
  const search = async (): Promise<void> => {
    const cluster = await findCluster(authenticator.dialer, seeds, logger, stop.signal);
    if (cluster !== null) await serving.revocations.askAddresses(seeds.map(({ address }) => address));
    if (cluster === null || stop.signal.aborted) return;
    logger.info("cluster found", { ...cluster });
    current.set(cluster);
    if (current.connection !== null)
      void askSeedsWhileMembersAreMissing(authenticator.dialer, seeds, current.connection, logger);
  };
  const searching = search();
  return {
    stop: async () => {
      stop.abort();
      await serving.drain();
      await Promise.all([serving.close(), searching]);
      current.set(null);
    },
  };
}

/** Starts the frontend's gRPC and HTTP services, and refreshes the cluster's member list periodically. */
async function startFrontendServices(
  {
    config,
    tls,
    authenticator,
    version,
    webPageHandler,
    httpHosts = [],
    fs = new OsFileSystem(),
  }: Pick<FrontendOptions, keyof CommonFrontendOptions | "version" | "webPageHandler">,
  current: CurrentCluster,
  servers: ServerProcessManager,
): Promise<Pick<RpcServer, "drain" | "close"> & { readonly revocations: RevocationPoller }> {
  const router = new Router({ currentCluster: current, limits: config.limits, ...config.frontEnd });
  const renewals = new TokenRenewals(current);
  authenticator.recordTokenUse = (call) => renewals.recordUse(call);
  const membership = new MembershipProxy(current);
  const calls = new CallMetrics();
  const log = createLogger("frontend");
  const certificates = new CertificateExpiryMonitor([{ tls }, authenticator.dialer], log);
  const hosts = listenHosts(config.baseAddress);
  const isEncrypted = acceptsOnlyTls({ tls });
  const http = httpService({
    version,
    listenHosts: hosts,
    portRequiresTls: isEncrypted,
    siteAllowlist: { origins: [], hosts: [], ownHosts: httpHosts },
    problems: (isUrgent) => current.problems(isUrgent),
    metrics: () => [...calls.collect(), ...certificates.metrics()],
    serveGrpc: (connection) => rpcServer.serve(connection),
    webPageHandler,
  });
  // A request to start servers may arrive while none is running. Its permissions are therefore checked against the
  // users that the servers have saved on disk.
  const users = { auth: new AuthState() };
  let signingKeys: readonly string[] = [];
  const loadUsers = async (): Promise<void> => {
    const auth = await loadLatestUsers(fs, config.stateDirectory);
    signingKeys = await loadSigningKeys(fs, config.stateDirectory, auth.tokenKey ?? "");
    users.auth = auth;
  };
  const tokens = new Tokens(users, Date.now, config.tokenLifetimeMs, { signingKeysOf: () => signingKeys });
  const authority = createUserAuthView(users, (token) =>
    tokens.userForToken(token, false, renewals.proofFor(token)),
  );
  const guard = new AuthGuard({
    settings: { needsMemberProof: "always", reservesAdminForRoot: isEncrypted, requiresAuth: false },
    stage: {
      phase: "serving",
      isFetchingUsers: false,
      refusesClients: "nowhere",
      isAlone: false,
      get isAuthEnabled() {
        return authority.isEnabled;
      },
    },
    users: authority,
    authenticator,
    onRefused: throttledConnectionLogger(log, "call refused"),
  });
  const authorizeStart = async (call: CallContext): Promise<void> => {
    await loadUsers();
    guard.authorize(call);
  };
  const savedRightsOf = async (call: CallContext): Promise<CallerRights> => {
    await loadUsers();
    return callerRights(call, guard, users.auth);
  };
  // Commands on the frontend's machine use its certificate, and are a server like it if the members would accept that.
  const hasOneCa = config.tls.clientPortFiles?.ca === config.tls.peerFiles?.ca;
  const isOwnCertificate = ({ raw }: X509Certificate): boolean =>
    [authenticator.dialer.tls, hasOneCa ? tls : null].some((own) =>
      own?.credentials.certificate?.raw.equals(raw),
    );
  const refusals = createRefusalJournal(log);
  const rpcServer = new RpcServer({
    http,
    tls,
    maxRequestBytes: etcdRequestSizeLimit(config.limits),
    onCallStarted: (path, call) => calls.begin(path, call),
    memoryBudget: processMemoryBudget.get(),
    onClientRefused: throttledConnectionLogger(refusals.log, "connection refused"),
    onConnectionDropped: throttledConnectionLogger(log, "connection closed"),
    guard: guard.forPort("frontend", { isMember: isOwnCertificate }),
  });
  const service = frontEndService({
    handleTimelineRpc: journalService(current, null).Timeline,
    currentCluster: current,
    handleCompareMembersRpc: createCompareMembersHandler(current, systemClock, null),
    membership,
    serverManager: servers,
    version,
    certificates,
    authorizeServerControl: authorizeStart,
    rightsFromLocallySavedUsers: savedRightsOf,
  });
  rpcServer.addService("FrontEnd", service);
  rpcServer.addService("Journal", journalService(current, null, refusals.journal));
  rpcServer.addService("Load", createLoadServiceHandlers(current, null));
  rpcServer.addService("Backup", backupRelayService(current));
  rpcServer.addMethods(reflectionService("frontend", rpcServer.queue));
  rpcServer.addMethods(nativeRoutes(router, rpcServer.queue));
  rpcServer.addMethods(etcdRoutes(router, rpcServer.queue, { port: config.frontEnd.port, isEncrypted }));
  const revocations = new RevocationPoller(tls, current);
  await revocations.start(() => loadLatestUsers(fs, config.stateDirectory));
  await rpcServer.listen(hosts, config.frontEnd.port);
  const unwatchCertificates = certificates.start();
  const refreshing = setInterval(
    () => void current.refreshMemberList().then(() => reportFailuresForLackOfLeader(router, current)),
    MEMBER_REFRESH_INTERVAL_MS,
  );
  return {
    revocations,
    drain: () => rpcServer.drain(),
    close: async () => {
      clearInterval(refreshing);
      revocations.stop();
      unwatchCertificates();
      await rpcServer.close();
      // Send the cancellations of the relayed calls before the process exits. A member that only loses its connection
      // keeps a client's key in the queue of a lock, and waits for a retry.
      flushConnections();
    },
  };
}

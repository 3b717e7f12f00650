/** Builds a starting member's access control and all its RPC handlers. server.ts lists the stages of a start. */
import { RaftKvError } from "../base/errors.ts";
import { PasswordService } from "../auth/passwords.ts";
import { demandsMemberProof } from "../auth/admit.ts";
import type { AuthGuard } from "../auth/guard.ts";
import type { FairScheduler } from "../net/grpc/server/turn-queue.ts";
import type { Handlers } from "../api/rpc-server.ts";
import { requiresClientCertificates, acceptsOnlyTls, verifiesClientCertificates } from "../net/tls.ts";
import { METRIC_SERIES_FILE, serverPaths } from "../engine/storage/server-files.ts";
import { saveUsers, repairableUsersFile, usersPath } from "../engine/storage/users-file.ts";
import { callerRights } from "../auth/caller-rights.ts";
import { EtcdServices } from "../api/etcd/services.ts";
import { LoadAccounting } from "../api/load/accounting.ts";
import { FinishedCallPublisher } from "../api/load/finished-calls.ts";
import { Tokens } from "../auth/tokens.ts";
import { collectServerHealth } from "../api/http/member-health.ts";
import { keyValueService, type NativeKeyValueServiceContext } from "../api/native/key-value-service.ts";
import { FrontEndServicesOnMember } from "../api/native/member-frontend.ts";
import { OpenSnapshotCache } from "../api/native/open-snapshots.ts";
import { LatestAuthStateTracker } from "../auth/known-users.ts";
import { createSlowApplyLogger, createCallLogger } from "../api/load/call-log.ts";
import { Members } from "../api/members.ts";
import { AuthEnabling } from "../api/peer/auth-enabling.ts";
import { createUserAuthView, Authorizer } from "../auth/rights.ts";
import { createReadFileRpcHandler } from "../api/peer/member-files.ts";
import type { Engine } from "./engine.ts";
import type { MemberFiles } from "./files.ts";
import { StandbyCopies } from "../standby/kept-copies.ts";
import { followRevocations, memberCertificates } from "./revoked-certificates.ts";
import { encodeAuthState } from "./lifecycle/steps/first-users.ts";
import type { MemberComponents } from "./options.ts";
import { startRateLimiting, type RateLimitingService } from "./rate-limits.ts";
import { createMemoryAndDiskUsageMeter } from "./usage-meter.ts";
import { listPeerDialFailures } from "./peer-watch.ts";
import { collectVitals } from "./vitals.ts";
import { addressesToWhichMembersMayMove } from "./membership/moved-member.ts";
import { reasonToRefuseNewMember } from "./membership/resizer.ts";
import { accessSettingsOf, createMemberGuard } from "./access/member-guard.ts";
import { RunningStage } from "./access/running-stage.ts";
import { createClaimRpcHandler } from "./lifecycle/facts/callers.ts";
import { TimeSeriesRecorder } from "../api/series/series-recorder.ts";
import { sourceClusterFieldAfterTakeover } from "../api/native/standby-service.ts";
import { TokenSecrets } from "../auth/token-secrets.ts";
import { TokenSecretExchange } from "./membership/token-secret-exchange.ts";
import { tokenOf } from "../auth/identity.ts";

export interface ApiComponents {
  readonly authGuard: AuthGuard;
  readonly stage: RunningStage;
  readonly users: LatestAuthStateTracker;
  readonly authorizer: Authorizer;
  readonly tokenSecretExchange: TokenSecretExchange;
  readonly members: Members;
  readonly finishedCallPublisher: FinishedCallPublisher;
  /** The peer port's call queue. Long-running client calls from all ports are scheduled on it too. */
  readonly callQueue: FairScheduler;
  readonly keyValueHandlers: Handlers<"KeyValueStore">;
  readonly frontEndServices: FrontEndServicesOnMember;
  readonly etcd: EtcdServices;
  readonly rateLimitingService: RateLimitingService;
  readonly seriesRecorder: TimeSeriesRecorder;
  readonly authEnabling: AuthEnabling;
  readonly stop: () => void;
}

/** The components for authentication and authorization. */
interface AuthComponents extends Pick<
  ApiComponents,
  "authGuard" | "users" | "authorizer" | "tokenSecretExchange" | "stage"
> {
  readonly tokens: Tokens;
}

export function buildServices(server: MemberComponents, files: MemberFiles, engine: Engine): ApiComponents {
  const { options, log, addresses, authenticator, system } = server;
  const { clock, nowEpochMs, randomInt, generateSecureRandomString } = system;
  const { node, machine } = engine;
  const access = buildAuthComponents(server, files, engine);
  const { authGuard, users, authorizer, tokens, tokenSecretExchange, stage } = access;
  const members = new Members(node, machine, addresses, options.publishedAttributes, files.identity, {
    urls: authenticator.dialer.urls,
    isTls: options.peerListenOptions.tls !== null,
  });
  const { callQueue } = server.listeningPorts.getOrCreatePort("peer", 0);
  const finished = new FinishedCallPublisher(authGuard);
  server.metrics.calls.finishedCallListener = finished;
  finished.addListener(createCallLogger(log, options.config.slowCallThresholds, clock));
  server.metrics.engineMetrics.onApplied = createSlowApplyLogger(log, options.config.slowCallThresholds);
  const accounting = options.config.tracksUsageStatistics
    ? new LoadAccounting({ finishedCallPublisher: finished, clock, nowEpochMs, randomInt })
    : null;
  const authEnabling = new AuthEnabling({
    node,
    authenticator,
    addresses,
    clock,
    id: options.id,
    needsMemberProof: accessSettingsOf(server).needsMemberProof,
  });
  const etcd = new EtcdServices({
    ...engine,
    ...system.tuning.etcdServices,
    audit: server.audit,
    streamActivityReporter: finished,
    members,
    certificates: memberCertificates(server, users),
    standbyCopies: new StandbyCopies({
      ...engine,
      ...files,
      stateDirectory: options.stateDirectory,
      clusterId: files.identity.clusterId,
      clock,
      log,
    }),
    log,
    watchProgressIntervalMs: options.watchProgressIntervalMs,
    requestLimits: options.requestLimits,
    maxLearners: options.maxLearners,
    isStartedWithLogin: options.rootPassword !== null || options.refusesClientsWhileAuthDisabled,
    needsClientCertificates: clientPortsNeedCertificates(options),
    clock,
    // The leader derives the time from all members' clocks. A follower lacks those readings, so it uses its local
    // clock.
    nowEpochMs: () => (node.status().role === "leader" ? node.wallClock.nowEpochMs() : null) ?? nowEpochMs(),
    queue: callQueue,
    authenticator,
    authorizer,
    tokens,
    passwordService: new PasswordService(clock, generateSecureRandomString(), options.bcryptCost),
    generateSecureRandomString,
    waitUntilUsersSavedToDisk: () => users.whenSaved(),
    authEnabling,
  });

  const context = nativeApiContext(server, files, engine, access, members, etcd);
  const series = createMetricSeriesRecorder(server, files, engine, accounting);
  const frontEnd = new FrontEndServicesOnMember({
    ...context,
    machine: engine.machine,
    queue: callQueue,
    peerAddressOverrides: options.peerAddressOverrides,
    nowEpochMs,
    loadAccounting: accounting,
    timeSeriesRecorder: series,
    callerNeedsPeerUrls: (call) =>
      call.connection.localPort === options.peerListenOptions.port &&
      (options.intent.kind === "automatic" ||
        (Boolean(call.connection.certificate) && authenticator.isFromServer(call))),
  });
  const rates = startRateLimiting(
    server,
    engine,
    files.identity.clusterId,
    authorizer,
    etcd.limitViolationTracker,
  );
  const stop = (): void => {
    rates.stop();
    etcd.stop();
    accounting?.stop();
    frontEnd.close();
  };
  return {
    authGuard,
    users,
    authorizer,
    tokenSecretExchange,
    members,
    stage,
    finishedCallPublisher: finished,
    callQueue,
    keyValueHandlers: keyValueService(context),
    frontEndServices: frontEnd,
    etcd,
    rateLimitingService: rates,
    seriesRecorder: series,
    authEnabling,
    stop,
  };
}

/** Returns whether the ports in this member's client URLs refuse clients without a certificate. */
function clientPortsNeedCertificates({
  clientPorts,
  peerListenOptions,
}: MemberComponents["options"]): boolean {
  const ports = clientPorts.filter(({ serves }) => serves !== "metrics");
  return ports.length === 0
    ? requiresClientCertificates(peerListenOptions)
    : ports.every(requiresClientCertificates);
}

function createMetricSeriesRecorder(
  { options, log, metrics, system }: MemberComponents,
  files: MemberFiles,
  { capacity }: Engine,
  accounting: LoadAccounting | null,
): TimeSeriesRecorder {
  return new TimeSeriesRecorder({
    fs: files.unmeteredFs,
    path: `${serverPaths(options.stateDirectory, options.id).directory}/${METRIC_SERIES_FILE}`,
    clock: system.clock,
    nowEpochMs: system.nowEpochMs,
    log,
    loadAccounting: accounting,
    readCounters: () => ({
      ...metrics.calls.totals(),
      fsyncDurations: metrics.engineMetrics.raftLogFsyncDurations(),
      cpuUs: system.cpuUs(),
      memoryBytes: system.residentBytes(),
      storeBytes: capacity.quotaUsageBytes,
    }),
  });
}

function buildAuthComponents(
  server: MemberComponents,
  { fs, identity, savedAuthState, savedTokenSecrets, storage }: MemberFiles,
  engine: Engine,
): AuthComponents {
  const { node, machine, addAppliedListener } = engine;
  const { options, log, authenticator, system } = server;
  const { config, stateDirectory } = options;
  const secrets = new TokenSecrets(savedTokenSecrets);
  const users: LatestAuthStateTracker = new LatestAuthStateTracker(
    machine,
    savedAuthState,
    () => system.generateSecureRandomString(),
    (auth) =>
      saveUsers(fs, stateDirectory, identity, auth, secrets.of(auth.tokenKey)).catch((error: unknown) =>
        log.error("users and roles were not saved: after StartRaft they may be old", { error }),
      ),
  );
  addAppliedListener(() => users.saveIfChanged());
  const exchange = new TokenSecretExchange(engine, system, users, secrets);
  const path = usersPath(stateDirectory, identity.serverId);
  const usersFile = repairableUsersFile(fs, path, () => users.rewriteUsersFile());
  storage.fileScrubber?.addFileRepairableFromMemory({
    ...usersFile,
    // While the users are unknown, memory has nothing to repair the file with.
    isDamaged: async () => !users.areUnknown && (await usersFile.isDamaged()),
  });
  const tokens = new Tokens(users, system.nowEpochMs, options.tokens.lifetimeMs ?? config.tokenLifetimeMs, {
    ...options.tokens,
    signingKeysOf: (tokenKey) => secrets.of(tokenKey),
  });
  authenticator.recordTokenUse = (call) => tokens.proofOfRenewal(tokenOf(call) ?? "");
  const authority = createUserAuthView(users, tokens.userForToken.bind(tokens));

  server.expectedPeers.listed = () => node.status().configuration;
  const stage = new RunningStage(server, authority);
  const guard = createMemberGuard(server, stage, authority);
  const authorizer = new Authorizer(guard, node, machine, users);
  followRevocations(server, users, authorizer);
  authorizer.fetchMissingTokenSecrets = () => exchange.fetchIfMissing();
  return {
    authGuard: guard,
    users,
    tokens,
    authorizer,
    tokenSecretExchange: exchange,
    stage,
  };
}

/** Builds the dependencies of the handlers for RaftKV's own API (raft.proto). */
function nativeApiContext(
  server: MemberComponents,
  { fs, identity }: MemberFiles,
  { node, machine, capacity, routing }: Engine,
  { authGuard, users, authorizer, stage }: AuthComponents,
  members: Members,
  etcd: EtcdServices,
): NativeKeyValueServiceContext {
  const { options, addresses, authenticator, clusterSecretPath, metrics, system } = server;
  const { clock } = system;
  const { config, id, stateDirectory, releaseVersion } = options;
  const startMs = clock.nowMs();
  const settings = accessSettingsOf(server);
  const usesCertificates = verifiesClientCertificates(options.peerListenOptions);
  return {
    node,
    access: etcd.access,
    journal: server.journal,
    callMetrics: metrics.calls,
    audit: server.audit,
    requestTimeoutMs: config.frontEnd.requestTimeoutMs,
    forwardHandler: routing.forwardHandler,
    members,
    authorizer,
    snapshots: new OpenSnapshotCache(clock),
    identity,
    addresses,
    authenticator,
    peerPortRequiresTls: acceptsOnlyTls(options.peerListenOptions),
    limits: config.limits,
    clock,
    version: releaseVersion,
    processId: server.processId,
    onClaimedAsClusterMember: createClaimRpcHandler(server, identity, node),
    onCalledByOtherCluster: (clusterId) => server.callingClusterTracker.recordRaftMessage(clusterId),
    joinRefusalReason: (address) => reasonToRefuseNewMember(server, identity.clusterId, address),
    addressesFromFlags: () => addressesToWhichMembersMayMove(server.options.intent),
    readFile: createReadFileRpcHandler(fs, serverPaths(stateDirectory, id), identity.clusterId),
    health: () => collectServerHealth(node, machine, capacity, metrics.repairs, system.nowEpochMs()),
    usage: createMemoryAndDiskUsageMeter(system, serverPaths(stateDirectory, id).directory, capacity),
    vitals: () => collectVitals(server, { node, machine, capacity }, etcd.limitViolationTracker, stage),
    uptimeAndPeerStats: () => ({
      uptimeMs: Math.round(clock.nowMs() - startMs),
      roundTrips: node.health.roundTrips,
      peerFailures: listPeerDialFailures(server, node),
    }),
    getValueLength: (key) => machine.store.get(key)?.valueLength ?? 0,
    rightsOf: (call) => ({
      ...callerRights(call, authGuard, users.auth),
      retryScope: identity.clusterId,
      ...sourceClusterFieldAfterTakeover(machine),
    }),
    checkPeer: (call) => ({
      secretPath: usesCertificates ? "" : clusterSecretPath,
      // A server that joins is not listed yet, so its certificate may become a member's only later.
      refusesCaller:
        !usesCertificates &&
        demandsMemberProof(settings, { isAuthEnabled: true, isAlone: false }, true) &&
        !authenticator.isFromServer(call),
      users: authenticator.isFromServer(call) ? encodeAuthState(users.newestLocalAuthState) : "",
      authEnabled: isAuthEnabledAsFarAsKnown(users),
      isSavingUsers: users.isSaving,
      formerClusters: identity.formerClusters ?? [],
      sharesProof: authenticator.isFromServer(call),
    }),
  };
}

/** Throws RaftKvError while the users are unknown, because a peer would believe either answer. */
function isAuthEnabledAsFarAsKnown(users: LatestAuthStateTracker): boolean {
  if (users.areUnknown) throw new RaftKvError("unavailable", "the users file of this member is damaged");
  return users.newestLocalAuthState.isEnabled;
}

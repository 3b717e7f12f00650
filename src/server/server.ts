/** Starts one Raft server: its files, its node, its connections to the others, and its service. */
import { resolve } from "node:path";
import { serverAddress, type Config } from "../base/config/config.ts";
import { isDamage } from "../base/errors.ts";
import { KvStateMachine } from "../engine/kv/state-machine.ts";
import { AutoCompaction } from "../engine/node/upkeep/auto-compaction.ts";
import { Capacity } from "../engine/node/upkeep/capacity.ts";
import { pause } from "../engine/node/clock.ts";
import { DiskSpace } from "../engine/node/upkeep/disk-space.ts";
import type { NodeEvent } from "../engine/node/node-event.ts";
import { Node } from "../engine/node/node.ts";
import { MAX_CHECKPOINT_CHUNK_BYTES, MAX_CHUNK_BYTES } from "../engine/node/peer-message.ts";
import { connectionLog } from "../base/observability/connection-log.ts";
import { createLogger, type Logger } from "../base/observability/logger.ts";
import { memberOf } from "../engine/raft/configuration.ts";
import type { ServerId } from "../engine/raft/entry.ts";
import type { RaftOptions } from "../engine/raft/options.ts";
import { clusterSecretPath, createClusterSecret, useClusterSecret } from "../auth/cluster-secret.ts";
import { forClients, forJsonClients, Guard } from "../auth/guard.ts";
import { clientAddressOf, isFromServer, serverCredentials } from "../auth/identity.ts";
import { PeerTransport } from "../net/peer-transport.ts";
import { RpcServer, type RpcServerOptions } from "../api/rpc-server.ts";
import { acceptsOnlyCertificates, acceptsOnlyTls, incomingTls } from "../net/tls.ts";
import { CorruptStateError, markCorrupt } from "../engine/storage/recovery/corrupt-mark.ts";
import { planStandIn } from "../etcd-files/member-directory.ts";
import { OsFileSystem } from "../engine/storage/fs/os-file-system.ts";
import { serverFiles } from "../engine/storage/server-files.ts";
import { openServerStorage } from "../engine/storage/server-storage.ts";
import type { Recovered } from "../engine/storage/storage.ts";
import { latestUsers, savedUsers, saveUsers } from "../engine/storage/users-file.ts";
import { callerRights } from "../auth/caller-rights.ts";
import { EtcdServices } from "../api/etcd/services.ts";
import { Tokens } from "../auth/tokens.ts";
import { httpService, type Pages } from "../api/http/http-service.ts";
import { memberHealth, serverHealth } from "../api/http/member-health.ts";
import { NO_SITES } from "../api/http/other-sites.ts";
import { ServerMetrics } from "../api/metrics/server-metrics.ts";
import { Addresses } from "../client/addresses.ts";
import {
  CHECKED_LATER,
  clientCalls,
  keyValueService,
  type ServiceContext,
} from "../api/native/key-value-service.ts";
import { MemberFrontEnd } from "../api/native/member-frontend.ts";
import { OpenSnapshots } from "../api/native/open-snapshots.ts";
import { KnownUsers } from "../auth/known-users.ts";
import { Members } from "../api/members.ts";
import { checkPeers } from "../api/peer/peer-check.ts";
import { authorityOf, Rights } from "../auth/rights.ts";
import { createServer } from "./start/creation.ts";
import { encodeUsers } from "./start/first-users.ts";
import { followPeerUrls } from "./mixed-schemes.ts";
import { ForceMark } from "../client/forcing.ts";
import { createOrForce, untilLeftBehind } from "./start/forcing.ts";
import type { ServerOptions } from "./options.ts";
import { caughtUp, publish, removal } from "./publishing.ts";
import { watchResources } from "./resources.ts";
import { StandIn } from "./stand-in.ts";
import { newSecret, randomInt, systemClock, timeOfDay } from "./system.ts";
import { usageMeter } from "./usage-meter.ts";
import { GrpcLink, newRouterId } from "../routing/grpc-link.ts";
import { createRouting } from "../routing/routing.ts";

export interface RunningServer {
  /** Resolves after `stop`, and after a removal with `stopsWhenRemoved`. Rejects after a fatal error, such as a failed fsync. */
  readonly stopped: Promise<void>;
  /** Resolves when it has caught up with a leader and is listed correctly, or has stopped. */
  untilReady(): Promise<void>;
  /** Returns whether the server still has to be added to its cluster. */
  isJoining(): boolean;
  /** Transfers leadership first, if this server leads. Then answers the calls in flight. */
  stop(): Promise<void>;
}

/** Of one AppendEntries: enough for one fsync of a fast disk, but read and stored within a heartbeat. */
const MAX_BATCH_ENTRIES = 1024;
const MAX_BATCH_BYTES = 256 * 1024;
const MAX_INFLIGHT = 8;
/** Answering the client of an entry takes some 50 µs, so a batch delays other work by up to 13 ms. */
const MAX_COMMITTED_PER_BATCH = 256;
const MAX_PENDING_RPCS = 1024;
const MAX_PENDING_READS = 8192;
/** How long a write that exceeds the quota waits for its alarm. */
const ALARM_WAIT_MS = 2000;
/** How long a leader that stops waits for the first entry of its successor. */
const NEW_LEADER_MS = 300;

const ONLY_GRPC = "this port serves only gRPC: see --listen-client-http-urls\n";

/**
 * Recovers the server's state and starts to serve. Rejects with RaftKvError: "failedPrecondition" or "corruption" when
 * the state cannot be used, "io" when a file or the port cannot be opened, and with the errors of createServer.
 */
export async function startServer(options: ServerOptions): Promise<RunningServer> {
  const { config, id, stateDirectory, creation, version, listening, description } = options;
  const log = createLogger("server", String(id));
  const metrics = new ServerMetrics();
  const fs = new OsFileSystem((path) => metrics.work.meterOf(path));
  const addresses = new Addresses(config, options.via);
  const secretPath = resolve(options.secretPath ?? clusterSecretPath(stateDirectory));
  // A server that joins must prove to the leader that it belongs to the cluster.
  useClusterSecret(secretPath);
  const newServer = { fs, stateDirectory, secretPath, id, addresses, ...listening, options };
  if (options.forced !== null) await createOrForce(newServer, creation, options.forced, options.stop);
  else if (creation !== null) await createServer(newServer, creation, options.stop);
  if (options.hasStandIn && creation !== null) await planStandIn(fs, stateDirectory);
  const diskSpace = new DiskSpace(systemClock);
  const { storage, recovered } = await openServerStorage(fs, stateDirectory, id, {
    whenFull: (error) => diskSpace.whenFull(error),
  });
  if (options.forced === null) await new ForceMark(fs, stateDirectory, id).clear();
  const { identity } = recovered;
  // This server may have been down when authentication was enabled. A damaged file of another server must not stop it.
  const saved = await latestUsers(fs, stateDirectory, identity.clusterId).catch(() =>
    savedUsers(fs, stateDirectory, identity),
  );
  logRecovered(log, recovered);
  createSecret(log, secretPath);

  const failure = Promise.withResolvers<void>();
  const endCorrupt = async (reason: CorruptStateError): Promise<void> => {
    void closePorts();
    await markCorrupt(fs, serverFiles(stateDirectory, id)).catch((error: unknown) =>
      log.error("the files were not marked as corrupt: do not start this server again", { error }),
    );
    failure.reject(reason);
  };
  // The call that has found the damage gets its error first.
  const endDamaged = async (reason: Error): Promise<void> => {
    await closePorts();
    failure.reject(reason);
  };
  const machine = new KvStateMachine();
  const standIn = options.hasStandIn ? new StandIn(fs, stateDirectory, machine, log) : null;
  const users = new KnownUsers(machine, saved, (auth) =>
    saveUsers(fs, stateDirectory, identity, auth).catch((error: unknown) =>
      log.error("users and roles were not saved: after StartRaft they may be old", { error }),
    ),
  );
  const capacity = new Capacity(id, machine, config, {
    propose: (command): Promise<unknown> =>
      routing.writes.write(command, {
        deadlineMs: systemClock.nowMs() + ALARM_WAIT_MS,
        isAllowed: () => true,
      }),
    freeCompacted: (): Promise<void> => node.freeCompacted(),
  });
  const node: Node = new Node({
    raftOptions: raftOptions(config, id),
    tickMs: config.raft.tickMs,
    limits: { ...config.limits, maxPendingRpcs: MAX_PENDING_RPCS, maxPendingReads: MAX_PENDING_READS },
    history: capacity,
    corruptCheckMs: config.corruptCheckMs,
    snapshots: {
      ...config.snapshot,
      chunkBytes: MAX_CHUNK_BYTES,
      checkpointChunkBytes: MAX_CHECKPOINT_CHUNK_BYTES,
    },
    clock: systemClock,
    transport: metrics.peers.measured(
      new PeerTransport(
        identity.clusterId,
        (member) => addresses.reached(member),
        config.raft.electionTimeoutMaxMs,
        serverCredentials,
        metrics.peers.trafficOf,
      ),
    ),
    storage,
    diskSpace,
    recovered,
    machine,
    meter: metrics.work,
    onApplied: () => {
      users.applied();
      etcd.applied();
      void standIn?.update();
    },
    onEvent: (event) => {
      metrics.happened(event);
      logEvent(log, event);
    },
    onFailure: (error) => {
      if (error instanceof CorruptStateError) void endCorrupt(error);
      else if (isDamage(error)) systemClock.defer(() => void endDamaged(error));
      else failure.reject(error);
    },
  });
  if (listening.byDefault) {
    const own = memberOf(node.status().configuration, id);
    if (own !== null) checkAddress(log, addresses.advertised(own), serverAddress(config, id));
  }
  const addressOf = (memberId: ServerId): string | null => {
    const member = memberOf(node.status().configuration, memberId);
    return member === null ? null : addresses.reached(member);
  };
  const routing = createRouting({
    node,
    clock: systemClock,
    link: new GrpcLink(identity.clusterId, addressOf, serverCredentials, metrics.peers.trafficOf),
    routerId: newRouterId(),
    limits: config.limits,
  });
  const tokens = new Tokens(
    users,
    timeOfDay,
    options.tokens.lifetimeMs ?? config.tokenLifetimeMs,
    options.tokens,
  );
  const authority = authorityOf(users, (token) => tokens.userOf(token));
  const checkedLater = new Set(CHECKED_LATER);
  const needsSecret = !acceptsOnlyCertificates() && !options.isOpen;
  const arePeersProven = acceptsOnlyCertificates() || needsSecret;
  const guard = new Guard({
    isEncrypted: !options.trustsClients && acceptsOnlyTls(),
    authority: () => authority,
    arePeersProven,
    checkedLater,
    onRefused: connectionLog(log, "call refused"),
  });
  const onServerRefused = connectionLog(log, "server refused");
  const onRefused = connectionLog(log, "connection refused");
  const health = () => serverHealth(node, machine, capacity);
  const newRpcServer = (
    hosts: readonly string[],
    port: Required<Pick<RpcServerOptions, "guard" | "tls">> & { readonly isOnlyGrpc?: boolean },
    pages?: Pages,
  ): RpcServer => {
    const server: RpcServer = new RpcServer({
      ...port,
      maxRequestBytes: options.requestLimits.maxBytes,
      http: port.isOnlyGrpc
        ? () => new Response(ONLY_GRPC, { status: 404 })
        : httpService({
            version,
            hosts,
            isEncrypted: port.tls?.allowsPlain === false,
            // As in etcd, a port for metrics has no list of hosts.
            sites: pages === undefined ? NO_SITES : options.sites,
            ...memberHealth(node, health, systemClock),
            metrics: () => metrics.read(node, machine, capacity, etcd, identity),
            serve: (connection) => server.serve(connection),
            servesJson: options.servesJson,
            pages,
          }),
      onRefused,
      onDropped: connectionLog(log, "connection closed"),
      observe: (path, call) => metrics.calls.begin(path, call),
    });
    return server;
  };
  const rpcServer = newRpcServer(listening.hosts, { tls: incomingTls(), guard }, options.pages);
  const rights = new Rights(guard, node, machine, users);
  if (!arePeersProven) warnOfUnprovenPeers(log, rights, users);
  const members = new Members(node, machine, addresses, description, identity);
  const snapshots = new OpenSnapshots(systemClock);
  const context: ServiceContext = {
    node,
    capacity,
    desk: routing.desk,
    members,
    rights,
    snapshots,
    identity,
    addresses,
    limits: config.limits,
    clock: systemClock,
    version,
    health,
    usage: usageMeter(serverFiles(stateDirectory, id).directory, systemClock),
    valueLength: (key) => machine.store.get(key)?.valueLength ?? 0,
    rightsOf: (call) => callerRights(call, guard, users.auth),
    onTooOld: (call, why) => onServerRefused(clientAddressOf(call), why),
    checkPeer: (call) => ({
      secretPath: acceptsOnlyCertificates() ? "" : secretPath,
      // A proof of the secret is for one port, so it does not pass a tunnel.
      refusesCaller: needsSecret && (options.via.length > 0 || !isFromServer(call)),
      users: isFromServer(call) ? encodeUsers(users.auth) : "",
      authEnabled: users.auth.isEnabled,
      formerClusters: identity.formerClusters ?? [],
    }),
  };
  const keyValueStore = keyValueService(context);
  const etcd: EtcdServices = new EtcdServices({
    node,
    machine,
    capacity,
    clusterId: identity.clusterId,
    id,
    members,
    log,
    progressMs: options.progressMs,
    requestLimits: options.requestLimits,
    maxLearners: options.maxLearners,
    bcryptCost: options.bcryptCost,
    addressOf,
    routing,
    clock: systemClock,
    queue: rpcServer.queue,
    rights,
    tokens,
    newSecret,
    usersSaved: () => users.saved(),
    checkPeers: async () => {
      const { configuration } = node.status();
      // This server calls itself, too: the others cannot prove the secret to an address that is not localhost.
      if (configuration.length > 1 && !acceptsOnlyCertificates())
        await checkPeers(configuration, addresses, needsSecret && options.secretPath === null);
    },
  });
  for (const [path] of etcd.methods) checkedLater.add(path);
  const frontEnd = new MemberFrontEnd({
    ...context,
    access: etcd.access,
    via: options.via,
    requestTimeoutMs: config.frontEnd.requestTimeoutMs,
  });
  const addCalls = (server: RpcServer, calls: typeof keyValueStore): void => {
    server.add("KeyValueStore", calls);
    server.add("FrontEnd", frontEnd.handlers);
    server.addMethods(etcd.methods);
  };
  addCalls(rpcServer, keyValueStore);
  const rpcServers = [rpcServer];
  const closePorts = () => Promise.all(rpcServers.map((server) => server.close()));
  try {
    await Promise.race([failure.promise, node.replay()]);
    await standIn?.update();
    await rpcServer.listen(listening.hosts, listening.port);
    for (const { hosts, port, tls } of listening.further ?? []) {
      const server = newRpcServer(hosts, { tls, guard }, options.pages);
      rpcServers.push(server);
      addCalls(server, keyValueStore);
      await server.listen(hosts, port);
    }
    for (const { hosts, port, tls, serves, trustsServerCertificates } of options.clientPorts) {
      const checks = trustsServerCertificates ? guard : forClients(guard);
      const access = {
        tls,
        guard: serves === "http" ? forJsonClients(checks) : checks,
        isOnlyGrpc: serves === "grpc",
      };
      const server = newRpcServer(hosts, access, serves === "metrics" ? undefined : options.pages);
      rpcServers.push(server);
      if (serves !== "metrics") addCalls(server, clientCalls(keyValueStore));
      await server.listen(hosts, port);
    }
  } catch (error) {
    await node.stop();
    await closePorts();
    throw error;
  }
  const stopping = new AbortController();
  followPeerUrls(
    {
      id,
      clusterId: identity.clusterId,
      members,
      port: listening.port,
      serve: (connection) => rpcServer.serve(connection),
      needsProof: () => needsSecret && users.auth.isEnabled,
    },
    stopping.signal,
  );
  node.start();
  etcd.start();
  const unwatch = watchResources(stateDirectory, systemClock, (resources) => capacity.measured(resources));
  const compaction = config.retention && new AutoCompaction(node, machine, systemClock, config.retention);
  compaction?.start();
  log.info("serving", { hosts: listening.hosts, port: listening.port, pid: process.pid, version });
  const membership = { node, members, addresses, log, clusterId: identity.clusterId };
  // A server that joined may have been added by a client of etcd. One that had other options before has published those.
  const mayDiffer = identity.members.length === 0 || machine.clusterInfo.members.has(id);
  untilLeftBehind(membership, stopping.signal).catch(failure.reject);
  const published =
    Object.keys(description).length > 0 || mayDiffer ? publish(membership, stopping.signal) : null;
  if (options.stopsWhenRemoved) void removal(membership, stopping.signal).then(failure.resolve);

  return {
    stopped: failure.promise,
    async untilReady() {
      await (published ?? caughtUp(node, stopping.signal));
      await standIn?.update();
    },
    isJoining: () => node.status().configuration.length === 0,
    async stop() {
      log.info("stopping");
      stopping.abort();
      unwatch();
      compaction?.stop();
      // Before the RPC server: the node transfers leadership, which takes messages from the others.
      await node.stop(true, async (transfer) => {
        // A new leader must connect before the ports close. A read completes when its first entry has arrived.
        if (transfer.kind === "done") await Promise.race([node.read(), pause(systemClock, NEW_LEADER_MS)]);
        await Promise.all(rpcServers.map((server) => server.drain()));
      });
      await standIn?.update();
      etcd.stop();
      frontEnd.close();
      await closePorts();
      failure.resolve();
    },
  };
}

/** Warns once, as soon as authentication is enabled: an operator then expects the cluster to be closed. */
function warnOfUnprovenPeers(log: Logger, rights: Rights, users: KnownUsers): void {
  const warn = (): void => {
    if (!users.auth.isEnabled) return;
    log.warn(
      "insecure: any program that reaches the port of this server can pose as a server: use certificates between the servers",
    );
    forget();
  };
  const forget = rights.onChange(warn);
  warn();
}

/** A server that cannot create the secret, because the disk is full for example, still serves. */
function createSecret(log: Logger, path: string): void {
  try {
    createClusterSecret(path);
  } catch (error) {
    log.warn("servers and commands on this machine cannot prove that they belong to the cluster", { error });
  }
}

function raftOptions(config: Config, id: ServerId): RaftOptions {
  const { tickMs, heartbeatMs, electionTimeoutMinMs, electionTimeoutMaxMs } = config.raft;
  return {
    id,
    electionTimeoutMinTicks: electionTimeoutMinMs / tickMs,
    electionTimeoutMaxTicks: electionTimeoutMaxMs / tickMs,
    heartbeatTicks: heartbeatMs / tickMs,
    maxBatchEntries: MAX_BATCH_ENTRIES,
    maxBatchBytes: MAX_BATCH_BYTES,
    maxInflight: MAX_INFLIGHT,
    pipelinesOnlyFullBatches: true,
    maxCommittedPerBatch: MAX_COMMITTED_PER_BATCH,
    randomInt,
  };
}

/** Warns if the others use a different address. This may be correct: the same machine can have two addresses. */
function checkAddress(log: Logger, address: string, listening: string): void {
  if (address === listening) return;
  log.warn("the other servers use a different address than this one listens on: set --listen", {
    address,
    listening,
  });
}

function logRecovered(log: Logger, { identity, hardState, snapshot, log: found, repairs }: Recovered): void {
  for (const repair of repairs) log.warn("repaired", { repair });
  log.info("recovered", {
    ...hardState,
    snapshotIndex: snapshot?.info.position.index ?? 0,
    firstLogIndex: found.base.index + 1,
    lastLogIndex: found.base.index + found.entries.length,
    clusterId: identity.clusterId,
  });
  const { abstainsUntil } = hardState;
  if (abstainsUntil !== null) log.warn("does not vote until the log has caught up", { abstainsUntil });
}

function logEvent(log: Logger, event: NodeEvent): void {
  const { kind, ...fields } = event;
  switch (kind) {
    case "statesDiffer":
      return log.error(
        "alarm CORRUPT: the data of the members differs. Replace those that differ from the majority. Without a majority, writes are refused: start all members, or restore a backup",
        fields,
      );
    case "refused":
    case "diskFull":
    case "diskStalled":
    case "followerLostEntries":
      return log.error(kind, fields);
    case "slowClientsDropped":
      return log.warn("space is short: clients that read slowly have lost compacted revisions", fields);
    case "snapshotFailed":
    case "snapshotRefused":
    case "snapshotUnreadable":
      return log.warn(kind, fields);
    case "becamePreCandidate":
    case "compacted":
    case "snapshotSending":
      return log.debug(kind, fields);
    default:
      return log.info(kind, fields);
  }
}

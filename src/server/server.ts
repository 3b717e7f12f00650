/**
 * Starts a member, once the code in lifecycle/ has decided that it may serve. There are four stages:
 *
 *   1. Open the files (files.ts), and rebuild them if they are damaged (lifecycle/steps/rebuilding.ts).
 *   2. Create the engine (engine.ts, engine-parts.ts).
 *   3. Build the services (services.ts).
 *   4. Replay the log, and serve on the ports (ports.ts). A bootstrap, join or repair may already have opened them (open-ports.ts).
 */
import { resolve } from "node:path";
import { clusterSecretPath } from "../auth/cluster-secret.ts";
import { Authenticator } from "../auth/identity.ts";
import { serverAddress } from "../base/config/config.ts";
import { RepairTracker } from "../engine/node/repair/repairs.ts";
import { isCorruptionError, isDiskFull, RaftKvError, nullIfRaftKvError } from "../base/errors.ts";
import { waitForNextPoll, pause, type Clock } from "../base/clock.ts";
import type { Node } from "../engine/node/node.ts";
import { findMemberById } from "../engine/raft/configuration.ts";
import {
  CorruptStateError,
  markCorrupt,
  DivergedHistoryError,
} from "../engine/storage/recovery/corrupt-mark.ts";
import { VanishedFileError } from "../engine/storage/fs/file-system.ts";
import {
  findDamage,
  markDamaged,
  NeedsRebuildError,
  markAsEarlierIncarnation,
  EarlierIncarnationError,
} from "../engine/storage/rebuild/damage.ts";
import { serverPaths } from "../engine/storage/server-files.ts";
import { ServerMetrics } from "../api/metrics/server-metrics.ts";
import { FsyncMonitor } from "../api/metrics/sync-watch.ts";
import { CertificateExpiryMonitor } from "../net/certificate-watch.ts";
import { MemberAddressBook } from "../net/member-addresses.ts";
import { createEngineDependencies } from "./engine-parts.ts";
import type { MemberFiles } from "./files.ts";
import type { ListeningPorts } from "./open-ports.ts";
import { MemberRpcServers } from "./ports.ts";
import { buildServices } from "./services.ts";
import { dialPeersAtAdvertisedUrls } from "./mixed-schemes.ts";
import { refuseClientsWhileUsersAreUnknown } from "./lifecycle/steps/saved-users.ts";
import { rejoinIfSnapshotCannotFit } from "./lifecycle/steps/starting-over.ts";
import type { ServerOptions, MemberComponents } from "./options.ts";
import {
  waitUntilCaughtUp,
  logFirstPeerConnections,
  publishMemberAttributes,
  waitUntilRemoved,
} from "./publishing.ts";
import { ensurePlaceholderDb } from "./placeholder-db.ts";
import { SetAsideFileCleaner } from "./set-aside-keeper.ts";
import { watchOwnAddress } from "./membership/own-address.ts";
import { classifyReadError } from "../engine/storage/read-outcome.ts";
import { ReplacedDirectoryError } from "../engine/storage/fs/pinned-file-system.ts";
import { maintainPeerAddressFile } from "./peer-hint.ts";
import { PeerConnectionMonitor } from "./peer-watch.ts";
import { AuthStatePoller } from "./membership/users-watch.ts";
import { ClientActionAuditor } from "../api/journal/audit.ts";
import { Journal } from "../api/journal/journal.ts";
import { JournalRecorder } from "./recording/recorder.ts";
import { journalledLogger } from "./recording/logged-events.ts";
import { IncidentTracker } from "./recording/incidents.ts";
import { ClientGate } from "./client-gate.ts";
import { refuseClientsUntilVersionIsRaised } from "./membership/old-cluster.ts";
import { refuseClientsUntilClusterIsStandby } from "./membership/awaited-standby.ts";
import {
  setUpRootAuth,
  refuseClientsUntilRootExists,
  refuseClientsWhileAuthDisabled,
} from "./membership/root-user.ts";
import type { Members } from "../api/members.ts";
import type { CallingClusterTracker } from "./lifecycle/facts/callers.ts";
import { appendOperatorAdvice } from "./lifecycle/next-step.ts";

export interface ServingMember {
  /**
   * Resolves after `stop`, or when the member is removed and `stopsWhenRemoved` is set. Rejects after a fatal error,
   * such as a failed fsync.
   */
  readonly stopped: Promise<void>;
  /** Resolves when the server has caught up with a leader and published its name and URLs, or has stopped. */
  untilReady(): Promise<void>;
  /** Returns whether the server still has to be added to its cluster. */
  isJoining(): boolean;
  /** Stops the server gracefully. A leader first transfers leadership, and in-flight calls are allowed to finish. */
  stop(): Promise<void>;
}

/** How long a stopping leader waits for the new leader's first log entry. */
const WAIT_FOR_NEW_LEADER_TO_COMMIT_MS = 300;
/** How long a stopping member waits for its clients' keys to leave the queues of locks. Without a leader, they cannot. */
const LEAVE_LOCK_QUEUES_TIMEOUT_MS = 500;
/** The longest that a starting member queues client calls while it looks for a leader. */
const MAX_WAIT_FOR_LEADER_AT_STARTUP_MS = 5000;
const POLL_FOR_REPLACED_DIRECTORY_MS = 1000;

export interface LifecycleHookDependencies {
  readonly files: MemberFiles;
  readonly node: Node;
  readonly members: Members;
}

/** Decides whether the member may go on serving (lifecycle/serving-loop.ts). */
export interface MemberLifecycleHooks {
  /** Called before the Raft node starts. Rejects with NeedsRebuildError if the process must restart instead. */
  confirmSafeToStartNode(): Promise<void>;
  /**
   * Resolves to the reason when the process must restart, or to null when `stop` is aborted. Rejects if the process
   * must exit.
   */
  runUntilRestartNeeded(stop: AbortSignal): Promise<string | null>;
  /** Resolves when the member may stop after SIGTERM. `drain` drains the client ports, so that clients move to other members. */
  waitUntilSafeToStop(drain: () => Promise<void>): Promise<void>;
}

/** Starts serving from opened files. Rejects with RaftKvError if the log cannot be replayed, or a port cannot be opened. */
export async function startServer(
  server: MemberComponents,
  files: MemberFiles,
  supervise: (parts: LifecycleHookDependencies) => MemberLifecycleHooks,
): Promise<ServingMember> {
  const { options, listeningPorts, ended } = server;
  const { id, stateDirectory, releaseVersion, peerListenOptions, system } = options;
  const { clock } = system;
  const { log, authenticator } = server;
  const unwatchCertificates = server.certificateMonitor.start();
  let isStartingOver = false;
  const onFailure = (error: unknown): void => {
    if (!isStartingOver || !isDiskFull(error))
      handleNodeFailure(error, server, files, engine.node, ports, ended.reject);
  };

  const engine = system.createEngine(
    createEngineDependencies(server, files, onFailure, (event) => recorder.onNodeEvent(event)),
  );
  const services = buildServices(server, files, engine);
  const recorder: JournalRecorder = new JournalRecorder(server, files, engine.node, services.members);
  const ports: MemberRpcServers = new MemberRpcServers(server, files, engine, services);

  const { node, machine, capacity } = engine;
  warnOnAddressMismatch(server, node);
  const usersWatch = new AuthStatePoller(server, engine, services, files.identity.clusterId);
  server.clientGate.delayCallsUntil(usersWatch.firstPollDone);
  const onUsersKnown =
    files.savedAuthState === null
      ? refuseClientsWhileUsersAreUnknown(server, files.fs, services.users)
      : null;
  const supervision = supervise({ files, node, members: services.members });
  const keeper = new SetAsideFileCleaner(server, files, engine);
  try {
    await supervision.confirmSafeToStartNode();
    await keeper.refreshDirectoryList().catch(nullIfRaftKvError);
    await Promise.race([ended.promise, node.replayCommittedLog()]);
    if (options.writesPlaceholderDb) await ensurePlaceholderDb(files.fs, stateDirectory, log);
    refuseClientsUntilVersionIsRaised(server, engine);
    refuseClientsUntilRootExists(server, engine);
    refuseClientsUntilClusterIsStandby(server, engine);
    refuseClientsWhileAuthDisabled(server, engine);
    await ports.open();
  } catch (error) {
    await node.stop();
    throw error;
  }

  const stopping = new AbortController();
  const { members, requiresClusterSecret, users } = services;
  const { clusterId } = files.identity;
  dialPeersAtAdvertisedUrls(
    {
      clock,
      id,
      clusterId,
      intent: options.intent,
      members,
      authenticator,
      isTls: peerListenOptions.tls !== null,
      peerPort: peerListenOptions.port,
      serveConnection: (connection) => ports.peerServer.serve(connection),
      requiresClusterSecret: () => requiresClusterSecret && users.auth.isEnabled,
    },
    stopping.signal,
  );
  const shutDown = async (): Promise<void> => {
    log.info("stopping");
    recorder.recordStop(null);
    stopping.abort();
    unwatchCertificates();
    // A call that waits for a lock removes its key with a write, so it must end while the node still runs.
    await Promise.race([services.etcd.waitingCalls.endAll(), pause(clock, LEAVE_LOCK_QUEUES_TIMEOUT_MS)]);
    // Stop the node before the RPC server, because a leadership transfer needs messages from the peers.
    await node.stop(true, async (transfer) => {
      // After a transfer, this member needs the new leader's entries to finish its pending calls. So keep the ports
      // open until the new leader has connected. A linearizable read detects that, because it waits for the new
      // leader's first entry.
      if (transfer.kind === "done")
        await Promise.race([node.awaitLinearizableRead(), pause(clock, WAIT_FOR_NEW_LEADER_TO_COMMIT_MS)]);
      await ports.drain();
    });
    services.stop();
    await Promise.all([ports.close(), services.seriesRecorder.stop(), recorder.close()]);
  };
  let isAskedToStop = false;
  let restarting: Promise<void> | null = null;
  const restart = async (why: string | null): Promise<void> => {
    if (why === null) return;
    server.clientGate.closeUntilReopened(why);
    if (isAskedToStop || restarting !== null) return;
    restarting = shutDown();
    await restarting;
    throw new NeedsRebuildError(
      new RaftKvError("failedPrecondition", why),
      "starting again to look for the cluster",
    );
  };
  recorder.start(engine.machine);
  engine.start();
  services.tokenSecretExchange.start(stopping.signal);
  services.etcd.start();
  services.seriesRecorder.start();
  // Read the memory limit again with each measurement of the disk, because a container can be resized while it runs.
  files.diskSpace.onMeasured = (freeDiskBytes) =>
    capacity.recordResources({ memoryLimitBytes: system.memoryLimitBytes(), freeDiskBytes });
  files.diskSpace.onMeasured(null);
  log.info("serving", {
    hosts: peerListenOptions.hosts,
    port: ports.peerPort,
    pid: process.pid,
    version: releaseVersion,
  });
  const membership = { clock, node, members, addresses: server.addresses, authenticator, log, clusterId };
  // A member with no configured name or URLs normally has nothing to publish. But it may have to overwrite a name or
  // URLs that the member list already has, from etcd's MemberAdd or from an earlier start.
  const mayDiffer = files.identity.members.length === 0 || machine.clusterInfo.members.has(id);
  supervision.runUntilRestartNeeded(stopping.signal).then(restart).catch(ended.reject);
  watchOwnAddress({ ...membership, processId: server.processId }, stopping.signal).catch(ended.reject);
  watchForReplacedDirectory(files, clock, stopping.signal).catch(ended.reject);
  maintainPeerAddressFile(server, files, engine, stopping.signal).catch(ended.reject);
  const askForUsers = (): void => usersWatch.pollPeersUntilCaughtUp(stopping.signal);
  askForUsers();
  if (onUsersKnown !== null)
    waitUntilCaughtUp(membership, stopping.signal)
      .then(async () => (stopping.signal.aborted ? undefined : onUsersKnown()))
      .catch(ended.reject);
  new PeerConnectionMonitor(server, node, clusterId).run(stopping.signal, askForUsers).catch(ended.reject);
  keeper.run(stopping.signal).catch(ended.reject);
  const becomeReady = async (): Promise<void> => {
    if (options.rootPassword !== null)
      await setUpRootAuth(server, engine, services.checkPeersCanAuthenticate, stopping.signal);
    await publishMemberAttributes(membership, stopping.signal, () => ports.logListeningAddresses(log));
  };
  const published = Object.keys(options.publishedAttributes).length > 0 || mayDiffer ? becomeReady() : null;
  if (listeningPorts.isQueueingCalls) {
    const released = new AbortController();
    const ready =
      published ?? waitUntilCaughtUp(membership, AbortSignal.any([stopping.signal, released.signal]));
    const served = server.clientGate.isClosed ? ready.then(() => server.clientGate.waitUntilOpen()) : ready;
    void Promise.race([served, pause(clock, MAX_WAIT_FOR_LEADER_AT_STARTUP_MS)]).finally(() => {
      released.abort();
      listeningPorts.releaseQueuedCalls();
    });
  }
  if (options.stopsWhenRemoved) {
    if (options.intent.kind === "manual")
      void waitUntilRemoved(membership, stopping.signal).then(ended.resolve);
    logFirstPeerConnections(membership, stopping.signal).catch(ended.reject);
  }
  rejoinIfSnapshotCannotFit(server, files, node, stopping.signal, async () => {
    isStartingOver = true;
    stopping.abort();
    await node.stop().catch(onFailure);
    await services.seriesRecorder.stop();
    await ports.close();
  }).catch(ended.reject);

  return {
    stopped: ended.promise.catch(async (error: unknown) => {
      recorder.recordStop(error);
      await recorder.close();
      // Append the advice to the error's message instead of wrapping the error, because callers test its class.
      if (error instanceof RaftKvError)
        error.message = await appendOperatorAdvice(server, error, node.status().configuration);
      throw error;
    }),
    async untilReady() {
      await (published ?? waitUntilCaughtUp(membership, stopping.signal));
      if (server.clientGate.isClosed)
        await Promise.race([server.clientGate.waitUntilOpen(), ended.promise.catch(() => {})]);
    },
    isJoining: () => node.status().configuration.length === 0,
    async stop() {
      isAskedToStop = true;
      if (restarting === null) await supervision.waitUntilSafeToStop(() => ports.drainClients());
      await (restarting ?? shutDown());
      ended.resolve();
    },
  };
}

export function createMemberComponents(
  options: ServerOptions,
  openPorts: ListeningPorts,
  callers: CallingClusterTracker,
): MemberComponents {
  const { config, id, stateDirectory, peerListenOptions, system } = options;
  const { clock } = system;
  const processId = system.randomId();
  const plainLog = system.createLogger("server", String(id));
  const journal = new Journal({
    memberId: id,
    processId,
    clock,
    nowEpochMs: system.nowEpochMs,
    log: plainLog,
  });
  const log = journalledLogger(plainLog, journal);
  const secretPath = resolve(options.clusterSecretPath ?? clusterSecretPath(stateDirectory));
  const { intent } = options;
  const isSecretNamed = options.clusterSecretPath !== null && intent.kind === "manual";
  const authenticator = new Authenticator(
    { ...options, clusterSecretPath: secretPath },
    system.secretFileOperations.open(secretPath, isSecretNamed ? intent.ownAddresses : undefined),
  );
  const ended = Promise.withResolvers<void>();
  return {
    processId,
    callingClusterTracker: callers,
    ended,
    listeningPorts: openPorts,
    clientGate: new ClientGate(),
    journal,
    incidents: new IncidentTracker(journal, system),
    audit: new ClientActionAuditor(journal, clock),
    system,
    authenticator,
    clusterSecretPath: secretPath,
    options,
    log,
    metrics: new ServerMetrics(new RepairTracker(log, clock), () => clock.nowMs()),
    fsyncMonitor: new FsyncMonitor(log, clock),
    certificateMonitor: new CertificateExpiryMonitor(
      [
        peerListenOptions,
        ...(peerListenOptions.additionalPorts ?? []),
        ...options.clientPorts,
        options.dialer,
      ],
      log,
    ),
    addresses: new MemberAddressBook(config, options.peerAddressOverrides),
  };
}

/** Polls the member's directory, and rejects if it was replaced. Without polling, an idle member would not notice. */
async function watchForReplacedDirectory(
  { fs }: MemberFiles,
  clock: Clock,
  stop: AbortSignal,
): Promise<void> {
  for (; !stop.aborted; await waitForNextPoll(clock, POLL_FOR_REPLACED_DIRECTORY_MS)) {
    try {
      fs.throwIfDirectoryReplaced();
    } catch (error) {
      // "foreign" means that the directory was replaced. Any other error only means that the check itself has failed.
      if (classifyReadError(error).kind === "foreign") throw error;
    }
  }
}

/**
 * Handles a fatal node error, and then calls `end`. Depending on the error, it first marks the member's files as:
 * - corrupt: their data differs from the majority's, so the member must not serve;
 * - retired: they belong to an earlier incarnation, so the member restarts and rejoins;
 * - damaged: a file is broken or missing, so the member restarts and rebuilds it. A cluster's only member exits instead.
 */
function handleNodeFailure(
  failure: unknown,
  { options, log, system }: MemberComponents,
  { fs, storage }: MemberFiles,
  node: Node,
  ports: MemberRpcServers,
  end: (failure: unknown) => void,
): void {
  if (failure instanceof CorruptStateError || failure instanceof DivergedHistoryError) {
    void ports.close();
    void markCorrupt(fs, serverPaths(options.stateDirectory, options.id), failure)
      .catch((error: unknown) =>
        log.error("the files were not marked as corrupt: do not start this server again", { error }),
      )
      .then(() => end(failure));
  } else if (failure instanceof EarlierIncarnationError) {
    void ports.close();
    const restart = new NeedsRebuildError(
      failure,
      "the files of this member are retired: starting again to rejoin",
    );
    markAsEarlierIncarnation(fs, serverPaths(options.stateDirectory, options.id)).then(
      () => end(restart),
      () => end(failure),
    );
  } else if (isCorruptionError(failure) || failure instanceof VanishedFileError) {
    const prepareRebuild = async (): Promise<unknown> => {
      await ports.close();
      fs.throwIfDirectoryReplaced();
      const isAlone = node.status().configuration.every(({ id }) => id === options.id);
      const files = serverPaths(options.stateDirectory, options.id);
      if (failure instanceof VanishedFileError) {
        // An open file was deleted or replaced. If the files look intact, someone may have replaced them with an older
        // copy. A restart would serve from that copy, so exit instead.
        //
        // `findDamage` must run before `storage.close`, which recreates a deleted log file and so hides the deletion.
        const damage = await findDamage(fs, files, options.id).finally(() => storage.close(true));
        if (damage === null || isAlone) return failure;
      }
      if (isAlone) return failure;
      await markDamaged(fs, files);
      return new NeedsRebuildError(failure);
    };
    // Defer the shutdown, so that the call which found the damage gets its error first.
    system.clock.defer(
      () =>
        void prepareRebuild().then(end, (error: unknown) =>
          end(error instanceof ReplacedDirectoryError ? error : failure),
        ),
    );
  } else end(failure);
}

/**
 * Warns if this server's address in the member list differs from its listen address. This is only a warning, because a
 * machine can have several addresses.
 */
function warnOnAddressMismatch({ options, log, addresses }: MemberComponents, node: Node): void {
  const own = findMemberById(node.status().configuration, options.id);
  if (own === null || !options.peerListenOptions.isAddressFromConfigFile) return;
  const [address, listening] = [addresses.advertisedAddress(own), serverAddress(options.config, options.id)];
  if (address === listening) return;
  log.warn("the other servers use a different address than this one listens on: set --listen", {
    address,
    listening,
  });
}

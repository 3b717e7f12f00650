/**
 * Starts a member, once the code in lifecycle/ has decided that it may serve. There are five stages:
 *
 *   1. Open the files (files.ts), and rebuild them if they are damaged (lifecycle/steps/rebuilding.ts).
 *   2. Create the engine (engine.ts, engine-parts.ts).
 *   3. Build the services (services.ts).
 *   4. Replay the log, and serve on the ports (ports.ts). A bootstrap, join or repair may already have opened them (open-ports.ts).
 *   5. Start the services and the background tasks, and announce the member (running/stages.ts).
 */
import { serverAddress } from "../base/config/config.ts";
import { isDiskFull, RaftKvError, nullIfRaftKvError } from "../base/errors.ts";
import type { Node } from "../engine/node/node.ts";
import { findMemberById } from "../engine/raft/configuration.ts";
import { NeedsRestartError } from "../base/process/needs-restart.ts";
import { createEngineDependencies } from "./engine-parts.ts";
import type { MemberFiles } from "./files.ts";
import { MemberRpcServers } from "./ports.ts";
import { buildServices } from "./services.ts";
import { refuseClientsWhileUsersAreUnknown } from "./lifecycle/steps/saved-users.ts";
import { rejoinIfSnapshotCannotFit } from "./lifecycle/steps/starting-over.ts";
import type { MemberComponents } from "./options.ts";
import { ensurePlaceholderDb } from "./placeholder-db.ts";
import { SetAsideFileCleaner } from "./set-aside-keeper.ts";
import { AuthStatePoller } from "./membership/users-watch.ts";
import { JournalRecorder } from "./recording/recorder.ts";
import { refuseClientsUntilVersionIsRaised } from "./membership/old-cluster.ts";
import { refuseClientsUntilClusterIsStandby } from "./membership/awaited-standby.ts";
import { refuseClientsUntilRootExists, refuseClientsWhileAuthDisabled } from "./membership/root-user.ts";
import type { Members } from "../api/members.ts";
import { findNextStep, withNextStep } from "./lifecycle/next-step.ts";
import {
  type AssembledMember,
  startServices,
  startBackgroundTasks,
  announceMember,
  shutDown,
  dialPeers,
} from "./running/stages.ts";
import { handleNodeFailure } from "./running/node-failure.ts";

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

export interface LifecycleHookDependencies {
  readonly files: MemberFiles;
  readonly node: Node;
  readonly members: Members;
}

/** Decides whether the member may go on serving (lifecycle/serving-loop.ts). */
export interface MemberLifecycleHooks {
  /** Called before the Raft node starts. Rejects with NeedsRestartError if the process must restart instead. */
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
  const { options, ended } = server;
  const stopping = new AbortController();
  stopping.signal.addEventListener("abort", server.certificateMonitor.start());
  let isStartingOver = false;
  const onFailure = (error: unknown): void => {
    if (!isStartingOver || !isDiskFull(error))
      handleNodeFailure(error, server, files, engine.node, ports, ended.reject);
  };

  const engine = options.system.createEngine(
    createEngineDependencies(server, files, onFailure, (event) => recorder.onNodeEvent(event)),
  );
  const services = buildServices(server, files, engine);
  const recorder: JournalRecorder = new JournalRecorder(server, files, engine.node, services.members);
  const ports: MemberRpcServers = new MemberRpcServers(server, files, engine, services);

  const { node } = engine;
  warnOnAddressMismatch(server, node);
  const usersWatch = new AuthStatePoller(server, engine, services, files.identity.clusterId);
  void services.stage.holdClientsUntil(usersWatch.firstPollDone);
  const onUsersKnown =
    files.savedAuthState === null
      ? refuseClientsWhileUsersAreUnknown(server, files.fs, services.users)
      : null;
  const supervision = supervise({ files, node, members: services.members });
  const keeper = new SetAsideFileCleaner(server, files, engine);
  const member = {
    server,
    files,
    engine,
    services,
    recorder,
    ports,
    usersWatch,
    keeper,
    onUsersKnown,
    stopping,
  };

  try {
    await supervision.confirmSafeToStartNode();
    await keeper.refreshDirectoryList().catch(nullIfRaftKvError);
    await Promise.race([ended.promise, node.replayCommittedLog()]);
    if (options.writesPlaceholderDb) await ensurePlaceholderDb(files.fs, options.stateDirectory, server.log);
    refuseClientsUntilClusterIsSetUp(member);
    await ports.open();
  } catch (error) {
    await node.stop();
    throw error;
  }

  dialPeers(member);
  startServices(member);
  const stop = superviseUntilStopped(member, supervision);
  startBackgroundTasks(member);
  const untilAnnounced = announceMember(member);
  rejoinIfSnapshotCannotFit(server, files, node, stopping.signal, async () => {
    isStartingOver = true;
    stopping.abort();
    await node.stop().catch(onFailure);
    await services.seriesRecorder.stop();
    await ports.close();
  }).catch(ended.reject);

  return {
    stopped: ended.promise.catch((error: unknown) => recordFailureAndRethrow(member, error)),
    async untilReady() {
      await untilAnnounced();
      if (server.clientRefusals.isRefusing)
        await Promise.race([server.clientRefusals.waitUntilLifted(), ended.promise.catch(() => {})]);
    },
    isJoining: () => node.status().configuration.length === 0,
    stop,
  };
}

function refuseClientsUntilClusterIsSetUp({ server, engine }: AssembledMember): void {
  refuseClientsUntilVersionIsRaised(server, engine);
  refuseClientsUntilRootExists(server, engine);
  refuseClientsUntilClusterIsStandby(server, engine);
  refuseClientsWhileAuthDisabled(server, engine);
}

/** Shuts the member down when `supervision` asks for a restart. Returns the function that stops the member for good. */
function superviseUntilStopped(
  member: AssembledMember,
  supervision: MemberLifecycleHooks,
): () => Promise<void> {
  const { server, ports, stopping } = member;
  const { ended } = server;
  let isAskedToStop = false;
  let restarting: Promise<void> | null = null;
  const restart = async (why: string | null): Promise<void> => {
    if (why === null) return;
    server.clientRefusals.refuseUntilLifted(why);
    if (isAskedToStop || restarting !== null) return;
    restarting = shutDown(member);
    await restarting;
    throw new NeedsRestartError("starting again to look for the cluster", why);
  };
  supervision.runUntilRestartNeeded(stopping.signal).then(restart).catch(ended.reject);
  return async () => {
    isAskedToStop = true;
    if (restarting === null) await supervision.waitUntilSafeToStop(() => ports.drainClients());
    await (restarting ?? shutDown(member));
    ended.resolve();
  };
}

async function recordFailureAndRethrow(
  { server, engine: { node }, recorder }: AssembledMember,
  error: unknown,
): Promise<never> {
  recorder.recordStop(error);
  await recorder.close();
  if (!(error instanceof RaftKvError)) throw error;
  throw withNextStep(error, await findNextStep(server, error, node.status().configuration));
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

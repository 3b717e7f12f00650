/** The stages that `startServer` runs once the ports are open, and the shutdown. */
import { waitForNextPoll, pause, type Clock } from "../../base/clock.ts";
import { callTimeoutMs } from "../../net/grpc/client/round-trips.ts";
import { demandsMemberProof } from "../../auth/admit.ts";
import { accessSettingsOf } from "../access/member-guard.ts";
import type { MemberFiles } from "../files.ts";
import type { MemberRpcServers } from "../ports.ts";
import { dialPeersAtAdvertisedUrls } from "../mixed-schemes.ts";
import type { MemberComponents } from "../options.ts";
import {
  type OwnMembershipDependencies,
  waitUntilCaughtUp,
  logFirstPeerConnections,
  publishMemberAttributes,
  refuseClientsWhileRemoved,
  waitUntilRemoved,
} from "../publishing.ts";
import type { SetAsideFileCleaner } from "../set-aside-keeper.ts";
import { watchOwnAddress } from "../membership/own-address.ts";
import { classifyReadError } from "../../engine/storage/read-outcome.ts";
import { maintainPeerAddressFile } from "../peer-hint.ts";
import { PeerConnectionMonitor } from "../peer-watch.ts";
import type { AuthStatePoller } from "../membership/users-watch.ts";
import type { JournalRecorder } from "../recording/recorder.ts";
import { setUpRootAuth } from "../membership/root-user.ts";
import type { Engine } from "../engine.ts";
import type { ApiComponents } from "../services.ts";

/** How long a stopping leader waits for the new leader's first log entry. */
const WAIT_FOR_NEW_LEADER_TO_COMMIT_MS = 300;
/** How long a stopping member waits for its clients' keys to leave the queues of locks. Without a leader, they cannot. */
const LEAVE_LOCK_QUEUES_TIMEOUT_MS = 500;
/** The longest that a starting member queues client calls while it looks for a leader. */
const MAX_WAIT_FOR_LEADER_AT_STARTUP_MS = 5000;
const POLL_FOR_REPLACED_DIRECTORY_MS = 1000;

export interface AssembledMember {
  readonly server: MemberComponents;
  readonly files: MemberFiles;
  readonly engine: Engine;
  readonly services: ApiComponents;
  readonly recorder: JournalRecorder;
  readonly ports: MemberRpcServers;
  readonly usersWatch: AuthStatePoller;
  readonly keeper: SetAsideFileCleaner;
  /** Lets clients in again. Null unless they are refused because a users file is damaged. */
  readonly onUsersKnown: (() => Promise<void>) | null;
  /** Ends the background tasks. */
  readonly stopping: AbortController;
}

function membershipOf({ server, files, engine, services }: AssembledMember): OwnMembershipDependencies {
  const { addresses, authenticator, log } = server;
  const { clock } = server.options.system;
  const { clusterId } = files.identity;
  return { clock, node: engine.node, members: services.members, addresses, authenticator, log, clusterId };
}

export function dialPeers({ server, files, services, ports, stopping }: AssembledMember): void {
  const { options, authenticator } = server;
  const { id, peerListenOptions } = options;
  const { clock } = options.system;
  const { members, stage } = services;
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
      requiresClusterSecret: () => demandsMemberProof(accessSettingsOf(server), stage, false),
    },
    stopping.signal,
  );
}

export function startServices({
  server,
  files,
  engine,
  services,
  recorder,
  ports,
  stopping,
}: AssembledMember): void {
  const { system, peerListenOptions, releaseVersion } = server.options;
  recorder.start(engine.machine);
  engine.start();
  services.tokenSecretExchange.start(stopping.signal);
  services.etcd.start();
  services.seriesRecorder.start();
  // Read the memory limit again with each measurement of the disk, because a container can be resized while it runs.
  files.diskSpace.onMeasured = (freeDiskBytes) =>
    engine.capacity.recordResources({ memoryLimitBytes: system.memoryLimitBytes(), freeDiskBytes });
  files.diskSpace.onMeasured(null);
  server.log.info("serving", {
    hosts: peerListenOptions.hosts,
    port: ports.peerPort,
    pid: process.pid,
    version: releaseVersion,
  });
}

/** Starts the tasks that run until the member stops. If one of them fails, the member ends. */
export function startBackgroundTasks(member: AssembledMember): void {
  const { server, files, engine, usersWatch, keeper, onUsersKnown, stopping } = member;
  const { ended } = server;
  const membership = membershipOf(member);
  const { clock, node, clusterId } = membership;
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
}

/**
 * Creates root and publishes the member's name and URLs, if needed, and then releases the calls that were queued during the start.
 * Returns a function that resolves when the member has caught up and has published them.
 */
export function announceMember(member: AssembledMember): () => Promise<void> {
  const { server, files, engine, services, ports, stopping } = member;
  const { options, listeningPorts, ended } = server;
  const membership = membershipOf(member);
  const { clock, log } = membership;
  // A member with no configured name or URLs normally has nothing to publish. But it may have to overwrite a name or
  // URLs that the member list already has, from etcd's MemberAdd or from an earlier start.
  const mayDiffer = files.identity.members.length === 0 || engine.machine.clusterInfo.members.has(options.id);
  const becomeReady = async (): Promise<void> => {
    if (options.rootPassword !== null)
      await setUpRootAuth(
        server,
        engine,
        () => services.authEnabling.requireMembersRecogniseEachOther(),
        stopping.signal,
      );
    await publishMemberAttributes(membership, stopping.signal, () => ports.logListeningAddresses(log));
  };
  const published = Object.keys(options.publishedAttributes).length > 0 || mayDiffer ? becomeReady() : null;
  if (listeningPorts.isQueueingCalls) {
    const released = new AbortController();
    const ready =
      published ?? waitUntilCaughtUp(membership, AbortSignal.any([stopping.signal, released.signal]));
    const served = server.clientRefusals.isRefusing
      ? ready.then(() => server.clientRefusals.waitUntilLifted())
      : ready;
    void Promise.race([served, pause(clock, MAX_WAIT_FOR_LEADER_AT_STARTUP_MS)]).finally(() => {
      released.abort();
      listeningPorts.releaseQueuedCalls();
    });
  }
  if (options.stopsWhenRemoved) {
    // The wait also ends with a shutdown. If that is for a restart, the process must not end as if it were removed.
    if (options.intent.kind === "manual")
      void waitUntilRemoved(membership, stopping.signal).then(
        () => stopping.signal.aborted || ended.resolve(),
      );
    logFirstPeerConnections(membership, stopping.signal).catch(ended.reject);
  } else if (options.intent.kind === "manual") {
    const disconnect = (why: string): void => ports.disconnectClients(why);
    refuseClientsWhileRemoved(membership, server.clientRefusals, disconnect, stopping.signal).catch(
      ended.reject,
    );
  }
  return () => published ?? waitUntilCaughtUp(membership, stopping.signal);
}

/** Stops the member gracefully. */
export async function shutDown({
  server,
  engine: { node },
  services,
  recorder,
  ports,
  stopping,
}: AssembledMember): Promise<void> {
  const { clock } = server.options.system;
  server.log.info("stopping");
  recorder.recordStop(null);
  stopping.abort();
  const timeout = (leastMs: number): Promise<void> =>
    pause(clock, callTimeoutMs(leastMs, node.farthestVoterRoundTripMs));
  // A call that waits for a lock removes its key with a write, so it must end while the node still runs.
  await Promise.race([services.etcd.waitingCalls.endAll(), timeout(LEAVE_LOCK_QUEUES_TIMEOUT_MS)]);
  // Stop the node before the RPC server, because a leadership transfer needs messages from the peers.
  await node.stop(true, async (transfer) => {
    // After a transfer, this member needs the new leader's entries to finish its pending calls. So keep the ports
    // open until the new leader has connected. A linearizable read detects that, because it waits for the new
    // leader's first entry.
    if (transfer.kind === "done")
      await Promise.race([node.awaitLinearizableRead(), timeout(WAIT_FOR_NEW_LEADER_TO_COMMIT_MS)]);
    await ports.drain(node.farthestVoterRoundTripMs);
  });
  services.stop();
  await Promise.all([ports.close(), services.seriesRecorder.stop(), recorder.close()]);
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

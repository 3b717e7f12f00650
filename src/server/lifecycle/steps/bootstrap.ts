/**
 * Creates a cluster whose servers are started one by one, on one or several machines, with `--bootstrap --peers ...`.
 *
 *   1. A server without files listens on its port and waits.
 *   2. The server with the lowest id polls the others until all of them are waiting. Then it draws an id for the new
 *      cluster, chooses the revision of a restored one, and sends both to each of them, once.
 *   3. A server that receives the id copies the secret of the sender (shared-secret.ts), creates its files and starts.
 *   4. The server with the lowest id creates its own files last, and starts.
 *
 * The servers are started with the same flags after every reboot. A server that has lost its disk must not come back
 * as a new one, because it has forgotten its votes and the entries that it acknowledged (rule P9). It cannot bootstrap
 * again, because the cluster id is sent only once. Instead it finds the cluster already running, and stops with advice
 * for the operator.
 *
 * A majority of waiting servers is not enough. Suppose that A and C had created the cluster and acknowledged writes, A has lost
 * its disk, C is unreachable, and B starts for the first time. To A and B, this looks like a new cluster where C has yet to start.
 * They would create a second, empty cluster at the same addresses. Only C can tell them whether a cluster already exists.
 *
 * A server that is killed during steps 2 to 4, which take milliseconds, may miss the id. It then needs --rejoin, as after a lost disk.
 * If all initial servers have lost their disks, the flags create another, empty cluster. Servers that were added to the
 * old cluster may still be running. The new cluster has a new id, so it does not accept their messages (rule P10).
 */
import { successfulAnswers, askAll, type MemberCallOutcome } from "../../../base/ask-all.ts";
import { requireDefined } from "../../../base/assert.ts";
import { describeError, RaftKvError } from "../../../base/errors.ts";
import { formatPeers } from "../../../base/config/peers.ts";
import { pause } from "../../../base/clock.ts";
import type { Logger } from "../../../base/observability/logger.ts";
import { findMemberById, type Configuration } from "../../../engine/raft/configuration.ts";
import type { Member, MemberId } from "../../../engine/raft/entry.ts";
import { RpcClient } from "../../../net/rpc-client.ts";
import { restoredInitialState } from "../../../engine/storage/recovery/restored-state.ts";
import type { RestoreSource } from "../../../backup/restore-source.ts";
import { isServerDataFile, serverPaths } from "../../../engine/storage/server-files.ts";
import { createServerStorage, eraseServer } from "../../../engine/storage/server-storage.ts";
import { NEW_CLUSTER_IDENTITY_DEFAULTS } from "../../../engine/storage/storage.ts";
import { callMemberOnce } from "../../../net/probe.ts";
import { reportRestoredBackup, openBackup, restorePointMismatchAdvice } from "./restoring.ts";
import {
  whileHoldingPort,
  type MemberSetupContext,
  type PeerHandlers,
  checkDiskIsWritable,
} from "./new-server.ts";
import { fetchSecret } from "../../shared-secret.ts";
import {
  MIN_SERVING_CLUSTER_VERSION,
  MAX_SUPPORTED_CLUSTER_VERSION,
  clusterVersionOrDefault,
  programTooOldError,
} from "../../../engine/kv/cluster-version.ts";
import { clusterVersionAfterRecovery } from "../../../engine/kv/cluster-info.ts";
import type { Revision } from "../../../engine/kv/key-version.ts";
import { revisionAfterGivingUpWrites } from "../../../engine/kv/revision-jump.ts";
import { hasNoMemberAt } from "../../../net/target-cluster.ts";
import type { ServerIdentity } from "../../../engine/storage/identity.ts";
import { NoDataFilesError } from "../../../engine/storage/refusal.ts";
import { surveyRunningCluster, noFilesAdvice } from "../next-step.ts";
import type { BootstrapArgs, ServerStatus } from "../../../../proto/raft.ts";
import { NO_CLUSTER_TOKEN_OR_BACKUP, type NewClusterSpec } from "../model/intent.ts";

const STATUS_TIMEOUT_MS = 1000;
const BOOTSTRAP_RPC_TIMEOUT_MS = 10_000;
const PEER_POLL_INTERVAL_MS = 50;
/**
 * How often to ask the other members whether the cluster already runs. Applies only while the bootstrap's coordinator,
 * the server with the lowest id, is unreachable.
 */
const CLUSTER_SEARCH_INTERVAL_MS = 500;
const LOGGING_INTERVAL_WHILE_WAITING_MS = 5000;

const ALL_MEMBERS_NEEDED_ADVICE =
  "A new cluster needs all its members once, because one that does not answer may have the data of an existing cluster. " +
  "Start them, or leave them out of the first members and add them later";

/** Lets a bootstrapping server notice calls from an existing cluster, so that it can abandon the bootstrap (facts/callers.ts). */
interface ExistingClusterDetector {
  readonly handlers: PeerHandlers;
  /**
   * Returns true from the moment an existing cluster contacts this server until `decide` lets the bootstrap continue.
   * The pause keeps this server from sending out a new cluster id (step 2 above), but not from receiving one (step 3).
   */
  readonly isBootstrapPaused: () => boolean;
}

/**
 * Creates the server's files as soon as all members are running, this server among them.
 * Rejects with RaftKvError: "failedPrecondition" when the cluster is running without this server or a server was
 * started with other flags; "unavailable" when `stop` is aborted; "io" when the port is in use or a file cannot be
 * written; "diskFull".
 */
export async function bootstrap(
  server: MemberSetupContext,
  cluster: NewClusterSpec,
  stop: AbortSignal,
  calls: ExistingClusterDetector | null = null,
): Promise<void> {
  await checkDiskIsWritable(server);
  const { origin: { backupPath: path, archive = null, revisionBump } = NO_CLUSTER_TOKEN_OR_BACKUP } = cluster;
  const clusterId = server.system.randomId();
  await using backup = path === null ? null : await openBackup(server, archive ?? path, revisionBump, stop);
  const waiting = new BootstrappingServer(server, cluster, backup, calls);
  await whileHoldingPort(
    server,
    () => waiting.runUntilFilesCreated(stop, clusterId),
    waiting.handlers(),
    () => waiting.whyWaiting,
  );
  if (path !== null && backup !== null) reportRestoredBackup(server, path, backup, revisionBump);
}

/**
 * Creates the server's files. On failure it erases them, because the remains of a partial restore could fill the disk,
 * and block the next attempt.
 */
export async function createFilesOrRollBack(
  { fs, stateDirectory, id }: MemberSetupContext,
  identity: ServerIdentity,
  backup: RestoreSource | null,
): Promise<void> {
  const beginning = backup === null ? {} : restoredInitialState(backup, identity);
  const { directory, stateFile } = serverPaths(stateDirectory, id);
  const wasEmpty = !((await fs.listDirectory(directory)) ?? []).some(isServerDataFile);
  const ofBackup = backup && { firstVersion: clusterVersionAfterRecovery(backup.state.clusterInfo) };
  try {
    await createServerStorage(fs, stateDirectory, { ...identity, ...ofBackup }, beginning);
  } catch (error) {
    if (wasEmpty && !fs.exists(stateFile)) await eraseServer(fs, stateDirectory, id).catch(() => {});
    throw error;
  }
}

/** Resolves to the initial members that are not ready to bootstrap, each with the reason. */
export async function absentMembers(
  server: MemberSetupContext,
  members: Configuration,
): Promise<readonly { readonly id: MemberId; readonly why: string; readonly runsAt?: string }[]> {
  const others = members.filter(({ id }) => id !== server.id);
  return (await askStatuses(server, others)).flatMap(({ member, answer }) => {
    const { id } = member;
    const address = server.addresses.addressToDial(member);
    if (answer instanceof RaftKvError)
      return { id, why: `${address} does not respond (${answer.message.replace(`${address}: `, "")})` };
    const isOther = isUnrelatedServer(server, members, answer);
    const runs = `${address} already runs cluster ${answer.clusterId}`;
    if (answer.clusterId !== "")
      return isOther
        ? { id, why: `${runs}, whose members are ${formatPeers(answer.members)}` }
        : { id, why: runs, runsAt: address };
    if (isOther) return { id, why: `${address} waits for another cluster (${answer.peers})` };
    return answer.id === id ? [] : { id, why: `${address} answers as server ${answer.id}` };
  });
}

/**
 * Returns whether the server that sent `status` lists none of the addresses in `members`. Such a server belongs to an
 * unrelated cluster, and may have been reached through stale DNS.
 */
function isUnrelatedServer(
  { addresses }: MemberSetupContext,
  members: Configuration,
  status: ServerStatus,
): boolean {
  const known = members.flatMap((member) => [member.address, addresses.advertisedAddress(member)]);
  if (status.clusterId !== "") return hasNoMemberAt(status, known);
  const listed = Array.from(status.peers.matchAll(/(?:^|,)\d+=([^,]*)/g), ([, address = ""]) => address);
  return listed.length > 0 && !listed.some((address) => known.includes(address));
}

function askStatuses(
  { addresses, authenticator }: MemberSetupContext,
  members: Configuration,
): Promise<readonly MemberCallOutcome<Member, ServerStatus>[]> {
  return askAll(members, (member) =>
    callMemberOnce(authenticator.dialer, addresses.addressToDial(member), "Status", {}, STATUS_TIMEOUT_MS),
  );
}

type NewClusterIdentity = Omit<BootstrapArgs, "peers">;

class BootstrappingServer {
  readonly #setupContext: MemberSetupContext;
  readonly #members: Configuration;
  readonly #clusterSpec: NewClusterSpec;
  readonly #backup: RestoreSource | null;
  /** A text that describes the member list, the cluster token and the backup. All initial members must have the same text. */
  readonly #bootstrapSettingsText: string;
  readonly #log: Logger;
  readonly #existingClusterDetector: ExistingClusterDetector | null;
  /** Resolves when this server's files have been created. Null until the cluster id is known. */
  #filesCreatedPromise: Promise<void> | null = null;
  /** A description of each missing member, as last logged. */
  #missingMemberReasons: readonly string[] = [];
  #nextClusterSearchAtMs = -Infinity;
  /**
   * When this server first found itself listed in a running cluster. It is null while the server with the lowest id is
   * waiting to bootstrap, because that server may still send the cluster id.
   */
  #existingClusterFirstSeenAtMs: number | null = null;
  #adviceWhileWaiting: string = ALL_MEMBERS_NEEDED_ADVICE;

  constructor(
    server: MemberSetupContext,
    cluster: NewClusterSpec,
    backup: RestoreSource | null,
    calls: ExistingClusterDetector | null,
  ) {
    const { members, origin: { token, revisionBump } = NO_CLUSTER_TOKEN_OR_BACKUP } = cluster;
    this.#setupContext = server;
    this.#members = members;
    this.#bootstrapSettingsText = [
      formatPeers(members),
      ...(token === null ? [] : [`token ${token}`]),
      ...(backup === null ? [] : [backup.restoredStateId, `--bump-revision=${revisionBump ?? "unset"}`]),
    ].join(", ");
    this.#clusterSpec = cluster;
    this.#existingClusterDetector = calls;
    this.#backup = backup;
    this.#log = server.system.createLogger("server", String(server.id));
  }

  async runUntilFilesCreated(stop: AbortSignal, clusterId: string): Promise<void> {
    const { id, system } = this.#setupContext;
    const isLowest = this.#members[0]?.id === id;
    // The server with the lowest member id is the coordinator, and the others poll only the coordinator. The
    // coordinator starts serving last, after it has sent the cluster id to everyone. If it is serving, this server has
    // missed the cluster id. Another serving peer would not prove that, because the cluster id could still be on its
    // way here.
    const polled = isLowest ? this.#members.slice(1) : this.#members.slice(0, 1);
    let logAtMs = system.clock.nowMs();
    for (;;) {
      const outcomes = await askStatuses(this.#setupContext, polled);
      if (this.#filesCreatedPromise !== null) return this.#filesCreatedPromise;
      const missing = outcomes.filter(({ member, answer }) => !this.#isPeerReadyToBootstrap(member, answer));
      if (isLowest || missing.length === 0) this.#existingClusterFirstSeenAtMs = null;
      else await this.#throwIfAlreadyMember();
      if (this.#filesCreatedPromise !== null) return this.#filesCreatedPromise;
      if (isLowest && missing.length === 0 && this.#existingClusterDetector?.isBootstrapPaused() !== true) {
        const versions = successfulAnswers(outcomes).map((status) =>
          clusterVersionOrDefault(status.supportedVersion),
        );
        const firstVersion = Math.max(
          MIN_SERVING_CLUSTER_VERSION,
          Math.min(MAX_SUPPORTED_CLUSTER_VERSION, ...versions),
        );
        return this.#createCluster(polled, {
          clusterId,
          firstVersion,
          revision: this.#chooseFirstRevision(),
        });
      }
      if (stop.aborted) throw new RaftKvError("unavailable", "stopped before the cluster was created");
      if (system.clock.nowMs() >= logAtMs) {
        void this.#logMissingMembers(stop);
        logAtMs += LOGGING_INTERVAL_WHILE_WAITING_MS;
      }
      await pause(system.clock, PEER_POLL_INTERVAL_MS);
    }
  }

  /** Returns the revision of the restored cluster, or 0 without a backup. Until all members wait, the old cluster may still write. */
  #chooseFirstRevision(): Revision {
    if (this.#backup === null) return 0;
    const bump = this.#clusterSpec.origin?.revisionBump ?? null;
    return revisionAfterGivingUpWrites(
      { store: this.#backup.state.store },
      bump,
      this.#setupContext.system.nowEpochMs(),
    );
  }

  /**
   * Rejects if a running cluster already lists this server. There are two cases:
   * - The server was added after the bootstrap, and has never started. The method rejects at once.
   * - The server seems to have lost its files. But the cluster may be brand new, with the Bootstrap RPC still on its
   *   way here. So the method rejects only after `BOOTSTRAP_RPC_TIMEOUT_MS`.
   */
  async #throwIfAlreadyMember(): Promise<void> {
    const { id, addresses } = this.#setupContext;
    const { clock } = this.#setupContext.system;
    if (clock.nowMs() < this.#nextClusterSearchAtMs) return;
    const own = addresses.advertisedAddress(
      requireDefined(findMemberById(this.#members, id), "a server is a first member"),
    );
    const isOwn = (member: Member): boolean => addresses.advertisedAddress(member) === own;
    const others = this.#members.slice(1).filter((member) => member.id !== id);
    const listing = (await askStatuses(this.#setupContext, others)).flatMap(({ member, answer }) =>
      answer instanceof RaftKvError || !answer.members.some(isOwn) ? [] : { member, status: answer },
    );
    this.#nextClusterSearchAtMs = clock.nowMs() + CLUSTER_SEARCH_INTERVAL_MS;
    if (this.#filesCreatedPromise !== null || listing.length === 0) return;
    this.#existingClusterFirstSeenAtMs ??= clock.nowMs();
    const isOverdue = clock.nowMs() > this.#existingClusterFirstSeenAtMs + BOOTSTRAP_RPC_TIMEOUT_MS;
    const found = listing.find(({ status }) => isOverdue || status.unstarted.some(isOwn));
    if (found !== undefined) throw this.#missedBootstrapError(found.status.clusterId, found.member);
  }

  get #willStopIfListedByOtherCluster(): boolean {
    const mayYield = this.#backup === null || this.#clusterSpec.yieldsAfterRestore === true;
    return this.#members.length === 1 && mayYield;
  }

  get whyWaiting(): string {
    const absent =
      this.#missingMemberReasons.length === 0 ? "" : `: ${this.#missingMemberReasons.join("; ")}`;
    return `waits for the other members of a new cluster${absent}. ${this.#adviceWhileWaiting}`;
  }

  async #logMissingMembers(stop: AbortSignal): Promise<void> {
    const absent = await absentMembers(this.#setupContext, this.#members);
    this.#missingMemberReasons = absent.map(({ id, why }) => `server ${id} at ${why}`);
    const { id: own } = this.#setupContext;
    const running = absent.flatMap(({ runsAt }) => runsAt ?? []);
    const situation = await surveyRunningCluster(this.#setupContext, running, own);
    this.#adviceWhileWaiting =
      situation === null
        ? ALL_MEMBERS_NEEDED_ADVICE
        : `But the cluster exists. ${noFilesAdvice(situation, own)}`;
    if (absent.length === 0 || this.#filesCreatedPromise !== null || stop.aborted) return;
    this.#log.warn(`waiting for other servers to create the cluster. ${this.#adviceWhileWaiting}`, {
      servers: absent.map(({ id }) => id),
      reasons: absent.map(({ why }) => why),
    });
  }

  /** Returns whether a member is waiting to bootstrap. Throws if the cluster is already running, or the flags differ. */
  #isPeerReadyToBootstrap(member: Member, status: ServerStatus | RaftKvError): boolean {
    if (status instanceof RaftKvError || isUnrelatedServer(this.#setupContext, this.#members, status))
      return false;
    // A peer sets `waitingAt` while it is still looking for a running cluster. It has not decided to bootstrap yet.
    if (status.waitingAt !== undefined) return false;
    const { id, clusterId, peers } = status;
    if (clusterId !== "") throw this.#missedBootstrapError(clusterId, member);
    const tooOld = programTooOldError(MIN_SERVING_CLUSTER_VERSION, status.supportedVersion, `server ${id}`);
    if (tooOld !== null) throw this.#bootstrapError(tooOld.message);
    const flags = this.#clusterSpec.flagNamesForMismatchError;
    if (peers === this.#bootstrapSettingsText) return id === member.id;
    throw this.#bootstrapError(
      `server ${id} was started with other ${flags}: ${peers}${restorePointMismatchAdvice(this.#backup, peers)}`,
    );
  }

  #missedBootstrapError(clusterId: string, running: Member): NoDataFilesError {
    const { id, addresses } = this.#setupContext;
    return new NoDataFilesError(
      `server ${id} cannot bootstrap: cluster ${clusterId} is running at ${addresses.addressToDial(running)}, but this server has no files`,
    );
  }

  async #createCluster(others: Configuration, ids: NewClusterIdentity): Promise<void> {
    const { clusterId } = ids;
    this.#setupContext.system.secretFileOperations.create(this.#setupContext.clusterSecretPath);
    this.#log.info("creating the cluster", { clusterId, servers: this.#members.map(({ id }) => id) });
    await Promise.all(others.map((member) => this.#sendClusterId(member, ids)));
    return this.#createOwnFiles(ids);
  }

  /**
   * Sends the new cluster's id to a member. A call is retried only if it certainly did not arrive. Suppose that a
   * member received the first call, voted, and then lost its disk. A retry would let it bootstrap again, with its vote
   * forgotten.
   */
  async #sendClusterId(member: Member, ids: NewClusterIdentity): Promise<void> {
    const { addresses, authenticator, system } = this.#setupContext;
    const client = new RpcClient(
      "KeyValueStore",
      addresses.addressToDial(member),
      authenticator.privilegedDialer,
    );
    const deadlineMs = system.clock.nowMs() + BOOTSTRAP_RPC_TIMEOUT_MS;
    try {
      for (;;) {
        const error = await client
          .call("Bootstrap", { ...ids, peers: this.#bootstrapSettingsText }, BOOTSTRAP_RPC_TIMEOUT_MS)
          .then(
            () => null,
            (reason: unknown) => reason,
          );
        if (error === null) return;
        const hasNotArrived = error instanceof RaftKvError && error.code === "unavailable";
        if (!hasNotArrived || system.clock.nowMs() >= deadlineMs) {
          const fields = { id: member.id, error: describeError(error) };
          return this.#log.warn("a server may have missed the id of the new cluster", fields);
        }
        await pause(system.clock, PEER_POLL_INTERVAL_MS);
      }
    } finally {
      client.close();
    }
  }

  #createOwnFiles({
    clusterId,
    firstVersion = MIN_SERVING_CLUSTER_VERSION,
    revision,
  }: NewClusterIdentity): Promise<void> {
    this.#backup?.state.store.jumpToRevision(revision);
    const { id, addresses, system } = this.#setupContext;
    const lowest = requireDefined(this.#members[0], "a cluster has members");
    const identity: ServerIdentity = {
      clusterId,
      serverId: id,
      members: this.#members,
      ...NEW_CLUSTER_IDENTITY_DEFAULTS,
      firstVersion,
      ...(this.#willStopIfListedByOtherCluster
        ? { yieldsToClaims: true, bootstrappedAtMs: system.nowEpochMs() }
        : {}),
    };
    this.#filesCreatedPromise = fetchSecret(this.#setupContext, addresses.addressToDial(lowest)).then(() =>
      createFilesOrRollBack(this.#setupContext, identity, this.#backup),
    );
    return this.#filesCreatedPromise;
  }

  handlers(): PeerHandlers {
    const { id, clusterSecretPath } = this.#setupContext;
    return {
      ...this.#existingClusterDetector?.handlers,
      CheckPeer: async () => ({ secretPath: clusterSecretPath }),
      Status: async () => ({
        id,
        role: "waiting",
        peers: this.#bootstrapSettingsText,
        ...(this.#existingClusterDetector?.isBootstrapPaused() === true && {
          waitingAt: findMemberById(this.#members, id)?.address ?? "",
        }),
        pid: process.pid,
        supportedVersion: MAX_SUPPORTED_CLUSTER_VERSION,
      }),
      Bootstrap: async ({ peers, ...ids }) => {
        if (this.#filesCreatedPromise !== null || peers !== this.#bootstrapSettingsText) {
          throw this.#bootstrapError("it has received an id already, or was started with other --peers");
        }
        await this.#createOwnFiles(ids);
        return { success: true };
      },
    };
  }

  #bootstrapError(why: string): RaftKvError {
    return new RaftKvError("failedPrecondition", `server ${this.#setupContext.id} cannot bootstrap: ${why}`);
  }
}

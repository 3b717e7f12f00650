/**
 * Executes the startup steps that `decide` chooses, such as join or bootstrap. The steps are declared in model/step.ts,
 * and implemented in steps/.
 */
import { requireDefined, unreachable } from "../../base/assert.ts";
import { RaftKvError, raftKvErrorOrRethrow, nullIfRaftKvError } from "../../base/errors.ts";
import { findMemberById } from "../../engine/raft/configuration.ts";
import type { MemberId } from "../../engine/raft/entry.ts";
import { listServerIdsOnDisk } from "../../engine/storage/server-files.ts";
import { markPlaceholderDbNeeded } from "../../etcd-files/member-directory.ts";
import { callMemberOnce } from "../../net/probe.ts";
import type { PendingEtcdConversion, ServerOptionsWithoutId } from "../options.ts";
import { fetchSecret } from "../shared-secret.ts";
import { ForcedStartMarker } from "./facts/force-mark.ts";
import { writeMembershipRecord, setClaimedFilesAside, setMemberFilesAside } from "./facts/own-files.ts";
import { readLocalState } from "./facts/read-local.ts";
import { type StartupFacts, requireOwnFiles } from "./model/facts.ts";
import {
  type BootstrapStep,
  NO_CLUSTER_TOKEN_OR_BACKUP,
  type JoinStep,
  type ClusterTokenAndBackup,
  type RejoinStep,
  asAutoJoinIntent,
  prefersJoiningToBootstrapping,
} from "./model/intent.ts";
import type { RecoveryOrder } from "./model/order.ts";
import { isActiveMembership } from "./model/own-peer-state.ts";
import type { NamedPeer } from "./model/platform.ts";
import type { StepWithSideEffects } from "./model/step.ts";
import { type StartingMember, bootstrapMemberId } from "./starting-member.ts";
import { bootstrap } from "./steps/bootstrap.ts";
import { convertEtcdDirectory } from "./steps/conversion.ts";
import { announceForceNewClusterToPeers } from "./steps/force-notice.ts";
import {
  type ForcedStartAnnouncer,
  forceNewClusterForRecoveryOrder,
  forceNewCluster,
} from "./steps/forcing.ts";
import { bootstrapAlone, registerClusterOnPlatform } from "./steps/platform-bootstrap.ts";
import { join } from "./steps/joining.ts";
import { persistLifecycleDecision } from "./steps/marking.ts";
import { type MemberSetupContext, type PeerHandlers, checkDiskIsWritable } from "./steps/new-server.ts";
import { refuseStart } from "./steps/refusing.ts";
import { rejoin } from "./steps/rejoin.ts";
import { BackupUploadReceiver } from "./steps/restore-transfer.ts";
import { openBackup } from "./steps/restoring.ts";

const ADD_LEARNER_TIMEOUT_MS = 10_000;
/** The delay before a failed recovery order is retried. It is long because an attempt may read all data. */
const RECOVERY_ORDER_RETRY_DELAY_MS = 15_000;

export class StartupStepRunner {
  /** Whether this process has created the member's files. If so, flags such as --restore have had their effect. */
  hasCreatedFiles = false;
  readonly #member: StartingMember;
  readonly #options: ServerOptionsWithoutId;
  readonly #backupReceiver: BackupUploadReceiver;
  #failedRecoveryOrder: { readonly text: string; readonly error: RaftKvError; readonly atMs: number } | null =
    null;

  constructor(member: StartingMember) {
    this.#member = member;
    this.#options = member.options;
    this.#backupReceiver = new BackupUploadReceiver(
      member.options.system.createFileSystem(),
      member.options.stateDirectory,
    );
  }

  /** Carries out a step. Rejects with RaftKvError, or with UsageError if the flags are wrong. */
  async run(step: Exclude<StepWithSideEffects, BootstrapStep>, facts: StartupFacts): Promise<void> {
    const { stop } = this.#options;
    switch (step.kind) {
      case "convert":
        return this.#convertEtcdFiles(
          requireDefined(this.#options.pendingEtcdConversion, "the directory has files of etcd"),
        );
      case "join":
        return this.#join(step, stop);
      case "rejoin":
        return this.#rejoin(step, facts);
      case "apply":
        return this.#requestToJoinAsLearner(step.clusterId, step.leader);
      case "found":
        return this.#bootstrapAlone(step.order, facts);
      case "record":
        return registerClusterOnPlatform(
          this.#member.dependenciesForStartupStep(),
          asAutoJoinIntent(facts.intent),
          facts,
        );
      case "force":
        return this.#forceNewCluster(step.isCopy, facts);
      case "putAway":
        return this.#setFilesAside(facts);
      case "giveUp":
      case "fence":
      case "refuseOrder":
        return persistLifecycleDecision(this.#member.dependenciesForStartupStep(), step, facts);
      case "refuse":
        return refuseStart(this.#member.dependenciesForStartupStep(), step, facts);
      default:
        return unreachable(step);
    }
  }

  async bootstrap(step: BootstrapStep, stop: AbortSignal, isHeld: () => boolean): Promise<void> {
    const calls = prefersJoiningToBootstrapping(this.#options.intent)
      ? { handlers: this.#member.handlersToDetectExistingCluster(), isBootstrapPaused: isHeld }
      : null;
    const calledBy = this.#member.callingClusterTracker.clusterIdOfLastRaftMessage;
    const { log } = this.#member.getOrCreateComponents(step.id);
    if (calledBy !== null)
      log.warn("another cluster has called this address: check the data directory and DNS", { calledBy });
    await this.#createMemberFiles(step.id, (server) => bootstrap(server, step, stop, calls));
  }

  /** Returns the Restore RPC handler, through which a waiting member receives the backup for a recovery order. */
  handlersForRestoreRpc(): PeerHandlers {
    return {
      Restore: async (args, call) => {
        if (!this.#member.getOrCreateComponents().authenticator.isFromServer(call))
          throw new RaftKvError("permissionDenied", "only a member's certificate may send a backup");
        await this.#backupReceiver.receive(args);
        return {};
      },
    };
  }

  /**
   * Deletes a backup that was uploaded for a recovery order, if the order was withdrawn or the upload was made before
   * this process started.
   */
  async deleteStaleUploadedBackup(facts: StartupFacts): Promise<void> {
    if (facts.survey?.platformState)
      await this.#backupReceiver.keepBackupOnlyForRecoveryOrder(recoveryOrderText(facts));
  }

  async #convertEtcdFiles(conversion: PendingEtcdConversion): Promise<void> {
    const { intent, stop, stateDirectory } = this.#options;
    const server = this.#member.dependenciesForStartupStep(conversion.serverId);
    if (intent.kind === "manual" && intent.forceNewCluster !== null)
      await new ForcedStartMarker(server.fs, stateDirectory, server.id).throwIfRefusedBefore();
    await convertEtcdDirectory(server, conversion, stop);
    await markPlaceholderDbNeeded(server.fs, stateDirectory);
  }

  async #join({ id, contacts, clusterId }: JoinStep, stop: AbortSignal): Promise<void> {
    this.#warnOfUnrequestedJoin(id, "join");
    await this.#createMemberFiles(id, (server) => join(server, contacts, stop, clusterId));
  }

  async #rejoin(step: RejoinStep, { local }: StartupFacts): Promise<void> {
    const { intent, restoreFlag } = this.#options;
    const { id, clusterId, members } = step;
    const isVoter = findMemberById(members, id) !== null;
    if (local.kind === "empty")
      this.#warnOfUnrequestedJoin(id, isVoter || intent.kind === "manual" ? "rejoin" : null);
    await this.#createMemberFiles(id, async (server) => {
      if (intent.kind === "automatic")
        await writeMembershipRecord(server, { clusterId, id, standing: isVoter ? "member" : "new" });
      await rejoin(server, step, async () => {
        if (local.kind !== "files") return;
        const directory = await setClaimedFilesAside(server, local, id);
        const { log } = this.#member.getOrCreateComponents();
        log.warn("this member has set its cluster of one aside, and rejoins", { clusterId, directory });
      });
    });
    if (restoreFlag !== null && intent.kind === "manual")
      this.#member.getOrCreateComponents().incidents.recordRestoreWithoutEffect("flag");
  }

  /**
   * Warns that the member has no data, and will join or rejoin (`way`) although its flags did not ask for that. For a
   * new learner, having no data is normal, so pass null to skip this warning.
   *
   * If the member has a restore flag, also warns that the flag is ignored.
   */
  #warnOfUnrequestedJoin(id: MemberId, way: "join" | "rejoin" | null): void {
    const { intent, restoreFlag } = this.#options;
    if (!prefersJoiningToBootstrapping(intent)) return;
    const { log } = this.#member.getOrCreateComponents(id);
    if (way !== null) log.warn(`this member has no data, and will ${way} its cluster`, { id });
    if (restoreFlag !== null) log.warn("nothing was restored: the data comes from the running cluster");
  }

  async #requestToJoinAsLearner(clusterId: string, leader: string): Promise<void> {
    const { name, url: peerUrl } = asAutoJoinIntent(this.#options.intent).self;
    const server = this.#member.dependenciesForStartupStep();
    await checkDiskIsWritable(server);
    await fetchSecret(server, leader);
    try {
      await callMemberOnce(
        server.authenticator.privilegedDialer,
        leader,
        "Admit",
        { clusterId, name, peerUrl },
        ADD_LEARNER_TIMEOUT_MS,
      );
    } catch (error) {
      const { code, message } = raftKvErrorOrRethrow(error);
      throw new RaftKvError(
        code,
        `the leader, which needs --auto-join too, has not added this member: ${message}`,
      );
    }
    server.log.info("the leader has added this member as a learner", { clusterId });
  }

  async #bootstrapAlone(order: RecoveryOrder | null, facts: StartupFacts): Promise<void> {
    const intent = asAutoJoinIntent(facts.intent);
    const { backupPath } = intent.origin;
    const found = (origin: ClusterTokenAndBackup): Promise<void> => {
      const id = bootstrapMemberId(intent);
      // `#createMemberFiles` sets the current files aside, which must not happen before the backup has been opened. So
      // `bootstrapAlone` opens the backup first, and then calls `#createMemberFiles` through the callback.
      return bootstrapAlone(
        this.#member.dependenciesForStartupStep(id),
        intent.self,
        order,
        origin,
        (create) => this.#createMemberFiles(id, create),
      );
    };
    if (order === null) return found(intent.origin);
    const text = recoveryOrderText(facts);
    if (order.kind !== "restore")
      return this.#attemptRecoveryOrder(text, () => found(NO_CLUSTER_TOKEN_OR_BACKUP));
    if (backupPath === null) await this.#requireUploadedBackup(text, intent.self);
    const origin = { ...intent.origin, backupPath: backupPath ?? this.#backupReceiver.backupPath };
    await this.#attemptRecoveryOrder(text, () => found(origin)).finally(() =>
      this.#backupReceiver.expectBackupForRecoveryOrder("").catch(nullIfRaftKvError),
    );
  }

  async #requireUploadedBackup(order: string, { address }: NamedPeer): Promise<void> {
    this.#throwIfRecoveryFailedRecently(order);
    await checkDiskIsWritable(this.#member.dependenciesForStartupStep());
    await this.#backupReceiver.expectBackupForRecoveryOrder(order);
    if (this.#backupReceiver.isComplete) return;
    const send = `raftkv snapshot restore ARCHIVE --to ${address} --order ${order} --tls DIRECTORY`;
    throw new RaftKvError(
      "unavailable",
      `the backup has not arrived yet. The chart sends it: see the log of the container "restore", in the backup pod or in the restore pod. Without the chart, run "${send}"`,
    );
  }

  async #forceNewCluster(isCopy: boolean, facts: StartupFacts): Promise<void> {
    const { intent } = facts;
    const { id, condition } = requireOwnFiles(facts);
    const server = this.#member.dependenciesForStartupStep(id);
    const announce: ForcedStartAnnouncer = (former, notice) =>
      announceForceNewClusterToPeers(server, former, notice, prefersJoiningToBootstrapping(intent));
    const force = async (): Promise<void> => {
      this.#member.stopReportingFileStateToPeers();
      if (condition === "retired")
        server.log.warn(
          "forcing a cluster from retired files: the files with which this member has rejoined have later writes",
        );
      if (intent.kind === "automatic")
        return forceNewClusterForRecoveryOrder(server, facts, isCopy, server.system.randomId(), announce);
      const { revisionBump } = requireDefined(intent.forceNewCluster, "the operator has asked for a force");
      const mark = new ForcedStartMarker(server.fs, server.stateDirectory, id);
      await forceNewCluster(server, mark, revisionBump, server.system.randomId(), announce);
    };
    return intent.kind === "automatic"
      ? this.#attemptRecoveryOrder(recoveryOrderText(facts), force)
      : force();
  }

  async #setFilesAside(facts: StartupFacts): Promise<void> {
    const own = requireOwnFiles(facts);
    const server = this.#member.dependenciesForStartupStep();
    const { backupPath, archive, revisionBump } = asAutoJoinIntent(facts.intent).origin;
    // If a restore is about to replace the files of an active member, first check that the backup is readable.
    if (isActiveMembership(own) && backupPath !== null) {
      await this.#attemptRecoveryOrder(recoveryOrderText(facts), async () => {
        const backup = await openBackup(server, archive ?? backupPath, revisionBump, this.#options.stop);
        await backup[Symbol.asyncDispose]();
      });
    }
    const directory = await setMemberFilesAside(server, own);
    const { clusterId, id, standing } = own;
    server.log.warn("this member has set its files aside, and joins anew", {
      clusterId,
      id,
      standing,
      directory,
    });
  }

  /** Prepares the directory for the files of member `id`, which `create` writes. */
  async #createMemberFiles(
    id: MemberId,
    create: (server: MemberSetupContext) => Promise<void>,
  ): Promise<void> {
    const { intent, stateDirectory, writesPlaceholderDb } = this.#options;
    const server = this.#member.dependenciesForStartupStep(id);
    const { fs } = server;
    this.#member.stopReportingFileStateToPeers();
    if (intent.kind === "automatic") {
      // Set aside any files from an interrupted attempt to create this member, because this attempt may use another
      // member id.
      const local = await readLocalState(server, intent);
      if ((await listServerIdsOnDisk(fs, stateDirectory)).length > 0)
        await setMemberFilesAside(server, local.kind === "files" ? local : null);
      await checkDiskIsWritable(server);
      if (writesPlaceholderDb) await markPlaceholderDbNeeded(fs, stateDirectory);
    } else if (intent.forceNewCluster !== null) {
      // Ignore --force-new-cluster on a member without data. Its flags may have been copied from the member that forced
      // the new cluster.
      await new ForcedStartMarker(fs, stateDirectory, id).ignoreForceFlagAtFirstStart(server.log);
    }
    await create(server);
    this.hasCreatedFiles = true;
    if (writesPlaceholderDb) await markPlaceholderDbNeeded(fs, stateDirectory);
  }

  async #attemptRecoveryOrder(order: string, act: () => Promise<void>): Promise<void> {
    this.#throwIfRecoveryFailedRecently(order);
    try {
      await act();
    } catch (cause) {
      const { problem, advice } = raftKvErrorOrRethrow(cause);
      const error = new RaftKvError(
        "unavailable",
        `the order ${order} has failed, and is tried again: ${problem}`,
        { advice },
      );
      this.#failedRecoveryOrder = { text: order, error, atMs: this.#options.system.clock.nowMs() };
      throw error;
    }
  }

  #throwIfRecoveryFailedRecently(order: string): void {
    const failed = this.#failedRecoveryOrder;
    if (
      failed?.text === order &&
      this.#options.system.clock.nowMs() < failed.atMs + RECOVERY_ORDER_RETRY_DELAY_MS
    )
      throw failed.error;
  }
}

function recoveryOrderText({ intent, survey }: StartupFacts): string {
  return survey?.platformState?.recoveryOrderText || asAutoJoinIntent(intent).recoveryOrderText;
}

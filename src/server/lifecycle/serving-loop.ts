/**
 * Calls `decide` periodically while a member serves. If the chosen step would change the data files, the process
 * restarts and carries out the step at startup. While the cluster has a leader, only the leader surveys the peers.
 */
import type { ServerStatus } from "../../../proto/raft.ts";
import { tellProcessItBelongsToCluster } from "../../api/peer/peer-check.ts";
import { assert } from "../../base/assert.ts";
import { RaftKvError, raftKvErrorOrRethrow, nullIfRaftKvError } from "../../base/errors.ts";
import { waitForNextPoll, pause } from "../../base/clock.ts";
import type { Node } from "../../engine/node/node.ts";
import { NeedsRestartError } from "../../base/process/needs-restart.ts";
import { ClusterResizer } from "../membership/resizer.ts";
import type { MemberComponents } from "../options.ts";
import type { MemberLifecycleHooks, LifecycleHookDependencies } from "../server.ts";
import {
  adviceText,
  abandonedFilesText,
  leaderlessText,
  manualRecoveryAdviceText,
  ignoredRecoveryOrderText,
  waitingText,
} from "./advice.ts";
import { MAX_WAIT_FOR_CLAIM_RPC_MS } from "./facts/callers.ts";
import { type StartupDecision, StartupFactCollector } from "./facts/observer.ts";
import type { StateLocation } from "./facts/own-files.ts";
import { type SurveyAnswer, replicaStateFromStatus } from "./facts/survey.ts";
import { mayBeBootstrappedByMistake } from "./model/claims.ts";
import {
  type StartupFacts,
  type ReplicaState,
  EMPTY_SURVEY,
  type OwnFilesState,
  type PeerSurvey,
  isLeading,
  isOnlyVoter,
} from "./model/facts.ts";
import { isFromOtherInstallation, isActiveMembership } from "./model/own-peer-state.ts";
import type { ServeStep } from "./model/step.ts";
import { RepeatSuppressingLog } from "./repeating-log.ts";
import { persistLifecycleDecision } from "./steps/marking.ts";

const LIFECYCLE_CHECK_INTERVAL_MS = 1000;
const SURVEY_INTERVAL_WHILE_LEADING_MS = 5000;
const STATUS_TIMEOUT_MS = 1000;
/**
 * How long the platform's state is cached. A watch normally reports changes, but it can fail silently. The leader's TTL
 * is shorter because of scale-downs: a stopping member waits only 20 s for the leader to remove it.
 */
const PLATFORM_STATE_TTL_ON_LEADER_MS = 10_000;
const PLATFORM_STATE_TTL_ON_FOLLOWER_MS = 60_000;

export class LifecycleLoopWhileServing implements MemberLifecycleHooks {
  readonly #memberComponents: MemberComponents;
  readonly #node: Node;
  readonly #stateDirectoryLocation: StateLocation;
  readonly #factCollector: StartupFactCollector;
  /** Adapts the membership to the desired size; null without --auto-join. */
  readonly #resizer: ClusterResizer | null;
  readonly #log: RepeatSuppressingLog;
  readonly #bootstrappedAtMs: number | undefined;
  #ownFiles: OwnFilesState;
  /** Set once clients have been refused in expectation of a Claim. That happens at most once, and ends by `endMs`. */
  #waitForClaim: { readonly endMs: number; readonly admitClients: () => void } | null = null;
  #nextSurveyAtMs = -Infinity;
  #termOfLastHandover = 0;

  constructor(
    server: MemberComponents,
    local: OwnFilesState,
    { files, node, members }: LifecycleHookDependencies,
  ) {
    const { options, callingClusterTracker, incidents } = server;
    const { intent, stateDirectory } = options;
    // Take the identity from the opened files, because a repair may have recovered fields that `local` lacks.
    const { clusterId, formerClusters = [], yieldsToClaims = false } = files.identity;
    this.#memberComponents = server;
    this.#node = node;
    this.#bootstrappedAtMs = files.identity.bootstrappedAtMs;
    this.#stateDirectoryLocation = { fs: files.fs, stateDirectory };
    this.#ownFiles = {
      ...local,
      clusterId,
      formerClusters,
      yieldsToClaims,
      condition: "intact",
      startupPhase: "opened",
    };
    callingClusterTracker.takeClaimRequest();
    callingClusterTracker.onUnexplainedRaftMessage = () => this.#refuseClientsUntilClaimIsJudged();
    this.#factCollector = new StartupFactCollector(options, () => server, callingClusterTracker);
    this.#resizer =
      intent.kind === "manual"
        ? null
        : new ClusterResizer(server, intent, this.#stateDirectoryLocation, this.#ownFiles, node, members);
    this.#log = new RepeatSuppressingLog(server.log, server.system.clock);
    incidents.invalidatedRecoveryOrderText = local.refusedOrder;
    if (intent.kind === "automatic") incidents.recoveryAdvice = "";
  }

  /**
   * Runs `decide` again if the opened log shows that this member is the only voter, or that its files were copied from
   * another deployment, such as another Kubernetes namespace. Call it before the Raft node starts, because a sole voter
   * elects itself at once.
   */
  async confirmSafeToStartNode(): Promise<void> {
    const { options, system, log } = this.#memberComponents;
    if (options.intent.kind === "manual") return;
    if (
      !isOnlyVoter(this.#replicaState()) &&
      !isFromOtherInstallation(options.intent, this.#ownFilesWithFreshLogSummary())
    )
      return;
    this.#factCollector.markStartupWaitBegun();
    for (; !options.stop.aborted; await pause(system.clock, LIFECYCLE_CHECK_INTERVAL_MS)) {
      const decision = await this.#factCollector.decide(this.#ownFilesWithFreshLogSummary());
      const { step, facts } = decision;
      if (step.kind === "wait" && step.waitReason === "noPlatform") continue;
      const why = await this.#runStep(decision);
      if (why !== null) throw new NeedsRestartError("starting again to rejoin", why);
      if (options.intent.platform !== null && facts.survey?.platformState === null)
        log.warn("the only voter starts without the record, which would show if its files are an old copy");
      return;
    }
    throw new RaftKvError("unavailable", "stopped before the record was read");
  }

  async runUntilRestartNeeded(stop: AbortSignal): Promise<string | null> {
    this.#ownFiles = { ...this.#ownFiles, startupPhase: "serving" };
    for (
      ;
      !stop.aborted;
      await waitForNextPoll(
        this.#memberComponents.system.clock,
        this.#resizer?.reconcileIntervalMs ?? LIFECYCLE_CHECK_INTERVAL_MS,
      )
    ) {
      const admitClients = this.#isWaitForClaimOver() ? this.#waitForClaim?.admitClients : undefined;
      const survey = await this.#survey();
      if (stop.aborted) break;
      this.#factCollector.recordLeaderSeen(this.#node.health.leaderLastSeenAtMs);
      const why = await this.#runStep(
        this.#factCollector.decideFromSurvey(this.#ownFilesWithFreshLogSummary(), survey),
      );
      if (why !== null) return why;
      admitClients?.();
      await this.#resizer?.reconcileWithPlatform(survey).catch(nullIfRaftKvError);
    }
    return null;
  }

  async waitUntilSafeToStop(drain: () => Promise<void>): Promise<void> {
    await this.#resizer?.waitForScaleDownRemoval(drain, () => !isActiveMembership(this.#ownFiles));
  }

  get #mayHaveToReturnToOtherCluster(): boolean {
    const { intent } = this.#memberComponents.options;
    return intent.kind === "manual" && mayBeBootstrappedByMistake(this.#ownFilesWithFreshLogSummary());
  }

  /** A cluster's Raft messages arrive seconds before its Claim. Writes in between would be missing from that cluster. */
  #refuseClientsUntilClaimIsJudged(): void {
    if (this.#waitForClaim !== null || !this.#mayHaveToReturnToOtherCluster) return;
    const { clientRefusals, system } = this.#memberComponents;
    const why = "another cluster calls this member, which checks whether it belongs to that cluster";
    this.#log.warn(why);
    this.#waitForClaim = {
      endMs: system.clock.nowMs() + MAX_WAIT_FOR_CLAIM_RPC_MS,
      admitClients: clientRefusals.refuseUntilLifted(why),
    };
  }

  #isWaitForClaimOver(): boolean {
    const { callingClusterTracker, options, system } = this.#memberComponents;
    return (
      callingClusterTracker.idOfClusterThatBlocksBootstrap(options.intent) === null ||
      system.clock.nowMs() >= (this.#waitForClaim?.endMs ?? Infinity)
    );
  }

  async #survey(): Promise<PeerSurvey> {
    const { intent, peerAddressesFromFlags } = this.#memberComponents.options;
    const { clock } = this.#memberComponents.system;
    const claimants = this.#mayHaveToReturnToOtherCluster
      ? this.#factCollector.addressesOfClaimingCluster()
      : [];
    if (claimants.length > 0)
      return this.#factCollector.survey(this.#ownFilesWithFreshLogSummary(), EMPTY_SURVEY, {
        extraAddressesToAsk: claimants,
      });
    const own = this.#replicaState();
    const isForced = this.#ownFiles.formerClusters.length > 0;
    // A member also surveys addresses outside its configuration in two cases:
    // - Its cluster has replaced another, as with --force-new-cluster. A former peer may have forced a competing
    //   cluster.
    // - It is the sole voter. Its files may be an old copy, and its real cluster may have grown since.
    const looksFurther = isForced || (intent.kind === "automatic" && isOnlyVoter(own));
    const isDue = clock.nowMs() >= this.#nextSurveyAtMs || (looksFurther && isOnlyVoter(own));
    const asksPeers = own.leaderId === null || (isLeading(own) && isDue);
    const searches = intent.kind === "automatic" && own.leaderId === null;
    const hasPlatform = intent.kind === "automatic" && intent.platform !== null;
    const wanted =
      hasPlatform || searches || (asksPeers && looksFurther)
        ? await this.#factCollector.readDesiredMembers({ maxCacheAgeMs: platformCacheTtlMs(own) })
        : EMPTY_SURVEY;
    if (!asksPeers) return { ...EMPTY_SURVEY, ...wanted };
    this.#nextSurveyAtMs = clock.nowMs() + SURVEY_INTERVAL_WHILE_LEADING_MS;
    const onAnswer = (answer: SurveyAnswer): boolean => this.#handleSurveyAnswer(answer);
    if (searches)
      return this.#factCollector.survey(this.#ownFilesWithFreshLogSummary(), wanted, { onAnswer });
    const further =
      intent.kind === "manual" ? peerAddressesFromFlags : wanted.desiredMembers.map(({ address }) => address);
    return this.#factCollector.survey(this.#ownFilesWithFreshLogSummary(), wanted, {
      extraAddressesToAsk: looksFurther ? further : [],
      detailLevel: "status",
      timeoutMs: STATUS_TIMEOUT_MS,
      onAnswer,
    });
  }

  /**
   * Returns whether a survey answer shows that this member's cluster has been replaced.
   *
   * The server at a member's address may also answer with the wrong cluster id or member id. That server gets a Claim
   * RPC, which tells it that this cluster lists its address.
   */
  #handleSurveyAnswer(answer: SurveyAnswer): boolean {
    const { clusterId } = this.#ownFiles;
    if (answer.kind === "holder" && answer.formerClusters.includes(clusterId)) return true;
    const { configuration } = this.#node.status();
    const { status, address } = answer;
    if (status?.clusterId === clusterId) this.#cancelPrintedOrder(status);
    const member = configuration.find(
      (each) => this.#memberComponents.addresses.addressToDial(each) === address,
    );
    if (
      member !== undefined &&
      status !== null &&
      (status.clusterId !== clusterId || status.id !== member.id)
    )
      tellProcessItBelongsToCluster(this.#memberComponents, clusterId, configuration, member).catch(
        nullIfRaftKvError,
      );
    return false;
  }

  /**
   * A peer that was cut off may have printed a recovery order, which an operator may have written down. Only an election
   * cancels the order. So if this member has led all the time, it hands over when the peer is back.
   */
  #cancelPrintedOrder({ id, leaderId, vitals }: ServerStatus): void {
    const { intent } = this.#memberComponents.options;
    const own = this.#node.status();
    if (intent.kind === "manual" || intent.platform !== null || leaderId !== own.id) return;
    if ((vitals?.printedOrderTerm ?? -1) < own.currentTerm || this.#termOfLastHandover === own.currentTerm)
      return;
    this.#termOfLastHandover = own.currentTerm;
    this.#memberComponents.log.info("handing over, to cancel the recovery order that a member has printed", {
      id,
    });
    void this.#node.transferLeadership(null);
  }

  /**
   * Carries out a decision. Resolves to the reason for restarting the process, or to null to keep serving. Rejects if
   * the member must exit, which happens only without --auto-join.
   */
  async #runStep({ step, facts }: StartupDecision): Promise<string | null> {
    const { clientRefusals, options, incidents } = this.#memberComponents;
    switch (step.kind) {
      case "serve":
        this.#publishRecoveryAdvice(step, facts);
        return null;
      case "refuseOrder":
        if (step.needsRead && (await this.#node.awaitLinearizableRead()).kind !== "ready") return null;
        if (
          (await persistLifecycleDecision(this.#stateDirectoryLocation, step, facts).catch(
            nullIfRaftKvError,
          )) === null ||
          facts.survey?.platformState?.clusterRecord
        )
          return null;
        this.#ownFiles = { ...this.#ownFiles, refusedOrder: step.text };
        incidents.invalidatedRecoveryOrderText = step.text;
        return null;
      case "giveUp": {
        const why = abandonedFilesText(step.standing, this.#ownFiles.clusterId);
        clientRefusals.refuseUntilLifted(why);
        this.#ownFiles = { ...this.#ownFiles, standing: step.standing };
        await persistLifecycleDecision(this.#stateDirectoryLocation, step, facts);
        return why;
      }
      case "fence": {
        clientRefusals.refuseUntilLifted("this member gives way to another cluster");
        const error = await persistLifecycleDecision(this.#stateDirectoryLocation, step, facts).catch(
          raftKvErrorOrRethrow,
        );
        if (error === undefined)
          return `this member has bootstrapped an empty cluster, but belongs to cluster ${step.claim?.clusterId}`;
        if (options.intent.kind === "manual") throw error;
        return error.message;
      }
      case "wait":
        return waitingText(step, facts, options.stateDirectory, null);
      default:
        assert(
          ["force", "found", "putAway"].includes(step.kind),
          `a member that serves has no step ${step.kind}`,
        );
        return "it has an order to carry out";
    }
  }

  #publishRecoveryAdvice({ advice, memberOfCompetingCluster }: ServeStep, facts: StartupFacts): void {
    const { incidents, options } = this.#memberComponents;
    if (memberOfCompetingCluster !== null)
      incidents.recordCompetingCluster(memberOfCompetingCluster.clusterId, memberOfCompetingCluster.members);
    if (options.intent.kind === "manual") return this.#log.warn(manualRecoveryAdviceText(facts));
    const hasLeader = this.#node.status().leaderId !== null;
    incidents.recoveryAdvice = advice === null || hasLeader ? "" : adviceText(advice, facts);
    if (advice === null) return;
    if (advice.remedy?.kind === "force") incidents.printedOrderTerm = advice.remedy.lastValidTerm;
    if (hasLeader) this.#log.warn(ignoredRecoveryOrderText(advice, facts), Infinity);
    else this.#log.warn(leaderlessText(advice, facts));
  }

  #ownFilesWithFreshLogSummary(): OwnFilesState {
    const own = { ...this.#ownFiles, logSummary: this.#replicaState() };
    if (this.#bootstrappedAtMs === undefined) return own;
    return { ...own, msSinceBootstrap: this.#memberComponents.system.nowEpochMs() - this.#bootstrappedAtMs };
  }

  #replicaState(): ReplicaState {
    const { id, role, currentTerm, leaderId, lastLogIndex, abstains, configuration, configurationIndex } =
      this.#node.status();
    return replicaStateFromStatus({
      id,
      clusterId: this.#ownFiles.clusterId,
      processId: this.#memberComponents.processId,
      role,
      term: currentTerm,
      ...(leaderId !== null && { leaderId }),
      lastLogIndex,
      lastLogTerm: this.#node.termAt(lastLogIndex) ?? 0,
      abstains,
      members: configuration,
      configurationIndex,
      commitIndex: this.#node.status().commitIndex,
      archives: this.#node.logFeed.archiveProgress.statuses(),
      damagedValues: this.#node.health.damagedValueCount,
    });
  }
}

/**
 * Returns how old the cached platform state may be. A leaderless member needs it fresh, because it may carry out a
 * recovery order.
 */
function platformCacheTtlMs(own: ReplicaState): number {
  if (own.leaderId === null) return 0;
  return isLeading(own) ? PLATFORM_STATE_TTL_ON_LEADER_MS : PLATFORM_STATE_TTL_ON_FOLLOWER_MS;
}

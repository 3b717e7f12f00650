/** Gathers the facts from which a member decides its next step, and remembers those that later decisions need. */
import { assert } from "../../../base/assert.ts";
import { RaftKvError, raftKvErrorOrRethrow } from "../../../base/errors.ts";
import { raceTimer, type Clock } from "../../../base/clock.ts";
import { findMemberById } from "../../../engine/raft/configuration.ts";
import type { ServerOptionsWithoutId } from "../../options.ts";
import { groupPeersByCluster } from "../model/clusters.ts";
import { addressesToSurvey, factsAfterSurvey, factsAfterClaimRpc } from "../model/contacts.ts";
import { decide } from "../model/decide.ts";
import {
  type StartupFacts,
  type LocalState,
  EMPTY_SURVEY,
  NO_REMEMBERED_FACTS,
  type NoFiles,
  type OwnFilesState,
  type RememberedFacts,
  type PeerSurvey,
  type SurveyedPeer,
  peersWithData,
  isLeading,
  ownReplicaState,
} from "../model/facts.ts";
import { parseRecoveryOrder } from "../model/order.ts";
import { isActiveMembership, stateToReportToPeers } from "../model/own-peer-state.ts";
import {
  type Platform,
  type PlatformState,
  type PlatformReadOptions,
  desiredPeers,
} from "../model/platform.ts";
import type { StartupStep } from "../model/step.ts";
import { confirmLeadershipAndReadStatus } from "../steps/joining.ts";
import type { CallingClusterTracker } from "./callers.ts";
import { type SurveyQuery, type SurveyDependencies, surveyPeers } from "./survey.ts";

const SURVEY_TIMEOUT_MS = 2000;
/** Reads of the platform (Kubernetes) time out, so that a member with files can start and stop while the platform is down. */
const PLATFORM_TIMEOUT_MS = 3000;
const UNCACHED_READ: PlatformReadOptions = { maxCacheAgeMs: 0 };

export interface StartupDecision {
  readonly step: StartupStep;
  readonly facts: StartupFacts;
}

type DesiredMembersLookupResult = Pick<
  PeerSurvey,
  "platformState" | "desiredMembers" | "memberLookupFailure"
>;

export class StartupFactCollector {
  readonly #options: ServerOptionsWithoutId;
  readonly #getSurveyDependencies: () => SurveyDependencies;
  readonly #incomingCalls: CallingClusterTracker;
  readonly #clock: Clock;
  #factsKeptBetweenSteps: RememberedFacts = NO_REMEMBERED_FACTS;
  #startupWaitBeganAtMs: number | null = null;
  #leaderSeenAtMs: number;

  constructor(
    options: ServerOptionsWithoutId,
    surveyor: () => SurveyDependencies,
    callers: CallingClusterTracker,
  ) {
    this.#options = options;
    this.#getSurveyDependencies = surveyor;
    this.#incomingCalls = callers;
    this.#clock = options.system.clock;
    this.#leaderSeenAtMs = this.#clock.nowMs();
  }

  /** Starts the clock for `StartupFacts.waitedForPeersOrPlatformMs`, unless it is already running. */
  markStartupWaitBegun(): void {
    this.#startupWaitBeganAtMs ??= this.#clock.nowMs();
  }

  /** Records when the Raft node last had a leader. The surveys alone would miss a leader that lasted only briefly. */
  recordLeaderSeen(atMs: number | null): void {
    if (atMs !== null) this.#leaderSeenAtMs = Math.max(this.#leaderSeenAtMs, atMs);
  }

  /** Returns the other members of a cluster whose Claim awaits a decision. */
  addressesOfClaimingCluster(): readonly string[] {
    const { ownAddressInOtherCluster, lastSeenCluster } = this.#updateFactsFromIncomingCalls();
    return ownAddressInOtherCluster === null ? [] : (lastSeenCluster?.addresses ?? []);
  }

  /** Decides the next step, and surveys the peers first if the decision needs that. */
  async decide(local: LocalState): Promise<StartupDecision> {
    const unasked = this.decideFromSurvey(local, null);
    if (unasked.step.kind !== "survey") return unasked;
    assert(local.kind !== "etcd", "a conversion needs no survey");
    // After a failure, the platform's client backs off: for some seconds, it rejects reads that have options, such as
    // UNCACHED_READ. A member that is about to serve passes no options, so that its read is always attempted. This
    // matters for a sole voter. Only the platform can reveal that the voter's files are an old copy, and the voter
    // waits only briefly for that answer.
    const isAboutToServe = local.kind === "files" && local.startupPhase === "opened";
    const wanted = await this.readDesiredMembers(isAboutToServe ? undefined : UNCACHED_READ);
    return this.decideFromSurvey(local, await this.survey(local, wanted));
  }

  decideFromSurvey(local: LocalState, survey: PeerSurvey | null): StartupDecision {
    const { intent } = this.#options;
    const nowMs = this.#clock.nowMs();
    if (survey !== null && intent.kind === "automatic")
      this.#factsKeptBetweenSteps = factsAfterSurvey(this.#factsKeptBetweenSteps, survey);
    if (this.#seesLeader(local, survey)) this.#leaderSeenAtMs = nowMs;
    const facts: StartupFacts = {
      intent,
      local,
      survey,
      rememberedFacts: this.#updateFactsFromIncomingCalls(),
      waitedForPeersOrPlatformMs: nowMs - (this.#startupWaitBeganAtMs ?? nowMs),
      leaderlessMs: nowMs - this.#leaderSeenAtMs,
    };
    // `ownAddressInOtherCluster` is set when another cluster reports that it lists this address (the Claim RPC). A
    // serving member uses that report once, and forgets it. If the conflict persists, the other cluster reports it
    // again.
    if (local.kind === "files" && local.startupPhase === "serving")
      this.#factsKeptBetweenSteps = { ...this.#factsKeptBetweenSteps, ownAddressInOtherCluster: null };
    return { step: decide(facts), facts };
  }

  /** Resolves to the desired members: from the platform, or else from the list of initial members. */
  async readDesiredMembers(poll?: PlatformReadOptions): Promise<DesiredMembersLookupResult> {
    const { intent } = this.#options;
    if (intent.kind === "manual") return EMPTY_SURVEY;
    try {
      if (intent.platform === null)
        return {
          platformState: null,
          desiredMembers: await intent.peers.initialMembers(),
          memberLookupFailure: "",
        };
      const view = await readPlatformStateWithTimeout(intent.platform, this.#clock, poll);
      return {
        platformState: view,
        desiredMembers: desiredPeers(intent.peers, view),
        memberLookupFailure: "",
      };
    } catch (error) {
      return {
        platformState: null,
        desiredMembers: [],
        memberLookupFailure: raftKvErrorOrRethrow(error).message,
      };
    }
  }

  /** Surveys the peers. The default query suits a member that is not serving yet. `changes` overrides fields of that query. */
  async survey(
    local: NoFiles | OwnFilesState,
    wanted: DesiredMembersLookupResult,
    changes: Partial<SurveyQuery> = {},
  ): Promise<PeerSurvey> {
    const { intent } = this.#options;
    const answers = await surveyPeers(this.#getSurveyDependencies(), {
      ...this.#buildSurveyQuery(local, wanted),
      ...changes,
    });
    if (intent.kind === "manual") return { ...wanted, peers: answers, isOwnRemovalConfirmed: false };
    // A peer that is still converting etcd's files also answers as "empty". On a platform, `waitingAt` tells the two
    // apart: a peer that really has no data always sets that field.
    const peers = answers.map((answer): SurveyedPeer => {
      const isConverting = intent.platform !== null && answer.kind === "empty" && !answer.status?.waitingAt;
      return isConverting ? { kind: "starting", hasFiles: true, address: answer.address } : answer;
    });
    return {
      ...wanted,
      peers,
      isOwnRemovalConfirmed: local.kind === "files" && (await this.#isOwnRemovalConfirmed(local, peers)),
    };
  }

  #buildSurveyQuery(local: NoFiles | OwnFilesState, wanted: DesiredMembersLookupResult): SurveyQuery {
    const { intent, peerAddressesFromFlags } = this.#options;
    const rememberedFacts = this.#updateFactsFromIncomingCalls();
    const own = local.kind === "files" && isActiveMembership(local) ? local : null;
    const query = { ownId: own?.id ?? null, timeoutMs: SURVEY_TIMEOUT_MS };
    if (intent.kind === "manual") {
      const all = [
        ...(intent.rejoinsIfListedByCluster ? intent.ownAddresses : []),
        ...peerAddressesFromFlags,
        ...(rememberedFacts.lastSeenCluster?.addresses ?? []),
        ...(own?.claimingCluster?.addresses ?? []),
      ];
      const members = ownReplicaState(local)?.members ?? [];
      return {
        ...query,
        clusterId: own?.clusterId ?? "",
        extraAddressesToAsk: all,
        members,
        otherOwnAddresses: intent.ownAddresses,
        detailLevel: "status",
      };
    }
    const peerState = stateToReportToPeers(intent, local, wanted.platformState);
    const former = local.kind === "files" && local.replaces ? { clusterId: local.replaces } : null;
    const meant =
      own ??
      wanted.platformState?.clusterRecord ??
      former ??
      rememberedFacts.lastSeenCluster ??
      parseRecoveryOrder(intent.recoveryOrderText);
    return {
      ...query,
      clusterId: meant?.clusterId ?? "",
      ownAddress: intent.self.address,
      extraAddressesToAsk: addressesToSurvey(intent, local, wanted, rememberedFacts),
      members: peerState.kind === "holder" ? peerState.members : [],
      detailLevel: "logs",
    };
  }

  /**
   * Resolves to whether this member was removed from its cluster. The leader must first confirm its leadership with a
   * majority, because a deposed leader may have an outdated member list, and an uncommitted removal can be undone.
   */
  async #isOwnRemovalConfirmed(local: OwnFilesState, peers: readonly SurveyedPeer[]): Promise<boolean> {
    const cluster = groupPeersByCluster(peers).find(({ clusterId }) => clusterId === local.clusterId);
    const leader = cluster?.members.find(({ address }) => address === cluster.leaderAddress);
    if (
      !cluster ||
      !leader ||
      !isActiveMembership(local) ||
      findMemberById(cluster.members, local.id) !== null
    )
      return false;
    const confirmed = await confirmLeadershipAndReadStatus(
      this.#getSurveyDependencies().authenticator,
      local.clusterId,
      leader.id,
      leader.address,
    );
    return typeof confirmed !== "string" && findMemberById(confirmed.status.members, local.id) === null;
  }

  #seesLeader(local: LocalState, survey: PeerSurvey | null): boolean {
    const own = local.kind === "files" && isActiveMembership(local) ? local : null;
    if (own?.startupPhase === "serving") return ownReplicaState(own)?.leaderId !== null;
    const meant = survey?.platformState?.clusterRecord ?? own;
    return peersWithData(survey?.peers ?? []).some(
      (peer) => isLeading(peer) && peer.clusterId === (meant ?? peer).clusterId,
    );
  }

  #updateFactsFromIncomingCalls(): RememberedFacts {
    const claim = this.#incomingCalls.takeClaimRequest();
    if (claim !== null) this.#factsKeptBetweenSteps = factsAfterClaimRpc(this.#factsKeptBetweenSteps, claim);
    return {
      ...this.#factsKeptBetweenSteps,
      wasDialedFromAnotherMachine: this.#incomingCalls.wasDialedFromAnotherMachine,
      idOfClusterThatBlocksBootstrap: this.#incomingCalls.idOfClusterThatBlocksBootstrap(
        this.#options.intent,
      ),
    };
  }
}

/** Reads the platform's state. Rejects with RaftKvError "unavailable" on a failure or timeout. */
export function readPlatformStateWithTimeout(
  platform: Platform,
  clock: Clock,
  poll?: PlatformReadOptions,
): Promise<PlatformState> {
  return raceTimer(
    clock,
    PLATFORM_TIMEOUT_MS,
    () => platform.read(poll),
    () => Promise.reject(new RaftKvError("unavailable", `no answer within ${PLATFORM_TIMEOUT_MS} ms`)),
  );
}

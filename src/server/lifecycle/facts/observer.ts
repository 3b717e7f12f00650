/** Gathers the facts from which a member decides its next step, and remembers those that later decisions need. */
import { assert } from "../../../base/assert.ts";
import { RaftKvError, expectedError } from "../../../base/errors.ts";
import type { Clock } from "../../../base/clock.ts";
import { memberOf } from "../../../engine/raft/configuration.ts";
import type { MemberOptions } from "../../options.ts";
import { groupPeersByCluster } from "../model/clusters.ts";
import { addressesToSurvey, rememberSurvey, rememberMembershipNotice } from "../model/contacts.ts";
import { decide } from "../model/decide.ts";
import {
  type Facts,
  type LocalState,
  EMPTY_SURVEY,
  NO_REMEMBERED_FACTS,
  type NoFiles,
  type OwnFiles,
  type RememberedFacts,
  type PeerSurvey,
  type SurveyedPeer,
  peersWithData,
  isLeading,
  ownReplicaState,
} from "../model/facts.ts";
import { parseRecoveryOrder } from "../model/order.ts";
import { isActiveMembership, ownPeerState } from "../model/own-peer-state.ts";
import {
  type Platform,
  type PlatformState,
  type PollOptions,
  peersInOrdinalRange,
} from "../model/platform.ts";
import type { Step } from "../model/step.ts";
import { confirmLeader } from "../steps/joining.ts";
import type { IncomingClusterCalls } from "./callers.ts";
import { type SurveyQuery, type SurveyDependencies, surveyPeers } from "./survey.ts";

const ANSWER_TIMEOUT_MS = 2000;
/** The timeout for reading the platform (Kubernetes). A member with files must be able to start and stop without it. */
const PLATFORM_TIMEOUT_MS = 3000;
const UNCACHED_READ: PollOptions = { maxAgeMs: 0 };

export interface Decision {
  readonly step: Step;
  readonly facts: Facts;
}

type DesiredMembers = Pick<PeerSurvey, "platformState" | "desiredMembers" | "lookupFailure">;

export class FactCollector {
  readonly #options: MemberOptions;
  readonly #surveyDependencies: () => SurveyDependencies;
  readonly #incomingCalls: IncomingClusterCalls;
  readonly #clock: Clock;
  #rememberedFacts: RememberedFacts = NO_REMEMBERED_FACTS;
  #waitingSinceMs: number | null = null;
  #leaderSeenAtMs: number;

  constructor(options: MemberOptions, surveyor: () => SurveyDependencies, callers: IncomingClusterCalls) {
    this.#options = options;
    this.#surveyDependencies = surveyor;
    this.#incomingCalls = callers;
    this.#clock = options.system.clock;
    this.#leaderSeenAtMs = this.#clock.nowMs();
  }

  /** Starts the clock for `Facts.waitedMs`, unless it is already running. */
  startWaitTimer(): void {
    this.#waitingSinceMs ??= this.#clock.nowMs();
  }

  /** Decides the next step, and surveys the peers first if the decision needs that. */
  async decide(local: LocalState): Promise<Decision> {
    const unasked = this.decideFromSurvey(local, null);
    if (unasked.step.kind !== "survey") return unasked;
    assert(local.kind !== "etcd", "a conversion needs no survey");
    // Platform reads normally back off after a failure. Skip that backoff just before serving, because a sole voter
    // waits only briefly to learn which cluster id the platform has recorded.
    const isAboutToServe = local.kind === "files" && local.phase === "opened";
    const wanted = await this.readDesiredMembers(isAboutToServe ? undefined : UNCACHED_READ);
    return this.decideFromSurvey(local, await this.survey(local, wanted));
  }

  decideFromSurvey(local: LocalState, survey: PeerSurvey | null): Decision {
    const { intent } = this.#options;
    const nowMs = this.#clock.nowMs();
    if (survey !== null && intent.kind === "automatic")
      this.#rememberedFacts = rememberSurvey(this.#rememberedFacts, survey);
    if (this.#seesLeader(local, survey)) this.#leaderSeenAtMs = nowMs;
    const facts: Facts = {
      intent,
      local,
      survey,
      rememberedFacts: this.#factsWithIncomingCalls(),
      waitedMs: nowMs - (this.#waitingSinceMs ?? nowMs),
      leaderlessMs: nowMs - this.#leaderSeenAtMs,
    };
    // A Claim RPC, in which another cluster lists this address as its member, counts for one decision only. That
    // cluster sends the RPC again as long as it lists the address.
    if (local.kind === "files" && local.phase === "serving")
      this.#rememberedFacts = { ...this.#rememberedFacts, addressListedByCluster: null };
    return { step: decide(facts), facts };
  }

  /** Resolves to the desired members: from the platform, or else from the list of initial members. */
  async readDesiredMembers(poll?: PollOptions): Promise<DesiredMembers> {
    const { intent } = this.#options;
    if (intent.kind === "manual") return EMPTY_SURVEY;
    try {
      if (intent.platform === null)
        return {
          platformState: null,
          desiredMembers: await intent.peers.initialMembers(),
          lookupFailure: "",
        };
      const view = await readPlatformWithTimeout(intent.platform, this.#clock, poll);
      return {
        platformState: view,
        desiredMembers: peersInOrdinalRange(intent.peers, 0, view.wantedSize),
        lookupFailure: "",
      };
    } catch (error) {
      return { platformState: null, desiredMembers: [], lookupFailure: expectedError(error).message };
    }
  }

  /** Surveys the peers. `changes` overrides the default query, which suits a member that is not serving yet. */
  async survey(
    local: NoFiles | OwnFiles,
    wanted: DesiredMembers,
    changes: Partial<SurveyQuery> = {},
  ): Promise<PeerSurvey> {
    const { intent } = this.#options;
    const answers = await surveyPeers(this.#surveyDependencies(), {
      ...this.#buildSurveyQuery(local, wanted),
      ...changes,
    });
    if (intent.kind === "manual") return { ...wanted, peers: answers, isRemoved: false };
    // On a platform, an empty peer always reports `waitingAt`. If that field is missing, the peer only looks empty
    // because it is still converting etcd's files.
    const peers = answers.map((answer): SurveyedPeer => {
      const isConverting = intent.platform !== null && answer.kind === "empty" && !answer.status?.waitingAt;
      return isConverting ? { kind: "starting", hasFiles: true, address: answer.address } : answer;
    });
    return { ...wanted, peers, isRemoved: local.kind === "files" && (await this.#isRemoved(local, peers)) };
  }

  #buildSurveyQuery(local: NoFiles | OwnFiles, wanted: DesiredMembers): SurveyQuery {
    const { intent, contacts } = this.#options;
    const rememberedFacts = this.#factsWithIncomingCalls();
    const own = local.kind === "files" && isActiveMembership(local) ? local : null;
    const query = { ownId: own?.id ?? null, timeoutMs: ANSWER_TIMEOUT_MS };
    if (intent.kind === "manual") {
      const all = [
        ...(intent.rejoinsIfListed ? intent.addresses : []),
        ...contacts,
        ...(rememberedFacts.cluster?.addresses ?? []),
      ];
      const members = ownReplicaState(local)?.members ?? [];
      return {
        ...query,
        clusterId: own?.clusterId ?? "",
        contacts: all,
        members,
        aliases: intent.addresses,
        detailLevel: "status",
      };
    }
    const peerState = ownPeerState(intent, local, wanted.platformState);
    const former = local.kind === "files" && local.replaces ? { clusterId: local.replaces } : null;
    const meant =
      own ??
      wanted.platformState?.record ??
      former ??
      rememberedFacts.cluster ??
      parseRecoveryOrder(intent.order);
    return {
      ...query,
      clusterId: meant?.clusterId ?? "",
      ownAddress: intent.self.address,
      contacts: addressesToSurvey(intent, local, wanted, rememberedFacts),
      members: peerState.kind === "holder" ? peerState.members : [],
      detailLevel: "logs",
    };
  }

  /**
   * Resolves to whether this member was removed from its cluster. Only a leader that a majority confirms is trusted,
   * because a deposed leader may have an outdated member list, and an uncommitted removal can be undone.
   */
  async #isRemoved(local: OwnFiles, peers: readonly SurveyedPeer[]): Promise<boolean> {
    const cluster = groupPeersByCluster(peers).find(({ clusterId }) => clusterId === local.clusterId);
    const leader = cluster?.members.find(({ address }) => address === cluster.leader);
    if (!cluster || !leader || !isActiveMembership(local) || memberOf(cluster.members, local.id) !== null)
      return false;
    const confirmed = await confirmLeader(
      this.#surveyDependencies().authenticator,
      local.clusterId,
      leader.id,
      leader.address,
    );
    return typeof confirmed !== "string" && memberOf(confirmed.status.members, local.id) === null;
  }

  #seesLeader(local: LocalState, survey: PeerSurvey | null): boolean {
    const own = local.kind === "files" && isActiveMembership(local) ? local : null;
    if (own?.phase === "serving") return ownReplicaState(own)?.leaderId !== null;
    const meant = survey?.platformState?.record ?? own;
    return peersWithData(survey?.peers ?? []).some(
      (peer) => isLeading(peer) && peer.clusterId === (meant ?? peer).clusterId,
    );
  }

  #factsWithIncomingCalls(): RememberedFacts {
    const claim = this.#incomingCalls.takeMembershipNotice();
    if (claim !== null) this.#rememberedFacts = rememberMembershipNotice(this.#rememberedFacts, claim);
    return {
      ...this.#rememberedFacts,
      callingClusterId: this.#incomingCalls.clusterBlockingBootstrap(this.#options.intent),
    };
  }
}

/** Reads the platform's state. Rejects with RaftKvError "unavailable" on a failure or timeout. */
export function readPlatformWithTimeout(
  platform: Platform,
  clock: Clock,
  poll?: PollOptions,
): Promise<PlatformState> {
  const late = Promise.withResolvers<never>();
  const timer = clock.setTimer(PLATFORM_TIMEOUT_MS, () =>
    late.reject(new RaftKvError("unavailable", `no answer within ${PLATFORM_TIMEOUT_MS} ms`)),
  );
  return Promise.race([platform.read(poll), late.promise]).finally(() => timer.cancel());
}

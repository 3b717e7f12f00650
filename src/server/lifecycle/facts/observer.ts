/** Gathers the facts from which a member decides its next step, and remembers those that later decisions need. */
import { assert } from "../../../base/assert.ts";
import { RaftKvError, expectedError } from "../../../base/errors.ts";
import type { Clock } from "../../../base/clock.ts";
import { memberOf } from "../../../engine/raft/configuration.ts";
import type { MemberOptions } from "../../options.ts";
import { clustersAmong } from "../model/clusters.ts";
import { surveyContacts, rememberSurvey, rememberClaim } from "../model/contacts.ts";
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
  replicasAmong,
  isLeading,
  ownLog,
} from "../model/facts.ts";
import { parseOrder } from "../model/order.ts";
import { isInUse, ownPeerState } from "../model/own-peer-state.ts";
import { type Platform, type PlatformView, type PollOptions, peersBetween } from "../model/platform.ts";
import type { Step } from "../model/step.ts";
import { confirmLeader } from "../steps/joining.ts";
import type { CallingClusters } from "./callers.ts";
import { type SurveyQuery, type SurveyDependencies, takeSurvey } from "./survey.ts";

const ANSWER_TIMEOUT_MS = 2000;
/** The timeout for reading the platform (Kubernetes). A member with files must be able to start and stop without it. */
const PLATFORM_TIMEOUT_MS = 3000;
const UNCACHED_READ: PollOptions = { maxAgeMs: 0 };

export interface Decision {
  readonly step: Step;
  readonly facts: Facts;
}

type DesiredMembers = Pick<PeerSurvey, "view" | "wanted" | "failure">;

export class Observer {
  readonly #options: MemberOptions;
  readonly #surveyor: () => SurveyDependencies;
  readonly #callers: CallingClusters;
  readonly #clock: Clock;
  #rememberedFacts: RememberedFacts = NO_REMEMBERED_FACTS;
  #waitingSinceMs: number | null = null;
  #leaderSeenAtMs: number;

  constructor(options: MemberOptions, surveyor: () => SurveyDependencies, callers: CallingClusters) {
    this.#options = options;
    this.#surveyor = surveyor;
    this.#callers = callers;
    this.#clock = options.system.clock;
    this.#leaderSeenAtMs = this.#clock.nowMs();
  }

  /** Starts the clock for `Facts.waitedMs`, unless it is already running. */
  beginWaiting(): void {
    this.#waitingSinceMs ??= this.#clock.nowMs();
  }

  /** Decides the next step, and surveys the peers first if the decision needs that. */
  async decide(local: LocalState): Promise<Decision> {
    const unasked = this.decideWith(local, null);
    if (unasked.step.kind !== "survey") return unasked;
    assert(local.kind !== "etcd", "a conversion needs no survey");
    // Just before serving, read the platform even if it is backing off after a failure. A sole voter waits only briefly
    // for the platform's cluster record, and must not miss it.
    const isAboutToServe = local.kind === "files" && local.phase === "opened";
    const wanted = await this.readDesiredMembers(isAboutToServe ? undefined : UNCACHED_READ);
    return this.decideWith(local, await this.survey(local, wanted));
  }

  decideWith(local: LocalState, survey: PeerSurvey | null): Decision {
    const { intent } = this.#options;
    const nowMs = this.#clock.nowMs();
    if (survey !== null && intent.kind === "automatic")
      this.#rememberedFacts = rememberSurvey(this.#rememberedFacts, survey);
    if (this.#seesLeader(local, survey)) this.#leaderSeenAtMs = nowMs;
    const facts: Facts = {
      intent,
      local,
      survey,
      recalled: this.#factsWithIncomingCalls(),
      waitedMs: nowMs - (this.#waitingSinceMs ?? nowMs),
      leaderlessMs: nowMs - this.#leaderSeenAtMs,
    };
    // Forget that another cluster has listed this address as its member. That cluster repeats its Claim RPC as long as
    // this is true.
    if (local.kind === "files" && local.phase === "serving")
      this.#rememberedFacts = { ...this.#rememberedFacts, claimedAs: null };
    return { step: decide(facts), facts };
  }

  /** Resolves to the desired members: from the platform, or else from the list of initial members. */
  async readDesiredMembers(poll?: PollOptions): Promise<DesiredMembers> {
    const { intent } = this.#options;
    if (intent.kind === "manual") return EMPTY_SURVEY;
    try {
      if (intent.platform === null)
        return { view: null, wanted: await intent.peers.initialMembers(), failure: "" };
      const view = await readPlatformWithTimeout(intent.platform, this.#clock, poll);
      return { view, wanted: peersBetween(intent.peers, 0, view.wantedSize), failure: "" };
    } catch (error) {
      return { view: null, wanted: [], failure: expectedError(error).message };
    }
  }

  /** Surveys the peers. `changes` overrides the default query, which suits a member that is not serving yet. */
  async survey(
    local: NoFiles | OwnFiles,
    wanted: DesiredMembers,
    changes: Partial<SurveyQuery> = {},
  ): Promise<PeerSurvey> {
    const { intent } = this.#options;
    const answers = await takeSurvey(this.#surveyor(), { ...this.#queryOf(local, wanted), ...changes });
    if (intent.kind === "manual") return { ...wanted, peers: answers, isRemoved: false };
    // On a platform, an empty peer always reports `waitingAt`. If that field is missing, the peer only looks empty
    // because it is still converting etcd's files.
    const peers = answers.map((answer): SurveyedPeer => {
      const isConverting = intent.platform !== null && answer.kind === "empty" && !answer.status?.waitingAt;
      return isConverting ? { kind: "starting", hasFiles: true, address: answer.address } : answer;
    });
    return { ...wanted, peers, isRemoved: local.kind === "files" && (await this.#isRemoved(local, peers)) };
  }

  #queryOf(local: NoFiles | OwnFiles, wanted: DesiredMembers): SurveyQuery {
    const { intent, contacts } = this.#options;
    const recalled = this.#factsWithIncomingCalls();
    const own = local.kind === "files" && isInUse(local) ? local : null;
    const query = { ownId: own?.id ?? null, timeoutMs: ANSWER_TIMEOUT_MS };
    if (intent.kind === "manual") {
      const all = [
        ...(intent.rejoinsIfListed ? intent.addresses : []),
        ...contacts,
        ...(recalled.cluster?.addresses ?? []),
      ];
      const members = ownLog(local)?.members ?? [];
      return {
        ...query,
        clusterId: own?.clusterId ?? "",
        contacts: all,
        members,
        aliases: intent.addresses,
        asks: "status",
      };
    }
    const presence = ownPeerState(intent, local, wanted.view);
    const former = local.kind === "files" && local.replaces ? { clusterId: local.replaces } : null;
    const meant = own ?? wanted.view?.record ?? former ?? recalled.cluster ?? parseOrder(intent.order);
    return {
      ...query,
      clusterId: meant?.clusterId ?? "",
      ownAddress: intent.self.address,
      contacts: surveyContacts(intent, local, wanted, recalled),
      members: presence.kind === "holder" ? presence.members : [],
      asks: "logs",
    };
  }

  /**
   * Resolves to whether this member was removed. A majority must confirm it: a deposed leader may not know the member,
   * and an uncommitted removal can be undone.
   */
  async #isRemoved(local: OwnFiles, peers: readonly SurveyedPeer[]): Promise<boolean> {
    const cluster = clustersAmong(peers).find(({ clusterId }) => clusterId === local.clusterId);
    const leader = cluster?.members.find(({ address }) => address === cluster.leader);
    if (!cluster || !leader || !isInUse(local) || memberOf(cluster.members, local.id) !== null) return false;
    const confirmed = await confirmLeader(
      this.#surveyor().authenticator,
      local.clusterId,
      leader.id,
      leader.address,
    );
    return typeof confirmed !== "string" && memberOf(confirmed.status.members, local.id) === null;
  }

  #seesLeader(local: LocalState, survey: PeerSurvey | null): boolean {
    const own = local.kind === "files" && isInUse(local) ? local : null;
    if (own?.phase === "serving") return ownLog(own)?.leaderId !== null;
    const meant = survey?.view?.record ?? own;
    return replicasAmong(survey?.peers ?? []).some(
      (peer) => isLeading(peer) && peer.clusterId === (meant ?? peer).clusterId,
    );
  }

  #factsWithIncomingCalls(): RememberedFacts {
    const claim = this.#callers.takeClaim();
    if (claim !== null) this.#rememberedFacts = rememberClaim(this.#rememberedFacts, claim);
    return { ...this.#rememberedFacts, calledBy: this.#callers.calledBy(this.#options.intent) };
  }
}

/** Reads the platform's state. Rejects with RaftKvError "unavailable" on a failure or timeout. */
export function readPlatformWithTimeout(
  platform: Platform,
  clock: Clock,
  poll?: PollOptions,
): Promise<PlatformView> {
  const late = Promise.withResolvers<never>();
  const timer = clock.setTimer(PLATFORM_TIMEOUT_MS, () =>
    late.reject(new RaftKvError("unavailable", `no answer within ${PLATFORM_TIMEOUT_MS} ms`)),
  );
  return Promise.race([platform.read(poll), late.promise]).finally(() => timer.cancel());
}

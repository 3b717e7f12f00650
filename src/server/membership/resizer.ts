/**
 * Scales an --auto-join cluster to its desired size. The leader changes the membership, and keeps the
 * `PlatformClusterRecord` up to date. Each member refuses clients while it joins or leaves.
 */
import { preventMemberIdReuse } from "../../api/configuration-change.ts";
import type { Members } from "../../api/members.ts";
import { raftKvErrorOrRethrow, nullIfRaftKvError, RaftKvError } from "../../base/errors.ts";
import { pause, type Clock } from "../../base/clock.ts";
import type { Node } from "../../engine/node/node.ts";
import { findMemberById, votersOf } from "../../engine/raft/configuration.ts";
import { probeAll } from "../../net/probe.ts";
import type { MemberComponents } from "../options.ts";
import { writeMembershipRecord, type StateLocation } from "../lifecycle/facts/own-files.ts";
import { type AutoJoinSettings, type PlatformState, desiredPeers } from "../lifecycle/model/platform.ts";
import {
  shouldBeRemoved,
  isBeyondDesiredSize,
  mayServeClients,
  needsThirdMember,
  nextResize,
  type MemberResizeStatus,
  type DesiredMemberCount,
} from "./resizing.ts";
import { readPlatformStateWithTimeout } from "../lifecycle/facts/observer.ts";
import type { OwnMembershipRecord, OwnFilesState, PeerSurvey } from "../lifecycle/model/facts.ts";

/** The interval between two reads of the platform's desired size. */
const PLATFORM_POLL_MS = 2000;
/** The shorter poll interval while the member joins or leaves. */
const JOIN_OR_LEAVE_POLL_MS = 500;
const STATUS_TIMEOUT_MS = 1000;
/** How long a departing member waits for its removal after SIGTERM. Kubernetes kills the pod after 30 s. */
const REMOVAL_TIMEOUT_MS = 20_000;
/**
 * How long the leader waits before it removes a member, so that the member can finish its in-flight calls. A removed
 * member cannot finish them, because it no longer learns of commits.
 */
const REMOVAL_DRAIN_DELAY_MS = 3000;
/**
 * A learner that lags by at most this many entries counts as caught up, because under load it always lags a little. The
 * Raft core makes its own check before it promotes the learner.
 */
const MAX_LEARNER_LAG_ENTRIES = 4096;

const TOO_FEW_VOTERS_WARNING_INTERVAL_MS = 20_000;

const TOO_FEW_VOTERS_MESSAGE =
  "a new cluster refuses clients until three members vote. If a pod cannot start because its node is lost, delete its volume claim " +
  "and the pod. To serve from this member alone, scale to 1";
const JOINING_MESSAGE = "this member serves when it has joined, and a new cluster when it has its voters";
const LEAVING_MESSAGE = "this member is leaving its cluster";

export class ClusterResizer {
  readonly #memberComponents: MemberComponents;
  readonly #autoJoinSettings: AutoJoinSettings;
  readonly #clock: Clock;
  readonly #stateDirectoryLocation: StateLocation;
  readonly #node: Node;
  readonly #members: Members;
  readonly #formerClusterIds: readonly string[];
  #membershipRecord: OwnMembershipRecord;
  /**
   * A member refuses clients while it joins or leaves, and these callbacks end the refusal. The first is set only while
   * the member is joining, and the second only while it is leaving.
   */
  #admitClientsAfterJoin: (() => void) | null = null;
  #admitClientsIfRemovalCancelled: (() => void) | null = null;
  /** The last desired size read from the platform, and when it was first seen. */
  #lastChangeOfDesiredSize: { readonly wanted: number; readonly sinceMs: number } | null = null;
  #firstOrdinal = 0;
  #isPlatformDown = false;
  #tooFewVotersWarningDueAtMs: number | null = null;

  /** If the member has never served, closes its client gate. The resizer reopens the gate once the member has joined. */
  constructor(
    server: MemberComponents,
    autoJoin: AutoJoinSettings,
    place: StateLocation,
    own: OwnFilesState,
    node: Node,
    members: Members,
  ) {
    this.#memberComponents = server;
    this.#autoJoinSettings = autoJoin;
    this.#clock = server.system.clock;
    this.#stateDirectoryLocation = place;
    this.#node = node;
    this.#members = members;
    this.#formerClusterIds = own.formerClusters;
    this.#membershipRecord = own;
    if (own.standing === "new")
      this.#admitClientsAfterJoin = server.clientRefusals.refuseUntilLifted(JOINING_MESSAGE);
    server.clientRefusals.allowsLearnerToReportReady = autoJoin.platform !== null;
  }

  /** The time between calls of `reconcileWithPlatform`; null for the default interval. */
  get reconcileIntervalMs(): number | null {
    if (this.#membershipRecord.standing === "new" || this.#admitClientsIfRemovalCancelled !== null)
      return JOIN_OR_LEAVE_POLL_MS;
    return this.#autoJoinSettings.platform === null ? null : PLATFORM_POLL_MS;
  }

  /**
   * Applies the platform's desired size. A leader resizes the cluster. A member that is joining or leaving refuses
   * client calls. Rejects with RaftKvError.
   */
  async reconcileWithPlatform({
    platformState,
    memberLookupFailure,
  }: Pick<PeerSurvey, "platformState" | "memberLookupFailure">): Promise<void> {
    this.#updateDesiredSize(platformState, memberLookupFailure);
    if (this.#node.status().role === "leader") {
      if (platformState?.clusterRecord === null)
        await this.#recreateClusterRecordOnPlatform().catch(nullIfRaftKvError);
      if (this.#configurationIndexOnPlatform(platformState) === 0)
        await this.#saveConfigurationIndexOnPlatform(platformState).catch(nullIfRaftKvError);
      while (await this.#tryNextResizeStep());
    }
    const size = this.#desiredSizeOf(platformState);
    this.#memberComponents.incidents.needsThirdMember = needsThirdMember(this.#membersForResize(), size);
    await this.#admitOrRefuseClients(size);
  }

  /**
   * Resolves when the member may stop after SIGTERM. During a scale-down, a departing member keeps voting until the
   * cluster has shrunk, because the removals may need its vote to commit. `drain` sends its clients to other members.
   */
  async waitForScaleDownRemoval(drain: () => Promise<void>, isRemoved: () => boolean): Promise<void> {
    const clock = this.#clock;
    const { log, clientRefusals } = this.#memberComponents;
    const endMs = clock.nowMs() + REMOVAL_TIMEOUT_MS;
    await this.#refreshPlatformState();
    if (!this.#scaleDownStillNeedsThisMember()) return;
    log.info("the wanted size has fallen: this member votes until the cluster has shrunk");
    await drain();
    this.#admitClientsIfRemovalCancelled ??= clientRefusals.refuseUntilLifted(LEAVING_MESSAGE);
    for (; clock.nowMs() < endMs; await pause(clock, JOIN_OR_LEAVE_POLL_MS)) {
      if (isRemoved() || !this.#scaleDownStillNeedsThisMember()) return;
    }
    log.warn("this member stops before its removal. If the others have no leader then, scale back");
  }

  #scaleDownStillNeedsThisMember(): boolean {
    const size = this.#lastChangeOfDesiredSize?.wanted ?? null;
    const { self } = this.#autoJoinSettings;
    const { configurationIndex, commitIndex } = this.#node.status();
    if (!isBeyondDesiredSize({ ordinal: this.#relativeOrdinalOf(self.address) }, size)) return false;
    return (
      configurationIndex > commitIndex ||
      this.#membersForResize().some((member) => shouldBeRemoved(member, size))
    );
  }

  /** Resolves to null if there is no platform, or it does not answer. */
  async #refreshPlatformState(): Promise<PlatformState | null> {
    const { platform } = this.#autoJoinSettings;
    const answer =
      platform && (await readPlatformStateWithTimeout(platform, this.#clock).catch(raftKvErrorOrRethrow));
    const view = answer instanceof RaftKvError ? null : answer;
    this.#updateDesiredSize(view, answer instanceof RaftKvError ? answer.message : "");
    return view;
  }

  #updateDesiredSize(view: PlatformState | null, reason: string): void {
    const wanted = this.#desiredSizeOf(view);
    if (wanted === null && !this.#isPlatformDown)
      this.#memberComponents.log.warn("the wanted size cannot be read, so the cluster keeps its members", {
        reason,
      });
    this.#isPlatformDown = wanted === null;
    const first = view?.firstOrdinal ?? 0;
    const isUnchanged = wanted === this.#lastChangeOfDesiredSize?.wanted && first === this.#firstOrdinal;
    if (wanted === null || isUnchanged) return;
    this.#firstOrdinal = first;
    this.#lastChangeOfDesiredSize = { wanted, sinceMs: this.#clock.nowMs() };
    if (
      this.#membersForResize().some(
        (member) => isBeyondDesiredSize(member, wanted) && !shouldBeRemoved(member, wanted),
      )
    )
      this.#memberComponents.log.warn("a cluster never shrinks below three voters: scale back to 3", {
        wanted,
      });
  }

  #desiredSizeOf(view: PlatformState | null): DesiredMemberCount {
    return this.#autoJoinSettings.platform === null ? Infinity : (view?.desiredMemberCount ?? null);
  }

  /**
   * Recreates the platform's cluster record if it is missing. A member that runs from an old volume must not record its
   * obsolete cluster as the live one. So a linearizable read first confirms that a majority follows this leader.
   */
  async #recreateClusterRecordOnPlatform(): Promise<void> {
    const { clusterId } = this.#membershipRecord;
    if ((await this.#node.awaitLinearizableRead()).kind !== "ready") return;
    if (
      await this.#autoJoinSettings.platform?.compareAndSwapClusterRecord(null, {
        clusterId,
        replaced: this.#formerClusterIds,
      })
    )
      this.#memberComponents.log.info("recorded the running cluster", { clusterId });
  }

  #configurationIndexOnPlatform(view: PlatformState | null): number {
    return view?.clusterRecord?.clusterId === this.#membershipRecord.clusterId
      ? (view.clusterRecord.grownAt ?? 0)
      : 0;
  }

  /**
   * Stores the current configuration's log index on the platform, as `PlatformClusterRecord.grownAt`. Resolves to
   * whether the index is stored. A sole voter uses it at startup to detect that its files predate the cluster's growth.
   *
   * Stores nothing unless the configuration has several voters and is committed. Even up-to-date files may lack an
   * uncommitted entry.
   */
  async #saveConfigurationIndexOnPlatform(view: PlatformState | null): Promise<boolean> {
    const { platform } = this.#autoJoinSettings;
    const { configuration, configurationIndex: grownAt, commitIndex } = this.#node.status();
    if (platform === null || this.#configurationIndexOnPlatform(view) >= grownAt) return true;
    if (view?.clusterRecord?.clusterId !== this.#membershipRecord.clusterId) return false;
    if (votersOf(configuration).length < 2 || grownAt > commitIndex) return false;
    return platform.compareAndSwapClusterRecord(view.clusterRecord, { ...view.clusterRecord, grownAt });
  }

  async #admitOrRefuseClients(size: DesiredMemberCount): Promise<void> {
    const self = this.#membersForResize().find(({ id }) => id === this.#membershipRecord.id);
    if (self === undefined) return;
    if (shouldBeRemoved(self, size)) {
      this.#admitClientsIfRemovalCancelled ??=
        this.#memberComponents.clientRefusals.refuseUntilLifted(LEAVING_MESSAGE);
      return;
    }
    this.#admitClientsIfRemovalCancelled?.();
    this.#admitClientsIfRemovalCancelled = null;
    const { configuration, configurationIndex, commitIndex, abstains } = this.#node.status();
    if (this.#membershipRecord.standing !== "new" || abstains || configurationIndex > commitIndex) return;
    if (!mayServeClients(self.voter, votersOf(configuration).length, size)) return this.#warnOfTooFewVoters();
    this.#membershipRecord = { ...this.#membershipRecord, standing: "member" };
    await writeMembershipRecord(this.#stateDirectoryLocation, this.#membershipRecord).catch(
      nullIfRaftKvError,
    );
    this.#admitClientsAfterJoin?.();
  }

  #warnOfTooFewVoters(): void {
    const nowMs = this.#clock.nowMs();
    this.#tooFewVotersWarningDueAtMs ??= nowMs + TOO_FEW_VOTERS_WARNING_INTERVAL_MS;
    if (nowMs < this.#tooFewVotersWarningDueAtMs || this.#node.status().role !== "leader") return;
    this.#tooFewVotersWarningDueAtMs = nowMs + TOO_FEW_VOTERS_WARNING_INTERVAL_MS;
    this.#memberComponents.log.warn(TOO_FEW_VOTERS_MESSAGE, {
      joined: this.#members.list().map(({ address }) => address),
    });
  }

  /** Makes the next membership change or leadership transfer. Resolves to whether it made one. */
  async #tryNextResizeStep(): Promise<boolean> {
    const { id, role, configuration, configurationIndex, commitIndex } = this.#node.status();
    const listed = this.#membersForResize();
    // `listed` assumes that every member has caught up. If even that best case calls for no change, there is no need to
    // ask the members for their status.
    if (role !== "leader" || nextResize(listed, id, this.#lastChangeOfDesiredSize?.wanted ?? null) === null)
      return false;
    const statuses = await probeAll(
      this.#memberComponents,
      configuration,
      this.#membershipRecord.clusterId,
      STATUS_TIMEOUT_MS,
    );
    const unstarted = this.#members.listUnstarted();
    const view = await this.#refreshPlatformState();
    // List the members again, because the first ordinal may just have changed.
    const members = Array.from(this.#membersForResize(), (member, at) => {
      const status = statuses[at];
      const keepsUp =
        status?.abstains === false &&
        !status.diskFull &&
        status.lastLogIndex + MAX_LEARNER_LAG_ENTRIES >= commitIndex;
      return {
        ...member,
        isCaughtUp: member.id === id || (keepsUp && findMemberById(unstarted, member.id) === null),
      };
    });
    const change = nextResize(members, id, this.#desiredSizeOf(view));
    // With three voters, writes can commit without the member that bootstrapped the cluster. An old copy of that
    // member's files lists it as the only voter, so a start from the copy would lose those writes. So before promoting
    // the third voter, record on the platform that the cluster has grown. That record keeps the old copy from serving.
    const addsThird = change?.kind === "promote" && votersOf(configuration).length === 2;
    if (addsThird && !(await this.#saveConfigurationIndexOnPlatform(view))) return false;
    if (change === null || this.#node.status().configurationIndex !== configurationIndex) return false;
    const isDraining =
      this.#clock.nowMs() < (this.#lastChangeOfDesiredSize?.sinceMs ?? 0) + REMOVAL_DRAIN_DELAY_MS;
    if (change.kind === "remove" && isDraining) return false;
    if (change.kind === "remove") preventMemberIdReuse({ node: this.#node }, change.id);
    const outcome = await (change.kind === "transfer"
      ? this.#node.transferLeadership(change.id)
      : this.#node.changeConfiguration({ kind: change.kind, id: change.id }));
    const fields = { change: change.kind, id: change.id, outcome };
    this.#memberComponents.log.info(
      outcome.kind === "done" ? "resizing the cluster" : "resizing has to wait",
      fields,
    );
    return outcome.kind === "done";
  }

  /**
   * Returns the members in the order of the configuration. `isCaughtUp` is always true; a caller that needs it must
   * fill it in.
   */
  #membersForResize(): readonly MemberResizeStatus[] {
    return this.#members.list().map(({ id, address, voter, isSelfJoined = false }) => {
      const ordinal = this.#relativeOrdinalOf(address);
      return { id, ordinal, voter, mayBeAutoPromoted: isSelfJoined || ordinal !== null, isCaughtUp: true };
    });
  }

  #relativeOrdinalOf(address: string): number | null {
    const { peers, platform } = this.#autoJoinSettings;
    const ordinal = platform === null ? null : peers.ordinalOf(address);
    return ordinal === null ? null : ordinal - this.#firstOrdinal;
  }
}

/**
 * Resolves to why the leader must not add a member at `address`, or to null if it may. Rejects if the platform does not
 * answer.
 */
export async function reasonToRefuseNewMember(
  { options: { intent }, system }: MemberComponents,
  clusterId: string,
  address: string,
): Promise<string | null> {
  if (intent.kind === "manual") return 'it runs without --auto-join: add the member with "raftkv member add"';
  if (intent.platform === null) return null;
  const view = await readPlatformStateWithTimeout(intent.platform, system.clock);
  if (view.clusterRecord?.clusterId !== clusterId) return `the record does not name cluster ${clusterId}`;
  const isWanted = desiredPeers(intent.peers, view).some((peer) => peer.address === address);
  return isWanted ? null : `${address} is not among the ${view.desiredMemberCount} wanted members`;
}

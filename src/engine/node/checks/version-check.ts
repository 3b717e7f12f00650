/**
 * Raises the cluster version, and stops a binary that is too old for that version.
 *
 * Each member waits for a week after its upgrade, so that the operator can go back (rule V6). Once its own wait is over,
 * a leader repeatedly polls all members for the version that they support, and for the rest of their waits. It never
 * reuses answers from an earlier poll, because a member may have been downgraded since (rule V2).
 *
 * Below MIN_SERVING_CLUSTER_VERSION the leader does not poll. No member serves there, so it must not wait for a missing
 * one (rule V5).
 *
 * A follower asks the leader for the cluster version, because it might be unable to decode the entry or snapshot that
 * carries the version (rule V4). The follower needs only one answer, because any later raise requires the support of
 * every member, including this follower.
 */
import { pause } from "../../../base/clock.ts";
import { DAY_MS, MINUTE_MS } from "../../../base/time.ts";
import {
  MIN_SERVING_CLUSTER_VERSION,
  MAX_SUPPORTED_CLUSTER_VERSION,
  programTooOldError,
} from "../../kv/cluster-version.ts";
import type { Command } from "../../kv/commands/command.ts";
import type { LogIndex, MemberId } from "../../raft/entry.ts";
import type { RaftStatus } from "../../raft/status.ts";
import type { NodeContext } from "../node-parts.ts";
import type { ClusterVersionReply } from "../peer-message.ts";
import type { CommandOutcome } from "../pending-proposals.ts";
import type { GivenUpWritesGuard } from "./given-up-writes.ts";

export const UPGRADE_WAIT_MS: number = 7 * DAY_MS;

const POLL_INTERVAL_MS = 250;
const MAX_POLL_INTERVAL_WHILE_A_MEMBER_WAITS_MS = MINUTE_MS;
/**
 * A poll of the members' versions is discarded if it takes longer than this, because a member may have been downgraded
 * since it answered.
 */
const MAX_VERSION_POLL_DURATION_MS = 2000;

/** A member that keeps the cluster version from rising. */
export interface UpgradeObstacle {
  readonly id: MemberId;
  readonly why: "silent" | "older" | "behind";
}

export type FinishUpgradeOutcome =
  | { readonly kind: "raised" | "unchanged" }
  /** Without obstacles, no poll was valid: the members or the leader were changing, or the answers were slow. */
  | { readonly kind: "refused"; readonly obstacles: readonly UpgradeObstacle[] }
  | { readonly kind: "unknown" };

interface PolledMember {
  readonly id: MemberId;
  readonly reply: ClusterVersionReply | null;
}

type PostponedJump = Pick<GivenUpWritesGuard, "hasMark" | "forgoPostponedJump">;

export class ClusterVersionMonitor {
  readonly #node: NodeContext;
  readonly #postponedJump: PostponedJump;
  readonly #propose: (command: Command) => Promise<CommandOutcome>;
  #isPollInFlight = false;
  #nextPollAtMs = 0;
  #hasCheckedVersionWithLeader = false;
  #lastSeenClusterVersion: number;
  /** The commit index at the previous version poll. A member that has not applied it counts as lagging. */
  #commitIndexAtLastPoll: LogIndex = 0;
  /** Since when this member runs its release, by its wall clock. */
  #upgradedAtMs: number | undefined;

  constructor(
    node: NodeContext,
    propose: (command: Command) => Promise<CommandOutcome>,
    postponedJump: PostponedJump,
    upgradedAtMs?: number,
  ) {
    this.#postponedJump = postponedJump;
    this.#upgradedAtMs = upgradedAtMs;
    this.#node = node;
    this.#propose = propose;
    this.#lastSeenClusterVersion = node.machine.clusterInfo.version;
  }

  get maxSupportedClusterVersion(): number {
    return this.#node.maxSupportedClusterVersion?.() ?? MAX_SUPPORTED_CLUSTER_VERSION;
  }

  /**
   * Returns when this member's wait ends, by its wall clock. Returns null if it supports no higher cluster version.
   * The wait lasts while the member is marked as rewound, because an election right after the raise would cause a jump.
   */
  upgradeWaitEndsAtMs(): number | null {
    const endsAtMs = this.#endOfWeekMs();
    if (endsAtMs === null || !this.#postponedJump.hasMark) return endsAtMs;
    return Math.max(endsAtMs, this.#nowEpochMs() + POLL_INTERVAL_MS);
  }

  get isWeekOver(): boolean {
    return (this.#endOfWeekMs() ?? Infinity) <= this.#nowEpochMs();
  }

  #endOfWeekMs(): number | null {
    const { machine, upgradeWaitMs = UPGRADE_WAIT_MS } = this.#node;
    if (machine.clusterInfo.version >= this.maxSupportedClusterVersion) return null;
    // The files record no upgrade if their log had raised the version, and a leader has replaced that entry.
    this.#upgradedAtMs ??= this.#nowEpochMs();
    return this.#upgradedAtMs + upgradeWaitMs;
  }

  #upgradeWaitLeftMs(): number {
    const endsAtMs = this.upgradeWaitEndsAtMs();
    return endsAtMs === null ? 0 : Math.max(0, endsAtMs - this.#nowEpochMs());
  }

  #nowEpochMs(): number {
    return Math.floor(this.#node.nowEpochMs?.() ?? this.#node.clock.nowMs());
  }

  buildClusterVersionReply(): ClusterVersionReply {
    const { clusterInfo, appliedIndex } = this.#node.machine;
    return {
      kind: "versionsReply",
      clusterVersion: clusterInfo.version,
      maxSupportedClusterVersion: this.maxSupportedClusterVersion,
      upgradeWaitLeftMs: this.#upgradeWaitLeftMs(),
      appliedIndex,
    };
  }

  /** Stops the node, and returns true, if this program does not support the cluster version. */
  stopIfUnsupported(version: number): boolean {
    const error = programTooOldError(version, this.maxSupportedClusterVersion);
    if (error !== null) this.#node.fail(error);
    return error !== null;
  }

  /**
   * Polls versions when that is due: a follower asks the leader for the cluster version, and a leader asks all members
   * which version they support.
   */
  pollIfDue(status: RaftStatus): void {
    const { machine, onEvent } = this.#node;
    const { version } = machine.clusterInfo;
    if (version > this.#lastSeenClusterVersion) onEvent({ kind: "clusterVersionRaised", version });
    this.#lastSeenClusterVersion = version;
    const isWaiting = this.#upgradeWaitLeftMs() > 0;
    const { role, leaderId, noopIndex } = status;
    if (role !== "leader") {
      if (!this.#hasCheckedVersionWithLeader && leaderId !== null)
        this.#runPollIfDue(() => this.#fetchVersionAndStopIfUnsupported(leaderId));
    } else if (
      version < this.maxSupportedClusterVersion &&
      noopIndex !== null &&
      machine.appliedIndex >= noopIndex
    ) {
      if (version < MIN_SERVING_CLUSTER_VERSION)
        this.#runPollIfDue(() => this.#proposeVersion(MIN_SERVING_CLUSTER_VERSION));
      else if (!isWaiting) this.#runPollIfDue(() => this.#tryRaiseVersion(status, noopIndex));
    }
  }

  /**
   * Raises the version to the highest that this leader supports, although members still wait. The leader must have
   * applied its no-op. It repeats a poll that fails until `lastPollAtMs`, because a member may be about to catch up.
   */
  async finishUpgrade(lastPollAtMs: number): Promise<FinishUpgradeOutcome> {
    const { raft, machine, clock } = this.#node;
    const version = this.maxSupportedClusterVersion;
    const needed = raft.status().commitIndex;
    for (; machine.clusterInfo.version < version; await pause(clock, POLL_INTERVAL_MS)) {
      const members = await this.#pollMembers(raft.status());
      const obstacles = (members ?? []).flatMap(({ id, reply }): readonly UpgradeObstacle[] => {
        if (reply === null) return [{ id, why: "silent" }];
        if (reply.maxSupportedClusterVersion < version) return [{ id, why: "older" }];
        return reply.appliedIndex < needed ? [{ id, why: "behind" }] : [];
      });
      if (members !== null && obstacles.length === 0) {
        const { kind } = await this.#proposeVersion(version);
        if (kind === "done") return { kind: "raised" };
        if (kind === "unknown") return { kind };
      }
      if (clock.nowMs() >= lastPollAtMs) return { kind: "refused", obstacles };
    }
    return { kind: "unchanged" };
  }

  #runPollIfDue(step: () => Promise<unknown>): void {
    const { clock, fail } = this.#node;
    if (this.#isPollInFlight || clock.nowMs() < this.#nextPollAtMs) return;
    this.#isPollInFlight = true;
    this.#nextPollAtMs = clock.nowMs() + POLL_INTERVAL_MS;
    step().then(() => (this.#isPollInFlight = false), fail);
  }

  async #fetchVersionAndStopIfUnsupported(leaderId: MemberId): Promise<void> {
    const reply = await this.#requestClusterVersionInfo(leaderId);
    this.#hasCheckedVersionWithLeader = reply !== null && !this.stopIfUnsupported(reply.clusterVersion);
  }

  async #tryRaiseVersion(before: RaftStatus, noopIndex: LogIndex): Promise<void> {
    const { machine, clock } = this.#node;
    // A member that makes no progress on its new binary may need a downgrade, which a higher cluster version would
    // prevent. So every member must have applied the entries of earlier terms, and all that were committed at the last
    // poll.
    const needed = Math.max(noopIndex - 1, this.#commitIndexAtLastPoll);
    this.#commitIndexAtLastPoll = before.commitIndex;
    const replies = (await this.#pollMembers(before))?.map(({ reply }) => reply);
    if (replies === undefined) return;
    const waitMs = Math.max(...replies.map((reply) => reply?.upgradeWaitLeftMs ?? 0));
    if (waitMs > 0) {
      this.#nextPollAtMs = clock.nowMs() + Math.min(waitMs, MAX_POLL_INTERVAL_WHILE_A_MEMBER_WAITS_MS);
      return;
    }
    const version = Math.min(
      this.maxSupportedClusterVersion,
      ...replies.map((reply) =>
        reply !== null && reply.appliedIndex >= needed ? reply.maxSupportedClusterVersion : 0,
      ),
    );
    if (version <= machine.clusterInfo.version) return;
    this.#postponedJump.forgoPostponedJump();
    await this.#proposeVersion(version);
  }

  /** Asks all members for their versions. Resolves to null if the answers may not describe the present cluster. */
  async #pollMembers(before: RaftStatus): Promise<readonly PolledMember[] | null> {
    const { raft, clock } = this.#node;
    const { configuration, configurationIndex, commitIndex, currentTerm } = before;
    // Wait until the pending membership change commits. An uncommitted removal could be undone, and bring back a member
    // whose release does not support the new version.
    if (configurationIndex > commitIndex) return null;
    const sinceMs = clock.nowMs();
    const members = await Promise.all(
      configuration.map(async ({ id }) => ({ id, reply: await this.#requestClusterVersionInfo(id) })),
    );
    const now = raft.status();
    if (now.currentTerm !== currentTerm || now.configurationIndex !== configurationIndex) return null;
    // A poll with a silent member raises nothing, however long it took.
    const isSlow = clock.nowMs() - sinceMs > MAX_VERSION_POLL_DURATION_MS;
    return isSlow && members.every(({ reply }) => reply !== null) ? null : members;
  }

  #proposeVersion(version: number): Promise<CommandOutcome> {
    return this.#propose({
      kind: "clusterInfo",
      change: { kind: "version", version },
      request: null,
      routed: null,
    });
  }

  #requestClusterVersionInfo(id: MemberId): Promise<ClusterVersionReply | null> {
    const { transport, raftOptions } = this.#node;
    if (id === raftOptions.id) return Promise.resolve(this.buildClusterVersionReply());
    return new Promise((resolve) => {
      transport.send(id, { kind: "versions" }, (reply) =>
        resolve(reply?.kind === "versionsReply" ? reply : null),
      );
    });
  }
}

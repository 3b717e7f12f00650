/**
 * Raises the cluster version, and stops a binary that is too old for that version.
 *
 * A leader that supports a higher version repeatedly polls all members for the version that they support. It never
 * reuses answers from an earlier poll, because a member may have been downgraded since (rule V2).
 *
 * Below MIN_SERVING_CLUSTER_VERSION the leader does not poll. No member serves there, so it must not wait for a missing
 * one (rule V5).
 *
 * A follower asks the leader for the cluster version, because it might be unable to decode the entry or snapshot that
 * carries the version (rule V4). The follower needs only one answer, because any later raise requires the support of
 * every member, including this follower.
 */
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

const POLL_INTERVAL_MS = 250;
/**
 * A poll of the members' versions is discarded if it takes longer than this, because a member may have been downgraded
 * since it answered.
 */
const MAX_VERSION_POLL_DURATION_MS = 2000;

export class ClusterVersionMonitor {
  readonly #node: NodeContext;
  readonly #propose: (command: Command) => Promise<unknown>;
  #isPollInFlight = false;
  #nextPollAtMs = 0;
  #hasCheckedVersionWithLeader = false;
  #lastSeenClusterVersion: number;
  /** The commit index at the previous version poll. A member that has not applied it counts as lagging. */
  #commitIndexAtLastPoll: LogIndex = 0;

  constructor(node: NodeContext, propose: (command: Command) => Promise<unknown>) {
    this.#node = node;
    this.#propose = propose;
    this.#lastSeenClusterVersion = node.machine.clusterInfo.version;
  }

  get maxSupportedClusterVersion(): number {
    return this.#node.maxSupportedClusterVersion?.() ?? MAX_SUPPORTED_CLUSTER_VERSION;
  }

  buildClusterVersionReply(): ClusterVersionReply {
    const { clusterInfo, appliedIndex } = this.#node.machine;
    return {
      kind: "versionsReply",
      clusterVersion: clusterInfo.version,
      maxSupportedClusterVersion: this.maxSupportedClusterVersion,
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
    const { role, leaderId, noopIndex } = status;
    if (role !== "leader") {
      if (!this.#hasCheckedVersionWithLeader && leaderId !== null)
        this.#runPollIfDue(() => this.#fetchVersionAndStopIfUnsupported(leaderId));
    } else if (
      version < this.maxSupportedClusterVersion &&
      noopIndex !== null &&
      machine.appliedIndex >= noopIndex
    ) {
      this.#runPollIfDue(() =>
        version < MIN_SERVING_CLUSTER_VERSION
          ? this.#proposeVersion(MIN_SERVING_CLUSTER_VERSION)
          : this.#tryRaiseVersion(status, noopIndex),
      );
    }
  }

  #runPollIfDue(step: () => Promise<void>): void {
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
    const { raft, machine, clock } = this.#node;
    const { configuration, configurationIndex, commitIndex, currentTerm } = before;
    // Wait until the pending membership change commits. An uncommitted removal could be undone, and bring back a member
    // whose release does not support the new version.
    if (configurationIndex > commitIndex) return;
    // A member that makes no progress on its new binary may need a downgrade, which a higher cluster version would
    // prevent. So every member must have applied the entries of earlier terms, and all that were committed at the last
    // poll.
    const needed = Math.max(noopIndex - 1, this.#commitIndexAtLastPoll);
    this.#commitIndexAtLastPoll = commitIndex;
    const sinceMs = clock.nowMs();
    const replies = await Promise.all(configuration.map(({ id }) => this.#requestClusterVersionInfo(id)));
    const version = Math.min(
      this.maxSupportedClusterVersion,
      ...replies.map((reply) =>
        reply !== null && reply.appliedIndex >= needed ? reply.maxSupportedClusterVersion : 0,
      ),
    );
    const now = raft.status();
    if (now.currentTerm !== currentTerm || now.configurationIndex !== configurationIndex) return;
    if (clock.nowMs() - sinceMs > MAX_VERSION_POLL_DURATION_MS || version <= machine.clusterInfo.version)
      return;
    await this.#proposeVersion(version);
  }

  async #proposeVersion(version: number): Promise<void> {
    await this.#propose({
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

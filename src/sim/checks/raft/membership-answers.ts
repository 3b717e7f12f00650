/**
 * Checks the responses to membership changes. "done" means that the change is committed. Any other response except
 * "unknown" means that nothing was changed.
 */
import type { ConfigurationChangeOutcome } from "../../../engine/node/pending-proposals.ts";
import {
  findMemberById,
  votersOf,
  type MembershipChangeRefusal,
  type Configuration,
  type ConfigurationChange,
} from "../../../engine/raft/configuration.ts";
import type { LogIndex, MemberId } from "../../../engine/raft/entry.ts";
import type { RaftStatus } from "../../../engine/raft/status.ts";
import type { LogPosition } from "../../../engine/raft/snapshot-position.ts";
import type { CommittedLog } from "./committed-log.ts";
import { describeConfiguration, type ConfigurationTracker } from "./configurations.ts";
import { check } from "../violation.ts";

/** A simulated server that receives requests for membership changes. */
interface ServerViewForMembershipChecks {
  readonly id: MemberId;
  readonly node: {
    status(): Pick<RaftStatus, "currentTerm" | "commitIndex" | "lastLogIndex">;
    changeConfiguration(change: ConfigurationChange): Promise<ConfigurationChangeOutcome>;
  } | null;
  /** Registers a pending client call. Returns the function to call once it is answered. */
  addPendingClientCall(call: "change"): () => void;
}

export class MembershipResponseChecker {
  readonly #committedLog: CommittedLog;
  readonly #configurationTracker: ConfigurationTracker;

  constructor(committed: CommittedLog, configurations: ConfigurationTracker) {
    this.#committedLog = committed;
    this.#configurationTracker = configurations;
  }

  /** Requests a membership change from `server`, and checks the response. Resolves to null if the server is down. */
  async requestChange(
    server: ServerViewForMembershipChecks,
    change: ConfigurationChange,
  ): Promise<ConfigurationChangeOutcome | null> {
    const { node } = server;
    if (node === null) return null;
    const before = node.status();
    const answer = node.changeConfiguration(change);
    const after = node.status();
    const hasAppended = after.lastLogIndex > before.lastLogIndex;
    const appended = hasAppended ? { index: after.lastLogIndex, term: after.currentTerm } : null;
    const answered = server.addPendingClientCall("change");
    const outcome = await answer.finally(answered);
    const what = `server ${server.id} was asked to ${change.kind} server ${change.id} and answers "${outcome.kind}"`;
    if (outcome.kind === "done") this.#checkChangeCommitted(change, appended, what);
    else if (outcome.kind !== "unknown") {
      check("Membership", appended === null, () => `${what}, but entry ${appended?.index} makes the change`);
    }
    if (outcome.kind === "refused") this.#checkRefusal(change, outcome.why, before.commitIndex, what);
    return outcome;
  }

  #checkChangeCommitted(change: ConfigurationChange, appended: LogPosition | null, what: string): void {
    const { index, term } = appended ?? { index: 0, term: 0 };
    check("Membership", index > 0 && this.#committedLog.termAt(index) === term, () => {
      return `${what}, but entry ${index} of term ${term} is not committed`;
    });
    const configuration = this.#configurationTracker.committedConfigurationAt(index);
    check("Membership", isChangeApplied(change, configuration), () => {
      return `${what}, but the members are ${describeConfiguration(configuration)}`;
    });
  }

  /**
   * Checks that the committed configuration justifies the refusal of a membership change. A wrong reason would do harm:
   * for example, AddMember treats the refusal "already a voter" as success.
   */
  #checkRefusal(
    { id }: ConfigurationChange,
    why: MembershipChangeRefusal,
    commitIndex: LogIndex,
    what: string,
  ): void {
    const configuration = this.#configurationTracker.committedConfigurationAt(commitIndex);
    check("Membership", isRefusalJustified(why, configuration, id), () => {
      return `${what} (${why}), but the committed members are ${describeConfiguration(configuration)}`;
    });
  }
}

function isChangeApplied({ kind, id }: ConfigurationChange, configuration: Configuration): boolean {
  const member = findMemberById(configuration, id);
  if (kind === "remove") return member === null;
  return member?.voter === (kind === "promote");
}

function isRefusalJustified(
  why: MembershipChangeRefusal,
  configuration: Configuration,
  id: MemberId,
): boolean {
  const member = findMemberById(configuration, id);
  switch (why) {
    case "member":
      return member !== null;
    case "unknownMember":
      return member === null;
    case "voter":
      return member?.voter === true;
    case "lastVoter":
      return member?.voter === true && votersOf(configuration).length === 1;
    default:
      return true;
  }
}

import { isSameConfiguration } from "../../engine/raft/configuration.ts";
import type { LogIndex, Member, MemberId, Term } from "../../engine/raft/entry.ts";
import type { ServerStatus } from "../../net/wire/wire.ts";
import type { AddressOverrides, Cluster } from "./cluster.ts";

type ReportedMembers = Pick<ServerStatus, "role" | "term" | "members" | "configurationIndex">;

/**
 * Tracks a cluster's member list, as its leader last reported it. Does no I/O.
 *
 * Only the leader's report with the highest term and index is trusted, because a follower's configuration may be stale
 * or get truncated. However, the leader may be a new member that is not on the list yet. So until a leader has
 * responded, this class also keeps the members reported by followers, for the caller to poll.
 */
export class KnownMembers {
  #cluster: Cluster;
  readonly #addressOverrides: AddressOverrides;
  /** The addresses at which members are called because their own do not answer. */
  readonly #detours = new Map<MemberId, string>();
  /** The term and configuration index of the member list last reported by a leader, or -1 before any such report. */
  #termOfLatestMemberList: Term = -1;
  #configurationIndex: LogIndex = -1;
  /** Members and addresses that a follower has reported, but that the leader has not confirmed. */
  #membersUnconfirmedByLeader: readonly Member[] = [];

  constructor(cluster: Cluster, addresses: AddressOverrides) {
    this.#addressOverrides = addresses;
    this.#cluster = {
      ...cluster,
      members: cluster.members.map((member) => this.#withAddressOverride(member)),
    };
  }

  get cluster(): Cluster {
    return this.#cluster;
  }

  /** The servers to poll when looking for the leader: the known members, then those that only followers have reported. */
  get serversToPoll(): readonly Member[] {
    return [...this.#cluster.members, ...this.#membersUnconfirmedByLeader];
  }

  get detours(): ReadonlyMap<MemberId, string> {
    return this.#detours;
  }

  /** Sets the address at which a member is called in place of its own. Null ends that. */
  setDetour(id: MemberId, address: string | null): void {
    if (address === null) this.#detours.delete(id);
    else this.#detours.set(id, address);
  }

  /** Returns the member with the address to which calls go. */
  withDetour(member: Member): Member {
    return { ...member, address: this.#detours.get(member.id) ?? member.address };
  }

  /**
   * Updates the member list from a server's status. Returns "cluster" if the member list changed, and "servers" if only
   * `serversToPoll` changed.
   */
  updateFromServerStatus({
    role,
    term,
    members,
    configurationIndex,
  }: ReportedMembers): "nothing" | "servers" | "cluster" {
    if (members.length === 0) return "nothing";
    const isLatest =
      term > this.#termOfLatestMemberList ||
      (term === this.#termOfLatestMemberList && configurationIndex >= this.#configurationIndex);
    if (role === "leader" && isLatest)
      return this.#adoptMemberListFromLeader(members, term, configurationIndex);
    // Ignore the report if neither its term nor its configuration index is newer. A report with a later term counts
    // even with a lower index, because a new leader may have truncated a membership change.
    if (term <= this.#termOfLatestMemberList && configurationIndex <= this.#configurationIndex)
      return "nothing";
    const known = new Set(this.serversToPoll.map(memberKey));
    const candidates = members
      .map((member) => this.#withAddressOverride(member))
      .filter((member) => !known.has(memberKey(member)));
    this.#membersUnconfirmedByLeader = [...this.#membersUnconfirmedByLeader, ...candidates];
    return candidates.length === 0 ? "nothing" : "servers";
  }

  #adoptMemberListFromLeader(
    members: readonly Member[],
    term: Term,
    index: LogIndex,
  ): "nothing" | "servers" | "cluster" {
    const hadCandidates = this.#membersUnconfirmedByLeader.length > 0;
    this.#termOfLatestMemberList = term;
    this.#configurationIndex = index;
    this.#membersUnconfirmedByLeader = [];
    const next = members.map((member) => this.#withAddressOverride(member)).toSorted((a, b) => a.id - b.id);
    if (isSameConfiguration(next, this.#cluster.members)) return hadCandidates ? "servers" : "nothing";
    this.#cluster = { ...this.#cluster, members: next };
    return "cluster";
  }

  #withAddressOverride({ id, address, voter }: Member): Member {
    return { id, address: this.#addressOverrides.get(id) ?? address, voter };
  }
}

function memberKey({ id, address }: Member): string {
  return `${id}=${address}`;
}

import type { MemberId, Term } from "../engine/raft/entry.ts";
import type { ClusterEvent, MemberStatus } from "../net/wire/wire.ts";

const MAX_EVENTS = 50;

export type ObservedMember = Omit<MemberStatus, "supervised" | "name" | "etcdId">;

/** Finds elections, restarts and membership changes by comparing each status of a cluster with the one before. */
export class ClusterEvents {
  #latest: readonly ClusterEvent[] = [];
  #members: readonly ObservedMember[] | null = null;
  /** The last process of each member that has responded. */
  readonly #pids = new Map<MemberId, number>();
  #leaderTerm: Term = 0;
  #askedMs = -Infinity;

  /** The oldest event comes first. */
  get latest(): readonly ClusterEvent[] {
    return this.#latest;
  }

  /** `askedMs` is when the servers were asked, on a monotonic clock: a slow round of calls may end after a later one. */
  observe(members: readonly ObservedMember[], askedMs: number): void {
    if (askedMs < this.#askedMs) return;
    const before = this.#members ?? members;
    [this.#members, this.#askedMs] = [members, askedMs];
    for (const { id } of before) {
      if (members.some((member) => member.id === id)) continue;
      this.#pids.delete(id);
      this.#add("removed", id);
    }
    for (const member of members) {
      const earlier = before.find(({ id }) => id === member.id);
      if (earlier === undefined) this.#add("added", member.id);
      else this.#compare(earlier, member);
      if (member.server !== null) this.#pids.set(member.id, member.server.pid);
    }
    for (const { id, server } of members) {
      if (server?.role !== "leader" || server.term <= this.#leaderTerm) continue;
      this.#leaderTerm = server.term;
      this.#add("elected", id, server.term);
    }
  }

  #compare(earlier: ObservedMember, { id, voter, reachable, server }: ObservedMember): void {
    if (server !== null && server.pid !== (this.#pids.get(id) ?? server.pid)) this.#add("restarted", id);
    else if (reachable !== earlier.reachable) this.#add(reachable ? "reachable" : "unreachable", id);
    if (voter && !earlier.voter) this.#add("promoted", id);
  }

  #add(kind: ClusterEvent["kind"], id: MemberId, term: Term = 0): void {
    this.#latest = [...this.#latest, { timeMs: Date.now(), kind, id, term }].slice(-MAX_EVENTS);
  }
}

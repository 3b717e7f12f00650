import { majority } from "../../engine/raft/quorum.ts";
import { leaderOf } from "../../net/wire/leader-of.ts";
import type { MemberStatus } from "../../net/wire/wire.ts";

/** A class of the stylesheet. */
export type Tone = "good" | "warning" | "bad" | "accent" | "muted";

export function canVote({ voter, server }: MemberStatus): boolean {
  return voter && server !== null && !server.abstains;
}

/** Returns how many more voters the cluster can lose. Negative: it has no majority. */
export function spareVoters(members: readonly MemberStatus[]): number {
  const voters = members.filter(({ voter }) => voter);
  return voters.filter(canVote).length - majority(voters.length);
}

export function healthOf(members: readonly MemberStatus[]): readonly [Tone, label: string, detail: string] {
  const [spare, leaderId] = [spareVoters(members), leaderOf({ members })];
  if (leaderId === null) {
    return spare < 0
      ? ["bad", "No majority", `Writes need ${-spare} more ${spare === -1 ? "server" : "servers"}.`]
      : ["warning", "No leader", "The servers are electing a leader."];
  }
  const tolerance =
    spare > 0
      ? `The cluster survives the loss of ${spare} ${spare === 1 ? "server" : "servers"}`
      : "The next failure stops the cluster";
  const detail = `Server ${leaderId} leads. ${tolerance}.`;
  if (members.some(({ server }) => server?.stall === "disk")) return ["bad", "Disk hangs", detail];
  if (members.some(({ server }) => server?.diskFull)) return ["bad", "Disk full", detail];
  const isComplete = members.every(({ server }) => server?.leaderId === leaderId && !server.abstains);
  return isComplete ? ["good", "Healthy", detail] : ["warning", "Degraded", detail];
}

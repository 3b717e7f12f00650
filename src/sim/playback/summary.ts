import { majority } from "../../engine/raft/quorum.ts";
import { isLinkCut, leaderInFrame, type PlaybackFrame, type RecordedServerState } from "./recording.ts";

/** Describes the cluster's state in a sentence or two. The text rarely changes, so a screen reader can announce each change. */
export function describeClusterState(moment: PlaybackFrame): string {
  const running = moment.servers.filter(({ role }) => role !== "down");
  if (running.length === 0) return "No server is running.";
  const reachesMajority = ({ id, voters }: RecordedServerState): boolean => {
    const reached = running.filter(
      (peer) =>
        voters.includes(peer.id) && !isLinkCut(moment, id, peer.id) && !isLinkCut(moment, peer.id, id),
    );
    return voters.length > 0 && reached.length >= majority(voters.length);
  };
  const leader = leaderInFrame(moment);
  if (leader !== null) {
    const leads = `S${leader.id} leads term ${leader.term}`;
    const deposed = running.find((server) => server.role === "leader" && server !== leader);
    if (deposed !== undefined)
      return `${leads}. S${deposed.id} still acts as the leader of term ${deposed.term}.`;
    return reachesMajority(leader) ? `${leads}.` : `${leads}, but cannot reach a majority.`;
  }
  if (!running.some(reachesMajority)) return "No leader: no server can reach a majority.";
  const candidates = running.filter(({ role }) => role === "candidate").map(({ id }) => `S${id}`);
  if (candidates.length > 0)
    return `${candidates.join(" and ")} ${candidates.length === 1 ? "stands" : "stand"} for election.`;
  if (running.some(({ role }) => role === "preCandidate")) return "No leader. An election timer has run out.";
  return "No leader. The election timers are running.";
}

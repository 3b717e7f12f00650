import type { RecordedServerState } from "../../sim/playback/recording.ts";
import type { Term } from "../../engine/raft/entry.ts";

const TERM_COLOUR_COUNT = 6;

export const ROLE_NAMES: Readonly<Record<RecordedServerState["role"], string>> = {
  follower: "follower",
  preCandidate: "pre-candidate",
  candidate: "candidate",
  leader: "leader",
  down: "down",
};

/** Returns the CSS class that gives servers and entries the colour of their term. */
export function cssClassForTerm(term: Term): string {
  return `term-${term === 0 ? 0 : 1 + ((term - 1) % TERM_COLOUR_COUNT)}`;
}

export function playbackTimeText(ms: number): string {
  return `${(ms / 1000).toFixed(3)} s`;
}

/** A row of a table test lists the changes that lead from a first start of m0 to its facts. */
import {
  type StartupFacts,
  type ReplicaState,
  EMPTY_SURVEY,
  NO_REMEMBERED_FACTS,
  type OwnFilesState,
  type RememberedFacts,
  type PeerSurvey,
  type SurveyedPeer,
} from "../../../../src/server/lifecycle/model/facts.ts";
import {
  type AutoJoinIntent,
  type StartupIntent,
  type ManualMembershipIntent,
  EXISTING_FILES_ONLY_INTENT,
  asAutoJoinIntent,
} from "../../../../src/server/lifecycle/model/intent.ts";
import type {
  PlatformClusterRecord,
  PlatformState,
} from "../../../../src/server/lifecycle/model/platform.ts";
import { FILES, NO_FILES, PLATFORM, addressOf, automatic, found, holder, peerName } from "./examples.ts";

export type Change = (facts: StartupFacts) => Partial<StartupFacts>;

export const VIEW: PlatformState = { desiredMemberCount: 3, clusterRecord: null, recoveryOrderText: "" };
export const MANUAL = firstStart({ ...EXISTING_FILES_ONLY_INTENT, ownAddresses: [addressOf(0)] }, null);
export const AUTOMATIC = firstStart(automatic(0, null, ""), null);
export const ON_PLATFORM = firstStart(automatic(0, PLATFORM, ""), VIEW);

function firstStart(intent: StartupIntent, platformView: PlatformState | null): StartupFacts {
  const survey = {
    ...EMPTY_SURVEY,
    platformState: platformView,
    desiredMembers: [0, 1, 2].map(peerName),
    peers: [found("empty", 1), found("empty", 2)],
  };
  return {
    intent,
    local: NO_FILES,
    survey,
    rememberedFacts: NO_REMEMBERED_FACTS,
    waitedForPeersOrPlatformMs: 60_000,
    leaderlessMs: 60_000,
  };
}

export function changed(facts: StartupFacts, changes: readonly Change[]): StartupFacts {
  const result = { ...facts };
  for (const change of changes) Object.assign(result, change(result));
  return result;
}

export function all(...changes: readonly Change[]): Change {
  return (facts) => changed(facts, changes);
}

export function set(more: Partial<StartupFacts>): Change {
  return () => more;
}

export function flags(more: Partial<ManualMembershipIntent> | Partial<AutoJoinIntent>): Change {
  return ({ intent }) => ({ intent: { ...intent, ...more } as StartupIntent });
}

export function files(more: Partial<OwnFilesState> = {}): Change {
  return ({ local }) => ({ local: { ...(local.kind === "files" ? local : FILES), ...more } });
}

/** The member has files, and has read its log. */
export function log(more: Partial<ReplicaState> = {}): Change {
  return files({ logSummary: holder(0, more) });
}

export function serving(more: Partial<ReplicaState> = {}): Change {
  return all(log(more), files({ startupPhase: "serving" }));
}

export function recalls(more: Partial<RememberedFacts>): Change {
  return ({ rememberedFacts }) => ({ rememberedFacts: { ...rememberedFacts, ...more } });
}

export function surveyed(more: Partial<PeerSurvey>): Change {
  return ({ survey }) => ({ survey: { ...EMPTY_SURVEY, ...survey, ...more } });
}

/** All other addresses are silent. */
export function peers(...answers: readonly SurveyedPeer[]): Change {
  return surveyed({ peers: answers });
}

export function view(more: Partial<PlatformState>): Change {
  return (facts) => surveyed({ platformState: { ...VIEW, ...facts.survey?.platformState, ...more } })(facts);
}

export function size(wantedSize: number): Change {
  return all(
    view({ desiredMemberCount: wantedSize }),
    surveyed({ desiredMembers: Array.from({ length: wantedSize }, (_, id) => peerName(id)) }),
  );
}

export function record(clusterId: string, more: Partial<PlatformClusterRecord> = {}): Change {
  return view({ clusterRecord: { clusterId, replaced: [], version: "1", ...more } });
}

export function order(text: string): Change {
  return (facts) =>
    (asAutoJoinIntent(facts.intent).platform === null ? flags : view)({ recoveryOrderText: text })(facts);
}

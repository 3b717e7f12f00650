/** Gathers a member's facts from a state, as src/server/lifecycle/facts/ does from disk and network, and asks `decide`. */
import type { Configuration } from "../../../../src/engine/raft/configuration.ts";
import { hasNoMemberAt } from "../../../../src/net/target-cluster.ts";
import {
  addressesToSurvey,
  factsAfterSurvey,
  factsAfterClaimRpc,
} from "../../../../src/server/lifecycle/model/contacts.ts";
import {
  type StartupFacts,
  type ReplicaState,
  NO_REMEMBERED_FACTS,
  type NoFiles,
  type OwnFilesState,
  type PeerState,
  type RememberedFacts,
  type PeerSurvey,
  type SurveyedPeer,
  replicaStateFromLogEnd,
  peersWithData,
  isLeading,
  isOnlyVoter,
  ownReplicaState,
} from "../../../../src/server/lifecycle/model/facts.ts";
import {
  type StartupIntent,
  EXISTING_FILES_ONLY_INTENT,
  prefersJoiningToBootstrapping,
} from "../../../../src/server/lifecycle/model/intent.ts";
import {
  STATE_REPORTED_IF_FILES_UNKNOWN,
  stateToReportWhileWaiting,
} from "../../../../src/server/lifecycle/model/own-peer-state.ts";
import type { StartupStep } from "../../../../src/server/lifecycle/model/step.ts";
import { CONSIDERED_LEADERLESS_AFTER_MS } from "../../../../src/server/lifecycle/model/verdict.ts";
import { PLATFORM, addressOf, automatic, bootstrapOf, peerName } from "../model/examples.ts";
import { leaderIdOf, lists, mayVote, termOf } from "./raft.ts";
import { isManual } from "./scenarios.ts";
import { TupleMap, memoized, numberOf, perSearch, shared } from "./sharing.ts";
import { type Files, type Machine, type World, idsOf, machineOf, reaches, processIdOf } from "./world.ts";

export const LONG_MS = 60_000;
/** States have no clocks. At each step, a member may have waited for any of these times. */
export const WAITS_MS = [LONG_MS, CONSIDERED_LEADERLESS_AFTER_MS, 0];

const SILENT: PeerState = { kind: "silent" };

/** A step, and what its effect and the rules need of the facts. To keep all facts would take most of the memory. */
export interface Decision {
  readonly step: StartupStep;
  readonly waitedMs: number;
  readonly heedsClaims: boolean;
  /** What the member answers and recalls, if it waits or the step fails. */
  readonly answer: PeerState;
  readonly recalled: RememberedFacts;
  /** The addresses at which the survey has found files, if the member gives up its own. */
  readonly contacts: readonly string[];
  /** Whether the survey shows that the member's cluster is replaced. */
  readonly seesReplacement: boolean;
}

/** What can be seen of a machine. The contents of its log and its lost disk cannot. */
interface Appearance {
  readonly answer: PeerState;
  readonly toItself: number;
  readonly toOthers: number;
}

const NOBODY: readonly string[] = [];
const decisions = perSearch(new TupleMap<Decision[]>());
const appearances = perSearch(new Map<Machine, Appearance>());

/** Returns the next step of a member, which is neither "survey" nor "examine". */
export function decisionOf(world: World, id: number, waitedMs: number = LONG_MS): Decision {
  const own = machineOf(world, id);
  const sight = sightOf(world, own);
  const byWait = decisions.get(sight) ?? decisions.add(sight, []);
  return (byWait[WAITS_MS.indexOf(waitedMs)] ??= decideAnew(world, own, waitedMs));
}

/** Identifies all that `decideAnew` reads of a state. */
function sightOf(world: World, own: Machine): readonly number[] {
  const { scenario, machines, outside } = world;
  const view = outside.withoutApi.includes(own.id) ? null : outside.view;
  const sight = [appearanceOf(own).toItself, isManual(scenario) ? machines.length : numberOf(view)];
  const isFollower = (leaderIdOf(own) ?? own.id) !== own.id;
  if (isFollower) return sight;
  for (const other of machines)
    if (other !== own && answerOf(world, own.id, other).kind !== "silent")
      sight.push(appearanceOf(other).toOthers);
  return sight;
}

function appearanceOf(machine: Machine): Appearance {
  let appearance = appearances.get(machine);
  if (appearance === undefined) {
    const { id, flags, process } = machine;
    const answer = shared(presenceOf(machine));
    appearance = {
      answer,
      toItself: numberOf([
        id,
        flags,
        localOf(machine, true),
        knowsLog(machine),
        recalledBy(machine),
        process.kind === "forcing",
      ]),
      toOthers: numberOf([id, answer, process.kind === "serving"]),
    };
    appearances.set(machine, appearance);
  }
  return appearance;
}

function presenceOf({ id, process, disk: { files, refusedOrder } }: Machine): PeerState {
  if (process.kind === "serving" && files)
    return { ...holderOf(files, process.leaderId), refusedOrder, processId: processIdOf(id) };
  return "answer" in process ? process.answer : SILENT;
}

function knowsLog({ process }: Machine): boolean {
  return process.kind === "serving" || ("answer" in process && process.answer.kind === "holder");
}

function recalledBy({ process }: Machine): RememberedFacts {
  return "recalled" in process ? process.recalled : NO_REMEMBERED_FACTS;
}

function decisionFrom(step: StartupStep, facts: StartupFacts): Decision {
  const { intent, local, survey, waitedForPeersOrPlatformMs } = facts;
  const holders = peersWithData(survey?.peers ?? []);
  const replaced = [
    survey?.platformState?.clusterRecord?.replaced ?? [],
    ...holders.map(({ formerClusters }) => formerClusters),
  ];
  const serves = step.kind === "serve";
  return {
    step: "advice" in step && step.advice ? { ...step, advice: { ...step.advice, members: [] } } : step,
    waitedMs: waitedForPeersOrPlatformMs,
    heedsClaims: prefersJoiningToBootstrapping(intent),
    answer: serves ? SILENT : shared(stateToReportWhileWaiting(facts, step.kind === "wait" ? step : null)),
    recalled: serves ? NO_REMEMBERED_FACTS : shared(facts.rememberedFacts),
    contacts: step.kind === "giveUp" ? holders.map(({ address }) => address) : NOBODY,
    seesReplacement: local.kind === "files" && replaced.some((ids) => ids.includes(local.clusterId)),
  };
}

function decideAnew(world: World, own: Machine, waitedMs: number): Decision {
  const { process } = own;
  const intent = intentOf(world, own);
  let recalled = recalledBy(own);
  const [claimant] =
    waitedMs > 0 && own.disk.files === null && prefersJoiningToBootstrapping(intent)
      ? callersOf(world, own.id)
      : [];
  if (claimant) recalled = factsAfterClaimRpc(recalled, { ...holderOf(claimant, null), id: own.id });
  let local = localOf(own, knowsLog(own));
  let asks = process.kind === "serving";
  for (;;) {
    const survey = asks ? surveyOf(world, own.id, intent, local, recalled) : null;
    if (survey !== null && intent.kind === "automatic") recalled = factsAfterSurvey(recalled, survey);
    const facts = {
      intent,
      local,
      survey,
      rememberedFacts: recalled,
      waitedForPeersOrPlatformMs: waitedMs,
      leaderlessMs: leaderIdOf(own) === null ? waitedMs : 0,
    };
    const step = world.scenario.decide(facts);
    const opensAlone =
      step.kind === "serve" && intent.kind === "automatic" && own.disk.files?.voters.join() === `${own.id}`;
    if (step.kind === "survey") asks = true;
    else if (step.kind === "examine") local = localOf(own, true);
    else if (opensAlone && local.kind === "files" && local.startupPhase === "closed")
      local = localOf(own, true, "opened");
    // A force that has been announced goes on whatever the step is, and may fail.
    else if (process.kind === "forcing")
      return { ...decisionFrom({ kind: "force", isCopy: false }, facts), step };
    else return decisionFrom(step, facts);
  }
}

/** Returns the files of the serving members that list member `id`, and call it. */
export function callersOf(world: World, id: number): readonly Files[] {
  return world.machines.flatMap(({ id: from, process, disk: { files } }) =>
    process.kind === "serving" && from !== id && files && lists(files, id) && reaches(world, from, id)
      ? [files]
      : [],
  );
}

function intentOf({ scenario }: World, { id, flags }: Machine): StartupIntent {
  if (!isManual(scenario))
    return automatic(id, scenario.intent === "platform" ? PLATFORM : null, flags.order);
  return {
    ...EXISTING_FILES_ONLY_INTENT,
    ownAddresses: [addressOf(id)],
    howToCreateFiles:
      flags.creation === "bootstrap" ? bootstrapOf(id, scenario.founders) : { kind: flags.creation },
    rejoinsIfListedByCluster: scenario.intent === "rejoinsIfListed",
    forceNewCluster: flags.force ? { revisionBump: 0 } : null,
  };
}

const localOf = memoized(
  (own: Machine, hasReadLog: boolean, phase: "closed" | "opened" = "closed"): NoFiles | OwnFilesState => {
    const { files, earlier, refusedOrder, lastForce, cancelledOrderTerms } = own.disk;
    if (files === null) return { kind: "empty", clusterOfSetAsideFiles: earlier, refusedOrder };
    return {
      ...files.mark,
      kind: "files",
      refusedOrder,
      lastForceNewClusterOutcome: lastForce,
      condition: files.condition,
      savedMemberAddresses: membersOf(files).map(({ address }) => address),
      cancelledOrderTerms,
      formerClusters: files.formerClusters,
      yieldsToClaims: false,
      logSummary: hasReadLog
        ? { ...holderOf(files, leaderIdOf(own)), processId: processIdOf(own.id) }
        : "unread",
      startupPhase: own.process.kind === "serving" ? "serving" : phase,
    };
  },
);

function membersOf({ voters, learners, hasFormerAddresses }: Files): Configuration {
  const prefix = hasFormerAddresses ? "former-" : "";
  return [...voters, ...learners].map((id) => ({
    id,
    address: prefix + addressOf(id),
    voter: voters.includes(id),
  }));
}

export const holderOf = memoized((files: Files, leaderId: number | null): ReplicaState => {
  const { mark, log, learners, configurationIndex, formerClusters } = files;
  return shared({
    ...replicaStateFromLogEnd(mark.clusterId, { index: log.length, term: termOf(log) }),
    id: mark.id,
    leaderId,
    mayVote: mayVote(files),
    members: membersOf(files),
    configurationIndex,
    unstarted: learners,
    formerClusters,
    isBlank: log.length === 0,
  });
});

export function answerOf(world: World, asker: number, machine: Machine): PeerState {
  return machine.process.kind === "down" || !reaches(world, asker, machine.id)
    ? SILENT
    : appearanceOf(machine).answer;
}

/** A follower asks no member, and a leader asks only for statuses (serving-loop.ts). */
function surveyOf(
  world: World,
  id: number,
  intent: StartupIntent,
  local: NoFiles | OwnFilesState,
  recalled: RememberedFacts,
): PeerSurvey {
  const { scenario, outside, machines } = world;
  const failure = outside.withoutApi.includes(id) ? "no answer" : "";
  const view = failure === "" ? outside.view : null;
  // An operator who adds a member by hand names the present ones in its flags.
  const named =
    intent.kind === "manual" && intent.howToCreateFiles?.kind !== "bootstrap"
      ? idsOf(machines)
      : scenario.founders;
  const wanted = (outside.view === null ? named : idsOf(view === null ? [] : machines)).map(peerName);
  const unasked = {
    platformState: view,
    desiredMembers: wanted,
    memberLookupFailure: failure,
    isOwnRemovalConfirmed: false,
    peers: [],
  };
  const log = ownReplicaState(local);
  const hasLeader = log !== null && log.leaderId !== null;
  if (hasLeader && !isLeading(log)) return unasked;
  const listed = log?.members.map(({ address }) => address) ?? [];
  if (intent.kind === "automatic" && !hasLeader)
    return {
      ...unasked,
      peers: ask(world, id, [...addressesToSurvey(intent, local, unasked, recalled), ...listed], "logs"),
    };
  const looksFurther =
    log === null || log.formerClusters.length > 0 || (intent.kind === "automatic" && isOnlyVoter(log));
  const further = looksFurther ? wanted.map(({ address }) => address) : [];
  return {
    ...unasked,
    peers: ask(world, id, [...further, ...(recalled.lastSeenCluster?.addresses ?? []), ...listed], "status"),
  };
}

/** Asks the `contacts`, and then the members that those list. */
export function ask(
  world: World,
  id: number,
  contacts: readonly string[],
  asks: "status" | "logs",
): readonly SurveyedPeer[] {
  const known = new Set([addressOf(id), ...contacts]);
  const peers: SurveyedPeer[] = [];
  for (const address of known) {
    if (address === addressOf(id)) continue;
    const machine = world.machines.find((each) => addressOf(each.id) === address);
    const answer = machine === undefined ? SILENT : answerOf(world, id, machine);
    if (answer.kind !== "holder")
      peers.push({ ...(answer.kind === "starting" ? STATE_REPORTED_IF_FILES_UNKNOWN : answer), address });
    else if (asks === "status" && machine?.process.kind !== "serving")
      peers.push({ ...STATE_REPORTED_IF_FILES_UNKNOWN, address });
    else if (hasNoMemberAt(answer, [...known])) peers.push({ kind: "stranger", address });
    else {
      peers.push({ ...answer, address });
      for (const member of answer.members) known.add(member.address);
    }
  }
  return peers;
}

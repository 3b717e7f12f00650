/** Parts of the facts of the members m0, m1 and so on. By default, three of them have cluster "a", with 10 entries up to term 2. */
import type { Configuration } from "../../../../src/engine/raft/configuration.ts";
import {
  type ReplicaState,
  type NoFiles,
  type OwnFilesState,
  type SurveyedPeer,
  replicaStateFromLogEnd,
} from "../../../../src/server/lifecycle/model/facts.ts";
import {
  type AutoJoinIntent,
  type BootstrapStep,
  NO_CLUSTER_TOKEN_OR_BACKUP,
} from "../../../../src/server/lifecycle/model/intent.ts";
import { formatRecoveryOrder } from "../../../../src/server/lifecycle/model/order.ts";
import type { NamedPeer, Platform } from "../../../../src/server/lifecycle/model/platform.ts";
import type { Remedy, StartupStep } from "../../../../src/server/lifecycle/model/step.ts";

export const NO_FILES: NoFiles = { kind: "empty", clusterOfSetAsideFiles: null, refusedOrder: "" };
export const FILES: OwnFilesState = {
  kind: "files",
  clusterId: "a",
  id: 0,
  standing: "member",
  refusedOrder: "",
  condition: "intact",
  lastForceNewClusterOutcome: "none",
  savedMemberAddresses: [],
  cancelledOrderTerms: {},
  formerClusters: [],
  yieldsToClaims: false,
  logSummary: "unread",
  startupPhase: "closed",
};
export const PLATFORM: Platform = { read: neverCalled, compareAndSwapClusterRecord: neverCalled };

function neverCalled(): never {
  throw new Error("the model is pure");
}

/** The search spends much of its time on these strings, unless they are built once. */
const peerNames: NamedPeer[] = [];

export function addressOf(id: number): string {
  return peerName(id).address;
}

function ordinalOf(address: string): number | null {
  return /^m\d+:1$/.test(address) ? Number(address.slice(1, -2)) : null;
}

export function peerName(id: number): NamedPeer {
  return (peerNames[id] ??= { name: `m${id}`, address: `m${id}:1`, url: "" });
}

export function voters(...ids: readonly number[]): Configuration {
  return ids.map((id) => ({ id, address: addressOf(id), voter: true }));
}

export function holder(id: number, more: Partial<ReplicaState> = {}): SurveyedPeer & ReplicaState {
  const bare = replicaStateFromLogEnd("a", more.last ?? { index: 10, term: 2 });
  return { ...bare, id, address: addressOf(id), mayVote: true, members: voters(0, 1, 2), ...more };
}

export function leader(id: number, more: Partial<ReplicaState> = {}): SurveyedPeer & ReplicaState {
  return holder(id, { leaderId: id, ...more });
}

export function found(kind: Exclude<SurveyedPeer["kind"], "holder">, id: number): SurveyedPeer {
  const address = addressOf(id);
  return kind === "starting" ? { kind, address, hasFiles: true } : { kind, address };
}

export function automatic(id: number, platform: Platform | null, order: string): AutoJoinIntent {
  const peers = { initialMembers: neverCalled, at: peerName, ordinalOf };
  return {
    kind: "automatic",
    self: peerName(id),
    peers,
    platform,
    recoveryOrderText: order,
    origin: NO_CLUSTER_TOKEN_OR_BACKUP,
  };
}

export function bootstrapOf(id: number, founders: readonly number[]): BootstrapStep {
  return { kind: "bootstrap", id, members: voters(...founders), flagNamesForMismatchError: "flags" };
}

/** Returns a step in a few words. The advised remedy follows "->". */
export function stepText(step: StartupStep): string {
  switch (step.kind) {
    case "serve":
      return `serve${step.memberOfCompetingCluster ? ` beside ${step.memberOfCompetingCluster.clusterId}` : ""}${remedyText(step.advice?.remedy)}`;
    case "wait":
      return `wait ${step.waitReason}${remedyText(step.advice?.remedy)}`;
    case "refuse":
    case "fence":
      return `${step.kind} ${step.why}`;
    case "giveUp":
      return `giveUp ${step.standing}`;
    case "join":
    case "rejoin":
      return `${step.kind} ${step.clusterId} as ${step.id}`;
    case "apply":
      return `apply at ${step.leader}`;
    case "found":
      return step.order ? `found ${step.order.kind}` : "found";
    case "force":
      return step.isCopy ? "force copy" : "force";
    case "bootstrap":
      return step.origin?.revisionBump ? "bootstrap bumped" : "bootstrap";
    case "refuseOrder":
      return step.needsRead ? "refuseOrder after read" : "refuseOrder";
    default:
      return step.kind;
  }
}

function remedyText(remedy: Remedy | null | undefined): string {
  if (!remedy) return "";
  if (remedy.kind === "scale") return ` -> scale ${remedy.size}`;
  if (remedy.kind === "awaitMember") return ` -> await ${remedy.name}`;
  return ` -> ${"clusterId" in remedy ? formatRecoveryOrder(remedy) : remedy.kind}`;
}

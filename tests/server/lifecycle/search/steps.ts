/** The effects of the steps, as src/server/lifecycle/act.ts has them. A process that has changed its files ends, and starts again later. */
import { requireDefined } from "../../../../src/base/assert.ts";
import {
  type OwnMembershipRecord,
  type PeerState,
  replicaStateFromLogEnd,
} from "../../../../src/server/lifecycle/model/facts.ts";
import {
  asStoppedIfGivenUp,
  checkForceNewCluster,
} from "../../../../src/server/lifecycle/model/force-guard.ts";
import {
  NO_CLUSTER_ID,
  type RecoveryOrder,
  formatRecoveryOrder,
} from "../../../../src/server/lifecycle/model/order.ts";
import { STATE_REPORTED_IF_FILES_UNKNOWN } from "../../../../src/server/lifecycle/model/own-peer-state.ts";
import { addressOf } from "../model/examples.ts";
import { type Decision, answerOf, ask, holderOf } from "./observer.ts";
import { addLearner, leadersOf, lists, reconfigure, termOf } from "./raft.ts";
import { relevantAddresses, relevantRecall } from "./reductions.ts";
import { isManual } from "./scenarios.ts";
import { shared } from "./sharing.ts";
import {
  type Cluster,
  type Files,
  type World,
  atEach,
  clusterOf,
  filesAt,
  machineOf,
  reaches,
  stopped,
  withDisk,
  withFiles,
  withMachine,
  withView,
} from "./world.ts";

const FORCE_FLAG = "--force-new-cluster";

/** The state after a step, and then those that a crash within the step can leave. */
export type Outcomes = readonly [World, ...World[]];

export function takeStep(world: World, id: number, decision: Decision): Outcomes {
  const { step } = decision;
  const { process, flags, disk } = machineOf(world, id);
  if (process.kind === "serving") {
    if (step.kind === "serve") return [world];
    if (!["giveUp", "fence", "refuseOrder"].includes(step.kind)) return [stopped(world, id)];
  }
  switch (step.kind) {
    case "serve":
      return [
        withMachine(
          flags.force || disk.lastForce === "none" ? world : withDisk(world, id, { lastForce: "none" }),
          id,
          { process: { kind: "serving", leaderId: null } },
        ),
      ];
    case "wait":
      return [answering(world, id, decision, decision.answer)];
    case "refuse":
      return [failed(world, id, decision)];
    case "bootstrap":
      return bootstrap(answering(world, id, decision, { kind: "empty" }, "bootstrapping"), id);
    case "apply":
    case "join":
    case "rejoin":
      return enter(world, id, decision, step.kind, step.clusterId);
    case "found":
      return found(stopped(world, id), id, step.order);
    case "record":
      return record(stopped(world, id), id);
    case "force":
      return force(world, id, decision);
    case "giveUp": {
      const contacts = relevantAddresses(world, decision.contacts);
      const { clusterId } = filesAt(world, id).mark;
      return [
        withFiles(stopped(world, id), id, { mark: { clusterId, id, standing: step.standing, contacts } }),
      ];
    }
    case "fence":
      return [
        withFiles(stopped(world, id), id, { condition: step.why === "claimed" ? "claimed" : "forked" }),
      ];
    case "putAway":
      return [putAway(stopped(world, id), id)];
    case "refuseOrder": {
      const present = world.outside.withoutApi.includes(id) ? null : world.outside.view?.clusterRecord;
      return [
        present
          ? withView(world, { clusterRecord: { ...present, refused: step.text } })
          : withDisk(world, id, { refusedOrder: step.text }),
      ];
    }
    default:
      throw new Error(`the search has no step ${step.kind}`);
  }
}

function answering(
  world: World,
  id: number,
  decision: Decision,
  answer: PeerState,
  kind: "waiting" | "bootstrapping" | "forcing" = "waiting",
): World {
  const { process } = machineOf(world, id);
  const recalled = relevantRecall(world, decision.recalled);
  const isSame = process.kind === kind && process.answer === answer && process.recalled === recalled;
  return isSame ? world : withMachine(world, id, { process: { kind, answer, recalled } });
}

function failed(world: World, id: number, decision: Decision): World {
  return isManual(world.scenario) ? stopped(world, id) : answering(world, id, decision, decision.answer);
}

function putAway(world: World, id: number): World {
  const { files, earlier } = machineOf(world, id).disk;
  if (files === null) return world;
  const addresses = [...new Set([...(earlier?.addresses ?? []), ...(files.mark.contacts ?? [])])];
  return withDisk(world, id, {
    files: null,
    cancelledOrderTerms: {},
    earlier: { clusterId: files.mark.clusterId, addresses },
  });
}

function create(world: World, files: Files): World {
  const { id } = files.mark;
  return withDisk(stopped(world, id), id, {
    files,
    cancelledOrderTerms: {},
    lastForce: machineOf(world, id).flags.force ? "done" : "none",
  });
}

export function firstFiles(
  mark: OwnMembershipRecord,
  voters: readonly number[],
  formerClusters: readonly string[],
): Files {
  return {
    mark,
    formerClusters,
    condition: "intact",
    log: [[0, ""]],
    voters,
    learners: [],
    configurationIndex: 0,
  };
}

function nextClusterId({ clusters }: World): string {
  return (10 + clusters.length).toString(36);
}

/** Notes for the rules that member `id` begins a cluster. */
function begin(world: World, id: number, began: Cluster["began"]): World {
  const { files } = machineOf(world, id).disk;
  const missedFiles =
    (files !== null && clusterOf(world, files).missedFiles) ||
    world.machines.some(
      (each) =>
        each.lostDisk !== null ||
        (each.id !== id && each.disk.files !== null && answerOf(world, id, each).kind !== "holder"),
    );
  const cluster = { clusterId: nextClusterId(world), began, missedFiles, committed: [] };
  return { ...world, clusters: shared([...world.clusters, cluster]) };
}

function noteActed(world: World, id: number, order: string): World {
  return order === "" ? world : withDisk(world, id, { acted: [...machineOf(world, id).disk.acted, order] });
}

/** The first founder creates the cluster when all wait for it, and its own files last. */
function bootstrap(world: World, id: number): Outcomes {
  const { founders } = world.scenario;
  const isReady = (each: number): boolean =>
    machineOf(world, each).process.kind === "bootstrapping" && reaches(world, id, each);
  if (id !== founders[0] || !founders.every(isReady)) return [world];
  return [
    createCluster(world, founders, founders),
    createCluster(world, founders, founders.slice(1)),
    createCluster(world, founders, founders.slice(1, 2)),
  ];
}

/** Begins a cluster of the `voters`, of which the members `created` get their files. */
export function createCluster(world: World, voters: readonly number[], created: readonly number[]): World {
  const first = requireDefined(voters[0], "a cluster has a voter");
  const { order } = machineOf(world, first).flags;
  const clusterId = nextClusterId(world);
  return atEach(begin(world, first, order === "" ? "unordered" : "ordered"), created, (next, id) =>
    noteActed(create(next, firstFiles({ clusterId, id, standing: "member" }, voters, [])), id, order),
  );
}

function enter(
  world: World,
  id: number,
  decision: Decision,
  way: "apply" | "join" | "rejoin",
  clusterId: string | undefined,
): Outcomes {
  const leader = leadersOf(world).find(
    (each) => reaches(world, id, each) && filesAt(world, each).mark.clusterId === clusterId,
  );
  if (leader === undefined) return [failed(world, id, decision)];
  if (way === "apply") return [addLearner(stopped(world, id), leader, id)];
  const files = filesAt(world, leader);
  if (!lists(files, id)) return [failed(world, id, decision)];
  // The entry only serves to retire earlier files.
  const mayReturn = machineOf(world, id).lostDisk?.files?.mark.clusterId === clusterId;
  const admitted = mayReturn ? reconfigure(world, leader, `rejoin ${id}`) : world;
  return [
    create(admitted, { ...files, mark: { ...files.mark, id }, log: [], learners: [], configurationIndex: 0 }),
    admitted,
  ];
}

function found(world: World, id: number, order: RecoveryOrder | null): Outcomes {
  const replaces = order === null || order.clusterId === NO_CLUSTER_ID ? null : order.clusterId;
  const mark: OwnMembershipRecord = {
    clusterId: nextClusterId(world),
    id,
    standing: "pending",
    replaces,
    ...(order && { order: formatRecoveryOrder(order) }),
  };
  const given = world.outside.view?.recoveryOrderText ?? "";
  const emptied = putAway(world, id);
  return [
    create(
      begin(emptied, id, given === "" ? "unordered" : "ordered"),
      firstFiles(mark, [id], replaces === null ? [] : [replaces]),
    ),
    emptied,
  ];
}

function record(world: World, id: number): Outcomes {
  const { clusterId, replaces } = filesAt(world, id).mark;
  const { clusterRecord: former, recoveryOrderText } = requireDefined(
    world.outside.view,
    "there is a platform",
  );
  const replaced = [...(former?.replaced ?? []), ...(replaces ? [replaces] : [])];
  const swapped =
    former?.clusterId === clusterId
      ? world
      : noteActed(
          withView(world, { clusterRecord: { clusterId, replaced, version: "" } }),
          id,
          recoveryOrderText,
        );
  return [withFiles(swapped, id, { mark: { clusterId, id, standing: "member" } }), swapped];
}

/** Takes two steps: the member announces its force, and later asks the guard. */
function force(world: World, id: number, decision: Decision): Outcomes {
  const { process, flags } = machineOf(world, id);
  const { view } = world.outside;
  const files = filesAt(world, id);
  const { clusterId, last, members, isBlank } = holderOf(files, null);
  if (isBlank) return [failed(world, id, decision)];
  if (process.kind !== "forcing") {
    const notice: PeerState = { ...replicaStateFromLogEnd(clusterId, last), id, forceState: "asking" };
    return [
      answering(world, id, decision, view === null ? notice : STATE_REPORTED_IF_FILES_UNKNOWN, "forcing"),
    ];
  }
  const verdict = checkForceNewCluster(
    { clusterId, id, logEnd: last },
    ask(
      world,
      id,
      [
        ...members.map(({ address }) => address),
        ...(world.scenario.intent === "automatic" ? world.scenario.founders.map(addressOf) : []),
      ],
      "logs",
    ).map((peer) =>
      asStoppedIfGivenUp({ recoveryOrderText: flags.order, condition: files.condition, logEnd: last }, peer),
    ),
  );
  if (verdict.kind === "askAgain") return [world];
  if (verdict.kind === "refuse")
    return [failed(flags.force ? withDisk(world, id, { lastForce: "refused" }) : world, id, decision)];
  const order = flags.force ? FORCE_FLAG : (view?.recoveryOrderText ?? flags.order);
  const mark: OwnMembershipRecord = {
    clusterId: nextClusterId(world),
    id,
    standing: "member",
    ...(view && { standing: "pending", replaces: clusterId, forcedAt: last }),
  };
  const forced = create(begin(world, id, "forced"), {
    ...firstFiles(mark, [id], [...files.formerClusters, clusterId]),
    log: [...files.log, [termOf(files.log) + 1, "members"]],
    configurationIndex: last.index + 1,
  });
  if (view !== null) return [forced];
  return flags.force
    ? [noteActed(forced, id, order), withDisk(forced, id, { lastForce: "none" })]
    : [noteActed(forced, id, order)];
}

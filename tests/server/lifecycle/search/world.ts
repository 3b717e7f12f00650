/** One state of the search. It is immutable, and equal parts are the same object, so that states compare cheaply. */
import { requireDefined } from "../../../../src/base/assert.ts";
import type {
  FilesCondition,
  ClusterIdAndAddresses,
  OwnMembershipRecord,
  OwnFilesState,
  PeerState,
  RememberedFacts,
} from "../../../../src/server/lifecycle/model/facts.ts";
import type { PlatformState } from "../../../../src/server/lifecycle/model/platform.ts";
import type { Scenario } from "./scenarios.ts";
import { memoized, numberOf, shared } from "./sharing.ts";

export interface World {
  readonly scenario: Scenario;
  /** Their ids are consecutive. */
  readonly machines: readonly Machine[];
  readonly outside: Outside;
  /** In the order of their creation. Only the rules and Raft read this. */
  readonly clusters: readonly Cluster[];
  /** The order that the operator has read last, and may give to any member at any later time; "": none. */
  readonly printed: string;
  readonly left: Bounds;
}

export interface Bounds {
  readonly faults: number;
  /** Orders that the operator reads, or starts with a new --force-new-cluster. */
  readonly orders: number;
}

export interface Outside {
  /** The machines at one side of a partition. */
  readonly cutOff: readonly number[];
  readonly withoutApi: readonly number[];
  readonly view: PlatformState | null;
}

export interface Machine {
  /** Both the ordinal and the member id. */
  readonly id: number;
  readonly flags: Flags;
  readonly disk: Disk;
  /** The disk that was lost last, and may return. */
  readonly lostDisk: Disk | null;
  readonly process: Process;
}

export interface Flags {
  readonly order: string;
  /** An order that is in the configuration, and replaces `order` at the next start. */
  readonly written?: string;
  readonly force: boolean;
  readonly creation: "bootstrap" | "added" | "lost";
}

export type Process =
  | { readonly kind: "down" }
  /** `printedOrderTerm` is set only for an order that the operator has read. */
  | { readonly kind: "serving"; readonly leaderId: number | null; readonly printedOrderTerm?: number }
  | {
      readonly kind: "waiting" | "bootstrapping" | "forcing";
      readonly answer: PeerState;
      readonly recalled: RememberedFacts;
    };

export interface Disk {
  readonly files: Files | null;
  readonly earlier: ClusterIdAndAddresses | null;
  readonly refusedOrder: string;
  readonly lastForce: OwnFilesState["lastForceNewClusterOutcome"];
  readonly cancelledOrderTerms: OwnFilesState["cancelledOrderTerms"];
  /** The orders that have acted on this disk. Only the rules read this. */
  readonly acted: readonly string[];
}

export interface Files {
  readonly mark: OwnMembershipRecord;
  readonly formerClusters: readonly string[];
  readonly condition: FilesCondition;
  /** Empty until a member that has joined hears its leader. */
  readonly log: readonly Entry[];
  readonly voters: readonly number[];
  readonly learners: readonly number[];
  readonly configurationIndex: number;
  /** Set if the machines have moved, and the configuration has their former addresses. */
  readonly hasFormerAddresses?: boolean;
}

export type Entry = readonly [term: number, content: string];

export interface Cluster {
  readonly clusterId: string;
  readonly began: "unordered" | "forced" | "ordered";
  /** Whether files of an earlier cluster were out of reach when this one began. */
  readonly missedFiles: boolean;
  readonly committed: readonly Entry[];
  /** Set if a majority has gone back to older copies, so that Raft may overwrite committed entries. */
  readonly isRolledBack?: true;
  /** The log of the survivor, when all machines got an order to force at once. */
  readonly promised?: readonly Entry[];
}

/** An event, and the state after it. */
export type Transition = readonly [event: string, next: World];

export const DOWN: Process = { kind: "down" };
export const EMPTY_DISK: Disk = {
  files: null,
  earlier: null,
  refusedOrder: "",
  lastForce: "none",
  cancelledOrderTerms: {},
  acted: [],
};

/** Identifies what the members can observe and do, and `more`. That leaves out the bounds and the operator's memory. */
export function keyOf({ machines, outside, clusters }: World, more: unknown): readonly number[] {
  const key = [numberOf(outside), numberOf(clusters), numberOf(more)];
  for (const machine of machines) key.push(numberOf(machine));
  return key;
}

export function newMachine(id: number, creation: Flags["creation"]): Machine {
  return shared({
    id,
    flags: { order: "", force: false, creation },
    disk: EMPTY_DISK,
    lostDisk: null,
    process: DOWN,
  });
}

export function machineOf({ machines }: World, id: number): Machine {
  return requireDefined(machines[id - (machines[0]?.id ?? 0)], "the machine exists");
}

export function filesAt(world: World, id: number): Files {
  return requireDefined(machineOf(world, id).disk.files, "the machine has files");
}

export function clusterOf({ clusters }: World, { mark }: Files): Cluster {
  return requireDefined(
    clusters.find(({ clusterId }) => clusterId === mark.clusterId),
    "files have a cluster",
  );
}

export function idsOf(machines: readonly Machine[]): readonly number[] {
  return machines.map(({ id }) => id);
}

export function idsWhere(
  machines: readonly Machine[],
  fits: (machine: Machine) => boolean,
): readonly number[] {
  const ids: number[] = [];
  for (const machine of machines) if (fits(machine)) ids.push(machine.id);
  return ids;
}

/** The empty subset comes first. */
export function subsetsOf(ids: readonly number[]): readonly (readonly number[])[] {
  return Array.from({ length: 2 ** ids.length }, (_, bits) =>
    ids.filter((id) => (bits >> ids.indexOf(id)) % 2 === 1),
  );
}

export function reaches({ outside }: World, from: number, to: number): boolean {
  return outside.cutOff.length === 0 || outside.cutOff.includes(from) === outside.cutOff.includes(to);
}

const changed = memoized((machine: Machine, change: Partial<Machine>) => shared({ ...machine, ...change }));

export function withMachine(world: World, id: number, change: Partial<Machine>): World {
  return replacing(world, changed(machineOf(world, id), change));
}

/** Returns `world` itself if it has the shared `machine` already. */
export function replacing(world: World, machine: Machine): World {
  if (machine === machineOf(world, machine.id)) return world;
  return { ...world, machines: world.machines.map((each) => (each.id === machine.id ? machine : each)) };
}

export function withDisk(world: World, id: number, change: Partial<Disk>): World {
  return withMachine(world, id, { disk: { ...machineOf(world, id).disk, ...change } });
}

export function withFiles(world: World, id: number, change: Partial<Files>): World {
  return withDisk(world, id, { files: { ...filesAt(world, id), ...change } });
}

export function withCluster(world: World, clusterId: string, change: Partial<Cluster>): World {
  const clusters = world.clusters.map((each) =>
    each.clusterId === clusterId ? { ...each, ...change } : each,
  );
  return { ...world, clusters: shared(clusters) };
}

export function withOutside(world: World, change: Partial<Outside>): World {
  return { ...world, outside: shared({ ...world.outside, ...change }) };
}

export function withView(world: World, change: Partial<PlatformState>): World {
  return withOutside(world, {
    view: shared({ ...requireDefined(world.outside.view, "there is a platform"), ...change }),
  });
}

export function stopped(world: World, id: number): World {
  return withMachine(world, id, { process: DOWN });
}

export function spend(world: World, bound: keyof Bounds): World {
  return { ...world, left: { ...world.left, [bound]: world.left[bound] - 1 } };
}

/** Applies `change` to each of the machines `ids`. */
export function atEach(
  world: World,
  ids: readonly number[],
  change: (world: World, id: number) => World,
): World {
  let next = world;
  for (const id of ids) next = change(next, id);
  return next;
}

/** Returns the id of a machine's process. A real one changes at each start, but here no order precedes a rollback. */
export function processIdOf(id: number): string {
  return `p${id}`;
}

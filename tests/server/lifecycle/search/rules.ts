/** The rules of model/decide.ts, judged by what is true in the state. recovery.ts has the rest of rule 7. */
import { parseRecoveryOrder } from "../../../../src/server/lifecycle/model/order.ts";
import { type Decision, LONG_MS, answerOf, callersOf } from "./observer.ts";
import { idNamed, printedOrder } from "./operator.ts";
import { hasWritesOf, isMajority, isRetiredBy, leaderIdOf, leadersOf, mayVote } from "./raft.ts";
import { isUnpreventable } from "./splits.ts";
import { memoized } from "./sharing.ts";
import {
  type Cluster,
  type Machine,
  type World,
  clusterOf,
  filesAt,
  idsOf,
  machineOf,
  reaches,
} from "./world.ts";

export class Violation extends Error {
  /** What has happened after the state that was being checked. */
  readonly events: string[] = [];

  constructor(rule: number, what: string) {
    super(`rule ${rule}: ${what}`);
  }
}

const parsedOrder = memoized((text: string) => ({ order: parseRecoveryOrder(text) }));

export function checkDecision(world: World, id: number, decision: Decision): void {
  const { kind } = decision.step;
  if (kind === "bootstrap" || kind === "found") checkBeginning(world, id, decision);
  if (kind === "serve") checkServing(world, id, decision);
  checkAdvice(world, id, decision);
}

function givenOrder({ outside }: World, { id, flags }: Machine): string {
  return outside.withoutApi.includes(id) ? "" : (outside.view?.recoveryOrderText ?? flags.order);
}

function isNamedAsLost(world: World, machine: Machine): boolean {
  const { order } = parsedOrder(givenOrder(world, machine));
  return (
    order?.kind === "force" &&
    order.clusterId === machine.disk.files?.mark.clusterId &&
    order.lostMemberNames.includes(`m${machine.id}`)
  );
}

function checkBeginning(world: World, id: number, { heedsClaims, waitedMs }: Decision): void {
  const machine = machineOf(world, id);
  const { order } = parsedOrder(givenOrder(world, machine));
  if (order !== null && order.kind !== "force") return;
  const evidence = {
    files: machine.disk.files !== null || machine.disk.earlier !== null,
    "an order": order !== null,
    "a record": Boolean(world.outside.view?.clusterRecord),
    "a caller": heedsClaims && waitedMs > 0 && callersOf(world, id).length > 0,
  };
  for (const [what, exists] of Object.entries(evidence))
    if (exists) throw new Violation(1, `m${id} bootstraps in spite of ${what}`);
}

function checkServing(world: World, id: number, { seesReplacement }: Decision): void {
  if (world.clusters.length === 1) return;
  const machine = machineOf(world, id);
  if (seesReplacement) throw new Violation(2, `m${id} serves, and knows that its cluster is replaced`);
  const hasActed = world.machines.some(({ disk }) => disk.acted.includes(givenOrder(world, machine)));
  if (hasActed && isNamedAsLost(world, machine))
    throw new Violation(2, `m${id} serves with an order that names it as lost, and has acted`);
}

function checkAdvice(world: World, id: number, { step, waitedMs }: Decision): void {
  const order = printedOrder(step);
  if (order?.kind !== "force") return;
  const members = world.machines.filter(({ disk }) => disk.files?.mark.clusterId === order.clusterId);
  // After a rollback, no log may have all writes. The operator then chooses between the histories.
  if (machineOf(world, id).disk.files?.condition === "forked") return;
  if (waitedMs < LONG_MS && members.some((each) => leaderIdOf(each) !== null))
    throw new Violation(7, `m${id} advises a force after a short partition, while its cluster serves`);
  const { log } = filesAt(world, idNamed(order.survivorName));
  const better = members.find(
    (each) =>
      answerOf(world, id, each).kind === "holder" &&
      !hasWritesOf(log, filesAt(world, each.id).log) &&
      hasWritesOf(filesAt(world, each.id).log, log),
  );
  if (better)
    throw new Violation(
      7,
      `m${id} advises to force ${order.survivorName}, which lacks writes of m${better.id}`,
    );
}

export function checkTransition(before: World, after: World): void {
  for (const {
    id,
    disk: { acted },
  } of after.machines)
    if (acted.length > 1 && new Set(acted).size < acted.length)
      throw new Violation(5, `an order acts twice at m${id}`);
  if (before.clusters === after.clusters) return;
  for (const [at, cluster] of after.clusters.entries()) {
    const earlier = before.clusters[at];
    if (earlier !== undefined && earlier.committed !== cluster.committed) checkOrderIsKept(after, cluster);
    if (earlier !== undefined && !cluster.isRolledBack && !hasWritesOf(cluster.committed, earlier.committed))
      throw new Violation(3, `cluster ${cluster.clusterId} overwrites committed entries`);
    const isUnnoticed =
      earlier === undefined && cluster.began === "unordered" && !isUnpreventable(cluster, after);
    if (isUnnoticed && before.clusters.some(({ committed }) => committed.length > 0))
      throw new Violation(
        4,
        `cluster ${cluster.clusterId} begins without the acknowledged writes, and without an order`,
      );
  }
  const led = new Set(leadersOf(after).map((id) => clusterOf(after, filesAt(after, id))));
  const [, ...later] = after.clusters.filter((cluster) => led.has(cluster));
  if (!later.every((cluster) => isUnpreventable(cluster, after)))
    throw new Violation(2, "two clusters serve, and splits.ts does not list the cause");
}

/** For a cluster that has just committed an entry. Applies if all machines have the same order to force. */
function checkOrderIsKept({ machines }: World, { clusterId, committed, promised = [] }: Cluster): void {
  const text = machines[0]?.flags.order ?? "";
  const { order } = parsedOrder(text);
  if (order?.kind !== "force" || order.clusterId !== clusterId) return;
  if (machines.some(({ flags }) => flags.order !== text)) return;
  if (machines.some(({ disk }) => disk.acted.includes(text)))
    throw new Violation(
      2,
      `cluster ${clusterId} acknowledges a write after the order of all members has replaced it`,
    );
  if (!hasWritesOf(committed, promised))
    throw new Violation(7, `cluster ${clusterId} goes on without writes that the order has promised`);
}

/** For a state in which no running member has a step left. */
export function checkMajorityServes(world: World): void {
  const able = world.machines.filter((machine) => isAbleToServe(world, machine));
  for (const { id } of able) {
    const files = filesAt(world, id);
    const group = able.filter(
      (each) => reaches(world, id, each.id) && each.disk.files?.mark.clusterId === files.mark.clusterId,
    );
    const isCurrent = clusterOf(world, files).committed.every((entry, at) => entry === files.log[at]);
    if (isCurrent && isMajority(files, idsOf(group)) && group.every((each) => leaderIdOf(each) === null))
      throw new Violation(
        6,
        `m${idsOf(group).join("+m")} are a majority with intact files, and do not serve`,
      );
  }
}

function isAbleToServe(world: World, machine: Machine): boolean {
  const { files } = machine.disk;
  if (
    machine.process.kind === "down" ||
    files === null ||
    !mayVote(files) ||
    files.mark.standing === "pending"
  )
    return false;
  const cluster = clusterOf(world, files);
  const isSecond = cluster.began !== "forced" && cluster.missedFiles && leadersOf(world).length > 0;
  const mayGiveWay = isSecond || cluster !== world.clusters.at(-1);
  // A member remembers the order when its platform fails.
  const connected = { ...world, outside: { ...world.outside, withoutApi: [] } };
  return !mayGiveWay && !isRetiredBy(cluster.committed, files) && !isHeldByOrder(connected, machine);
}

/** An order no longer holds a member that has seen the process which printed it in a later term. */
function isHeldByOrder(world: World, machine: Machine): boolean {
  const { order } = parsedOrder(givenOrder(world, machine));
  if (order?.kind !== "force" || !isNamedAsLost(world, machine)) return false;
  return machine.disk.cancelledOrderTerms[order.tag ?? ""] !== order.lastValidTerm;
}

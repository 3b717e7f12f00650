/** Raft, reduced to "a majority commits". An election is an event. Replication and the loss of a leader take no time. */
import { MIN_VOTERS_FOR_REJOIN } from "../../../../src/health/advice.ts";
import { memoized, shared } from "./sharing.ts";
import {
  type Entry,
  type Files,
  type Machine,
  type Transition,
  type World,
  atEach,
  clusterOf,
  filesAt,
  idsWhere,
  machineOf,
  reaches,
  replacing,
  stopped,
  withDisk,
  withFiles,
  withMachine,
  withView,
  processIdOf,
} from "./world.ts";

/** A leader that loses its majority appends so many entries in vain. Its log is then longer than that of the next leader. */
const UNCOMMITTED = 2;

export function termOf(log: readonly Entry[]): number {
  return log.at(-1)?.[0] ?? 0;
}

/** Returns the writes that were acknowledged. */
function writesIn(log: readonly Entry[]): readonly string[] {
  return log.map(([, content]) => content).filter((content) => content.startsWith("write"));
}

export const hasWritesOf = memoized((log: readonly Entry[], other: readonly Entry[]): boolean => {
  const present = writesIn(log);
  return writesIn(other).every((write) => present.includes(write));
});

export function leaderIdOf({ process }: Machine): number | null {
  return process.kind === "serving" ? process.leaderId : null;
}

export function leadersOf({ machines }: World): readonly number[] {
  return idsWhere(machines, (machine) => leaderIdOf(machine) === machine.id);
}

export function lists({ voters, learners }: Files, id: number): boolean {
  return voters.includes(id) || learners.includes(id);
}

export function mayVote({ log, condition }: Files): boolean {
  return log.length > 0 && condition === "intact";
}

export function isMajority({ voters }: Files, ids: readonly number[]): boolean {
  return 2 * voters.filter((id) => ids.includes(id)).length > voters.length;
}

/** Returns whether `log` shows that the member has rejoined with other files (P18). */
export const isRetiredBy = memoized((log: readonly Entry[], files: Files): boolean => {
  const rejoin = `rejoin ${files.mark.id}`;
  return (
    files.log.length > 0 && log.some(([, content], at) => content === rejoin && files.log[at]?.[1] !== rejoin)
  );
});

/** Returns the serving members of the same cluster that member `id` reaches, and itself. */
function groupOf(world: World, id: number): readonly number[] {
  const { clusterId } = filesAt(world, id).mark;
  return idsWhere(
    world.machines,
    ({ id: other, process, disk }) =>
      process.kind === "serving" && reaches(world, id, other) && disk.files?.mark.clusterId === clusterId,
  );
}

function servingIn({ machines }: World): readonly number[] {
  return idsWhere(machines, ({ process }) => process.kind === "serving");
}

function followersOf(world: World, leader: number): readonly number[] {
  return idsWhere(world.machines, (each) => leaderIdOf(each) === leader && reaches(world, leader, each.id));
}

export function* elections(world: World): Generator<Transition> {
  for (const id of servingIn(world)) {
    if (leaderIdOf(machineOf(world, id)) !== null) continue;
    const group = groupOf(world, id);
    if (group.find((each) => canWin(world, each, group)) !== id) continue;
    const files = filesAt(world, id);
    const term = 1 + Math.max(termOf(files.log), termOf(clusterOf(world, files).committed));
    yield [`m${id} is elected, and commits a write`, commit(world, id, [term, newWrite(files, term)])];
  }
}

function canWin(world: World, id: number, group: readonly number[]): boolean {
  const own = filesAt(world, id);
  const votes = group.filter((voter) => {
    const files = filesAt(world, voter);
    const lead = termOf(own.log) - termOf(files.log) || own.log.length - files.log.length;
    return mayVote(files) && lead >= 0 && leaderIdOf(machineOf(world, voter)) === null;
  });
  return mayVote(own) && own.voters.includes(id) && isMajority(own, votes);
}

/** Clients write all the time. Only the first write that a disk misses tells logs apart, so the others are left out. */
function withWrite(world: World, leader: number): World {
  const files = filesAt(world, leader);
  const isLeftBehind = (each: Machine): boolean =>
    leaderIdOf(each) !== leader &&
    [each.disk.files, each.lostDisk?.files].some(
      (other) =>
        other?.mark.clusterId === files.mark.clusterId &&
        other.log.length === files.log.length &&
        termOf(other.log) === termOf(files.log),
    );
  return world.machines.some(isLeftBehind)
    ? commit(world, leader, [termOf(files.log), newWrite(files, termOf(files.log))])
    : world;
}

function newWrite({ mark, log }: Files, term: number): string {
  return `write ${mark.clusterId}${log.length + 1} of term ${term}`;
}

export function addLearner(world: World, leader: number, id: number): World {
  const learners = [...filesAt(world, leader).learners, id].toSorted((a, b) => a - b);
  return reconfigure(world, leader, "members", { learners });
}

export function reconfigure(
  world: World,
  leader: number,
  content: string,
  change: Partial<Files> = {},
): World {
  const { log } = filesAt(world, leader);
  return commit(withFiles(world, leader, { ...change, configurationIndex: log.length + 1 }), leader, [
    termOf(log),
    content,
  ]);
}

function commit(world: World, leader: number, entry: Entry): World {
  const files = appended(filesAt(world, leader), entry);
  return replicate(
    { ...world, clusters: withCommitted(world.clusters, files) },
    files,
    groupOf(world, leader),
  );
}

const appended = memoized((files: Files, entry: Entry) => shared({ ...files, log: [...files.log, entry] }));

const withCommitted = memoized((clusters: World["clusters"], { mark, log }: Files) =>
  shared(clusters.map((each) => (each.clusterId === mark.clusterId ? { ...each, committed: log } : each))),
);

const following = memoized((machine: Machine, files: Files): Machine =>
  shared({
    ...machine,
    disk: { ...machine.disk, files: { ...files, mark: { ...files.mark, id: machine.id } } },
    process: { ...machine.process, kind: "serving", leaderId: files.mark.id },
  }),
);

function replicate(world: World, files: Files, ids: readonly number[]): World {
  const { isRolledBack } = clusterOf(world, files);
  const next = atEach(world, ids, (before, id) => {
    if (!lists(files, id)) return before;
    if (isRolledBack && !hasWritesOf(files.log, filesAt(before, id).log))
      return withFiles(stopped(before, id), id, { condition: "forked" });
    return replacing(before, following(machineOf(before, id), files));
  });
  return ids.length > 0 && world.scenario.intent === "automatic" ? withCancelledOrders(next, files) : next;
}

/** The members that follow one leader note each other's printed orders that its term cancels (peer-hint.ts). */
function withCancelledOrders(world: World, { mark, log }: Files): World {
  const ids = followersOf(world, mark.id);
  return atEach(world, ids, (before, printer) => {
    const { process } = machineOf(before, printer);
    const term = process.kind === "serving" ? (process.printedOrderTerm ?? Infinity) : Infinity;
    return atEach(before, term < termOf(log) ? ids.filter((id) => id !== printer) : [], (next, id) =>
      withDisk(next, id, {
        cancelledOrderTerms: {
          ...machineOf(next, id).disk.cancelledOrderTerms,
          [processIdOf(printer)]: term,
        },
      }),
    );
  });
}

/** Returns the state after all that Raft does at once. */
export function settled(world: World): World {
  const led = atEach(world, leadersOf(world), settleLeader);
  const followed = atEach(led, servingIn(led), settleFollower);
  return withWrittenOrders(atEach(followed, leadersOf(followed), withWrite));
}

function withWrittenOrders(world: World): World {
  const ids = idsWhere(
    world.machines,
    ({ flags, process }) => flags.written !== undefined && process.kind === "down",
  );
  return atEach(world, ids, (next, id) => {
    const { written = "", ...flags } = machineOf(next, id).flags;
    return withMachine(next, id, { flags: { ...flags, order: written } });
  });
}

function settleLeader(world: World, leader: number): World {
  const files = filesAt(world, leader);
  const followers = followersOf(world, leader);
  if (!isMajority(files, followers)) {
    const tail = Array.from({ length: UNCOMMITTED }, (): Entry => [termOf(files.log), ""]);
    return withoutLeader(withFiles(world, leader, { log: [...files.log, ...tail] }), leader);
  }
  // The members have announced their new addresses (moved-member.ts).
  if (files.hasFormerAddresses) return reconfigure(world, leader, "members", { hasFormerAddresses: false });
  const group = groupOf(world, leader);
  const next = replicate(
    world,
    files,
    group.filter((id) => !followers.includes(id)),
  );
  const ready = files.learners.filter((id) => group.includes(id));
  if (ready.length === 0 || files.voters.length + ready.length < MIN_VOTERS_FOR_REJOIN) return next;
  const voters = [...files.voters, ...ready].toSorted((a, b) => a - b);
  const grown = reconfigure(next, leader, "members", {
    voters,
    learners: files.learners.filter((id) => !ready.includes(id)),
  });
  const record = world.outside.view?.clusterRecord;
  if (record?.clusterId !== files.mark.clusterId || world.outside.withoutApi.includes(leader)) return grown;
  return withView(grown, { clusterRecord: { ...record, grownAt: record.grownAt ?? files.log.length + 1 } });
}

function settleFollower(world: World, id: number): World {
  const leader = leaderIdOf(machineOf(world, id));
  if (leader !== null)
    return leaderIdOf(machineOf(world, leader)) === leader && reaches(world, id, leader)
      ? world
      : withoutLeader(world, id);
  const files = filesAt(world, id);
  const isRetired = groupOf(world, id).some((other) => isRetiredBy(filesAt(world, other).log, files));
  return isRetired ? withFiles(world, id, { condition: "retired" }) : world;
}

function withoutLeader(world: World, id: number): World {
  return withMachine(world, id, {
    process: { ...machineOf(world, id).process, kind: "serving", leaderId: null },
  });
}

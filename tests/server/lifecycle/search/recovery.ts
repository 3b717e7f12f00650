/** Rule 7: from a waiting state, the network heals, no further fault occurs, and the operator runs the printed commands. */
import { healing, isConnected } from "./faults.ts";
import { stepsOf } from "./members.ts";
import { LONG_MS } from "./observer.ts";
import { commandsAt } from "./operator.ts";
import { elections, hasWritesOf, leaderIdOf, leadersOf, settled } from "./raft.ts";
import { withoutFurtherFaults, withoutStoppedMachines } from "./reductions.ts";
import { Violation, checkMajorityServes, checkTransition } from "./rules.ts";
import { isManual } from "./scenarios.ts";
import { isSplitReported } from "./splits.ts";
import { TupleMap } from "./sharing.ts";
import { type Entry, type Transition, type World, filesAt, idsOf, keyOf } from "./world.ts";

const MAX_EVENTS = 120;

interface Attempt {
  /** The other machines are lost for good. */
  readonly ids: readonly number[];
  /** The log that the last command has promised to keep. */
  readonly promised: readonly Entry[];
  readonly events: number;
}

export class RecoveryCheck {
  readonly #recovered = new TupleMap<true>();

  /** Throws Violation. Does nothing if a running member has a step left. */
  check(world: World): void {
    const running = idsOf(world.machines.filter(({ process }) => process.kind !== "down"));
    if (nextEvent(world, running, 0) !== null) return;
    checkMajorityServes(world);
    const calm = withoutFurtherFaults(world);
    const attempt = { ids: idsOf(world.machines), promised: [], events: 0 };
    this.#follow(world, ["from here on, all machines run and reach each other", healing(calm)[1]], attempt);
    if (isConnected(world) && !isManual(world.scenario) && running.length < world.machines.length)
      this.#follow(world, ["the machines that are down never return", withoutStoppedMachines(calm)], {
        ...attempt,
        ids: running,
      });
  }

  #follow(before: World, [event, next]: Transition, attempt: Attempt): void {
    try {
      const world = settled(next);
      checkTransition(before, world);
      const key = keyOf(world, [attempt.ids, attempt.promised]);
      if (this.#recovered.get(key)) return;
      this.#recover(world, { ...attempt, events: attempt.events + 1 });
      this.#recovered.add(key, true);
    } catch (error) {
      if (error instanceof Violation) error.events.unshift(event);
      throw error;
    }
  }

  #recover(world: World, attempt: Attempt): void {
    const { ids, promised, events } = attempt;
    if (events > MAX_EVENTS) throw new Violation(7, "the recovery does not end");
    const event = nextEvent(world, ids, events);
    if (event !== null) return this.#follow(world, event, attempt);
    const [leader, second] = leadersOf(world);
    if (leader !== undefined && isSplitReported(world)) return;
    if (second !== undefined)
      throw new Violation(7, "two clusters have met, and neither stops nor reports the other");
    if (leader !== undefined && !hasWritesOf(filesAt(world, leader).log, promised))
      throw new Violation(7, "the cluster lacks writes that the command has promised");
    const waiting = world.machines.filter((each) => ids.includes(each.id) && leaderIdOf(each) === null);
    if (waiting.length === 0) return;
    const commands = commandsAt(world, ids);
    if (commands.length === 0 && !needsAbsentMachines(world, ids))
      throw new Violation(7, `m${idsOf(waiting).join("+m")} wait, and no member prints a command`);
    for (const { transition, survivor } of commands)
      this.#follow(world, transition, {
        ...attempt,
        promised: survivor === undefined ? [] : filesAt(world, survivor).log,
      });
  }
}

/** The members take turns. */
function nextEvent(world: World, ids: readonly number[], turn: number): Transition | null {
  for (const election of elections(world)) return election;
  const first = turn % ids.length;
  for (const id of [...ids.slice(first), ...ids.slice(0, first)])
    for (const step of stepsOf(world, id, [LONG_MS])) return step;
  return null;
}

/** Members without usable files can only advise to start the silent ones, with empty disks if need be. */
function needsAbsentMachines({ machines, scenario, outside }: World, ids: readonly number[]): boolean {
  const recorded = outside.view?.clusterRecord?.clusterId;
  const hasData = machines.some(
    ({ id, disk: { files } }) =>
      ids.includes(id) &&
      files?.mark.standing === "member" &&
      files.log.length > 0 &&
      files.mark.clusterId === (recorded ?? files.mark.clusterId),
  );
  return !hasData && [...idsOf(machines), ...scenario.founders].some((id) => !ids.includes(id));
}

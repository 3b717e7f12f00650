/**
 * Does the mistakes of operators and the faults of disks to clusters of one, three and five members, under load. The clusters run side by
 * side, because a round mostly waits. FAULTS=NAME,… and MEMBERS=N,… select among the faults and the sizes.
 *
 * Each member has a writer and a reader. By default, there are 200 rounds. A round causes one fault at running or
 * stopped members, takes it back, and starts the members that have exited.
 *
 * - damage in any kind of file, at a minority: `zeroed-block`, `stale-block`, `misplaced-block`, `cut-file`,
 *   `missing-file`
 * - damage while other members are behind: `lost-log-end`, `last-copy`
 * - errors, at any number of members: `chown`, `chmod`, `EIO`, `EROFS`, `read-only-mount`, `ENOSPC`, `EMFILE`
 * - volumes: `missing-volume`, `late-mount`, `foreign-mount`, `back-after-rejoin`, `older-copy`, `rolled-back-majority`
 * - identities: `clone`, `swapped-directories`, `swapped-addresses`
 * - commands: `flag-left-in`, `restored-twice`, `forced-cluster`
 *
 * - No answer is wrong. Every read, and the former value of every put, must match the acknowledged writes. Revisions
 *   never go back.
 * - Everything is served again within a minute. All members must then vote, return all keys and have the same hash, and
 *   `raftkv inspect` must find damaged files repaired.
 * - A volume that is mounted under a member keeps every byte.
 * - Each failed call is explained. During a round, a faulty member may be unreachable or unavailable. Other members may
 *   be unavailable only if the round has a faulty leader, a faulty majority or an election. "No space" needs `ENOSPC`
 *   or `EMFILE`, and `DATA_LOSS` needs damage at a single member. Any other failure fails the run, so use a machine
 *   that is not overloaded.
 *
 * The run leaves out "What can still lose writes" of docs/recovery.md, power cuts, and overlapping rounds. A single
 * member gets no writes while its files are damaged, and gets the bytes back if it has not repaired them. Clients avoid
 * a member that cannot tell a missing volume from its first start.
 *
 * As root, each volume is a tmpfs in a private mount namespace, members run as `nobody`, and `strace` injects `EIO` and
 * `EROFS`. Otherwise renames stand in for mounts, and the summary lists the skipped faults. A failed round keeps the
 * members' logs and files, and its steps in `operator.log`. The run continues with a new cluster.
 *
 *   FAULTS=clone,EIO MEMBERS=3 bun tests/system/torture/torture.ts mistakes --rounds 10
 *   RAFTKV_LONG_TESTS=1 bun test tests/system/cluster/mistakes.test.ts     # the cases that have found faults
 */
import { Random } from "../../../../src/base/random.ts";
import { OperatedDeployment } from "./operated-deployment.ts";
import { tally } from "../tally.ts";
import type { TortureTest } from "../torture-run.ts";
import { DISK_FAULTS } from "./disk-faults.ts";
import { explanationOf, type FaultWindow } from "./failed-calls.ts";
import { Clients } from "./clients.ts";
import { OPERATOR_FAULTS } from "./operator-faults.ts";
import { Round, type Fault } from "./round.ts";

const FAULTS = Object.entries({ ...DISK_FAULTS, ...OPERATOR_FAULTS }).filter(
  ([name]) => process.env["FAULTS"]?.split(",").includes(name) ?? true,
);
const SIZES = (process.env["MEMBERS"] ?? "3,1,5").split(",").map(Number);
const SHOWN_ERRORS = 3;

interface PlannedRound {
  readonly name: string;
  readonly fault: Fault;
  readonly seed: number;
}

interface Totals {
  readonly faults: string[];
  readonly explanations: string[];
  readonly errors: string[];
  writes: number;
  reads: number;
}

export const makeMistakes: TortureTest = async (rounds, random, onRound = () => {}) => {
  const totals: Totals = { faults: [], explanations: [], errors: [], writes: 0, reads: 0 };
  await Promise.all(
    SIZES.map(async (size, at) => {
      const plan = planOf(size, Math.ceil((rounds - at) / SIZES.length), random);
      while (plan.length > 0) await runCluster(size, plan, totals, onRound);
    }),
  );
  const skipped = FAULTS.filter(([, { weight }]) => weight === 0).map(([name]) => name);
  const summary = [
    `${totals.writes} writes acknowledged, ${totals.reads} values checked`,
    `faults: ${tally(totals.faults)}`,
    `failed calls: ${tally(totals.explanations)}`,
    ...(skipped.length === 0
      ? []
      : [`skipped, because they need root, strace or prlimit: ${skipped.join(", ")}`]),
  ].join("\n    ");
  return { rounds: totals.faults.length, errors: totals.errors, summary };
};

/** Deals the faults from shuffled decks, so that a run has each of them. */
function planOf(size: number, rounds: number, random: Random): PlannedRound[] {
  const deck = FAULTS.filter(([, { needsPeers }]) => size > 1 || needsPeers !== true).flatMap((card) =>
    Array.from({ length: card[1].weight }, () => card),
  );
  if (deck.length === 0) throw new Error(`FAULTS names no fault for a cluster of ${size}`);
  const cards = Array.from({ length: Math.ceil(rounds / deck.length) }, () => random.shuffle(deck)).flat();
  return cards.slice(0, rounds).map(([name, fault]) => ({ name, fault, seed: random.int(0, 2 ** 30) }));
}

/** Takes rounds from the plan until one fails. The files of that cluster are kept. */
async function runCluster(
  size: number,
  plan: PlannedRound[],
  totals: Totals,
  onRound: () => void,
): Promise<void> {
  await using cluster = await OperatedDeployment.onVolumes(size);
  const random = new Random(plan[0]?.seed ?? 0, 1);
  const load = new Clients(cluster, random);
  const { errors } = load.ledger;
  const windows: FaultWindow[] = [];
  const explainFailures = (): void => {
    for (const call of load.failures.splice(0)) {
      const explanation = explanationOf(call, windows);
      if (explanation !== null) totals.explanations.push(explanation);
      else
        errors.push(
          `m${call.member}: nothing explains ${call.path} at ${new Date(call.fromMs).toISOString()}: ${call.error}`,
        );
    }
  };
  let round = plan.shift();
  try {
    await (random.chance(0.5) ? cluster.bootstrapTogether() : cluster.bootstrapOneByOne());
    await load.start();
    for (; round !== undefined; round = plan.shift()) {
      cluster.note(null, `--- ${round.name}`);
      totals.faults.push(round.name);
      windows.push(
        ...(await new Round(cluster, load, new Random(round.seed)).play(round.fault).finally(onRound)),
      );
      if (plan.length === 0) await load.stop();
      explainFailures();
      if (errors.length > 0) break;
    }
  } catch (error) {
    errors.push(String(error));
  }
  await load.stop();
  totals.writes += load.ledger.acknowledged;
  totals.reads += load.ledger.reads;
  if (errors.length === 0) return;
  cluster.keepsFiles = true;
  const report = [
    `${round?.name} in a cluster of ${size}: see ${cluster.directory}/operator.log`,
    ...errors.slice(0, SHOWN_ERRORS),
  ].join("\n    ");
  cluster.note(null, report);
  totals.errors.push(report);
}

/**
 * Changes the engine in one place at a time, and counts how many of these mutants the tests find.
 *
 *   bun tests/mutation/mutants.ts [tests [COUNT]]      unit tests for the first COUNT mutants, then focused seeds for survivors
 *   bun tests/mutation/mutants.ts simulation [SEEDS]   the simulator alone
 *
 * Each verdict is saved in results.jsonl, and a run continues from there. Delete that file to judge all mutants again.
 * The exit code is 1 while a survivor has neither a new test nor a reason in survivors.txt.
 */
import { existsSync, readFileSync, renameSync, writeFileSync } from "node:fs";
import { Coverage, type Baseline } from "./coverage.ts";
import { engineMutations, type Mutation } from "./mutations.ts";
import { trial } from "./trial.ts";

const SAMPLE = 500;
const SIMULATED_SAMPLE = 100;
/** All mutants get a few seeds before any gets many, so that an interrupted run has a result. */
const SEED_ROUNDS = [3, 10, 30, 100, 300];
const RESULTS = "tests/mutation/results.jsonl";

/** `newTests` is a later run of the unit tests, for a mutant that survived `tests` and `seeds`. */
type Stage = "tests" | "seeds" | "newTests" | "simulation";

/** What found the mutant in each stage; null: nothing did; missing: not judged. */
interface Result extends Partial<Record<Stage, string | null>> {
  readonly id: string;
  readonly file: string;
  simulatedSeeds?: number;
}

process.chdir(`${import.meta.dir}/../..`);
const all = engineMutations();
const sample = all.slice(0, SAMPLE);
const coverage = new Coverage(sample);
const saved = linesOf(RESULTS).map((line): Result => JSON.parse(line));
const mutants = sample.map((mutation) => {
  const { id, file } = mutation;
  const result: Result = saved.find((each) => each.id === id) ?? { id, file };
  return { mutation, result };
});
type Mutant = (typeof mutants)[number];
const explained = new Set(linesOf("tests/mutation/survivors.txt").map((line) => line.split(" ")[0]));

const [mode = "tests", most = Infinity] = process.argv.slice(2);
if (mode === "tests") await judgeByTests(Number(most));
else if (mode === "simulation") await judgeBySimulation(Number(most));
else throw new Error(`unknown mode ${mode}: there are "tests" and "simulation"`);

async function judgeByTests(count: number): Promise<void> {
  await judge("newTests", mutants.filter(isOpen), byTests);
  const untested = mutants.slice(0, count).filter(({ result }) => result.tests === undefined);
  await judge("tests", untested, byTests);
  const survivors = mutants.filter(
    ({ result }) => result.tests === null && result.seeds === undefined && !explained.has(result.id),
  );
  await judge("seeds", survivors, bySeeds);

  const open = mutants.filter(isOpen);
  for (const { mutation } of open) {
    const { id, file, line, start, end, text } = mutation;
    print(`\n${id} ${file}:${line}\n- ${readFileSync(file, "utf8").slice(start, end)}\n+ ${text}`);
  }
  const judged = mutants.filter(({ result }) => result.tests !== undefined).length;
  const [tests, seeds, newTests] = [foundBy("tests"), foundBy("seeds"), foundBy("newTests")];
  print(
    `\n${judged} of ${all.length} mutants: unit tests found ${tests}, focused seeds ${seeds}, new tests ${newTests}`,
  );
  print(
    `${judged - tests - seeds - newTests} survive, ${open.length} of them without a reason in survivors.txt`,
  );
  process.exitCode = open.length === 0 ? 0 : 1;
}

async function judgeBySimulation(maxSeeds: number): Promise<void> {
  const simulated = mutants.slice(0, SIMULATED_SAMPLE).filter(({ result }) => !explained.has(result.id));
  for (const last of SEED_ROUNDS.filter((seeds) => seeds <= maxSeeds)) {
    const due = simulated.filter(({ result }) => !result.simulation && (result.simulatedSeeds ?? 0) < last);
    if (due.length === 0) continue;
    const seeds = Array.from({ length: last }, (_, at) => at + 1);
    const baseline = await trial(seeds, {});
    if (baseline.failure !== null) throw new Error(`without a mutation: ${baseline.failure}`);
    await judge("simulation", due, async ({ mutation, result }) => {
      const variables = { MUTATION: JSON.stringify(mutation) };
      const { failure } = await trial(seeds.slice(result.simulatedSeeds), variables);
      result.simulatedSeeds = last;
      return failure;
    });
  }
  print(`the simulator found ${foundBy("simulation")} of ${simulated.length} mutants that change behaviour`);
}

async function judge(
  stage: Stage,
  due: readonly Mutant[],
  run: (mutant: Mutant) => Promise<string | null>,
): Promise<void> {
  for (const [at, mutant] of due.entries()) {
    const failure = await run(mutant);
    mutant.result[stage] = failure;
    writeFileSync(`${RESULTS}.new`, mutants.map(({ result }) => `${JSON.stringify(result)}\n`).join(""));
    renameSync(`${RESULTS}.new`, RESULTS);
    const { id, file, line, kind } = mutant.mutation;
    print(`${stage} ${at + 1}/${due.length}  ${id} ${file}:${line} ${kind}: ${failure ?? "SURVIVES"}`);
  }
}

async function byTests({ mutation }: Mutant): Promise<string | null> {
  return tryWith(mutation, await coverage.testsOf(mutation));
}

async function bySeeds({ mutation }: Mutant): Promise<string | null> {
  return tryWith(mutation, await coverage.seedsOf(mutation));
}

async function tryWith(mutation: Mutation, baselines: readonly Baseline[]): Promise<string | null> {
  const judges = baselines.map((baseline) => baseline.judge);
  return (await trial(judges, { MUTATION: JSON.stringify(mutation) })).failure;
}

function isOpen({ result }: Mutant): boolean {
  return result.seeds === null && !result.newTests && !explained.has(result.id);
}

function foundBy(stage: Stage): number {
  return mutants.filter(({ result }) => result[stage]).length;
}

function linesOf(path: string): readonly string[] {
  return existsSync(path) ? readFileSync(path, "utf8").trimEnd().split("\n") : [];
}

function print(line: string): void {
  process.stdout.write(`${line}\n`);
}

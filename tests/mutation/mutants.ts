/**
 * Changes the engine in one place at a time, and counts how many of these mutants the tests find.
 *
 *   bun tests/mutation/mutants.ts              both of the following
 *   bun tests/mutation/mutants.ts simulation   one sample by the simulator alone, and its survivors by unit tests
 *   bun tests/mutation/mutants.ts tests        another sample by unit tests, and its survivors by focused seeds
 *
 * Each verdict is saved in results.jsonl, and a run continues from there. Delete it and dist/mutants to judge all again.
 * The exit code is 1 while a survivor has neither a new test nor a reason in survivors.txt.
 */
import { existsSync, readFileSync, renameSync, writeFileSync } from "node:fs";
import { Coverage } from "./coverage.ts";
import { engineMutations, type Mutation } from "./mutations.ts";
import { trial, type Judges } from "./trial.ts";

/** Places in the random order of all mutants. Once tests were written for a sample, only the next one gives a fair estimate. */
const TESTED_SAMPLE = [500, 1000] as const;
const SIMULATED_SAMPLE = [0, 100] as const;
const FOCUSED_SEEDS = 10;
/** All mutants get a few seeds before any gets many, so that an interrupted run has a result. */
const SEED_ROUNDS = [20, 300];
const RESULTS = "tests/mutation/results.jsonl";

/** `newTests` is a later run of the unit tests, for a mutant that survived `tests` and `seeds`. */
type Stage = "tests" | "seeds" | "newTests" | "simulation";

/** What found the mutant in each stage; null: nothing did; missing: not judged. */
interface Result extends Partial<Record<Stage, string | null>> {
  readonly id: string;
  readonly file: string;
  /** How many seeds execute its code, and how many of them it was given. */
  executingSeeds?: number;
  simulatedSeeds?: number;
}

interface Mutant {
  readonly mutation: Mutation;
  readonly result: Result;
}

process.chdir(`${import.meta.dir}/../..`);
const all = engineMutations();
const saved = linesOf(RESULTS).map((line): Result => JSON.parse(line));
const simulated = all.slice(...SIMULATED_SAMPLE).map(withResult);
const tested = all.slice(...TESTED_SAMPLE).map(withResult);
const mutants = [...simulated, ...tested];
const coverage = new Coverage(mutants.map(({ mutation }) => mutation));
const explained = idsIn("tests/mutation/survivors.txt");
const harmless = idsIn("tests/mutation/harmless.txt");

for (const mode of process.argv.length > 2 ? process.argv.slice(2) : ["simulation", "tests"]) {
  if (mode === "tests") await judgeByTests();
  else if (mode === "simulation") await judgeBySimulation();
  else throw new Error(`unknown mode ${mode}: there are "tests" and "simulation"`);
}

async function judgeByTests(): Promise<void> {
  await judge("newTests", tested.filter(isOpen), byTests);
  const untested = tested.filter(({ result }) => result.tests === undefined);
  await judge("tests", untested, byTests);
  const survivors = tested.filter(
    ({ result }) => result.tests === null && result.seeds === undefined && !explained.has(result.id),
  );
  await judge("seeds", survivors, bySeeds);

  const open = tested.filter(isOpen);
  for (const { mutation } of open) {
    const { id, file, line, start, end, text } = mutation;
    print(`\n${id} ${file}:${line}\n- ${readFileSync(file, "utf8").slice(start, end)}\n+ ${text}`);
  }
  const [tests, seeds, newTests] = [foundBy("tests"), foundBy("seeds"), foundBy("newTests")];
  print(
    `\n${tested.length} of ${all.length} mutants: unit tests found ${tests}, focused seeds ${seeds}, new tests ${newTests}`,
  );
  print(
    `${tested.length - tests - seeds - newTests} survive, ${open.length} of them without a reason in survivors.txt`,
  );
  if (open.length > 0) process.exitCode = 1;
}

async function judgeBySimulation(): Promise<void> {
  const harmful = simulated.filter(({ result }) => !harmless.has(result.id));
  for (const last of SEED_ROUNDS) {
    const due = harmful.filter(({ result: { simulation, simulatedSeeds = 0, executingSeeds = last } }) => {
      return !simulation && simulatedSeeds < Math.min(last, executingSeeds);
    });
    await judge("simulation", due, async ({ mutation, result }) => {
      const seeds = await coverage.seedsOf(mutation);
      const failure = await tryWith(mutation, seeds.slice(result.simulatedSeeds, last));
      result.executingSeeds = seeds.length;
      result.simulatedSeeds = Math.min(last, seeds.length);
      return failure;
    });
  }
  const untested = harmful.filter(({ result }) => !result.simulation && !result.tests);
  await judge("tests", untested, byTests);
  if (untested.some(({ result }) => !result.tests)) process.exitCode = 1;
  const found = foundBy("simulation", harmful);
  const unreached = harmful.filter(({ result }) => result.executingSeeds === 0).length;
  print(
    `${simulated.length} mutants, of which ${harmful.length} break a promise: the simulator found ${found}`,
  );
  print(
    `${harmful.length - found} survive, ${unreached} of them in code that no seed executes; unit tests found ${foundBy("tests", harmful)}`,
  );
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
  return tryWith(mutation, (await coverage.seedsOf(mutation)).slice(0, FOCUSED_SEEDS));
}

async function tryWith(mutation: Mutation, judges: Judges): Promise<string | null> {
  return (await trial(judges, { MUTATION: JSON.stringify(mutation) })).failure;
}

function withResult(mutation: Mutation): Mutant {
  const { id, file } = mutation;
  return { mutation, result: saved.find((each) => each.id === id) ?? { id, file } };
}

function isOpen({ result }: Mutant): boolean {
  return result.seeds === null && !result.newTests && !explained.has(result.id);
}

function foundBy(stage: Stage, sample = tested): number {
  return sample.filter(({ result }) => result[stage]).length;
}

function idsIn(path: string): ReadonlySet<string> {
  return new Set(linesOf(path).flatMap((line) => line.split(" ", 1)));
}

function linesOf(path: string): readonly string[] {
  return existsSync(path) ? readFileSync(path, "utf8").trimEnd().split("\n") : [];
}

function print(line: string): void {
  process.stdout.write(`${line}\n`);
}

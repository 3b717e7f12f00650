/**
 * Changes the engine in one place at a time, and counts how many of these mutants the tests find: `make mutants ARGS=…`.
 *
 *   --sample N     how many mutants; 200
 *   --draw TEXT    which random sample. After tests were written for one sample, only another gives a fair estimate
 *   --simulation   judge by the simulator alone, instead of by unit tests and then a few seeds
 *
 * An interrupted run continues if the commit is the same and the tree is clean (run-directory.ts). The exit code is 1 while a
 * mutant survives that has no reason in survivors.txt, or in harmless.txt for the simulator. A reason changes no count of
 * found mutants.
 */
import { hash } from "node:crypto";
import { appendFileSync, existsSync, readFileSync } from "node:fs";
import { parseArgs } from "node:util";
import { Coverage } from "./coverage.ts";
import { engineMutations, type Mutation } from "./mutations.ts";
import { cleanCommit, prepareRun, RUN_DIRECTORY } from "./run-directory.ts";
import { trial, type Judges } from "./trial.ts";

/** A survivor of the unit tests gets the FOCUSED_SEEDS of CANDIDATE_SEEDS that execute its code most often. */
const FOCUSED_SEEDS = 5;
const CANDIDATE_SEEDS = 40;
const SIMULATED_SEEDS = 300;
const RESULTS = `${RUN_DIRECTORY}/results.jsonl`;

type Stage = "tests" | "seeds" | "simulation";

interface Verdict {
  readonly id: string;
  readonly stage: Stage;
  /** What found the mutant; null: nothing did. */
  readonly failure: string | null;
}

const { values: options } = parseArgs({
  options: {
    sample: { type: "string", default: "200" },
    draw: { type: "string", default: "1" },
    simulation: { type: "boolean", default: false },
  },
});
if (!/^[1-9]\d*$/.test(options.sample))
  throw new Error(`--sample must be a positive integer, not "${options.sample}"`);

process.chdir(`${import.meta.dir}/../..`);
const commit = prepareRun(".");
const verdicts = linesOf(RESULTS).map((line): Verdict => JSON.parse(line));
print(
  commit === null
    ? "the tree is not a clean commit: this run cannot be continued later"
    : `commit ${commit}: ${verdicts.length} verdicts of an earlier run`,
);
const all = engineMutations();
const sample = all
  .map((mutation) => ({ mutation, rank: hash("sha256", `${options.draw} ${mutation.id}`) }))
  .toSorted((a, b) => (a.rank < b.rank ? -1 : 1))
  .slice(0, Number(options.sample))
  .map(({ mutation }) => mutation);
const coverage = new Coverage(sample);

if (options.simulation) {
  const survivors = await judge("simulation", sample, (mutation) =>
    coverage.seedsOf(mutation, SIMULATED_SEEDS),
  );
  report(`the simulator found ${sample.length - survivors.length}`, survivors, "harmless.txt");
} else {
  const missed = await judge("tests", sample, (mutation) => coverage.testsOf(mutation));
  const survivors = await judge("seeds", missed, async (mutation) =>
    (await coverage.seedsOf(mutation, CANDIDATE_SEEDS)).slice(0, FOCUSED_SEEDS),
  );
  const found = `unit tests found ${sample.length - missed.length}, focused seeds ${missed.length - survivors.length}`;
  report(found, survivors, "survivors.txt");
}

/** Returns the mutants that survive. */
async function judge(
  stage: Stage,
  mutations: readonly Mutation[],
  judgesOf: (mutation: Mutation) => Promise<Judges>,
): Promise<readonly Mutation[]> {
  const survivors: Mutation[] = [];
  for (const [at, mutation] of mutations.entries()) {
    const { id, file, line, kind } = mutation;
    let verdict = verdicts.find((each) => each.id === id && each.stage === stage);
    if (verdict === undefined) {
      const { failure, cpuSeconds } = await trial(await judgesOf(mutation), {
        MUTATION: JSON.stringify(mutation),
      });
      if (commit !== null && cleanCommit(".") !== commit) {
        prepareRun(".");
        throw new Error("the tree has changed during the run");
      }
      verdict = { id, stage, failure };
      appendFileSync(RESULTS, `${JSON.stringify({ ...verdict, file, line, cpuSeconds })}\n`);
    }
    print(
      `${stage} ${at + 1}/${mutations.length}  ${id} ${file}:${line} ${kind}: ${verdict.failure ?? "SURVIVES"}`,
    );
    if (verdict.failure === null) survivors.push(mutation);
  }
  return survivors;
}

function report(found: string, survivors: readonly Mutation[], reasons: string): void {
  const explained = new Set(linesOf(`tests/mutation/${reasons}`).flatMap((line) => line.split(" ", 1)));
  const open = survivors.filter(({ id }) => !explained.has(id));
  for (const { id, file, line, start, end, text } of open) {
    print(`\n${id} ${file}:${line}\n- ${readFileSync(file, "utf8").slice(start, end)}\n+ ${text}`);
  }
  print(`\n${sample.length} of ${all.length} mutants: ${found}`);
  print(
    `${survivors.length} survive; ${survivors.length - open.length} of them are model-labelled as harmless in ${reasons}`,
  );
  if (open.length > 0) process.exitCode = 1;
}

function linesOf(path: string): readonly string[] {
  return existsSync(path) ? readFileSync(path, "utf8").trimEnd().split("\n") : [];
}

function print(line: string): void {
  process.stdout.write(`${line}\n`);
}

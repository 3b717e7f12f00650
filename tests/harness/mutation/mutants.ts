/**
 * Changes the source in one place at a time, and counts how many of these mutants the tests find: `make mutants ARGS=…`.
 *
 *   --areas A,B    which parts of the source (areas.ts); all
 *   --sample N     how many mutants; 200
 *   --draw TEXT    which random sample. After tests were written for one sample, only another gives a fair estimate
 *   --quick        judge only by the quick tests, and not also by the slow tests and a few seeds
 *   --simulation   judge by the simulator alone
 *
 * An interrupted run continues if the commit is the same and the tree is clean (run-directory.ts). The exit code is 1 while a
 * mutant survives that has no reason in survivors.txt, or in harmless.txt for the simulator. A reason changes no count of
 * found mutants.
 *
 * A mutant changes an operator, negates a condition, removes a statement or swaps two calls. The judges are tests and
 * seeds of CI that execute the changed code, the cheapest first:
 *
 * 1. the quick tests of the area;
 * 2. its slow tests;
 * 3. the 5 of the seeds 1 to 100 that execute that code most often.
 *
 * A mutant that makes a test hang, or exceed its limit of CPU time or memory, counts as found. A failure that may be a
 * timeout counts only if the test then passes without the mutant, and fails with it again. The executable is not
 * mutated and other tests are not run, so CI may notice more than the score says.
 *
 * The verdicts in survivors.txt and harmless.txt are model-labelled. Tests were written for the survivors of earlier
 * samples.
 *
 * To test for a survivor, use the `scripted-*.ts` files in `server/lifecycle/`, `backup/agent/` and
 * `client/sdk/sessions/`. They run the real code in virtual time, among servers whose answers the test sets.
 */
import { hash } from "node:crypto";
import { appendFileSync, existsSync, readFileSync } from "node:fs";
import { parseArgs } from "node:util";
import { print } from "../driver.ts";
import { AREA_NAMES, areaOf, sourcesOf } from "./areas.ts";
import { Coverage } from "./coverage.ts";
import { mutationsOf, type Mutation } from "./mutations.ts";
import { cleanCommit, prepareRun, RUN_DIRECTORY } from "./run-directory.ts";
import { confirmedTrial, type JudgeKind, type Judges } from "./trial.ts";

/** CI simulates the seeds from 1 to this one. */
const CI_SEEDS = 100;
/** A survivor of the tests gets so many of these seeds: those that execute its code most often. */
const FOCUSED_SEEDS = 5;
const RESULTS = `${RUN_DIRECTORY}/results.jsonl`;

type Stage = JudgeKind | "simulation";

interface Verdict {
  readonly id: string;
  readonly stage: Stage;
  /** What found the mutant; null: nothing did. */
  readonly failure: string | null;
}

const { values: options } = parseArgs({
  options: {
    areas: { type: "string", default: AREA_NAMES.join() },
    quick: { type: "boolean", default: false },
    sample: { type: "string", default: "200" },
    draw: { type: "string", default: "1" },
    simulation: { type: "boolean", default: false },
  },
});
if (!/^[1-9]\d*$/.test(options.sample))
  throw new Error(`--sample must be a positive integer, not "${options.sample}"`);

process.chdir(`${import.meta.dir}/../../..`);
const areas = [...new Set(options.areas.split(","))];
const all = areas.flatMap(sourcesOf).flatMap((file) => mutationsOf(file, readFileSync(file, "utf8")));
const commit = prepareRun(".");
const verdicts = linesOf(RESULTS).map((line): Verdict => JSON.parse(line));
print(
  commit === null
    ? "the tree is not a clean commit: this run cannot be continued later"
    : `commit ${commit}: ${verdicts.length} verdicts of an earlier run`,
);
const sample = all
  .map((mutation) => ({ mutation, rank: hash("sha256", `${options.draw} ${mutation.id}`) }))
  .toSorted((a, b) => (a.rank < b.rank ? -1 : 1))
  .slice(0, Number(options.sample))
  .map(({ mutation }) => mutation);
const coverage = new Coverage(sample);

let left: readonly Mutation[] = sample;
const counts: string[] = [];
for (const stage of stages()) {
  const survivors = await judge(stage, left);
  counts.push(`${stage} found ${left.length - survivors.length}`);
  left = survivors;
}
report(counts.join(", "), left, options.simulation ? "harmless.txt" : "survivors.txt");

/** Returns the cheapest first. */
function stages(): readonly Stage[] {
  if (options.simulation) return ["simulation"];
  return options.quick ? ["quick tests"] : ["quick tests", "slow tests", "seeds"];
}

async function judgesOf(stage: Stage, mutation: Mutation): Promise<Judges> {
  if (stage === "quick tests" || stage === "slow tests") return coverage.testsOf(mutation, stage);
  const seeds = await coverage.seedsOf(mutation, CI_SEEDS);
  return stage === "seeds" ? seeds.slice(0, FOCUSED_SEEDS) : seeds;
}

/** Returns the mutants that survive. */
async function judge(stage: Stage, mutations: readonly Mutation[]): Promise<readonly Mutation[]> {
  const survivors: Mutation[] = [];
  for (const [at, mutation] of mutations.entries()) {
    const { id, file, line, kind } = mutation;
    let verdict = verdicts.find((each) => each.id === id && each.stage === stage);
    if (verdict === undefined) {
      const { failure, cpuSeconds } = await confirmedTrial(
        stage === "simulation" ? "seeds" : stage,
        await judgesOf(stage, mutation),
        {
          MUTATION: JSON.stringify(mutation),
        },
      );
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
  const explained = new Set(
    linesOf(`tests/harness/mutation/${reasons}`).flatMap((line) => line.split(" ", 1)),
  );
  const open = survivors.filter(({ id }) => !explained.has(id));
  for (const { id, file, line, start, end, text } of open) {
    print(`\n${id} ${file}:${line}\n- ${readFileSync(file, "utf8").slice(start, end)}\n+ ${text}`);
  }
  print("");
  for (const area of areas) {
    const count = (mutations: readonly Mutation[]): number =>
      mutations.filter(({ file }) => areaOf(file) === area).length;
    print(
      `${area}: ${count(sample)} mutants, ${count(survivors)} survive, ${count(open)} of them without a reason`,
    );
  }
  print(`\n${sample.length} of ${all.length} mutants: ${found}`);
  print(
    `${survivors.length} survive; ${survivors.length - open.length} of them are model-labelled as harmless in ${reasons}`,
  );
  const noticed = sample.length - survivors.length;
  print(`score: ${noticed} found of ${noticed + open.length} that are not labelled as harmless`);
  if (open.length > 0) process.exitCode = 1;
}

function linesOf(path: string): readonly string[] {
  return existsSync(path) ? readFileSync(path, "utf8").trimEnd().split("\n") : [];
}

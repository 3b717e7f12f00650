/** Finds out which test files and seeds execute the code of a mutation. The others cannot find it, and are not run. */
import { hash } from "node:crypto";
import { basename } from "node:path";
import type { Mutation } from "./mutations.ts";
import { trial } from "./trial.ts";

const CACHE = "dist/mutants";
const PROBES = `${CACHE}/probes.json`;

/** Randomised or exhaustive tests that take longer than all others of their folder together. */
const SLOW = /\/(schedule|partition|bounded-disk|crash)\.test\.ts$/;

const CANDIDATE_SEEDS = 24;
const FOCUSED_SEEDS = 5;

/** A run of one test file or seed without a mutation. */
export interface Baseline {
  readonly judge: string | number;
  readonly cpuSeconds: number;
  /** By index in the sample. */
  readonly executions: readonly number[];
}

export class Coverage {
  readonly #sample: readonly Mutation[];
  readonly #probes: string;

  constructor(sample: readonly Mutation[]) {
    this.#sample = sample;
    this.#probes = JSON.stringify(sample);
  }

  /** Returns the fast test files of the mutation's folder: first the one named after its file, then the quickest. */
  async testsOf(mutation: Mutation): Promise<readonly Baseline[]> {
    const [, folder] = mutation.file.split("/");
    const glob = new Bun.Glob(`tests/${folder === "raft" ? "{raft,scenarios}" : folder}/**/*.test.ts`);
    const files = [...glob.scanSync()].filter((file) => !SLOW.test(file));
    const own = `/${basename(mutation.file, ".ts")}.test.ts`;
    const rank = ({ judge, cpuSeconds }: Baseline): number => (String(judge).endsWith(own) ? 0 : cpuSeconds);
    return (await this.#executing(mutation, files)).toSorted((a, b) => rank(a) - rank(b));
  }

  /** Returns the seeds that execute the mutation's code most often. */
  async seedsOf(mutation: Mutation): Promise<readonly Baseline[]> {
    const seeds = Array.from({ length: CANDIDATE_SEEDS }, (_, at) => at + 1);
    const count = ({ executions }: Baseline): number => executions[this.#sample.indexOf(mutation)] ?? 0;
    return (await this.#executing(mutation, seeds))
      .toSorted((a, b) => count(b) - count(a))
      .slice(0, FOCUSED_SEEDS);
  }

  async #executing(mutation: Mutation, judges: readonly (string | number)[]): Promise<readonly Baseline[]> {
    const baselines = [];
    for (const judge of judges) baselines.push(await this.#baseline(judge));
    return baselines.filter(({ executions }) => executions[this.#sample.indexOf(mutation)] !== 0);
  }

  /** Rejects if the test file or seed fails: it would then seem to find every mutant. */
  async #baseline(judge: string | number): Promise<Baseline> {
    const version = typeof judge === "string" ? await Bun.file(judge).text() : judge;
    const path = `${CACHE}/${hash("sha1", this.#probes + version)}.json`;
    if (await Bun.file(path).exists()) return Bun.file(path).json();
    process.stdout.write(
      `measuring the coverage of ${typeof judge === "string" ? judge : `seed ${judge}`}\n`,
    );
    await Bun.write(PROBES, this.#probes);
    const { failure, cpuSeconds } = await trial([judge], { PROBES });
    if (failure !== null) throw new Error(`${judge} fails without a mutation: ${failure}`);
    const baseline = { judge, cpuSeconds, executions: await Bun.file(`${PROBES}.executions`).json() };
    await Bun.write(path, JSON.stringify(baseline));
    return baseline;
  }
}

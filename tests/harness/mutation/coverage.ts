/** Finds out which test files and seeds execute the code of a mutation. The others cannot find it, and are not run. */
import { hash } from "node:crypto";
import { basename } from "node:path";
import { testFilesOf, type TestKind } from "./areas.ts";
import type { Mutation } from "./mutations.ts";
import { RUN_DIRECTORY } from "./run-directory.ts";
import { trial, type JudgeKind, type Judges } from "./trial.ts";

const PROBES = `${RUN_DIRECTORY}/probes.json`;

/** A run of one test file or seed without a mutation. */
interface Baseline {
  readonly judge: string | number;
  /** Of the whole process, which all seeds share. */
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

  /** Returns the test files that execute the mutation's code: first the one named after its file, then the quickest. */
  async testsOf(mutation: Mutation, kind: TestKind): Promise<Judges> {
    const own = `/${basename(mutation.file, ".ts")}.test.ts`;
    const baselines = [];
    for (const file of testFilesOf(mutation.file, kind))
      baselines.push(...(await this.#measure(kind, [file])));
    return this.#executing(mutation, baselines, ({ judge, cpuSeconds }) =>
      String(judge).endsWith(own) ? 0 : cpuSeconds,
    );
  }

  /** Returns those of `count` seeds that execute the mutation's code, those first that do so most often. */
  async seedsOf(mutation: Mutation, count: number): Promise<Judges> {
    const at = this.#sample.indexOf(mutation);
    return this.#executing(
      mutation,
      await this.#measure(
        "seeds",
        Array.from({ length: count }, (_, seed) => seed + 1),
      ),
      ({ executions }) => -(executions[at] ?? 0),
    );
  }

  #executing(
    mutation: Mutation,
    baselines: readonly Baseline[],
    rank: (baseline: Baseline) => number,
  ): Judges {
    return baselines
      .filter(({ executions }) => executions[this.#sample.indexOf(mutation)] !== 0)
      .toSorted((a, b) => rank(a) - rank(b))
      .map(({ judge }) => judge);
  }

  /** Runs one test file or all seeds, once in a run. Rejects if they fail: they would seem to find every mutant. */
  async #measure(kind: JudgeKind, judges: Judges): Promise<readonly Baseline[]> {
    const path = `${RUN_DIRECTORY}/${hash("sha1", this.#probes + kind + judges.join())}.json`;
    if (await Bun.file(path).exists()) return Bun.file(path).json();
    process.stdout.write(`measuring the coverage of ${judges.length > 1 ? "the seeds" : judges[0]}\n`);
    await Bun.write(PROBES, this.#probes);
    await Bun.write(`${PROBES}.executions`, "");
    const { failure, cpuSeconds } = await trial(kind, judges, { PROBES });
    if (failure !== null) throw new Error(`without a mutation: ${failure}`);
    // A trial that was repeated has left more lines.
    const lines = (await Bun.file(`${PROBES}.executions`).text()).trimEnd().split("\n").slice(-judges.length);
    const baselines = judges.map((judge, at) => ({
      judge,
      cpuSeconds,
      executions: JSON.parse(lines[at] ?? ""),
    }));
    await Bun.write(path, JSON.stringify(baselines));
    return baselines;
  }
}

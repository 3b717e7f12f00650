/** The loop of `raftkv render --watch`. It outlasts every failure that can pass, and says once what is wrong. */
import { backoffMs, type Backoff } from "../../../../base/backoff.ts";
import { describeError } from "../../../../base/errors.ts";
import { raceAgainstDeadline, sleep } from "../../../../client/core/budget.ts";
import type { CliCommand } from "../../../shared/command.ts";
import { exitCodeOf } from "../../../shared/process/exit-codes.ts";
import { EXIT_CODE } from "../../../shared/result.ts";
import { printNotice } from "../../../shared/terminal.ts";
import type { MirroredPrefixes } from "./mirrored-prefixes.ts";

/** A check or a reload can fail for a reason that passes without a change of the keys. */
const RETRY_BACKOFF: Backoff = { firstMs: 1000, maxMs: 60_000 };
const REOPEN_AFTER_MS = 1000;
/** Without a change of the keys, the file is compared this often, in case somebody has edited or deleted it. */
const RECHECK_INTERVAL_MS = 60_000;
const OUTAGE = "the cluster does not answer";
const NEW_CLUSTER =
  "a new cluster without the keys has answered. If it is meant to replace yours, restart this command";

export interface Rendering {
  readonly file: string;
  /** Rejects with RaftKvError. */
  open(): Promise<MirroredPrefixes>;
  /** Rejects with an error that says what has become of the file. */
  update(prefixes: MirroredPrefixes): Promise<void>;
}

/** Resolves when the signal aborts. Rejects with the KvError that ends a mirror, such as a denial. */
export async function keepRendering(rendering: Rendering, signal: AbortSignal): Promise<void> {
  const problems = new ProblemNotices(rendering.file);
  await using prefixes = await openPatiently(rendering, problems, signal);
  if (prefixes === null) return;
  let change = Promise.withResolvers<void>();
  prefixes.onChange(() => change.resolve());
  for (let failures = 0; !signal.aborted;) {
    change = Promise.withResolvers<void>();
    const { error } = prefixes;
    if (error !== undefined && error.code !== "clusterChanged") throw error;
    const failure = prefixes.isInTouch
      ? await rendering.update(prefixes).then(() => null, describeError)
      : problems.outageText(error === undefined ? OUTAGE : NEW_CLUSTER);
    if (signal.aborted) return;
    await problems.report(failure);
    failures = failure === null ? 0 : failures + 1;
    const deadline = performance.now() + (backoffMs(RETRY_BACKOFF, failures) || RECHECK_INTERVAL_MS);
    await raceAgainstDeadline(change.promise, { deadline, signal });
  }
}

/**
 * Returns a command that waits for the cluster if it has --watch. With several addresses or a login, a command calls
 * the cluster before its job begins.
 */
export function waitingForCluster(command: CliCommand): CliCommand {
  return {
    ...command,
    async run(args) {
      const watches = args.some((word) => /^--watch(?!=false)/.test(word));
      for (let hasWarned = false; ; hasWarned = true) {
        const result = await command.run(args);
        if (!watches || result.kind !== "done" || result.exitCode !== EXIT_CODE.outage) {
          if (hasWarned) await printNotice("the cluster answers again");
          return result;
        }
        if (!hasWarned)
          await printNotice(`warning: ${OUTAGE}: ${result.output.stderr?.replace(/^raftkv: /, "")}`);
        await Bun.sleep(REOPEN_AFTER_MS);
      }
    },
  };
}

/** Waits for a cluster that is not up yet, as after a power failure. Resolves to null if the signal aborts. */
async function openPatiently(
  rendering: Rendering,
  problems: ProblemNotices,
  signal: AbortSignal,
): Promise<MirroredPrefixes | null> {
  while (!signal.aborted) {
    try {
      return await rendering.open();
    } catch (error) {
      if (signal.aborted) break;
      if (exitCodeOf(error) !== EXIT_CODE.outage) throw error;
      await problems.report(problems.outageText(`${OUTAGE}: ${describeError(error)}`));
      await sleep(REOPEN_AFTER_MS, { signal });
    }
  }
  return null;
}

class ProblemNotices {
  readonly #file: string;
  #last: string | null = null;

  constructor(file: string) {
    this.#file = file;
  }

  outageText(cause: string): string {
    return `${this.#file} stays as it is: ${cause}`;
  }

  /** Prints a problem that is new, or that the last one has ended. */
  async report(problem: string | null): Promise<void> {
    if (problem === this.#last) return;
    this.#last = problem;
    await printNotice(problem === null ? `${this.#file} is up to date again` : `warning: ${problem}`);
  }
}

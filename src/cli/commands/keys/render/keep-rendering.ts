/** The loop of `raftkv render --watch`. It outlasts every failure that can pass, and says once what is wrong. */
import { backoffMs, type Backoff } from "../../../../base/backoff.ts";
import { describeError } from "../../../../base/errors.ts";
import { raceAgainstDeadline, sleep } from "../../../../client/core/budget.ts";
import { hasCode } from "../../../../client/core/errors.ts";
import { printNotice } from "../../../shared/terminal.ts";
import type { MirroredPrefixes } from "./mirrored-prefixes.ts";

/** A check or a reload can fail for a reason that passes without a change of the keys. */
const RETRY_BACKOFF: Backoff = { firstMs: 1000, maxMs: 60_000 };
const REOPEN_AFTER_MS = 1000;
/** Without a change of the keys, the file is compared this often, in case somebody has edited or deleted it. */
const RECHECK_INTERVAL_MS = 60_000;

export interface Rendering {
  readonly file: string;
  /** Rejects with KvError. */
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
      : problems.outageText(error);
    if (signal.aborted) return;
    await problems.report(failure);
    failures = failure === null ? 0 : failures + 1;
    const deadline = performance.now() + (backoffMs(RETRY_BACKOFF, failures) || RECHECK_INTERVAL_MS);
    await raceAgainstDeadline(change.promise, { deadline, signal });
  }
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
      if (!hasCode(error, "unavailable", "overloaded")) throw error;
      await problems.report(problems.outageText());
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

  outageText(cause?: Error): string {
    return `${this.#file} stays as it is: ${cause?.message ?? "the cluster does not answer"}`;
  }

  /** Prints a problem that is new, or that the last one has ended. */
  async report(problem: string | null): Promise<void> {
    if (problem === this.#last) return;
    this.#last = problem;
    await printNotice(problem === null ? `${this.#file} is up to date again` : `warning: ${problem}`);
  }
}

/**
 * Lays real scrapes out in virtual time, where promtool evaluates the rules with their real durations. So a fault of a quarter of an
 * hour takes a second, and a slow machine does not prolong a rollout.
 */
import { $ } from "bun";
import { expect } from "bun:test";
import type { Labels, Series } from "./prometheus.ts";

/** The chart's default interval is 30 s. */
const SCRAPES_PER_MINUTE = 2;
const COUNTER = /^\{__name__="\w+_(total|sum|count)"/;

/** Values by series. */
type Scrape = ReadonlyMap<string, number>;

function selectorOf(labels: Labels): string {
  return `{${Object.entries(labels)
    .map(([name, value]) => `${name}=${JSON.stringify(value)}`)
    .join()}}`;
}

export class Timeline {
  readonly #scrapes: Scrape[] = [];
  readonly #rulesPath: string;
  readonly #nextScrape: () => Promise<readonly Series[]>;

  constructor(rulesPath: string, nextScrape: () => Promise<readonly Series[]>) {
    this.#rulesPath = rulesPath;
    this.#nextScrape = nextScrape;
  }

  /** Lets the present state last. */
  async hold(minutes: number): Promise<void> {
    const scrape = await this.#scrape();
    for (let n = 0; n < minutes * SCRAPES_PER_MINUTE; n++) this.#scrapes.push(scrape);
  }

  /** Like `hold`, but with every scrape, counters grow as they have since the last step. It must be the last step. */
  async repeat(minutes: number): Promise<void> {
    const before = this.#scrapes.at(-1);
    const after = await this.#scrape();
    const growthOf = (series: string, value: number): number =>
      COUNTER.test(series) ? value - (before?.get(series) ?? 0) : 0;
    for (let n = 0; n < minutes * SCRAPES_PER_MINUTE; n++)
      this.#scrapes.push(
        new Map(Array.from(after, ([series, value]) => [series, value + n * growthOf(series, value)])),
      );
  }

  /** Checks that exactly these alerts have fired at any time. */
  expectFired(alerts: readonly Labels[]): Promise<void> {
    return this.#expect('last_over_time(ALERTS{alertstate="firing"}[1d])', alerts);
  }

  expectResolved(): Promise<void> {
    return this.#expect("ALERTS", []);
  }

  async #expect(query: string, alerts: readonly Labels[]): Promise<void> {
    const seconds = 60 / SCRAPES_PER_MINUTE;
    const all = new Set(this.#scrapes.flatMap((scrape) => Array.from(scrape.keys())));
    const test = {
      interval: `${seconds}s`,
      input_series: Array.from(all, (series) => ({
        series,
        values: this.#scrapes.map((scrape) => scrape.get(series) ?? "stale").join(" "),
      })),
      promql_expr_test: [
        {
          expr: `group by (alertname, rules, namespace, job) (${query})`,
          eval_time: `${seconds * (this.#scrapes.length - 1)}s`,
          exp_samples: alerts.map((labels) => ({ labels: selectorOf(labels), value: 1 })),
        },
      ],
    };
    const path = `${this.#rulesPath}.test`;
    await Bun.write(
      path,
      JSON.stringify({ rule_files: [this.#rulesPath], evaluation_interval: test.interval, tests: [test] }),
    );
    const result = await $`promtool test rules ${path} 2>&1`.nothrow().quiet();
    expect(result.exitCode, result.text()).toBe(0);
  }

  async #scrape(): Promise<Scrape> {
    const all = await this.#nextScrape();
    return new Map(
      all.map(({ metric, value }) => [selectorOf({ __name__: "", ...metric }), Number(value[1])]),
    );
  }
}

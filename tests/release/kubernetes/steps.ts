/** Runs the steps of a part under writes, and judges each. */
import { ok } from "node:assert/strict";
import type { Installation } from "./installation.ts";
import { isReady } from "./namespace.ts";
import { Writer } from "./writer.ts";

export interface Allowance {
  /** Absent: no limit but those of the waits. */
  readonly seconds?: number;
  /** Of all containers together. Absent: none. */
  readonly restarts?: number;
  /** When no majority runs, so that calls may fail. */
  readonly outage?: "atFirst" | "atTheEnd";
}

export interface Result {
  readonly step: string;
  readonly seconds: number;
  /** null: no client writes. */
  readonly failedCalls: number | null;
  /** null: no member can be asked. The next step that can ask checks all writes. */
  readonly lostWrites: number | null;
  readonly restarts: number;
  readonly problems: readonly string[];
}

export class Steps {
  readonly results: Result[] = [];
  readonly #cluster: Installation;
  #writer: Writer | null = null;
  #restarts = 0;

  constructor(cluster: Installation) {
    this.#cluster = cluster;
  }

  get writer(): Writer {
    ok(this.#writer !== null);
    return this.#writer;
  }

  async startWriting(): Promise<void> {
    this.#writer = await Writer.start(this.#cluster.target);
  }

  /** Records the result. Rejects only if the step has not reached its end, because the next ones depend on that. */
  async run(step: string, action: () => Promise<unknown>, allowed: Allowance = {}): Promise<void> {
    const startMs = performance.now();
    const elapsed = (): number => Math.round((performance.now() - startMs) / 1000);
    try {
      await action();
      const seconds = elapsed();
      const lostWrites = allowed.outage === "atTheEnd" ? null : await this.#lostWrites();
      await this.#record({ step, seconds, lostWrites, problems: [] }, allowed);
    } catch (error) {
      await this.#record({ step, seconds: elapsed(), lostWrites: null, problems: ["not finished"] }, allowed);
      throw error;
    }
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#writer?.close();
  }

  async #lostWrites(): Promise<number | null> {
    if (this.#writer === null) return null;
    await this.#writer.progress();
    const pods = (await this.#cluster.pods()).filter(isReady);
    ok(pods.length > 0, "no pod is ready");
    return (await this.#writer.lostAt(pods.map(({ metadata }) => this.#cluster.addressOf(metadata.name))))
      .size;
  }

  async #record(result: Omit<Result, "failedCalls" | "restarts">, allowed: Allowance): Promise<void> {
    const { namespace } = this.#cluster;
    const failures = this.#writer?.failures.splice(0);
    const restarts = (await namespace.restarts()) - this.#restarts;
    this.#restarts += restarts;
    const problems = [...result.problems];
    if (result.lostWrites) problems.push("lost writes");
    if (failures?.length && allowed.outage === undefined) problems.push(`a call has failed: ${failures[0]}`);
    if (restarts > (allowed.restarts ?? 0)) problems.push("too many restarts");
    if (result.seconds >= (allowed.seconds ?? Infinity)) problems.push("too slow");
    this.results.push({ ...result, failedCalls: failures?.length ?? null, restarts, problems });
    const time = new Date().toISOString().slice(11, 19);
    process.stdout.write(
      `${time} ${namespace.name}: ${result.step}, ${result.seconds} s: ${problems.join("; ") || "ok"}\n`,
    );
  }
}

/** Runs the first four programs of docs/clients.md unchanged, on Node.js with the installed package, and checks them for sdk.ts. */
import assert from "node:assert/strict";
import { spawn, type ChildProcessWithoutNullStreams } from "node:child_process";
import { once } from "node:events";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { createInterface } from "node:readline";
import type { Client } from "../../../src/client/sdk/index.ts";
import { examplePrograms } from "../../client/sdk/examples.ts";

const BALANCE = 1_000_000_000;

export interface Setting {
  readonly kv: Client;
  /** Has the package installed. */
  readonly directory: string;
  readonly endpoints: readonly string[];
  readonly stack: AsyncDisposableStack;
  /** Makes writes, and compacts them while the connections of paused programs are cut. */
  readonly hideWrites: (write: (kv: Client) => Promise<void>) => Promise<void>;
}

export interface Check {
  /** What its steps are called in the summary. */
  readonly name: string;
  /** Runs again and again under faults. */
  step(): Promise<unknown>;
  /** Runs after the last repair, and ends the programs. */
  finish(): Promise<void>;
}

class Program {
  readonly lines: string[] = [];
  readonly child: ChildProcessWithoutNullStreams;
  #mayExit = false;

  constructor({ directory, endpoints, stack }: Setting, file: string, ...args: readonly string[]) {
    const env = { ...process.env, ENDPOINTS: endpoints.join() };
    this.child = spawn("node", [file, ...args], { cwd: directory, env });
    this.child.stderr.pipe(process.stderr);
    createInterface(this.child.stdout).on("line", (line) => this.lines.push(line));
    this.child.on("close", () => assert(this.#mayExit, `${file} has ended early`));
    const kill = (): void => {
      this.#mayExit = true;
      this.child.kill("SIGKILL");
      process.off("exit", kill);
    };
    process.on("exit", kill);
    stack.defer(kill);
  }

  async pauseDuring(action: () => Promise<unknown>): Promise<void> {
    this.child.kill("SIGSTOP");
    await action();
    this.child.kill("SIGCONT");
  }

  /** None of the programs calls `process.exit`, so a socket or a timer that is left makes this hang. */
  async end(by: "SIGTERM" | "stdin" = "SIGTERM"): Promise<void> {
    this.#mayExit = true;
    if (by === "stdin") this.child.stdin.end();
    else this.child.kill(by);
    assert.deepEqual(await once(this.child, "close"), [0, null]);
  }
}

/** Has no deadline, as the calls of a run have none. */
async function until(holds: () => unknown): Promise<void> {
  while (!(await holds())) await Bun.sleep(50);
}

/** Resolves when all programs have connected. The cache is last, because it finishes with a fault. */
export async function startPrograms(setting: Setting): Promise<readonly Check[]> {
  for (const [file, code] of examplePrograms()) writeFileSync(join(setting.directory, file), code);
  const checks = [];
  for (const start of [startTransfers, startRegistry, startJob, startCache])
    checks.push(await start(setting));
  return checks;
}

/** Every state that the cache prints must be that of the store at its revision. */
async function startCache(setting: Setting): Promise<Check> {
  const states: { readonly revision: number; readonly values: object }[] = [];
  const write = async (kv: Client): Promise<void> => {
    const count = states.length;
    const values = { "config/a": count, [`config/${count}`]: true, "config/z": count };
    const puts = Object.entries(values).map(([put, value]) => ({ put, value }));
    const { revision } = await kv
      .json()
      .transaction({ success: [...puts, { delete: `config/${count - 1}` }] });
    states.push({ revision, values });
  };
  await write(setting.kv);
  const cache = new Program(setting, "cache.mjs");
  const isCurrent = (): boolean => {
    const { revision, isInTouch } = JSON.parse(cache.lines.at(-1) ?? "{}");
    return isInTouch && states.every((state) => state.revision <= revision);
  };
  await until(isCurrent);
  return {
    name: "configurations",
    step: () => write(setting.kv),
    async finish() {
      await until(isCurrent);
      await cache.pauseDuring(() => setting.hideWrites((kv) => write(kv).then(() => write(kv))));
      await until(isCurrent);
      await cache.end();
      let last = 0;
      for (const { revision, values } of cache.lines.map((line) => JSON.parse(line))) {
        assert(revision >= last, `the cache has gone back to revision ${revision}`);
        assert.deepEqual(values, states.findLast((state) => state.revision <= revision)?.values);
        last = revision;
      }
    },
  };
}

/** A paused instance must vanish, and return when it runs again. */
async function startRegistry(setting: Setting): Promise<Check> {
  const a = new Program(setting, "registry.mjs", "a");
  const b = new Program(setting, "registry.mjs", "b");
  const isComplete = (): boolean => [a, b].every(({ lines }) => lines.at(-1) === "instances: a b");
  await until(isComplete);
  return {
    name: "lost registrations",
    async step() {
      await a.pauseDuring(() => until(() => b.lines.at(-1) === "instances: b"));
      await until(isComplete);
    },
    async finish() {
      await until(isComplete);
      await a.end();
      await until(() => b.lines.at(-1) === "instances: b");
      await b.end();
    },
  };
}

/** A paused leader must be replaced, and only the leader may write. */
async function startJob(setting: Setting): Promise<Check> {
  const { kv } = setting;
  const jobs = new Map(["a", "b"].map((name) => [name, new Program(setting, "job.mjs", name)]));
  const author = async (): Promise<string> => (await kv.get("report"))?.value ?? "";
  await until(async () => (await kv.count({ prefix: "jobs/report/" })) === 2 && author());
  return {
    name: "paused leaders",
    async step() {
      const leader = await author();
      await jobs.get(leader)?.pauseDuring(() => until(async () => (await author()) !== leader));
    },
    async finish() {
      const leader = await author();
      await jobs.get(leader)?.end();
      await until(async () => (await author()) !== leader);
      await jobs.get(leader === "a" ? "b" : "a")?.end();
      for await (const { value, revision } of kv.history({ key: "report" })) {
        const queue = await Array.fromAsync(kv.list({ prefix: "jobs/report/", revision }));
        const [first] = queue.toSorted((a, b) => a.createRevision - b.createRevision);
        assert.equal(value, first?.value, `the report at revision ${revision} is not of the leader`);
      }
    },
  };
}

/** Two programs pay into one account. The total must never change, and each transfer must count as its program has reported. */
async function startTransfers(setting: Setting): Promise<Check> {
  const accounts = setting.kv.json<number>();
  await accounts.update(["accounts/a", "accounts/b"], () => [BALANCE, BALANCE]);
  const payers = ["a", "b"].map((name) => ({ name, program: new Program(setting, "transfer.mjs") }));
  let sent = 0;
  const step = async (): Promise<void> => {
    sent += 1;
    for (const { name, program } of payers) program.child.stdin.write(`${name} shop 1\n`);
    const entries = await Array.fromAsync(accounts.list({ prefix: "accounts/" }));
    assert.equal(
      entries.reduce((sum, { value }) => sum + value, 0),
      2 * BALANCE,
    );
    await until(() => payers.every(({ program }) => program.lines.length === sent));
  };
  await step();
  return {
    name: "pairs of transfers",
    step,
    async finish() {
      await step();
      for (const { name, program } of payers) {
        await program.end("stdin");
        const count = (...outcomes: readonly string[]): number =>
          program.lines.filter((line) => outcomes.includes(line)).length;
        const paid = BALANCE - Number((await accounts.get(`accounts/${name}`))?.value);
        assert.equal(count("done", "unknownOutcome", "unavailable", "overloaded", "conflict"), sent);
        assert(
          paid > 0 && paid >= count("done") && paid <= count("done", "unknownOutcome"),
          `${name} has paid ${paid} in ${count("done")} transfers`,
        );
      }
    },
  };
}

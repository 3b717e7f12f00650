/** The TypeScript client's examples in docs/clients.md. chaos/sdk.ts runs the first four programs, and conformance/clients.ts those for etcd's clients. */
import { expect, test } from "bun:test";
import { mkdirSync, mkdtempSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { $ } from "bun";
import { connect } from "../../../src/client/sdk/index.ts";
import { startCluster } from "../../../src/client/sdk/testing/index.ts";
import { temporaryDirectory } from "../../cli/temporary-directory.ts";
import { Deployment } from "../../harness/deployment.ts";
import type { LoggedProcess } from "../../harness/processes.ts";
import { EXECUTABLE } from "../../harness/programs.ts";
import { waitFor } from "../../harness/waiting.ts";
import { longTest } from "../../long-test.ts";
import { examplePrograms, examplesIn } from "./examples.ts";
import { numbered } from "./reading/servers.ts";

const ROOT = join(import.meta.dir, "../../..");
/** For examples that do not connect themselves. */
const PRELUDE = `import { connect } from "raftkv-client";
await using kv = await connect({ endpoints: "localhost:8001" });
`;

/** Starts a program of the page on Node.js. */
function startProgram(
  cluster: Deployment,
  endpoints: string,
  file: string,
  ...args: readonly string[]
): LoggedProcess {
  mkdirSync(join(cluster.directory, "node_modules"));
  symlinkSync(ROOT, join(cluster.directory, "node_modules/raftkv-client"));
  writeFileSync(join(cluster.directory, file), examplePrograms().get(file) ?? "");
  return cluster.spawn(file, ["env", `ENDPOINTS=${endpoints}`, "node", file, ...args]);
}

test("each program is short", () => {
  const maxLines = {
    "cache.mjs": 15,
    "registry.mjs": 15,
    "job.mjs": 15,
    "transfer.mjs": 15,
    "worker.mjs": 28,
    "limiter.mjs": 25,
  };
  const programs = examplePrograms();
  expect([...programs.keys()]).toEqual(Object.keys(maxLines));
  for (const [file, most] of Object.entries(maxLines))
    expect(programs.get(file)?.trimEnd().split("\n").length).toBeLessThanOrEqual(most);
});

longTest(
  "across a leader kill, the queue does every job once, and the rate limiter keeps its limit",
  async () => {
    await using project = await temporaryDirectory();
    await using cluster = await startCluster({ members: 3, executable: EXECUTABLE });
    await using kv = await connect({ endpoints: cluster.endpoints, timeoutMs: 120_000 });
    await using stack = new AsyncDisposableStack();
    mkdirSync(join(project.path, "node_modules"));
    symlinkSync(ROOT, join(project.path, "node_modules/raftkv-client"));
    for (const [file, code] of examplePrograms()) writeFileSync(join(project.path, file), code);
    const env = { ...process.env, ENDPOINTS: cluster.endpoints.join() };
    const start = (file: string) =>
      stack.use(Bun.spawn(["node", file], { cwd: project.path, env, stdin: "pipe" }));
    const workers = [start("worker.mjs"), start("worker.mjs"), start("worker.mjs")];
    const limiters = [start("limiter.mjs"), start("limiter.mjs")];
    const ids = numbered("", 40);
    const users = numbered("user", 10);
    const addJobs = (some: readonly string[]) =>
      kv.transaction({ success: some.map((id) => ({ put: `queue/jobs/${id}`, value: `job ${id}` })) });
    const askLimiters = (times: number): void => {
      for (const { stdin } of limiters) void stdin.write(`${users.join("\n")}\n`.repeat(times));
    };

    await addJobs(ids.slice(0, 30));
    askLimiters(2);
    await waitFor("both kinds of programs work", async () => {
      return (await kv.count({ prefix: "queue/results/" })) > 0 && (await kv.count({ prefix: "rate/" })) > 0;
    });
    askLimiters(4);
    await cluster.killLeader();
    workers.pop()?.kill("SIGKILL");
    await addJobs(ids.slice(30));
    askLimiters(2);

    await waitFor("all jobs are done", async () => (await kv.count({ prefix: "queue/jobs/" })) === 0);
    const results = await Array.fromAsync(kv.withPrefix("queue/results/").list({ prefix: "" }));
    expect(results).toMatchObject(ids.map((key) => ({ key, value: `JOB ${key}`, version: 1 })));
    expect(workers.map(({ exitCode }) => exitCode)).toEqual([null, null]);
    for (const worker of workers) worker.kill("SIGTERM");
    for (const { stdin } of limiters) await stdin.end();
    const answers = (await Promise.all(limiters.map(({ stdout }) => stdout.text())))
      .join("")
      .trimEnd()
      .split("\n");
    expect(answers).toHaveLength(2 * 8 * users.length);
    for (const user of users) {
      // On a slow machine, a window can end during the test.
      const counts = await Array.fromAsync(kv.history({ key: `rate/${user}` }));
      const windows = counts.filter((change) => change.type === "put" && change.version === 1).length;
      const count = (answer: string): number => answers.filter((line) => line === `${user} ${answer}`).length;
      expect(count("allowed")).toBeLessThanOrEqual(5 * windows);
      expect(count("allowed") + count("unknownOutcome")).toBeGreaterThanOrEqual(5);
    }
    await Promise.all([...workers, ...limiters].map(({ exited }) => exited));
  },
);

longTest("every example in TypeScript has the right types, runs and ends", async () => {
  await using stack = new AsyncDisposableStack();
  const directory = stack.adopt(mkdtempSync(join(tmpdir(), "raftkv-examples-")), (path) =>
    rmSync(path, { recursive: true }),
  );
  const cluster = stack.use(await startCluster({ executable: EXECUTABLE }));
  mkdirSync(join(directory, "node_modules"));
  for (const name of ["raftkv", "raftkv-client"]) symlinkSync(ROOT, join(directory, "node_modules", name));
  const files = examplesIn("ts").map((code, at) => {
    const program = code.includes("connect(") ? code : PRELUDE + code;
    writeFileSync(join(directory, `${at}.mts`), program.replace("localhost:8001", cluster.endpoints.join()));
    return `${at}.mts`;
  });
  const run = async (...args: readonly string[]): Promise<string> => {
    const env = { ...process.env, RAFTKV_EXECUTABLE: EXECUTABLE };
    const { exitCode, stdout, stderr } = await $`${process.execPath} ${args}`
      .cwd(directory)
      .env(env)
      .nothrow()
      .quiet();
    expect(exitCode, `${stdout}${stderr}`).toBe(0);
    return stdout.toString();
  };
  const flags = ["--strict", "--noEmit", "--skipLibCheck", "--module", "nodenext", "--target", "esnext"];
  await run(join(ROOT, "node_modules/typescript/bin/tsc"), ...flags, ...files);
  const outputs = [];
  for (const file of files) outputs.push(await run(file));
  expect(outputs[0]).toBe("hello\n");
});

longTest("the service registry outlives the replacement of a frontend's cluster", async () => {
  await using cluster = await Deployment.create();
  await cluster.startFrontend();
  await cluster.startRaft(1);
  const registry = startProgram(cluster, cluster.frontendAddress, "registry.mjs", "a");
  await waitFor("the instance", () => registry.output().includes("instances: a"));
  await cluster.startRaft(1);
  await cluster.put("services/api/b", "b");
  await waitFor("both instances", () => registry.output().includes("instances: a b"));
  expect(registry.output()).toContain("RaftKvWarning");
  expect([(await registry.stop("SIGTERM")).code, await cluster.get("services/api/a")]).toEqual([0, null]);
});

longTest("the configuration cache keeps the last valid value, and names the invalid one", async () => {
  await using cluster = await Deployment.create({ style: "etcd" });
  await cluster.start(0);
  const endpoints = cluster.clientAddress(0);
  await using kv = await connect({ endpoints });
  await kv.put("config/pool", '{"size":1}');
  const cache = startProgram(cluster, endpoints, "cache.mjs");
  const prints = (text: string) => waitFor(text, () => cache.output().includes(text));
  await prints('{"size":1}');
  await kv.put("config/pool", '{"size":2,}');
  await prints('"config/pool" is not valid');
  await kv.put("config/pool", '{"size":3}');
  await prints('{"size":3}');
  expect(cache.output()).not.toContain('"values":{}');
  await kv.delete("config/pool");
  await prints('"values":{}');
  expect((await cache.stop("SIGTERM")).code).toBe(0);
});

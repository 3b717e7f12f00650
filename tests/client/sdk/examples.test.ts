/** The TypeScript client's examples in docs/clients.md. chaos/sdk.ts runs the four programs, and conformance/clients.ts those for etcd's clients. */
import { expect, test } from "bun:test";
import { mkdirSync, mkdtempSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { $ } from "bun";
import { connect } from "../../../src/client/sdk/index.ts";
import { startCluster } from "../../../src/client/sdk/testing/index.ts";
import { Deployment } from "../../harness/deployment.ts";
import type { LoggedProcess } from "../../harness/processes.ts";
import { EXECUTABLE } from "../../harness/programs.ts";
import { waitFor } from "../../harness/waiting.ts";
import { longTest } from "../../long-test.ts";
import { examplePrograms, examplesIn } from "./examples.ts";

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

test("each of the four programs has at most 15 lines", () => {
  const programs = examplePrograms();
  expect([...programs.keys()]).toEqual(["cache.mjs", "registry.mjs", "job.mjs", "transfer.mjs"]);
  for (const code of programs.values()) expect(code.trimEnd().split("\n").length).toBeLessThanOrEqual(15);
});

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

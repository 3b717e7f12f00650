/** The TypeScript client's examples in docs/clients.md. chaos/sdk.ts runs the four programs, and conformance/clients.ts those for etcd's clients. */
import { expect, test } from "bun:test";
import { mkdirSync, mkdtempSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { $ } from "bun";
import { startCluster } from "../../src/sdk/testing/index.ts";
import { EXECUTABLE } from "../harness/programs.ts";
import { longTest } from "../long-test.ts";
import { examplePrograms, examplesIn } from "./examples.ts";

const ROOT = join(import.meta.dir, "../..");
/** For examples that do not connect themselves. */
const PRELUDE = `import { connect } from "raftkv-client";
await using kv = await connect({ endpoints: "localhost:8001" });
`;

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

/** Tries the imports of the package in a project that has installed it. */
import { equal } from "node:assert/strict";
import { cpSync, readdirSync } from "node:fs";
import { join } from "node:path";
import { TSC } from "./try-tools.ts";

const RELEASED_PROGRAMS = join(import.meta.dir, "programs");

const EXAMPLE = `
import { connect } from "raftkv";
import { startCluster } from "raftkv/testing";

await using cluster = await startCluster({ members: 3 });
await using kv = await connect({ endpoints: cluster.endpoints });
await kv.put("greeting", "hello");
const greeting: string | undefined = (await kv.get("greeting"))?.value;
await kv.update("count", (old) => String(Number(old ?? 0) + 1));
await kv.put("config/a", "1");
for await (const change of kv.watch({ prefix: "config/", fromRevision: 1 })) {
  console.log(change.key);
  break;
}
await kv.withLock("job", async ({ signal, fencingToken }) => console.log(signal.aborted, fencingToken > 0));
await cluster.killLeader();
await kv.update("count", (old) => String(Number(old ?? 0) + 1));
console.log(greeting, (await kv.get("count"))?.value);

// @ts-expect-error The types are not "any".
void kv.nonsense;
// @ts-expect-error The type of the cluster is not "any" either.
void cluster.nonsense;
`;

/** Release 0.3 had no "exports", so Bun could import each of its files. */
const DEEP_IMPORTS = ["package.json", "src/base/errors.ts", "src/base/errors", "proto/raft.proto"];

export async function tryImports(project: string): Promise<void> {
  await Bun.write(`${project}/example.mts`, EXAMPLE);
  cpSync(RELEASED_PROGRAMS, project, { recursive: true });
  const released = readdirSync(RELEASED_PROGRAMS);
  const files = ["example.mts", ...released];
  for (const [module, moduleResolution] of [
    ["esnext", "bundler"],
    ["nodenext", "nodenext"],
  ]) {
    const compilerOptions = { strict: true, target: "es2022", module, moduleResolution, types: [] };
    await Bun.write(`${project}/tsconfig.json`, JSON.stringify({ compilerOptions, files }));
    await Bun.$`node ${TSC} --skipDefaultLibCheck`.cwd(project);
  }
  // Both run at once, so they meet in the first compile.
  const env = { ...process.env, RAFTKV_EXECUTABLE: "", XDG_CACHE_HOME: `${project}/cache` };
  const commands = [
    ["node", "example.mjs"],
    [process.execPath, "example.mts"],
  ];
  const outputs = await Promise.all(
    commands.map((command) => Bun.$`${command}`.cwd(project).env(env).text()),
  );
  for (const output of outputs) equal(output, "config/a\nfalse true\nhello 2\n");
  for (const program of released) await Bun.$`node ${program.replace(/mts$/, "mjs")}`.cwd(project).env(env);
  await Bun.write(`${project}/deep.ts`, DEEP_IMPORTS.map((path) => `import "raftkv/${path}";`).join("\n"));
  await Bun.$`${process.execPath} deep.ts`.cwd(project);
}

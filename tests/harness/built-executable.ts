import { join } from "node:path";

const ROOT = join(import.meta.dir, "../..");

/** Returns the path of dist/raftkv, after building it if a source has changed. Throws if the sources do not compile. */
export function builtExecutable(): string {
  const { success, stdout, stderr } = Bun.spawnSync(["make", "-s", "build"], {
    cwd: ROOT,
    // Without the flags of a make that runs the tests, such as -B.
    env: { ...process.env, MAKEFLAGS: "" },
  });
  if (!success) throw new Error(`make build has failed:\n${stdout.toString()}${stderr.toString()}`);
  return join(ROOT, "dist/raftkv");
}

/** The executables that a member can run. Each is built unless it is up to date, and a failed build throws. */
import { join } from "node:path";
import { $ } from "bun";

const ROOT = join(import.meta.dir, "../..");

/** The directory of etcd, and of other programs that were fetched and built. */
export const TOOLS: string = join(ROOT, "dist/conformance");

/** The executable under test: RAFTKV_EXECUTABLE, or else dist/raftkv, built from the present sources. */
export const EXECUTABLE: string = process.env["RAFTKV_EXECUTABLE"] ?? make("dist/raftkv");

/** Returns the executable of a commit. Needs the git history. */
export function earlierRelease(commit: string): string {
  return make(`dist/raftkv-${commit}`);
}

/** Resolves to the executable of etcd itself. Needs Go. */
export async function realEtcd(): Promise<string> {
  const path = join(TOOLS, "etcd");
  // Without -buildvcs=false, each commit of this repository would link etcd again.
  await $`go build -C ${join(ROOT, "tests/bench/compare/etcd")} -buildvcs=false -o ${path} .`;
  return path;
}

/** Resolves to etcd's tool for data files. Needs Go. */
export async function realEtcdutl(): Promise<string> {
  const path = join(TOOLS, "etcdutl");
  await $`go build -C ${join(ROOT, "tests")} -buildvcs=false -o ${path} go.etcd.io/etcd/etcdutl/v3`;
  return path;
}

function make(target: string): string {
  const { success, stdout, stderr } = Bun.spawnSync(["make", "-s", target], {
    cwd: ROOT,
    // Without the flags of a make that runs the tests, such as -B.
    env: { ...process.env, MAKEFLAGS: "" },
  });
  if (!success) throw new Error(`make ${target} has failed:\n${stdout.toString()}${stderr.toString()}`);
  return join(ROOT, target);
}

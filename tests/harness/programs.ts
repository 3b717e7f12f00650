/** The executables that a member can run. Each is built unless it is up to date, and a failed build throws. */
import { existsSync, mkdirSync } from "node:fs";
import { mkdir, mkdtempDisposable, rename } from "node:fs/promises";
import { dirname, join } from "node:path";
import { $ } from "bun";

const ROOT = join(import.meta.dir, "../..");

/** The directory of etcd, and of other programs that were fetched and built. */
export const TOOLS: string = join(ROOT, "dist/conformance");

/** The executable under test: RAFTKV_EXECUTABLE, or else dist/raftkv, built from the present sources. */
export const EXECUTABLE: string = process.env["RAFTKV_EXECUTABLE"] ?? make("dist/raftkv");

/** src/release/compile.sh describes them. */
export const COMPILERS = ["aot", "jit", "hardened"] as const;

export type Compiler = (typeof COMPILERS)[number];

/** Returns the executable that `compiler` makes of the present sources. */
export function builtWith(compiler: Compiler): string {
  return make(`dist/${compiler}/raftkv`);
}

/** Returns the executable of a commit. Needs the git history. */
export function earlierRelease(commit: string): string {
  // Tests run in parallel processes, and two builds of one release would delete each other's files.
  const lock = join(ROOT, `dist/raftkv-${commit}.lock`);
  mkdirSync(dirname(lock), { recursive: true });
  return make(`dist/raftkv-${commit}`, ["flock", lock]);
}

/** 3.4.23 is old enough to panic on calls that it does not know. */
const EARLIER_ETCDS = { "3.4": "3.4.23", "3.5": "3.5.21", "3.6": "3.6.5" } as const;

export type EtcdVersion = keyof typeof EARLIER_ETCDS | "3.7";

/** Resolves to the executable of etcd itself. Needs Go, or for 3.4 Debian 12. */
export function realEtcd(version: EtcdVersion = "3.7"): Promise<string> {
  if (version !== "3.7") return earlierEtcd(EARLIER_ETCDS[version]);
  return buildWithGo("etcd", "tests/bench/compare/etcd", ".");
}

async function earlierEtcd(release: string): Promise<string> {
  const path = join(TOOLS, `etcd-${release}`);
  if (existsSync(path)) return path;
  await mkdir(TOOLS, { recursive: true });
  // Several workers of a test run may get here at once.
  await using scratch = await mkdtempDisposable(`${path}-`);
  const server = "go.etcd.io/etcd/server/v3";
  const download = "apt-get -qq download etcd-server";
  // 3.4 is no Go module. Its package is only unpacked, because installing it starts a server.
  const script = release.startsWith("3.4.")
    ? `(${download} || (apt-get -qq update && ${download})) && dpkg -x etcd-server_${release}-*.deb .`
    : `go mod init etcd && go get ${server}@v${release} && go build -buildvcs=false -o usr/bin/etcd ${server}`;
  await $`sh -c ${script}`.cwd(scratch.path).quiet();
  await rename(join(scratch.path, "usr/bin/etcd"), path);
  return path;
}

/** Resolves to etcd's tool for data files. Needs Go. */
export function realEtcdutl(): Promise<string> {
  return buildWithGo("etcdutl", "tests", "go.etcd.io/etcd/etcdutl/v3");
}

/** Resolves to etcd's command-line client. Needs Go. */
export function realEtcdctl(): Promise<string> {
  return buildWithGo("etcdctl", "tests", "./conformance/go/etcdctl");
}

/**
 * The lock keeps a second worker of a test run from replacing an executable that the first one is already running. Without
 * -buildvcs=false, each commit of this repository would link the program again.
 */
async function buildWithGo(name: string, folder: string, goPackage: string): Promise<string> {
  const path = join(TOOLS, name);
  await mkdir(TOOLS, { recursive: true });
  await $`flock ${path}.lock go build -C ${join(ROOT, folder)} -buildvcs=false -o ${path} ${goPackage}`;
  return path;
}

function make(target: string, wrapper: readonly string[] = []): string {
  const { success, stdout, stderr } = Bun.spawnSync([...wrapper, "make", "-s", target], {
    cwd: ROOT,
    // Without the flags of a make that runs the tests, such as -B.
    env: { ...process.env, MAKEFLAGS: "" },
  });
  if (!success) throw new Error(`make ${target} has failed:\n${stdout.toString()}${stderr.toString()}`);
  return join(ROOT, target);
}

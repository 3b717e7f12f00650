/** A Kubernetes node in namespaces. The scripts in node/ run it. */
import { $ } from "bun";
import { existsSync } from "node:fs";
import { mkdtempDisposable } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { earlierRelease } from "../../harness/programs.ts";
import { outputOf } from "../../harness/commands.ts";
import { withPauses } from "../../harness/waiting.ts";

export const ROOT = join(import.meta.dir, "../../..");
/** Not in the checkout, which the node's user may be unable to read. The tools stay here for the next run. */
export const FOLDER = join(tmpdir(), "raftkv-node");
/** The node's files, such as those of a hostPath volume, belong here. They are deleted with the node. */
export const STATE = join(FOLDER, "state");
/** The commit of release 0.4. */
const RELEASED = "afa4fc6c";
/** The commit of release 0.8. A rollout must begin there, even if the manifests are older. */
const LAST_RELEASE = "9f757db6";

export async function isNodeRunning(): Promise<boolean> {
  return existsSync(STATE) && (await $`flock --nonblock ${FOLDER}/lock true`.nothrow()).exitCode !== 0;
}

export async function prepareNode(): Promise<void> {
  await $`${import.meta.dir}/node/prepare.sh ${FOLDER}`;
}

/** Starts the node. It also stops when this process is killed. */
export async function startNode(): Promise<AsyncDisposable> {
  await $`rm -rf ${STATE}/ready ${FOLDER}/logs`;
  await $`install -D ${ROOT}/dist/raftkv-${RELEASED} ${FOLDER}/bin/raftkv`;
  const child = Bun.spawn(["setpriv", "--pdeathsig=TERM", `${import.meta.dir}/node/up.sh`, FOLDER]);
  await slowly("the node is ready", () => child.exitCode !== null || existsSync(`${STATE}/ready`), 300_000);
  if (child.exitCode !== null) throw new Error(`the node has not started: see ${FOLDER}/logs/node`);
  return {
    async [Symbol.asyncDispose](): Promise<void> {
      child.kill();
      await child.exited;
    },
  };
}

/** Runs a command as the node's root, and resolves to its output. */
export function inNode(...command: readonly string[]): Promise<string> {
  return run(`${FOLDER}/enter`, ...command);
}

/** Kills one of the node's programs. It starts again when the result is disposed. */
export async function stopProgram(name: "kube-apiserver" | "coredns"): Promise<AsyncDisposable> {
  await inNode("sh", "-c", `cd "$HOME" && touch stopped/${name} && kill -9 $(cat pids/${name})`);
  return { [Symbol.asyncDispose]: () => Bun.file(`${STATE}/stopped/${name}`).delete() };
}

/** Resolves to the name of an image: of this build, of its target "etcd", or of release 0.8. The node builds each only once. */
export async function buildImage(kind: "raftkv" | "etcd" | "released"): Promise<string> {
  await using release = await mkdtempDisposable(`${STATE}/tmp/release-`);
  const { path } = release;
  if (kind === "released") {
    await Bun.write(`${path}/Containerfile`, await releasedFile("src/release/Containerfile"));
    await Bun.write(`${path}/config.ini`, await releasedFile("config.ini"));
    await $`install ${earlierRelease(LAST_RELEASE)} ${path}/raftkv`.cwd(ROOT);
  } else await $`cp dist/raftkv src/release/Containerfile config.ini ${path}`.cwd(ROOT);
  await $`cp ${ROOT}/LICENSE ${import.meta.dir}/node/image.sh . && touch THIRD-PARTY-LICENSES.txt`.cwd(path);
  await $`chmod -R a+rX ${path}`;
  const checksums = await $`cksum raftkv Containerfile config.ini`.cwd(path).text();
  const name = `localhost/${kind}:build-${Bun.hash.crc32(checksums).toString(16)}`;
  // Otherwise a build takes most of the CPU time from running pods.
  await inNode("nice", `${path}/image.sh`, path, name, ...(kind === "etcd" ? ["--target=etcd"] : []));
  return name;
}

export function releasedFile(path: string): Promise<string> {
  return run("git", "-C", ROOT, "show", `${RELEASED}:${path}`);
}

/** Resolves to the output of a command. If the command fails, the error has all that it has printed. */
export function run(...command: readonly string[]): Promise<string> {
  return outputOf($`${command}`, command.join(" "));
}

/** Like waitFor, but with pauses, because an attempt may start a process. */
export const slowly = withPauses(1000, 120_000);

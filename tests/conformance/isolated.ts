/** Runs a case with kubeadm's control plane, in a network namespace of its own. */
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { $ } from "bun";
import { NetworkNamespaces, whyUnavailable } from "../harness/network-namespaces.ts";
import { finish, report } from "./cases.ts";
import { ControlPlane, MACHINES } from "./control-plane.ts";

const PROGRAMS = ["kubeadm", "kube-apiserver", "kubectl", "unshare", "curl"];
/** The argument with which the program starts itself in the namespace. */
const ISOLATED = "--isolated";

interface IsolatedCase {
  readonly name: string;
  /** The case is skipped unless these and PROGRAMS are on the PATH. */
  readonly programs?: readonly string[];
  /** Runs outside the namespace, where it can download. */
  build(): Promise<void>;
  run(plane: ControlPlane): Promise<void>;
}

export async function runIsolated({ name, programs = [], build, run }: IsolatedCase): Promise<void> {
  if (process.argv.includes(ISOLATED)) {
    const directory = await mkdtemp(join(tmpdir(), "raftkv-kubeadm-"));
    await withControlPlane(directory, run).then(
      () => rm(directory, { recursive: true }),
      (error: unknown) => report(`${name} (the logs are in ${directory})`, Bun.inspect(error)),
    );
    finish();
  }
  const missing = [...PROGRAMS, ...programs].filter((program) => Bun.which(program) === null);
  const whySkipped = missing.length > 0 ? `not on the PATH: ${missing.join(", ")}` : whyUnavailable();
  if (whySkipped !== null) {
    process.stdout.write(`skipped ${name} (see docs/kubernetes.md): ${whySkipped}\n`);
    return;
  }
  await build();
  const command = ["unshare", "--net", process.execPath, Bun.main, ISOLATED, ...process.argv.slice(2)];
  process.exitCode = await Bun.spawn(command, { stdout: "inherit" }).exited;
}

async function withControlPlane(directory: string, run: IsolatedCase["run"]): Promise<void> {
  await $`ip link set lo up`;
  await using cleanup = new AsyncDisposableStack();
  const network = cleanup.adopt(await NetworkNamespaces.create(MACHINES), (each) => each.close());
  await run(cleanup.use(new ControlPlane(directory, network)));
}

/** Runs a case with kubeadm's control plane, in a network namespace of its own. */
import { $ } from "bun";
import { whyUnavailable } from "../harness/network-namespaces.ts";
import { Deployment } from "../harness/deployment.ts";
import { finish, report } from "./cases.ts";
import { ControlPlane, MACHINES } from "./control-plane.ts";

const PROGRAMS = ["kubeadm", "kube-apiserver", "kubectl", "unshare", "curl"];
/** The argument with which the program starts itself in the namespace. */
const ISOLATED = "--isolated";

interface IsolatedCase {
  readonly name: string;
  /** The case fails unless these and PROGRAMS are on the PATH. */
  readonly programs?: readonly string[];
  /** Runs outside the namespace, where it can download. */
  build(): Promise<void>;
  run(plane: ControlPlane): Promise<void>;
}

export async function runIsolated({ name, programs = [], build, run }: IsolatedCase): Promise<void> {
  if (process.argv.includes(ISOLATED)) {
    await $`ip link set lo up`;
    const deployment = await Deployment.create({ style: "etcd", namespaces: MACHINES.length });
    await run(new ControlPlane(deployment)).catch((error: unknown) => {
      deployment.keepsFiles = true;
      report(`${name} (the logs are in ${deployment.directory})`, Bun.inspect(error));
    });
    await deployment.close();
    finish();
  }
  const missing = [...PROGRAMS, ...programs].filter((program) => Bun.which(program) === null);
  const obstacle = missing.length > 0 ? `not on the PATH: ${missing.join(", ")}` : whyUnavailable();
  if (obstacle !== null) throw new Error(`${name} cannot run (see docs/kubernetes.md): ${obstacle}`);
  await build();
  const command = ["unshare", "--net", process.execPath, Bun.main, ISOLATED, ...process.argv.slice(2)];
  process.exitCode = await Bun.spawn(command, { stdout: "inherit" }).exited;
}

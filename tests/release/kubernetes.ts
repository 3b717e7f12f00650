/**
 * Checks src/release/kubernetes.yaml: `make kubernetes`. A real API server, which keeps its state in RaftKV, validates the
 * manifests, and the real controllers create the pods. pod-runner.ts then runs those. Needs root, curl, and on the PATH
 * kube-apiserver, kube-controller-manager, kubectl and curl. The Makefile starts this in a network namespace of its own.
 */
import { $ } from "bun";
import { deepEqual, equal, ok, rejects } from "node:assert/strict";
import { mkdtempSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { NetworkNamespaces } from "../harness/network-namespaces.ts";
import { waitFor } from "../harness/waiting.ts";
import { nameOf, PodRunner, type Pod } from "./pod-runner.ts";

const ROOT = join(import.meta.dir, "../..");
const NAMESPACE = "storage";
/** As in docs/kubernetes.md. */
const HOSTS = `raftkv,raftkv.${NAMESPACE},raftkv.${NAMESPACE}.svc,*.raftkv-peers.${NAMESPACE}.svc`;
const AGENT_MACHINE = 8;
const CLIENT_MACHINE = 9;

const missing = ["kube-apiserver", "kube-controller-manager", "kubectl", "curl"].filter(
  (name) => Bun.which(name) === null,
);
if (missing.length > 0) throw new Error(`not on the PATH: ${missing.join(", ")}`);

const directory = mkdtempSync(join(tmpdir(), "raftkv-kubernetes-"));
const raftkv = `${directory}/bin/raftkv`;
$.cwd(directory);
await $`chmod 755 . && install -D ${ROOT}/dist/raftkv ${raftkv}`;
try {
  await runPods(await createPods());
} catch (error) {
  print(`FAILED: the logs are in ${directory}`);
  throw error;
}
await $`rm -r ${directory}`;
print("not run: a kubelet, the image, the cluster's DNS, kube-proxy, real volumes");

interface Created {
  readonly pods: readonly Pod[];
  readonly agent: Pod;
  readonly secret: Readonly<Record<string, string>>;
}

async function createPods(): Promise<Created> {
  await $`${raftkv} cert server localhost --out api`.quiet();
  await Bun.write(`${directory}/tokens.csv`, "token,admin,admin,system:masters\n");
  await kubectl(
    "config",
    "set-cluster",
    "test",
    "--server=https://127.0.0.1:6443",
    "--certificate-authority=api/ca.crt",
  );
  await kubectl("config", "set-credentials", "test", "--token=token");
  await kubectl("config", "set-context", "test", "--cluster=test", "--user=test", `--namespace=${NAMESPACE}`);
  await kubectl("config", "use-context", "test");
  await using processes = new AsyncDisposableStack();
  const start = (name: string, command: string): void => {
    const child = Bun.spawn(command.trim().split(/\s+/), {
      cwd: directory,
      stderr: Bun.file(`${directory}/${name}.log`),
    });
    processes.defer(async () => {
      child.kill("SIGKILL");
      await child.exited;
    });
  };
  start("store", "bin/raftkv etcd");
  start(
    "api",
    `kube-apiserver --etcd-servers=http://127.0.0.1:2379 --bind-address=127.0.0.1 --advertise-address=192.0.2.1
      --endpoint-reconciler-type=none --service-cluster-ip-range=10.96.0.0/24 --token-auth-file=tokens.csv
      --tls-cert-file=api/tls.crt --tls-private-key-file=api/tls.key --service-account-issuer=https://localhost
      --service-account-key-file=api/tls.crt --service-account-signing-key-file=api/tls.key`,
  );
  await slowly("the API server is ready", () => kubectl("get", "--raw=/readyz"));
  start(
    "controllers",
    `kube-controller-manager --kubeconfig=kubeconfig --leader-elect=false --secure-port=0
      --controllers=statefulset,serviceaccount,disruption`,
  );

  await kubectl("create", "namespace", NAMESPACE);
  await kubectl("label", "namespace", NAMESPACE, "pod-security.kubernetes.io/enforce=restricted");
  await $`${raftkv} cert server ${HOSTS} && ${raftkv} cert client root`.quiet();
  await kubectl(
    "create",
    "secret",
    "generic",
    "raftkv-tls",
    "--type=kubernetes.io/tls",
    "--from-file=server",
  );
  await kubectl(
    "apply",
    "--validate=strict",
    "--warnings-as-errors",
    "-f",
    `${ROOT}/src/release/kubernetes.yaml`,
  );
  await slowly(
    "the budget covers three pods",
    async () => (await get("pdb/raftkv")).status.expectedPods === 3,
  );
  equal((await get("pdb/raftkv")).status.desiredHealthy, 2);
  const all: readonly Pod[] = await slowly("there are three members and an agent", async () => {
    const { items } = await get("pods");
    return items.length === 4 && items;
  });
  const agent = all.find(({ metadata }) => metadata.name === "raftkv-backup-0");
  ok(agent !== undefined);
  const pods = all.filter((pod) => pod !== agent);
  equal((await get("pvc")).items.length, 4);
  for (const { metadata, spec } of (await get("services")).items) {
    const selector = Object.entries(spec.selector).map((pair) => pair.join("="));
    equal(
      (await get("pods", `--selector=${selector.join(",")}`)).items.length,
      3,
      `the pods of ${metadata.name}`,
    );
  }
  const { spec: peers } = await get(`service/${pods[0]?.spec.subdomain}`);
  deepEqual([peers.clusterIP, peers.publishNotReadyAddresses], ["None", true]);
  const { gitVersion } = JSON.parse(await kubectl("get", "--raw=/version"));
  print(
    `Kubernetes ${gitVersion} accepts the manifests, and creates four pods under the policy "restricted"`,
  );
  return { pods, agent, secret: (await get("secret/raftkv-tls")).data };
}

async function runPods({ pods, agent, secret }: Created): Promise<void> {
  await using cleanup = new AsyncDisposableStack();
  const machines = [0, 1, 2, 3, 4, 5, AGENT_MACHINE, CLIENT_MACHINE];
  const network = cleanup.adopt(await NetworkNamespaces.create(machines), (each) => each.close());
  await using runner = new PodRunner(directory, network, async (name) =>
    name === "raftkv-tls" ? secret : {},
  );
  const passes = (pod: Pod, probe: "startupProbe" | "readinessProbe") =>
    slowly(`the ${probe} of ${pod.metadata.name}`, () => runner.probe(pod, probe));
  const client = (pod: Pod, ...args: string[]) =>
    runner.exec(CLIENT_MACHINE, [raftkv, ...args, "--address", `${nameOf(pod)}:2379`]);

  await runner.start(agent, AGENT_MACHINE);
  for (const [at, pod] of pods.entries()) await runner.start(pod, at);
  for (const pod of pods) {
    await passes(pod, "startupProbe");
    await passes(pod, "readinessProbe");
    await client(pod, "put", pod.metadata.name, "written", "--tls", "root");
    await rejects(client(pod, "get", pod.metadata.name, "--timeout", "1"));
  }
  print("the pods form a cluster, pass their probes, and serve only clients with a certificate");

  for (const [at, pod] of pods.entries()) {
    equal(await runner.stop(pod, "SIGTERM"), 0);
    await runner.start(pod, pods.length + at);
    const startMs = performance.now();
    await passes(pod, "readinessProbe");
    const seconds = ((performance.now() - startMs) / 1000).toFixed(1);
    for (const { metadata } of pods)
      equal(await client(pod, "get", metadata.name, "--tls", "root"), "written\n");
    ok(await client(pod, "put", "after", pod.metadata.name, "--tls", "root"));
    print(
      `${pod.metadata.name} is ready ${seconds} s after a restart with a new IP address, and has all keys`,
    );
  }

  const [last, ...others] = pods;
  ok(last !== undefined);
  for (const pod of others) await runner.stop(pod, "SIGKILL");
  await slowly("the last pod is not ready", async () => !(await runner.probe(last, "readinessProbe")));
  ok(await runner.probe(last, "livenessProbe"));
  for (const pod of others) await runner.start(pod, pods.indexOf(pod));
  for (const pod of pods) await passes(pod, "readinessProbe");
  print("without a quorum a pod is live but not ready, and the cluster recovers when the others return");

  // As in docs/kubernetes.md.
  const [lost] = others;
  ok(lost !== undefined);
  await runner.stop(lost, "SIGKILL");
  await $`rm -r ${lost.metadata.name}-data`;
  await runner.start(lost, pods.indexOf(lost));
  await passes(lost, "readinessProbe");
  equal(await client(lost, "get", last.metadata.name, "--tls", "root"), "written\n");
  print("a pod that has lost its volume rejoins by itself");

  await client(last, "put", "archived", "too", "--tls", "root");
  equal(await runner.stop(agent, "SIGTERM"), 0);
  ok((await $`${raftkv} backup verify ${agent.metadata.name}-archive/archive`.text()).includes("5 keys"));
  print("the agent has archived every key through all of that");
}

function kubectl(...args: readonly string[]): Promise<string> {
  return $`kubectl --kubeconfig=kubeconfig --cache-dir=cache ${args}`.text();
}

async function get(...args: readonly string[]) {
  return JSON.parse(await kubectl("get", "--output=json", ...args));
}

/** Like waitFor, but with pauses, because each attempt starts a process. */
function slowly<T>(what: string, probe: () => Promise<T>): Promise<NonNullable<Exclude<T, false>>> {
  return waitFor(what, () => Bun.sleep(500).then(probe), 120_000);
}

function print(line: string): void {
  process.stdout.write(`${line}\n`);
}

/**
 * `make kubernetes` tests the chart and the image on a real node.
 *
 * It starts a node with a real kubelet, containerd, kube-proxy and CoreDNS, builds the Containerfile, and installs the
 * chart. It needs root, Debian 12 with cgroup v1, micromamba and the git history. The first run unpacks the tools into
 * `raftkv-node` in the temporary directory, where they and the last logs stay. The node has no uplink. It runs in a
 * user namespace, because a kubelet that is really root changes the machine's kernel settings.
 *
 *   make kubernetes ARGS="resizing recovery"    # only these parts; --parallel 2 runs two at a time
 *   make kubernetes ARGS=--node                 # only the node, until Ctrl-C; other runs use it, and build only a changed image
 *   make kubernetes ARGS="recovery --keep"      # leaves the pods of a failed part on that node
 *
 * - `resizing`: 1, 3, 5, 3, 0, 3 and 5 members, an eviction, a deleted volume, and its return
 * - `recovery`: two and then all three volumes are lost; the test runs the commands that it finds in the pods' logs
 * - `copying`: a namespace is restored under another name, and becomes a cluster of its own
 * - `reinstall`: no value, `none:restore` and a fresh start over a left record, plain HTTP over kept volumes, `empty`
 * - `mending`: upgrades after a wrong registry, too large a request, and a scale to 0
 * - `values`: the chart of 0.5 with `global` values, an upgrade, `podSecurityContext`, `tls.caSecret`, larger claims
 * - `adoption`: the manifests and the image of 0.4, a rollout to the chart, and five members
 * - `template`: `helm template` and `kubectl apply` twice, `raftkv check`, and `ETCD_FORCE_NEW_CLUSTER` for all members
 * - `compose`: the settings of compose files, as pods
 * - `manifests`: `kubernetes.yaml`
 * - `reapply`: `kubernetes.yaml` over that of 0.4, and five members
 * - `following`: a standby of etcd, the takeover, and renewed certificates
 * - `outages`: plain HTTP with a password; few calls to the API server; the leader is lost without DNS, or that server
 *
 * Members of the chart have a memory limit of 256Mi. The TypeScript client puts up to ten keys a second through the
 * Service, with its default timeout. After each step, every member must have every acknowledged key with its revision.
 * A step also fails for a second cluster, for a restart of a container that the test has not killed, for a resize that
 * takes a minute, and for a failed call, unless the step itself stops or starts a majority. So use a machine that is
 * not overloaded.
 *
 * The client pauses while two or three volumes are deleted, because no recovery brings back a write that has reached
 * only those. In `outages` it calls the Service's IP address. Nothing is pulled: the base image is a Debian 13 from
 * debootstrap, and `etcdctl` is that of conda-forge.
 */
import { FOLDER, isNodeRunning, prepareNode, startNode } from "./node.ts";

const args = process.argv.slice(2);
const interruption = new AbortController();
for (const signal of ["SIGINT", "SIGTERM"]) process.on(signal, () => interruption.abort());

await prepareNode();
await using _ = (await isNodeRunning()) ? null : await startNode();
if (args.includes("--node")) {
  process.stdout.write(`The node runs until Ctrl-C. Try: ${FOLDER}/client kubectl get pods -A\n`);
  while (!interruption.signal.aborted) await Bun.sleep(200);
} else {
  const parts = Bun.spawn(
    [`${FOLDER}/client`, process.execPath, `${import.meta.dir}/run-parts.ts`, ...args],
    {
      stdout: "inherit",
      signal: interruption.signal,
    },
  );
  process.exitCode = await parts.exited;
}

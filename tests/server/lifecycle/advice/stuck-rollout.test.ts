import { whyUnavailable } from "../../../harness/network-namespaces.ts";
import { EXECUTABLE } from "../../../harness/programs.ts";
import { Terminal } from "../../../system/manual/terminal.ts";
import { needs } from "../../../needs.ts";
import { ALL, Pods } from "./pods.ts";

const { longTest } = needs("network namespaces", whyUnavailable() === null);

function setPod({ api }: Pods, name: string, revision: string, further: object = {}): void {
  api.objects.set(`pods/${name}`, {
    metadata: { name, labels: { "controller-revision-hash": revision }, ...further },
  });
}

longTest(
  "a member names the pods that block a rollout, and a force if their deletion does not help",
  async () => {
    await using terminal = await Terminal.open({ raftkv: EXECUTABLE });
    await using pods = await Pods.create(terminal, "original");
    pods.start(ALL);
    await pods.settled(ALL);
    for (const n of ALL) setPod(pods, `kv-${n}`, n === 2 ? "new" : "old");
    const status = { replicas: 3, updatedReplicas: 1, updateRevision: "new" };
    pods.api.objects.set("statefulsets/kv", { metadata: { name: "kv" }, spec: { replicas: 3 }, status });
    await pods.stop([0, 1]);
    await pods.logged(2, /kubectl delete pod kv-0 kv-1 -n original/);

    // One pod returns without its files, and the other stays on its lost node.
    await terminal.run("rm -r original/0");
    setPod(pods, "kv-0", "new");
    pods.start([0]);
    setPod(pods, "kv-1", "old", { deletionTimestamp: "2026-01-01T00:00:00Z" });
    await pods.logged(2, /:force:kv-2/);
  },
);

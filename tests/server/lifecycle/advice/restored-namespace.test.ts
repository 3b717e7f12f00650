/** A namespace is restored under another name, beside its original. */
import { expect } from "bun:test";
import { whyUnavailable } from "../../../harness/network-namespaces.ts";
import { EXECUTABLE } from "../../../harness/programs.ts";
import { Terminal } from "../../../system/manual/terminal.ts";
import { needs } from "../../../needs.ts";
import { ALL, Pods } from "./pods.ts";

const { longTest } = needs("network namespaces", whyUnavailable() === null);

const RECORD = "configmaps/kv-cluster";
const ORDER = /kubectl annotate statefulset kv -n copy --overwrite raftkv\/recover=([^:]+:force:kv-\d)\\?"/;

longTest.each([
  [3, "running", "with"],
  [3, "stopped", "without"],
  [1, "stopped", "with"],
])("copies of %d %s members, %s the record, become a cluster of their own", async (size, state, record) => {
  await using terminal = await Terminal.open({ raftkv: EXECUTABLE });
  await using original = await Pods.create(terminal, "original");
  await using copy = await Pods.create(terminal, "copy");
  const pods = ALL.slice(0, size);
  original.set(size);
  original.start(pods);
  await original.settled(pods);
  await terminal.repeat(`raftkv put key shared ${original.at(0)}`);
  if (state === "stopped") await original.stop(pods, "SIGTERM");
  await terminal.repeat("rm -rf copy && cp -a original copy");
  const recorded = original.api.objects.get(RECORD);
  if (recorded && record === "with") copy.api.objects.set(RECORD, recorded);
  // All but one pod of the original are pending.
  await original.stop(pods.slice(1));
  if (state === "stopped") original.start([0]);

  copy.set(size);
  copy.start(pods, "original");
  for (const n of pods) await copy.logged(n, /this pod is a copy from the namespace original/);
  await copy.stop(pods);
  copy.start(pods);
  copy.set(size, { "raftkv/recover": await copy.logged(0, ORDER) });
  await copy.settled(pods);
  copy.set(ALL.length);
  copy.start(ALL.slice(size));
  await copy.settled(ALL);
  expect(await terminal.repeat(`raftkv get key ${copy.at(2)}`)).toBe("shared");
  await terminal.repeat(`raftkv put key changed ${copy.at(2)}`);

  original.start(pods.slice(1));
  await original.settled(pods);
  for (const n of pods) expect(await terminal.repeat(`raftkv get key ${original.at(n)}`)).toBe("shared");
  expect(original.api.objects.get(RECORD)?.data?.["clusterId"]).toBe(recorded?.data?.["clusterId"]);
});

longTest("copied agents end before they call a member or open the archive", async () => {
  await using terminal = await Terminal.open({ raftkv: EXECUTABLE });
  for (const command of [
    "backup run archive --address 10.0.0.1:2380",
    "snapshot restore archive --to 10.0.0.1:2380 --order a:restore --tls server",
    "follow run 10.0.0.2:2379 --address 10.0.0.1:2380",
    "follow takeover 10.0.0.2:2379 --address 10.0.0.1:2380",
  ]) {
    const ended = terminal.run(`RAFTKV_CHART_NAMESPACE=original RAFTKV_POD_NAMESPACE=copy raftkv ${command}`);
    await expect(ended).rejects.toThrow("install the chart in copy");
  }
  await terminal.run("[ ! -e archive ]");
});

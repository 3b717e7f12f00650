/** `raftkv check` reports a recovery that has not ended as the operator expects. */
import { rm } from "node:fs/promises";
import { expect } from "bun:test";
import type { Problem } from "../../../src/health/problems.ts";
import { Deployment } from "../../harness/deployment.ts";
import { waitFor } from "../../harness/waiting.ts";
import { longTest } from "../../long-test.ts";

const ALL = [0, 1, 2];
const PAIR = { key: btoa("key"), value: btoa("value") };

/** Waits until `check` reports exactly these kinds of problems, and resolves to their texts. */
function untilCheckReports(cluster: Deployment, kinds: readonly string[]): Promise<readonly string[]> {
  return waitFor(`check reports [${kinds.join()}]`, async () => {
    const { stdout } = await cluster.run("check", "--json", "--address", cluster.clientAddress(0));
    const problems = (JSON.parse(stdout).problems as Problem[]).filter(({ kind }) => kind !== "diskSlow");
    expect<readonly string[]>(problems.map(({ kind }) => kind)).toEqual(kinds);
    return problems.map(({ text }) => text);
  });
}

longTest("M9: after a force, check asks for the third member until it has joined", async () => {
  await using cluster = await Deployment.create({ style: "etcd" });
  await cluster.bootstrap(ALL, { flags: ["--auto-join"] });
  await cluster.call(0, "kv/put", PAIR);
  await cluster.kill([1, 2]);
  for (const n of [1, 2]) await rm(cluster.dataDirectory(n), { recursive: true });
  const { clusterId, term } = await cluster.status(0);
  await cluster.kill([0]);
  const ordered = {
    peers: ALL,
    flags: ["--auto-join", `--replace-cluster=${clusterId}@${term}:force:m0:m1+m2`],
  };
  await cluster.start(0, ordered);
  await cluster.start(1, ordered);
  expect(await untilCheckReports(cluster, ["needsThirdMember"])).toEqual([
    expect.stringContaining("Start a third member"),
  ]);

  await cluster.start(2, ordered);
  await untilCheckReports(cluster, []);
});

/** Everyday operation: sizes, an eviction, and the volume of one member. */
import { deepEqual, equal, notEqual, rejects } from "node:assert/strict";
import type { Installation } from "../installation.ts";
import { slowly } from "../node.ts";
import type { Allowance, Steps } from "../steps.ts";

export async function tryResizing(cluster: Installation, steps: Steps): Promise<void> {
  const { namespace } = cluster;
  const resize = (from: number, to: number, allowed: Allowance = {}): Promise<void> =>
    steps.run(`scale from ${from} to ${to}`, () => cluster.scale(to).then(() => cluster.settled(to)), {
      seconds: 60,
      ...allowed,
    });

  await steps.run("install 1 member", async () => {
    await cluster.helm("install", "--set=replicaCount=1");
    await cluster.useCertificate();
    await cluster.settled(1);
    await cluster.requireImageAndLimit();
    await steps.startWriting();
  });
  await resize(1, 3);
  const ids = await cluster.memberIds();
  await resize(3, 5);
  await steps.run("helm upgrade keeps the size", async () => {
    await cluster.helm("upgrade", "--reuse-values");
    equal(await namespace.kubectl("get", "statefulset/raftkv", "-o=jsonpath={.spec.replicas}"), "5");
  });
  await resize(5, 3);
  await resize(3, 0, { outage: "atTheEnd" });
  await resize(0, 3, { outage: "atFirst" });

  await steps.run("evict the leader, but no second pod", async () => {
    const leader = await cluster.leader();
    await slowly("the budget allows an eviction", () => evict(cluster, leader));
    await rejects(evict(cluster, leader === "raftkv-0" ? "raftkv-1" : "raftkv-0"), /disruption budget/);
    await cluster.settled(3);
    deepEqual(await cluster.memberIds(), ids, "a stop was taken for a removal");
  });

  // The first pod is the one that could bootstrap a second cluster.
  const oldVolume = await cluster.volumeOf("raftkv-0");
  await steps.run("delete the volume of pod 0", async () => {
    await cluster.deleteVolumes("raftkv-0");
    await cluster.settled(3);
    notEqual(await cluster.volumeOf("raftkv-0"), oldVolume);
  });
  await steps.run("its old volume returns", async () => {
    const forNextClaim = { spec: { claimRef: { uid: null, resourceVersion: null } } };
    await namespace.kubectl("patch", `pv/${oldVolume}`, "--patch", JSON.stringify(forNextClaim));
    await cluster.deleteVolumes("raftkv-0");
    await cluster.settled(3);
    equal(await cluster.volumeOf("raftkv-0"), oldVolume);
  });
  await steps.run(
    "scale to 5 with the volumes of removed members",
    () => cluster.scale(5).then(() => cluster.settled(5)),
    { seconds: 60 },
  );
}

async function evict({ namespace }: Installation, name: string): Promise<string> {
  const file = `${namespace.directory}/eviction.json`;
  await Bun.write(file, JSON.stringify({ apiVersion: "policy/v1", kind: "Eviction", metadata: { name } }));
  return namespace.kubectl(
    "create",
    `--raw=/api/v1/namespaces/${namespace.name}/pods/${name}/eviction`,
    "-f",
    file,
  );
}

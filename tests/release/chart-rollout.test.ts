/** Without volumes, a pod's data ends with the pod. The chart must neither start nor advise the deletion of the last copy. */
import { expect } from "bun:test";
import { needsProgram } from "../needs.ts";
import { find, liveOf, RECORD, render, renderOver, type Live } from "./rendering.ts";

const { longTest } = needsProgram("helm");

const NO_VOLUMES = "persistence.enabled=false";
const NEW_IMAGE = "image.tag=next";

/** Returns an installation whose pods are all ready. Only `availableReplicas` of them have been so for minReadySeconds. */
async function installed(values: string, replicas: number, availableReplicas: number): Promise<Live> {
  const set = find(await render(`${values},replicaCount=${replicas}`));
  const pods = Array.from({ length: replicas }, (_, ordinal) => [`Pod/raftkv-${ordinal}`, { status: {} }]);
  // The API server leaves out a count of 0.
  const status = { readyReplicas: replicas, ...(availableReplicas > 0 && { availableReplicas }) };
  return { ...Object.fromEntries(pods), "StatefulSet/raftkv": { ...set, status } };
}

function podWith(container: object): object {
  return {
    status: { containerStatuses: [{ name: "raftkv", started: false, restartCount: 0, ...container }] },
  };
}

async function upgradedSize(live: Live, values: string): Promise<unknown> {
  return find((await renderOver(live, values, "--is-upgrade")).all).spec["replicas"];
}

longTest.each([
  [3, 0, NEW_IMAGE, "only 0 of 3 pods are available"],
  [3, 1, "resources.limits.memory=2Gi", "only 1 of 3 pods are available"],
  [3, 0, "recover=a@2:force:raftkv-2,podAnnotations.a=b", "only 0 of 3 pods are available"],
  [4, 2, NEW_IMAGE, "only 2 of 4 pods are available"],
  [1, 1, NEW_IMAGE, "fewer than three members"],
  [2, 2, NEW_IMAGE, "fewer than three members"],
])(
  "without volumes, %d pods of which %d are available are not replaced for %p",
  async (replicas, available, change, reason) => {
    const live = { ...RECORD, ...(await installed(NO_VOLUMES, replicas, available)) };
    await expect(upgradedSize(live, `${NO_VOLUMES},replicaCount=${replicas},${change}`)).rejects.toThrow(
      reason,
    );
  },
);

longTest.each([
  [NO_VOLUMES, 3, 3, NEW_IMAGE, 3],
  [NO_VOLUMES, 3, 2, NEW_IMAGE, 3],
  [NO_VOLUMES, 3, 0, "recover=a@2:force:raftkv-2", 3],
  [NO_VOLUMES, 3, 0, "recover=a:restore", 3],
  [NO_VOLUMES, 1, 1, "replicaCount=3", 3],
  [NO_VOLUMES, 0, 0, `replicaCount=3,${NEW_IMAGE}`, 3],
  ["persistence.enabled=true", 3, 0, NEW_IMAGE, 3],
  ["persistence.enabled=true", 1, 1, `replicaCount=1,${NEW_IMAGE}`, 1],
])(
  "with %p, %d pods of which %d are available accept %p",
  async (values, replicas, available, change, size) => {
    const live = { ...RECORD, ...(await installed(values, replicas, available)) };
    expect(await upgradedSize(live, `${values},${change}`)).toBe(size);
  },
);

longTest("pods that have never formed a cluster may be replaced", async () => {
  expect(await upgradedSize(await installed(NO_VOLUMES, 3, 0), `${NO_VOLUMES},${NEW_IMAGE}`)).toBe(3);
});

longTest("the pods of an earlier chart, which has left no checksum, count as outdated", async () => {
  const set = find(await render(NO_VOLUMES));
  const earlier = liveOf([{ ...set, metadata: { name: "raftkv", annotations: {} } }]);
  const live = { ...RECORD, ...(await installed(NO_VOLUMES, 3, 0)), ...earlier };
  await expect(upgradedSize(live, NO_VOLUMES)).rejects.toThrow("only 0 of 3 pods are available");
});

longTest.each([
  [NO_VOLUMES, "raftkv-0"],
  ["persistence.enabled=true", "raftkv-0 raftkv-1 raftkv-2"],
])("with %p, the notes advise to delete %p", async (values, pods) => {
  const live = {
    "StatefulSet/raftkv": find(await render(values)),
    "Pod/raftkv-0": podWith({ state: { waiting: { reason: "ImagePullBackOff" } } }),
    "Pod/raftkv-1": podWith({ containerID: "containerd://1", state: { running: {} } }),
    "Pod/raftkv-2": podWith({ restartCount: 4, state: { waiting: { reason: "CrashLoopBackOff" } } }),
  };
  expect(/delete pod (.*) --/.exec((await renderOver(live, values)).notes)?.[1]).toBe(pods);
});

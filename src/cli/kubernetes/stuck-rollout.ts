/**
 * Detects a deadlocked StatefulSet rollout. Before 1.37, Kubernetes updates the next pod only when the previous one is
 * ready. Without a quorum no pod becomes ready, so the remaining pods are never updated.
 *
 * From 1.37 on, the feature gate MaxUnavailableStatefulSet is on by default, and Kubernetes deletes such pods itself.
 * Pods that are being deleted are not reported, so the detector needs to know neither the version nor the gate.
 */
import { nullIfRaftKvError } from "../../base/errors.ts";
import { MAX_MEMBERS } from "../../engine/raft/configuration.ts";
import type { ApiObject, KubernetesApi } from "./api.ts";

const POD_CACHE_TTL_MS = 10_000;

export class StuckRolloutDetector {
  readonly #api: KubernetesApi;
  #cachedOutdatedPods: {
    readonly version: string;
    readonly atMs: number;
    readonly pods: readonly string[];
  } | null = null;

  constructor(api: KubernetesApi) {
    this.#api = api;
  }

  /**
   * Resolves to the pods that still run an older pod template, or to an empty list if any pod is ready. Pods that
   * cannot be read are skipped, because the list only serves as advice to the operator. That advice is to delete the
   * pods, so those that would lose data are skipped, too.
   */
  async outdatedPodsIfNoneReady({ metadata, spec, status = {} }: ApiObject): Promise<readonly string[]> {
    const { replicas = 0, readyReplicas = 0, updatedReplicas = 0, updateRevision } = status;
    if (readyReplicas > 0 || updatedReplicas >= replicas) return [];
    const { name, resourceVersion: version = "" } = metadata;
    const atMs = performance.now();
    if (
      this.#cachedOutdatedPods?.version === version &&
      atMs < this.#cachedOutdatedPods.atMs + POD_CACHE_TTL_MS
    )
      return this.#cachedOutdatedPods.pods;
    const length = Math.min(spec?.replicas ?? 0, MAX_MEMBERS);
    const first = spec?.ordinals?.start ?? 0;
    const found = await Promise.all(
      Array.from({ length }, (_, at) =>
        this.#api.get("pods", `${name}-${first + at}`).catch(nullIfRaftKvError),
      ),
    );
    const pods = found
      .flatMap((pod) => (pod === null || mayLoseDataIfDeleted(pod) ? [] : pod.metadata))
      .filter(
        ({ labels, deletionTimestamp }) =>
          !deletionTimestamp && labels?.["controller-revision-hash"] !== updateRevision,
      )
      .map((pod) => pod.name);
    this.#cachedOutdatedPods = { version, atMs, pods };
    return pods;
  }
}

/** Returns whether the pod's data directory ends with the pod (`persistence.enabled=false`), and a member has run on it. */
function mayLoseDataIfDeleted({ spec, status }: ApiObject): boolean {
  const isEphemeral = spec?.volumes?.some(({ name, emptyDir }) => name === "data" && emptyDir !== undefined);
  const hasRun = status?.containerStatuses?.some(
    ({ containerID, restartCount }) => Boolean(containerID) || restartCount > 0,
  );
  return isEphemeral === true && hasRun === true;
}

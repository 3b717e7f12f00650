/**
 * Implements --stateful-set. The StatefulSet gives the desired size and any recovery order, and the ConfigMap
 * NAME-cluster records the cluster id.
 */
import { RaftKvError } from "../../base/errors.ts";
import type {
  PlatformClusterRecord,
  Platform,
  PlatformState,
} from "../../server/lifecycle/model/platform.ts";
import {
  KubernetesApi,
  inClusterConnectionSettings,
  type KubernetesConnectionSettings,
  type ApiObject,
} from "./api.ts";
import { refusePodFromOtherNamespace } from "./copied-pod.ts";
import { StuckRolloutDetector } from "./stuck-rollout.ts";
import { WatchedObjectsCache } from "./watched-reader.ts";

/**
 * Returns the Platform for a StatefulSet. Throws RaftKvError outside a pod, or if the pod is a copy that runs outside
 * the namespace in which the chart was installed.
 */
export function statefulSetPlatform(
  name: string,
  access: KubernetesConnectionSettings = inClusterConnectionSettings(),
): Platform {
  refusePodFromOtherNamespace();
  const api = new KubernetesApi(access);
  const recordName = `${name}-cluster`;
  const rollout = new StuckRolloutDetector(api);
  const reader = new WatchedObjectsCache(
    api,
    [
      ["statefulsets", name],
      ["configmaps", recordName],
    ],
    readView,
  );

  async function readView(): Promise<PlatformState> {
    const set = await api.get("statefulsets", name);
    const wantedSize = set?.spec?.replicas;
    if (set === null || wantedSize === undefined)
      throw new RaftKvError("unavailable", `the namespace of this pod has no StatefulSet ${name}`);
    const outdated = await rollout.outdatedPodsIfNoneReady(set);
    const record = await api.get("configmaps", recordName);
    const { annotations = {} } = set.metadata;
    const archive = annotations["raftkv/archive"];
    return {
      desiredMemberCount: wantedSize,
      firstOrdinal: set.spec?.ordinals?.start ?? 0,
      clusterRecord: record && clusterRecordFromConfigMap(record),
      recoveryOrderText: annotations["raftkv/recover"] ?? "",
      outdatedPodNames: outdated,
      ...(archive !== undefined && { archiveCliArguments: archive.split("\n").filter(Boolean) }),
    };
  }

  return {
    read: (poll) => (poll === undefined ? reader.readFresh() : reader.readUnlessCached(poll.maxCacheAgeMs)),

    compareAndSwapClusterRecord(former, { clusterId, replaced, refused, grownAt }) {
      const data = {
        clusterId,
        replaced: replaced.join(","),
        ...(refused !== undefined && { refused }),
        ...(grownAt !== undefined && { grownAt: String(grownAt) }),
      };
      // The ConfigMap has no ownerReference and no labels, so it survives `helm uninstall` and tools that prune objects
      // by label.
      const metadata = { name: recordName };
      const write =
        former === null
          ? api.create("configmaps", { metadata, data })
          : api.replace("configmaps", { metadata: { ...metadata, resourceVersion: former.version }, data });
      return write.finally(() => reader.invalidate());
    },
  };
}

function clusterRecordFromConfigMap({
  metadata: { name, resourceVersion },
  data = {},
}: ApiObject): PlatformClusterRecord {
  const { clusterId, replaced, refused, grownAt } = data;
  if (!clusterId || !resourceVersion)
    throw new RaftKvError(
      "unavailable",
      `the ConfigMap ${name} is no record of a cluster: it has no clusterId`,
    );
  return {
    clusterId,
    replaced: replaced ? replaced.split(",") : [],
    ...(refused !== undefined && { refused }),
    ...(grownAt !== undefined && { grownAt: Number(grownAt) }),
    version: resourceVersion,
  };
}

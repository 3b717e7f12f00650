import { RaftKvError } from "../../base/errors.ts";

/**
 * Throws RaftKvError if this pod of the Helm chart is a copy that was restored into another namespace. The copy has the
 * original's arguments and certificates, so it would impersonate a member of the original cluster, or write to that
 * cluster's archive.
 */
export function refusePodFromOtherNamespace(): void {
  const { RAFTKV_CHART_NAMESPACE: original, RAFTKV_POD_NAMESPACE: own } = process.env;
  if (!original || !own || original === own) return;
  throw new RaftKvError(
    "failedPrecondition",
    `this pod is a copy from the namespace ${original}, whose cluster and archive it leaves alone. To make the copies a cluster of their own, ` +
      `delete the copied StatefulSets, Deployments, Jobs, certificates and Helm release Secrets with kubectl, keep the volumes, and install the chart in ${own} ` +
      'with an archive of its own. Do not upgrade or uninstall the copied release, which names the objects of the original. "A restored namespace" in the manual has the commands',
  );
}

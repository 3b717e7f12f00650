/** An installation of the chart of 0.5, with values that it has ignored, is upgraded. Then its values change. */
import { $ } from "bun";
import { deepEqual, match, rejects } from "node:assert/strict";
import { readPage, sectionOf } from "../../../system/manual/pages.ts";
import type { Installation } from "../installation.ts";
import { ROOT, slowly } from "../node.ts";
import type { Steps } from "../steps.ts";

/** The API server rewrites this size. */
const VALUES =
  "global.storageClass=absent,global.imageRegistry=localhost/absent,podLabels.team=a,persistence.size=1.2Gi";

export async function tryValues(cluster: Installation, steps: Steps): Promise<void> {
  const { namespace } = cluster;
  const upgrade = (values: string): Promise<string> =>
    cluster.helm("upgrade", "--reuse-values", `--set=${values}`, "--wait");
  const podIds = async (): Promise<readonly string[]> =>
    (await cluster.pods()).map(({ metadata }) => metadata.uid);

  await steps.run("install the chart of 0.5, whose Role allows no watch", async () => {
    await $`git archive --prefix=chart/ 95f98a20:src/release/chart | tar -x -C ${namespace.directory}`.cwd(
      ROOT,
    );
    cluster.chart = `${namespace.directory}/chart`;
    await cluster.helm("install", `--set=${VALUES}`);
    cluster.chart = "./chart";
    await cluster.useCertificate();
    await cluster.settled(3);
    await steps.startWriting();
  });
  await steps.run("upgrade with its global values, and podSecurityContext.enabled", async () => {
    match(await upgrade("podSecurityContext.enabled=true"), /global.storageClass: an existing/);
    await cluster.rolledOut();
    await slowly(
      "each pod has the label",
      async () => (await namespace.kubectl("get", "pods", "--selector=team!=a", "-o=name")) === "",
    );
  });
  await steps.run("no pod security context, and a Secret without ca.crt", async () => {
    const stringData = {
      "tls.crt": await cluster.secret("raftkv-tls", "tls.crt"),
      "tls.key": await cluster.secret("raftkv-tls", "tls.key"),
    };
    await namespace.apply({ apiVersion: "v1", kind: "Secret", metadata: { name: "issued" }, stringData });
    await upgrade("podSecurityContext.enabled=false,tls.existingSecret=issued,tls.caSecret=raftkv-ca");
    await cluster.rolledOut();
  });
  await steps.run("a larger claim template restarts no pod", async () => {
    const before = await podIds();
    await rejects(upgrade("persistence.size=20Gi"), /Larger volumes/);
    await namespace.kubectl("delete", "statefulset", "raftkv", "--cascade=orphan");
    await upgrade("persistence.size=20Gi");
    await cluster.rolledOut();
    deepEqual(await podIds(), before);
  });
  await steps.run("the API server accepts the manual's NetworkPolicy", async () => {
    const [, policy = ""] =
      /```yaml\n([^`]+)/.exec(sectionOf(readPage("docs/kubernetes.md"), "NetworkPolicies")) ?? [];
    await namespace.apply(policy);
  });
}

/** Installations with kubectl: the rendered chart, kubernetes.yaml, and that of release 0.4, which the chart adopts. */
import { $ } from "bun";
import { deepEqual, ok, rejects } from "node:assert/strict";
import { connect } from "../../../../src/client/sdk/index.ts";
import { podNames, type Installation } from "../installation.ts";
import { buildImage, releasedFile, ROOT, slowly } from "../node.ts";
import type { Steps } from "../steps.ts";

export async function tryTemplate(cluster: Installation, steps: Steps): Promise<void> {
  const { namespace } = cluster;
  const apply = async (): Promise<string> =>
    namespace.apply(await cluster.helm("template", "--set=extraEnvVarsCM=settings,auth.rbac.create=true"));
  const secrets = async (): Promise<readonly object[]> =>
    (await namespace.get<{ items: object[] }>("secrets")).items;

  await steps.run("helm template | kubectl apply", async () => {
    await namespace.kubectl("create", "configmap", "settings");
    await apply();
    await cluster.useCertificate();
    cluster.target = {
      ...cluster.target,
      user: "root",
      password: await cluster.secret("raftkv", "etcd-root-password"),
    };
    await cluster.settled(3);
    await steps.startWriting();
    const ca = await cluster.secret("raftkv-client", "ca.crt");
    await rejects(
      connect({ ...cluster.target, tls: { ca }, timeoutMs: 2000 }),
      "a client needs no certificate",
    );
  });
  await steps.run("a second apply changes no secret", async () => {
    const before = await secrets();
    ok(before.length > 0);
    // So the Job that creates the secrets runs again.
    await namespace.kubectl("delete", "jobs", "--all");
    await apply();
    await namespace.kubectl("wait", "--for=condition=Complete", "jobs", "--all", "--timeout=120s");
    deepEqual(await secrets(), before);
  });
  await steps.run("raftkv check in a pod", () => check(cluster));
  await steps.run(
    "restart all with ETCD_FORCE_NEW_CLUSTER",
    async () => {
      const ids = await cluster.memberIds();
      await namespace.kubectl(
        "patch",
        "configmap/settings",
        '--patch={"data":{"ETCD_FORCE_NEW_CLUSTER":"true"}}',
      );
      await namespace.kubectl("delete", "pod", ...podNames(3));
      await cluster.settled(3);
      await namespace.exec("raftkv-0", "printenv", "ETCD_FORCE_NEW_CLUSTER");
      deepEqual(await cluster.memberIds(), ids);
    },
    { outage: "atFirst" },
  );
}

export async function tryManifests(cluster: Installation, steps: Steps): Promise<void> {
  const manifests = await Bun.file(`${ROOT}/src/release/kubernetes.yaml`).text();
  await steps.run("apply kubernetes.yaml", () => install(cluster, steps, manifests, cluster.image));
}

export async function tryNewManifests(cluster: Installation, steps: Steps): Promise<void> {
  const { namespace } = cluster;
  const released = await releasedFile("src/release/kubernetes.yaml");
  const image = await buildImage("released");
  await steps.run("apply the manifests of 0.4", () => install(cluster, steps, released, image));
  await steps.run("apply kubernetes.yaml over them", async () => {
    const manifests = await Bun.file(`${ROOT}/src/release/kubernetes.yaml`).text();
    await namespace.apply(withImage(manifests, cluster.image));
    await namespace.kubectl("rollout", "status", "statefulset/raftkv", "--timeout=240s");
    await check(cluster);
  });
  await steps.run("scale them to 5", () => cluster.scale(5).then(() => cluster.settled(5)));
}

/** The small requests let several installations share two cores. */
function withImage(manifests: string, image: string): string {
  return manifests.replaceAll(/image: raftkv:\S+/g, `image: ${image}`).replaceAll(/cpu: \d+m/g, "cpu: 100m");
}

export async function tryAdoption(cluster: Installation, steps: Steps): Promise<void> {
  const manifests = await releasedFile("src/release/kubernetes.yaml");
  const image = await buildImage("released");
  await steps.run("apply the manifests of 0.4", () => install(cluster, steps, manifests, image));
  await steps.run("adopt them: a rollout from 0.8", async () => {
    const ids = await cluster.memberIds();
    await cluster.helm("install", "--values=chart/adopt.yaml", "--take-ownership", "--force-conflicts");
    await cluster.rolledOut();
    deepEqual(await cluster.memberIds(), ids);
    await cluster.namespace.get("configmaps/raftkv-cluster");
    await check(cluster);
  });
  await steps.run("scale the adopted cluster to 5", () => cluster.scale(5).then(() => cluster.settled(5)), {
    seconds: 60,
  });
}

/** As in docs/kubernetes.md. */
async function install(cluster: Installation, steps: Steps, manifests: string, image: string): Promise<void> {
  const { namespace } = cluster;
  const { name, directory } = namespace;
  const hosts = `raftkv,raftkv.${name},raftkv.${name}.svc,*.raftkv-peers.${name}.svc`;
  await $`${ROOT}/dist/raftkv cert server ${hosts} && ${ROOT}/dist/raftkv cert client root`
    .cwd(directory)
    .quiet();
  for (const [secret, folder] of Object.entries({ "raftkv-tls": "server", "raftkv-client": "root" }))
    await namespace.kubectl(
      "create",
      "secret",
      "generic",
      secret,
      "--type=kubernetes.io/tls",
      `--from-file=${directory}/${folder}`,
    );
  await namespace.apply(withImage(manifests, image));
  cluster.headlessService = "raftkv-peers";
  await cluster.useCertificate();
  await cluster.settled(3);
  await steps.startWriting();
}

/** The first backup takes a moment, and so does the new version of a cluster. */
async function check({ namespace }: Installation): Promise<void> {
  await slowly("raftkv check passes", () => namespace.exec("raftkv-1", "raftkv", "check"), 60_000);
}

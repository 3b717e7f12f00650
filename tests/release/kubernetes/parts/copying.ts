/** A namespace is restored under another name while its original runs, and follows "A restored namespace" of the manual. */
import { equal, ok } from "node:assert/strict";
import { commandsIn, readPage, sectionOf } from "../../../system/manual/pages.ts";
import { Installation, podNames } from "../installation.ts";
import { Namespace } from "../namespace.ts";
import { inNode, run, slowly, STATE } from "../node.ts";
import type { Steps } from "../steps.ts";
import { loggedCommand } from "./recovery.ts";

interface Saved {
  readonly metadata: { readonly name: string; readonly labels?: object; readonly annotations?: object };
}

export async function tryCopying(original: Installation, steps: Steps): Promise<void> {
  const namespace = await Namespace.create(`${original.namespace.name}-copy`);
  const copy = new Installation(namespace, original.image);
  await steps.run("helm install --wait", async () => {
    await original.helm("install", "--wait", "--timeout=3m");
    await original.useCertificate();
    await original.settled(3);
    await original.namespace.exec("raftkv-0", "raftkv", "put", "key", "shared");
  });
  await steps.run("restore under another name: the copies refuse to start", async () => {
    await copyVolumes(original, copy);
    await steps.startWriting();
    await copyObjects(original.namespace, namespace);
    for (const pod of [...podNames(3), "raftkv-backup-0"])
      await slowly(`${pod} refuses`, async () =>
        (await namespace.kubectl("logs", pod)).includes("is a copy"),
      );
  });
  await steps.run("make the copies a cluster of their own", async () => {
    for (const { command } of commandsIn(sectionOf(readPage("docs/kubernetes.md"), "A restored namespace"))) {
      ok(command.includes(" -n copy "));
      if (command.startsWith("helm")) await copy.helm("install", "--take-ownership", "--force-conflicts");
      else await run("sh", "-c", command.replace("-n copy", `-n ${namespace.name}`));
    }
    // An order that names no pod as lost has compared all copies.
    const force = await slowly("a log has the command", async () => {
      const command = await loggedCommand(copy, "force");
      return /:force:raftkv-\d$/.test(command ?? "") && command;
    });
    await run("sh", "-c", force);
    await copy.useCertificate();
    await copy.settled(3);
    equal((await namespace.exec("raftkv-0", "raftkv", "get", "key")).trim(), "shared");
    await original.settled(3);
  });
  await namespace.delete();
}

async function copyVolumes(original: Installation, copy: Installation): Promise<void> {
  for (const pod of podNames(3)) {
    await copy.namespace.apply({
      apiVersion: "v1",
      kind: "PersistentVolumeClaim",
      metadata: { name: `data-${pod}` },
      spec: { accessModes: ["ReadWriteOnce"], resources: { requests: { storage: "8Gi" } } },
    });
    const volume = await slowly("the claim is bound", () => copy.volumeOf(pod));
    await inNode(
      "cp",
      "-a",
      `${STATE}/volumes/${await original.volumeOf(pod)}/.`,
      `${STATE}/volumes/${volume}`,
    );
  }
}

/** Like a backup tool, it changes the namespace of each object, and nothing in its spec. */
async function copyObjects(from: Namespace, to: Namespace): Promise<void> {
  for (const selection of [
    "secrets,serviceaccounts,roles,rolebindings",
    "configmap/raftkv-cluster",
    "statefulsets",
  ]) {
    const found = JSON.parse(await from.kubectl("get", selection, "-o", "json")) as Saved & {
      items?: Saved[];
    };
    for (const item of found.items ?? [found]) {
      const { name, labels, annotations } = item.metadata;
      await to.apply({ ...item, metadata: { name, labels, annotations }, status: undefined });
    }
  }
}

/** An installation without any value, and later ones over what it has left. */
import { equal, match, ok, rejects } from "node:assert/strict";
import manifest from "../../../../package.json";
import { connect } from "../../../../src/client/sdk/index.ts";
import { podNames, type Installation } from "../installation.ts";
import { inNode, run, slowly } from "../node.ts";
import type { Steps } from "../steps.ts";
import { allWait, archived, loggedCommand } from "./recovery.ts";

const DEFAULT_IMAGE = `raftkv:${manifest.version}`;
const FROM_ARCHIVE = "restore.none.existingClaim=archive-raftkv-backup-0,restore.none.source=archive";

export async function tryReinstalling(cluster: Installation, steps: Steps): Promise<void> {
  const { namespace } = cluster;
  const logged = (pattern: RegExp): Promise<string> =>
    slowly(
      `a log has ${pattern}`,
      async () => pattern.exec(await namespace.kubectl("logs", "raftkv-0"))?.[0],
    );

  await steps.run("helm install without any value", async () => {
    await inNode(
      "ctr",
      "-n",
      "k8s.io",
      "images",
      "tag",
      "--force",
      cluster.image,
      `docker.io/library/${DEFAULT_IMAGE}`,
    );
    const notes = await run("helm", "install", "raftkv", "./chart", "-n", namespace.name, "--wait");
    ok(notes.includes(`docker build -t ${DEFAULT_IMAGE}`), notes);
    await cluster.useCertificate();
    await cluster.settled(3);
    await using client = await slowly("the client connects", () => connect(cluster.target));
    await archived(cluster, (await client.put("key", "kept")).revision);
  });
  await steps.run("an upgrade that renames the StatefulSet is refused", async () => {
    const upgrade = ["upgrade", "raftkv", "./chart", "-n", namespace.name, "--set=fullnameOverride=kv"];
    await rejects(run("helm", ...upgrade), /rename the StatefulSet raftkv to kv/);
  });
  await steps.run("none:restore from a claim, over a left record", async () => {
    await uninstall(cluster);
    await namespace.kubectl("delete", ...podNames(3).map((pod) => `pvc/data-${pod}`));
    await installAfterRefusal(cluster, `--set=backup.enabled=false,recover=none:restore,${FROM_ARCHIVE}`);
    await cluster.replaced(3);
    equal(await valueIn(cluster), "kept");
    await logged(/none:restore has been carried out/);
  });
  await steps.run("reinstall with plain HTTP: the kept data needs a login", async () => {
    await uninstall(cluster);
    await cluster.helm("install", "--set=backup.enabled=false,auth.client.secureTransport=false");
    await slowly("the cluster has a leader", () => namespace.exec("raftkv-0", "raftkv", "get", "key"));
    await slowly("three pods are alive and not ready", () => allWait(cluster));
    const { podIP } = (await cluster.pod("raftkv-0")).status;
    const answer = await fetch(`http://${podIP}:2379/v3/kv/range`, {
      method: "POST",
      body: JSON.stringify({ key: btoa("key") }),
    });
    match(await answer.text(), /no leader/);
    for (const command of [
      "user add root --new-password-file=/run/raftkv-root/password",
      "user grant root root",
      "auth enable",
    ])
      await namespace.exec("raftkv-0", "raftkv", ...command.split(" "));
    const password = await cluster.secret("raftkv", "etcd-root-password");
    cluster.target = { endpoints: [`raftkv.${namespace.name}.svc:2379`], user: "root", password };
    await cluster.settled(3);
    equal(await valueIn(cluster), "kept");
  });
  await steps.run("lose all volumes, and begin empty", async () => {
    await cluster.deleteVolumes(...podNames(3));
    const command = await slowly("a log has the command", () => loggedCommand(cluster, "empty"));
    await run("sh", "-c", command);
    await cluster.replaced(3);
    equal(await valueIn(cluster), undefined);
  });
  await steps.run("uninstall, delete the volumes, and install", async () => {
    await uninstall(cluster);
    await namespace.kubectl("delete", "pvc", "--selector=app.kubernetes.io/instance=raftkv");
    await installAfterRefusal(cluster, "--set=backup.enabled=false,auth.client.secureTransport=false");
    await cluster.replaced(3);
    await steps.startWriting();
  });
}

/** Runs the command that the refusal names. Helm waits as it does under Flux. */
async function installAfterRefusal(cluster: Installation, values: string): Promise<void> {
  const install = (): Promise<string> =>
    cluster.helm("install", values, "--wait", "--wait-for-jobs", "--timeout=3m");
  const refusal = await install().catch(String);
  const [command] = /kubectl delete configmap [^"\\]+/.exec(refusal) ?? [];
  ok(command !== undefined, refusal);
  await run("sh", "-c", command);
  await install();
}

export async function uninstall({ namespace }: Installation): Promise<void> {
  await run("helm", "uninstall", "raftkv", "-n", namespace.name);
  await slowly("the pods are gone", async () => (await namespace.pods()).length === 0);
}

async function valueIn({ target }: Installation): Promise<string | undefined> {
  await using client = await slowly("the client connects", () => connect(target));
  return (await client.get("key"))?.value;
}

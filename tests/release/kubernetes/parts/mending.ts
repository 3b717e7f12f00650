/** Installations whose pods cannot start or are stopped, and the upgrades that mend them. */
import { doesNotMatch, equal, ok } from "node:assert/strict";
import type { Installation } from "../installation.ts";
import { isReady } from "../namespace.ts";
import { run, slowly } from "../node.ts";
import type { Steps } from "../steps.ts";
import { uninstall } from "./reinstalling.ts";

const VALUES = "--set=backup.enabled=false";
/** Longer than a member waits before it advises a force. */
const ADVICE_MS = 25_000;

export async function tryMending(cluster: Installation, steps: Steps): Promise<void> {
  const { namespace } = cluster;
  const log = (): Promise<string> => namespace.kubectl("logs", "raftkv-2");
  const loggedDeletion = (): Promise<string> =>
    slowly(
      "the log has the command",
      async () => /kubectl delete pod raftkv-0 raftkv-1 [^"\\]+/.exec(await log())?.[0],
    );
  const installAndCorrect = async (mistake: string): Promise<string> => {
    await cluster.helm("install", VALUES, `--set=${mistake}`);
    await slowly("the pods exist", async () => (await cluster.pods()).length === 3);
    return cluster.helm("upgrade", VALUES);
  };

  await steps.run("a wrong registry, and the command of the notes", async () => {
    const notes = await installAndCorrect("image.registry=localhost/wrong,image.pullPolicy=Never");
    await loggedDeletion();
    const [command] = /kubectl .* delete pod .*/.exec(notes) ?? [];
    ok(command !== undefined, notes);
    await run("sh", "-c", command);
    await cluster.useCertificate();
    await cluster.settled(3);
    await steps.startWriting();
  });
  await steps.run(
    "too large a request over kept volumes, and the logged command",
    async () => {
      await uninstall(cluster);
      await installAndCorrect("resources.requests.cpu=1000");
      const command = await loggedDeletion();
      await Bun.sleep(ADVICE_MS);
      doesNotMatch(await log(), /:force:/);
      await run("sh", "-c", command);
      await cluster.settled(3);
    },
    { outage: "atFirst" },
  );
  await steps.run(
    "helm upgrade --wait after a scale to 0",
    async () => {
      await cluster.scale(0);
      await cluster.settled(0);
      doesNotMatch(await cluster.helm("upgrade", VALUES, "--set=replicaCount=3", "--wait"), /delete pod/);
      equal((await cluster.pods()).filter(isReady).length, 3);
      await cluster.settled(3);
    },
    { outage: "atFirst" },
  );
}

/** Writes a key in each image, and reads it in a second container with the same volume: `bun tests/release/try-images.ts DOCKER IMAGE ETCD_IMAGE`. */
import { $ } from "bun";
import { equal } from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { waitFor } from "../harness/waiting.ts";

interface Trial {
  /** The last arguments of `docker run`. */
  readonly start: readonly string[];
  readonly dataDirectory: string;
  readonly client: string;
}

const [docker = "", image = "", etcdImage = ""] = process.argv.slice(2);

await tryImage({
  start: [image, "--start", "3", "--insecure"],
  dataDirectory: "/var/lib/raftkv/raft_state",
  client: "raftkv",
});
await tryImage({
  start: ["--env", "ALLOW_NONE_AUTHENTICATION=yes", etcdImage],
  dataDirectory: "/bitnami/etcd",
  client: "etcdctl",
});
process.stdout.write(`${image} and ${etcdImage}: tested\n`);

async function tryImage(trial: Trial): Promise<void> {
  const name = `raftkv-trial-${randomUUID()}`;
  try {
    equal(await callNewContainer(trial, name, ["put", "key", "value"]), "OK");
    equal(await callNewContainer(trial, name, ["get", "key"]), "value");
  } finally {
    await $`${docker} volume rm ${name}`.nothrow().quiet();
  }
}

/** Resolves to the last line that the client prints. `name` is that of the container and of its volume. */
async function callNewContainer(
  { start, dataDirectory, client }: Trial,
  name: string,
  args: readonly string[],
): Promise<string | undefined> {
  try {
    await $`${docker} run --detach --pull never --network none --name ${name} --volume ${name}:${dataDirectory} ${start}`.quiet();
    const output = await waitFor(`${client} succeeds`, () =>
      $`${docker} exec ${name} ${client} ${args}`.text(),
    );
    return output.trim().split("\n").at(-1);
  } catch (error) {
    await $`${docker} logs ${name}`.nothrow();
    throw error;
  } finally {
    await $`${docker} rm --force --volumes ${name}`.nothrow().quiet();
  }
}

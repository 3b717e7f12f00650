import { $ } from "bun";
import { expect } from "bun:test";
import { rename, rm } from "node:fs/promises";
import { join } from "node:path";
import { generateIdentity } from "age-encryption";
import { Deployment } from "../../../harness/deployment.ts";
import { EXECUTABLE } from "../../../harness/programs.ts";
import { waitFor } from "../../../harness/waiting.ts";
import { longTest } from "../../../long-test.ts";

longTest(
  "K7: when a cluster does not continue its archive, the printed command restores the latest state",
  async () => {
    await using cluster = await Deployment.create({ style: "etcd" });
    const path = (...names: string[]): string => join(cluster.directory, ...names);
    const shell = (command: string): Promise<string> =>
      $`sh -c ${command.replace("raftkv", EXECUTABLE)}`.cwd(cluster.directory).text();
    const address = ["--address", cluster.clientAddress(0)];
    const checkUntil = (holds: (output: string) => boolean): Promise<string> =>
      waitFor("check reports the archive", async () => {
        const { stdout } = await cluster.run("check", ...address);
        return /has every write.* proven/.test(stdout) && holds(stdout) ? stdout : null;
      });
    const restore = async (file: string): Promise<void> => {
      await cluster.stop([0]);
      await rm(cluster.dataDirectory(0), { recursive: true });
      await cluster.start(0, { flags: ["--restore", file] });
    };
    await Bun.write(path("key"), await generateIdentity());
    await cluster.start(0);
    const agent = cluster.spawn("agent", [
      EXECUTABLE,
      "backup",
      "run",
      "my archive",
      "--archive-key",
      "key",
      ...address,
    ]);
    await cluster.call(0, "kv/put", { key: btoa("before") });
    expect(await checkUntil(() => true)).not.toContain("--from-cluster");
    // As after etcdutl, the next cluster has the keys, but no checksum of the archived log.
    await cluster.start(1);
    await cluster.call(1, "kv/put", { key: btoa("before") });
    await shell(`raftkv snapshot save old.db --address ${cluster.clientAddress(1)}`);
    await cluster.stop([1]);
    await restore("old.db");
    await cluster.call(0, "kv/put", { key: btoa("after") });

    const output = await checkUntil((text) => text.includes("--from-cluster"));
    expect(output).not.toContain("Nothing needs attention");
    const [save = "", status = ""] = output.match(/(?<=")raftkv (?:snapshot save|backup status)[^"]+/g) ?? [];
    await waitFor("the agent logs the command", () => agent.output().includes(save));
    expect(await shell(status)).toContain(`the most recent: "${save}"`);
    await shell(save);

    const folder = /another archive: (\S+)\./.exec(output)?.[1] ?? "";
    await rename(path("my archive", folder), path(folder));
    await checkUntil((text) => !text.includes("--from-cluster"));
    await shell("raftkv snapshot save default.db --from 'my archive' --archive-key key");
    await restore("latest.db");
    expect(await cluster.call(0, "kv/range", { key: btoa("after") })).toMatchObject({ count: "1" });
  },
);

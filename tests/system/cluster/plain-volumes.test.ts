/** Volumes such as SMB shares, FAT and many of FUSE refuse system calls that etcd does not need. */
import { expect } from "bun:test";
import { mkdir } from "node:fs/promises";
import { join } from "node:path";
import { Deployment } from "../../harness/deployment.ts";
import { CAN_INJECT } from "../../harness/failing-disk.ts";
import { EXECUTABLE } from "../../harness/programs.ts";
import { waitFor } from "../../harness/waiting.ts";
import { longTest } from "../../long-test.ts";
import { needs } from "../../needs.ts";

function refusing(calls: string, code: string): string[] {
  return [
    "strace",
    "-fqq",
    "--seccomp-bpf",
    "-o",
    "/dev/null",
    `--trace=${calls}`,
    `--inject=${calls}:error=${code}`,
  ];
}

const withoutSync = (path: string) => ({ prefix: [...refusing("fsync", "EINVAL"), "-P", path] });

needs("strace", CAN_INJECT).describe("on a plain volume", () => {
  longTest("members and their agent need no links, modes, owners or preallocation", async () => {
    await using cluster = await Deployment.create({ style: "etcd" });
    const prefix = refusing(
      "/^(link|symlink|f?chmod|[fl]?chown|fallocate|utime|statfs|copy_file_range)",
      "EOPNOTSUPP",
    );
    await cluster.bootstrap([0, 1], { prefix });
    await cluster.call(1, "kv/put", { key: btoa("a") });
    const secrets = await Promise.all(
      [0, 1].map((n) => Bun.file(join(cluster.dataDirectory(n), "secret")).text()),
    );
    expect(secrets).toEqual([expect.stringMatching(/^\w{64}\n$/), secrets[0]]);
    const agent = cluster.spawn("agent", [
      ...prefix,
      EXECUTABLE,
      "backup",
      "run",
      "archive",
      "--address",
      cluster.clientAddress(0),
    ]);
    await waitFor("a base is stored", () => agent.output().includes("base stored"));
  });

  longTest("the parent of a volume needs no fsync, but the volume does", async () => {
    await using cluster = await Deployment.create({ style: "etcd" });
    for (const n of [0, 1]) await mkdir(cluster.dataDirectory(n));
    expect(await cluster.tryStart(0, withoutSync(cluster.directory))).toBeNull();
    expect((await cluster.tryStart(1, withoutSync(cluster.dataDirectory(1))))?.output).toContain(
      "cannot sync directory",
    );
  });
});

import { expect } from "bun:test";
import { Deployment } from "../../../harness/deployment.ts";
import { EXECUTABLE } from "../../../harness/programs.ts";
import { waitFor } from "../../../harness/waiting.ts";
import { longTest } from "../../../long-test.ts";
import { raftkv } from "../../raftkv-process.ts";

longTest(
  "K7: an archive is forgotten by its path or its --name, for good, and keeps its objects",
  async () => {
    await using cluster = await Deployment.create({ style: "etcd" });
    await cluster.start(0);
    const address = ["--address", cluster.clientAddress(0)];
    const forget = (...args: readonly string[]) => cluster.run("backup", "forget", ...args, ...address);
    const names = async () => (await cluster.status(0, 30_000)).archives.map(({ name }) => name);
    expect(await forget()).toEqual({
      code: 6,
      stdout: "",
      stderr: "raftkv: the cluster has no such archive: it remembers none\n",
    });

    for (const args of [["near"], ["far", "--name", "offsite"]]) {
      const agent = cluster.spawn("agent", [EXECUTABLE, "backup", "run", ...args, ...address]);
      await waitFor("a proof", () => agent.output().includes("the archive is proven"));
      await agent.stop("SIGTERM");
    }
    const near = `${cluster.directory}/near`;
    await waitFor("both archives", async () => (await names()).length === 2);
    const choices = `name one of "${near}", "offsite"\n`;
    expect(await forget()).toMatchObject({
      code: 6,
      stderr: `raftkv: the cluster has several archives: ${choices}`,
    });
    expect(await forget("far")).toMatchObject({
      code: 6,
      stderr: `raftkv: the cluster has no such archive: ${choices}`,
    });
    expect((await forget("near", "offsite")).code).toBe(2);

    expect(await forget("near/")).toEqual({
      code: 0,
      stdout: `forgot the archive ${near}; its objects stay\n`,
      stderr: "",
    });
    expect(await names()).toEqual(["offsite"]);
    await cluster.kill([0]);
    await cluster.start(0);
    expect(await names()).toEqual(["offsite"]);
    expect((await cluster.run("check", ...address)).stdout).toContain("offsite has had no agent");

    expect(JSON.parse((await forget("--json")).stdout)).toEqual({ ok: true, archive: "offsite" });
    expect((await cluster.run("check", ...address)).stdout).not.toContain("offsite");
    expect((await raftkv(["backup", "verify", near])).exitCode).toBe(0);
  },
);

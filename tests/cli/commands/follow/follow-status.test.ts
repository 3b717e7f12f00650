/** What the commands report of a standby that follows a real etcd. */
import { expect } from "bun:test";
import { rm } from "node:fs/promises";
import { Deployment } from "../../../harness/deployment.ts";
import { earlierRelease, EXECUTABLE, realEtcd } from "../../../harness/programs.ts";
import { waitFor } from "../../../harness/waiting.ts";
import { longTest } from "../../../long-test.ts";

async function following(stack: AsyncDisposableStack, program: string, flags: readonly string[] = []) {
  const source = stack.use(await Deployment.create({ style: "etcd", program: await realEtcd() }));
  const standby = stack.use(await Deployment.create({ style: "etcd" }));
  await Promise.all([source.start(0), standby.start(0, { program, flags })]);
  const address = ["--address", standby.clientAddress(0)];
  const raftkv = (...args: string[]) => standby.run(...args, ...address);
  const startAgent = (executable: string) =>
    standby.spawn("agent", [executable, "follow", "run", source.clientUrl(0), ...address]);
  const put = () => source.call(0, "kv/put", { key: btoa("a"), value: btoa("v".repeat(100_000)) });
  await put();
  const agent = startAgent(program);
  await waitFor("no problem", async () => (await raftkv("follow", "status")).code === 0);
  return { source, standby, agent, raftkv, startAgent, put };
}

longTest("a standby that history has filled under release 0.4 goes on after the upgrade", async () => {
  await using stack = new AsyncDisposableStack();
  const flags = ["--quota-backend-bytes=1000000", "--auto-compaction-retention=1h"];
  const { standby, agent, raftkv, startAgent, put } = await following(
    stack,
    earlierRelease("afa4fc6c"),
    flags,
  );
  const alarms = async () => JSON.stringify(await standby.call(0, "maintenance/alarm", {}));
  let revision = 2;
  await waitFor("the alarm", async () => {
    await put();
    revision += 1;
    return (await alarms()).includes("NOSPACE");
  });
  await agent.stop("SIGTERM");
  await standby.stop([0]);
  await standby.start(0, { flags });
  startAgent(EXECUTABLE);
  const status = async () => JSON.parse((await raftkv("follow", "status", "--json")).stdout);
  await waitFor("the last revision", async () => (await status()).revision === revision);
  expect(await status()).toMatchObject({
    phase: "following",
    loads: 1,
    cost: { logEntries: 0 },
  });
  expect(await alarms()).not.toContain("NOSPACE");
  expect(await standby.call(0, "kv/compaction", { revision })).toMatchObject({
    header: { revision: `${revision}` },
  });
});

longTest(
  "a source that runs after the takeover is reported, and another cluster at its address is not",
  async () => {
    await using stack = new AsyncDisposableStack();
    const { source, standby, raftkv } = await following(stack, EXECUTABLE);
    const metrics = await (await fetch(`${standby.clientUrl(0)}/metrics`)).text();
    expect(metrics).toContain('raftkv_standby_phase{phase="following"} 1');
    expect(metrics).toContain("raftkv_standby_source_snapshots_total 1");
    const { stdout: checked } = await raftkv("check");
    expect(checked).toContain('Its phase is "following"');
    expect(checked).not.toContain("not compared");
    const reports = async () => {
      const [status, check] = await Promise.all([raftkv("follow", "status"), raftkv("check")]);
      return [
        status.code,
        ...[status, check].map(({ stdout }) => /runs again|does not tell/.exec(stdout)?.[0]),
      ];
    };
    await source.kill([0]);
    const takeover = await raftkv("follow", "takeover", source.clientUrl(0), "--source-is-lost", "--yes");
    expect(takeover.code, takeover.stderr).toBe(0);
    expect(await reports()).toEqual([0, undefined, undefined]);

    await source.start(0);
    expect(await reports()).toEqual([1, "runs again", "runs again"]);

    await source.kill([0]);
    await rm(source.dataDirectory(0), { recursive: true });
    await source.start(0, { flags: ["--initial-cluster-token=another"] });
    expect(await reports()).toEqual([0, undefined, undefined]);

    await source.kill([0]);
    const { hostname, port } = new URL(source.clientUrl(0));
    stack.use(Bun.serve({ hostname, port, fetch: () => new Response("a web server") }));
    expect(await reports()).toEqual([0, "does not tell", "does not tell"]);
  },
);
